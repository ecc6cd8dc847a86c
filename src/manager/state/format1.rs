//! Rebuilds the cluster from the snapshot and the commands of a log in format 1.
//!
//! That format has other names for some commands and fields, and keeps each kind of deferred job in a place of its own.
//! Its JSON is rewritten to today's and applied by today's rules, corrected where those of format 1 decided otherwise.
//!
//! **Invariant**: a command that was accepted when it was written is accepted here, and one that was rejected is
//! rejected.

use std::collections::BTreeMap;

use flotilla_model::{NetworkId, NodeId, Placement, RequestId};
use jiff::{SignedDuration, Timestamp};
use raft_store::RestoreError;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{Cause, Cluster, Command, DeferredJob, Envelope, apply, deferred};

type Object = Map<String, Value>;

/// A cluster while its log in format 1 is replayed.
#[derive(Debug, Default)]
pub struct Format1Replay {
    cluster: Cluster,
    /// When format 1 dropped each tombstone. Today they are kept longer, and would block an adoption that took place.
    expiries: BTreeMap<RequestId, Timestamp>,
}

/// The commands that reported deferred jobs as done.
#[derive(Deserialize)]
#[serde(tag = "command")]
enum CompletedJob {
    #[serde(rename = "settle")]
    Container { request: RequestId },
    #[serde(rename = "settle_leave")]
    Disconnect {
        request: RequestId,
        network: NetworkId,
    },
    #[serde(rename = "settle_image")]
    Image { image: String, node: NodeId },
    #[serde(rename = "settle_volume")]
    Volume { name: String, node: NodeId },
}

impl Format1Replay {
    /// Starts from a snapshot. A log without one starts from [`Self::default`].
    pub fn from_snapshot(snapshot: &[u8]) -> Result<Self, RestoreError> {
        let mut snapshot: Object = serde_json::from_slice(snapshot)?;
        translate_snapshot(&mut snapshot);
        Ok(Self {
            cluster: Cluster::from_snapshot(&serde_json::to_vec(&snapshot)?)?,
            expiries: BTreeMap::new(),
        })
    }

    /// Applies the next command of the log. Fails only if it cannot be decoded.
    pub fn apply(&mut self, command: &[u8]) -> Result<(), RestoreError> {
        let mut envelope: Object = serde_json::from_slice(command)?;
        let at = Timestamp::deserialize(envelope.get("at").ok_or("it has no time")?)?;
        apply::advance_time(&mut self.cluster, at);
        let body = envelope.get_mut("body").ok_or("it has no body")?;
        if let Ok(completed) = CompletedJob::deserialize(&*body) {
            self.complete_job(completed);
            return Ok(());
        }
        translate_command(body.as_object_mut().ok_or("its body is not an object")?);
        self.apply_translated(serde_json::from_value(envelope.into())?);
        Ok(())
    }

    /// Returns the cluster after the last command.
    pub fn finish(self) -> Cluster {
        let mut cluster = self.cluster;
        // Format 1 did not update a stored create spec, and recorded nothing that rescheduling needs. An outdated spec is read from
        // the engine again. Drained nodes are left out: they kept their containers, and an upgrade must not recreate those.
        let stale = cluster.placements().filter(|placement| {
            placement.create_spec_id.is_some() && !cluster.is_drained(placement.node)
        });
        let stale: Vec<_> = stale.map(|placement| Placement::clone(placement)).collect();
        for mut placement in stale {
            placement.create_spec_outdated = placement.version.saturating_add(1);
            cluster.put(placement);
        }
        cluster.released.clear();
        cluster
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the rules for all other commands are the same"
    )]
    fn apply_translated(&mut self, envelope: Envelope) {
        match envelope.body {
            Command::Release { request } | Command::Remove { request } => {
                let was_placed = self.cluster.placement(request).is_some();
                if self.cluster.apply(envelope).is_ok() && was_placed {
                    let cause = self
                        .cluster
                        .tombstone(request)
                        .map(|tombstone| tombstone.cause);
                    self.expire_after(request, cause.map_or(SignedDuration::ZERO, retention));
                }
            }
            Command::RemoveNode { node, .. } => self.remove_node(node, envelope),
            Command::Reserve(ref reservation)
            | Command::Adopt {
                ref reservation, ..
            } => {
                self.drop_expired_tombstone(reservation.request);
                drop(self.cluster.apply(envelope));
            }
            _ => drop(self.cluster.apply(envelope)),
        }
    }

    /// Format 1 forgot the deferred removals of a node with the node, so that those containers and volumes came back with it.
    fn remove_node(&mut self, node: NodeId, envelope: Envelope) {
        let endpoint = self.cluster.node(node).map(|node| node.endpoint.clone());
        let deferred = deferred::deferred_removals_on(&self.cluster, node);
        let deferred: Vec<_> = deferred.map(|tombstone| tombstone.request).collect();
        if self.cluster.apply(envelope).is_err() {
            return;
        }
        for request in deferred {
            self.cluster.tombstones.remove(request);
        }
        if let Some(retired) = endpoint.and_then(|it| self.cluster.retired.get_mut(&it)) {
            retired.superseded_volumes.clear();
        }
    }

    fn complete_job(&mut self, completed: CompletedJob) {
        match completed {
            CompletedJob::Container { request } => {
                if let Some(node) = self
                    .cluster
                    .tombstone(request)
                    .map(|tombstone| tombstone.node)
                {
                    let job = DeferredJob::RemoveContainer { request };
                    deferred::job_done(&mut self.cluster, node, job);
                    self.expire_after(request, retention(Cause::Removed));
                }
            }
            CompletedJob::Disconnect { request, network } => {
                let placement = self.cluster.placement(request).cloned();
                if let Some(placement) = placement.filter(|it| self.cluster.is_leaving(it, network))
                {
                    let job = DeferredJob::Disconnect { request, network };
                    deferred::job_done(&mut self.cluster, placement.node, job);
                    // The job was part of the placement, so its end counts as a change of that.
                    self.cluster.put(Placement::clone(&placement));
                }
            }
            CompletedJob::Image { image, node } => {
                deferred::forget_image_removal(&mut self.cluster, node, &image)
            }
            CompletedJob::Volume { name, node } => {
                let job = DeferredJob::RemoveVolume { name };
                deferred::job_done(&mut self.cluster, node, job);
            }
        }
    }

    fn expire_after(&mut self, request: RequestId, retention: SignedDuration) {
        let expiry = self.cluster.now.saturating_add(retention);
        self.expiries
            .insert(request, expiry.unwrap_or(Timestamp::MAX));
    }

    fn drop_expired_tombstone(&mut self, request: RequestId) {
        let expiry = self.expiries.get(&request);
        if expiry.is_some_and(|expiry| *expiry <= self.cluster.now)
            && let Some(tombstone) = self.cluster.tombstones.remove(request)
        {
            let job = DeferredJob::RemoveContainer { request };
            self.cluster.deferred.remove(&(tombstone.node, job));
        }
    }
}

/// How long format 1 kept a tombstone.
const fn retention(cause: Cause) -> SignedDuration {
    match cause {
        Cause::Released => SignedDuration::from_hours(1),
        Cause::Removed | Cause::Superseded => SignedDuration::from_mins(10),
        Cause::RemovalDeferred => SignedDuration::from_hours(30 * 24),
    }
}

fn translate_command(body: &mut Object) {
    let name = match body.get("command").and_then(Value::as_str) {
        Some("found") => {
            translate_settings(body);
            "init_cluster"
        }
        Some("judge_ready") => "mark_node_ready",
        Some("judge_down") => "mark_node_down",
        Some("reclaim") => "acquire_resources",
        Some("adopt") => {
            rename(body, "promise", "reservation");
            rename(body, "claiming", "holds_resources");
            "adopt"
        }
        Some("note_twin") => {
            rename(body, "twin", "alternate_id");
            "add_alternate_id"
        }
        _ => return,
    };
    body.insert("command".to_owned(), name.into());
}

/// Rewrites the `settings` field of `parent`. Format 1 did not reschedule containers, and an upgrade must not enable
/// that.
fn translate_settings(parent: &mut Object) {
    let Some(Value::Object(settings)) = parent.get_mut("settings") else {
        return;
    };
    let mut policy = Object::new();
    policy.extend(settings.remove_entry("random_ports"));
    policy.insert("on_node_loss".to_owned(), "hold".into());
    settings.insert("policy".to_owned(), policy.into());
}

fn translate_snapshot(snapshot: &mut Object) {
    let mut deferred = Vec::new();
    if let Some(Value::Object(initialisation)) = snapshot.get_mut("founding") {
        translate_settings(initialisation);
    }
    for node in objects(snapshot, "nodes") {
        let was_ready = node.get("verdict").is_some_and(|it| it != "joining");
        node.insert("was_ready".to_owned(), was_ready.into());
        rename(node, "verdict", "status");
    }
    for placement in objects(snapshot, "placements") {
        rename(placement, "claiming", "holds_resources");
        for network in take_list(placement, "leaving") {
            let request = placement.get("request");
            let job = json!({"job": "disconnect", "request": request, "network": network});
            deferred.push(json!([placement.get("node"), job]));
        }
    }
    for tag in objects(snapshot, "tags") {
        rename(tag, "twins", "alternate_ids");
    }
    for tombstone in objects(snapshot, "tombstones") {
        if tombstone.get("cause").is_some_and(|it| it == "removal_due") {
            tombstone.insert("cause".to_owned(), "removal_deferred".into());
            let job = json!({"job": "remove_container", "request": tombstone.get("request")});
            deferred.push(json!([tombstone.get("node"), job]));
        }
    }
    for due in take_list(snapshot, "images_due") {
        let job = json!({"job": "remove_image", "image": due[1], "removal": due[2]});
        deferred.push(json!([due[0], job]));
    }
    for due in take_list(snapshot, "volumes_due") {
        deferred.push(json!([due[0], {"job": "remove_volume", "name": due[1]}]));
    }
    snapshot.insert("deferred".to_owned(), deferred.into());
    snapshot.insert("superseded_volumes".to_owned(), json!([]));
}

fn rename(object: &mut Object, from: &str, to: &str) {
    if let Some(value) = object.remove(from) {
        object.insert(to.to_owned(), value);
    }
}

/// Returns the objects in the list `key`.
fn objects<'a>(
    parent: &'a mut Object,
    key: &str,
) -> impl Iterator<Item = &'a mut Object> + use<'a> {
    let list = parent.get_mut(key).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter_map(Value::as_object_mut)
}

fn take_list(parent: &mut Object, key: &str) -> Vec<Value> {
    match parent.remove(key) {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    }
}
