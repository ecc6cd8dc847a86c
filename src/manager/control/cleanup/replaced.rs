//! Keeps rescheduled containers on their former nodes, so that their logs and files can be recovered.
//!
//! | step | after a crash |
//! | --- | --- |
//! | confirm the move | the move can no longer be cancelled |
//! | the engine stops the container, clears its restart policy and disconnects it from the cluster's networks | repeated |
//! | the engine renames it to `NAME.superseded` | the name shows that the steps above are done |
//! | commit: the retention time begins | the next leader waits for the rest of it |
//! | the engine removes it, but not its volumes; or, if it has files of its own, commit that it is held | repeated |
//!
//! **Invariant**: a container that a user has started or renamed through the cluster is never removed. Nor is one
//! whose changes could not be read.

use std::time::Duration;

use api_compat::extensions::{labels, values};
use api_compat::json::view::View as Json;
use flotilla_engine::Host;
use flotilla_model::inventory::{Container, superseded};
use flotilla_model::{ContainerId, RequestId};
use flotilla_planner::files::layer_changes;
use flotilla_state::{Command, Refusal};

use super::Cleanup;
use crate::Error;
use crate::engine_calls::{STOP_TIMEOUT, stop};
use crate::job_error::JobError;

/// Timeout for one request that does not wait for the container's process.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for listing a container's changes, for which an engine may compare all its files.
const CHANGES_TIMEOUT: Duration = Duration::from_mins(2);

/// What an engine reports about a replaced container.
struct Inspected {
    name: String,
    /// False if it never ran, is being removed, or was created with `--rm`.
    can_be_kept: bool,
    /// True if its label makes it exclusive.
    is_exclusive: bool,
    /// The names of the cluster's networks that it is connected to.
    networks: Vec<String>,
}

impl Cleanup {
    /// Makes the move of a container final before a client changes it. Returns false if the move has been cancelled, so that the
    /// client's request is about the original.
    pub async fn confirm_move_of(&self, container: &Container) -> Result<bool, Error> {
        let Some(request) = container.request else {
            return Ok(true);
        };
        let cluster = self.core.cluster();
        match cluster.placement(request) {
            Some(placement) if placement.original.is_some() => self.confirm_move(request).await,
            Some(_) => Ok(true),
            None => {
                let has_ended = cluster.tombstone(request).is_some();
                let holder = cluster.placement_named(&container.name());
                Ok(!has_ended || holder.is_none())
            }
        }
    }

    /// Makes the move of a replacement final. Returns false if the replacement has no placement any more.
    pub(crate) async fn confirm_move(&self, request: RequestId) -> Result<bool, Error> {
        match self.core.commit(Command::ConfirmMove { request }).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(Refusal::NoSuchPlacement { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Stops and renames a container that was called `name` and has been replaced. One that cannot be kept is removed. `is_graceful`
    /// gives it its stop timeout.
    pub(super) async fn retire_replaced(
        &self,
        host: &Host,
        id: ContainerId,
        name: &str,
        is_graceful: bool,
    ) -> Result<(), JobError> {
        let seen = match inspect(host, id).await {
            Ok(seen) => seen,
            Err(error) => return self.forget_if_gone(id, error),
        };
        if !seen.can_be_kept {
            if is_graceful {
                stop(host, id).await;
            }
            return self.remove_container(host, id, true).await;
        }
        if seen.name != name && superseded::name_without_suffix(&seen.name).is_some() {
            host.change(id).await.finish(None).await;
            return Ok(());
        }
        if let Err(error) = disable(host, id, &seen, is_graceful).await {
            return self.forget_if_gone(id, error);
        }
        // A delayed start request could make it run beside its replacement. Only its files are worth that risk.
        if seen.is_exclusive && matches!(has_own_files(host, id).await, Ok(false)) {
            return self.remove_container(host, id, true).await;
        }
        self.rename_superseded(host, id, name).await
    }

    /// Removes or holds an expired retained container, drops the record of a missing one, or disconnects it from
    /// networks that it has since joined.
    pub(crate) async fn check_replaced(
        &self,
        host: &Host,
        request: RequestId,
    ) -> Result<(), JobError> {
        let node = host.info.id;
        let Some(id) = self
            .core
            .cluster()
            .replaced(node, request)
            .map(|it| it.container)
        else {
            return Ok(());
        };
        let inspected = inspect(host, id).await;
        // A user may have taken the container over meanwhile.
        let cluster = self.core.term().log.expected();
        let Some(record) = cluster.replaced(node, request) else {
            return Ok(());
        };
        let has_expired = self.core.view(|view| view.expires_in(record)) == Some(Duration::ZERO);
        match inspected {
            Err(error) => self.forget_if_gone(id, error)?,
            // It was renamed on its engine.
            Ok(seen) if has_expired && superseded::name_without_suffix(&seen.name).is_none() => {}
            Ok(_) if has_expired => {
                if has_own_files(host, id).await? {
                    self.core
                        .commit(Command::HoldReplaced { node, request })
                        .await?;
                    return Ok(());
                }
                // A user may also have taken it over while its changes were read.
                if self
                    .core
                    .term()
                    .log
                    .expected()
                    .replaced(node, request)
                    .is_none()
                {
                    return Ok(());
                }
                self.remove_container(host, id, false).await?;
            }
            Ok(seen) => {
                let change = host.change(id).await;
                let disconnected = disconnect(host, id, &seen.networks).await;
                change.finish(None).await;
                return Ok(disconnected?);
            }
        }
        self.core
            .commit(Command::ForgetReplaced { node, request })
            .await?;
        Ok(())
    }

    /// Exempts a kept container from removal. Call it before a client starts or renames the container.
    pub(crate) async fn take_over_replaced(&self, container: &Container) -> Result<(), Error> {
        let Some(record) = self.core.view(|view| view.kept(container).copied()) else {
            return Ok(());
        };
        let node = record.node;
        let request = record.request;
        self.core
            .commit(Command::ForgetReplaced { node, request })
            .await?;
        self.core
            .commit(Command::ForgetTombstone { request })
            .await?;
        Ok(())
    }

    /// Removes the retained containers that mount a volume that is being removed. Tries all, and returns the first error.
    /// Those with files of their own stay, and their names are returned.
    pub(crate) async fn remove_kept_users(
        &self,
        host: &Host,
        volume: &str,
    ) -> Result<Vec<String>, JobError> {
        let mut result = Ok(());
        let mut spared = Vec::new();
        for user in self.core.view(|view| view.kept_users(host.info.id, volume)) {
            match has_own_files(host, user.id).await {
                Ok(true) => spared.push(user.name()),
                Ok(false) => result = result.and(self.remove_container(host, user.id, true).await),
                Err(error) => result = result.and(self.forget_if_gone(user.id, error)),
            }
        }
        result.map(|()| spared)
    }

    /// Drops a container from the inventory if the error means that it is gone. Returns any other error.
    fn forget_if_gone(
        &self,
        id: ContainerId,
        error: flotilla_engine::Error,
    ) -> Result<(), JobError> {
        if !error.is_not_found() {
            return Err(error.into());
        }
        self.core.fleet.inventory.remove(&id);
        Ok(())
    }
}

async fn inspect(host: &Host, id: ContainerId) -> Result<Inspected, flotilla_engine::Error> {
    let body = host.within(TIMEOUT, host.inspect_container(&id)).await?;
    let root = Json::parse(&body).map_err(|why| host.client.invalid_response(why))?;
    let status = root.at(&["State", "Status"]).and_then(|it| it.str());
    let auto_remove = root
        .at(&["HostConfig", "AutoRemove"])
        .and_then(|it| it.bool());
    let exclusive = root
        .at(&["Config", "Labels"])
        .and_then(|all| all.get(labels::EXCLUSIVE)?.str());
    let networks = root.at(&["NetworkSettings", "Networks"]);
    let networks = networks
        .iter()
        .flat_map(Json::members)
        .filter_map(|member| {
            let engine_id = member.value.text_of("NetworkID");
            host.info.networks.joined(&member.key, &engine_id)?;
            Some(member.key.to_string())
        });
    Ok(Inspected {
        name: root.text_of("Name").trim_start_matches('/').to_owned(),
        can_be_kept: auto_remove != Some(true)
            && !matches!(status.as_deref(), Some("created" | "removing" | "dead")),
        is_exclusive: exclusive.is_some_and(|it| values::boolean(&it) == Some(true)),
        networks: networks.collect(),
    })
}

/// Returns true if a container's writable layer has files that may be data.
pub(super) async fn has_own_files(
    host: &Host,
    id: ContainerId,
) -> Result<bool, flotilla_engine::Error> {
    let inspect = host.within(TIMEOUT, host.inspect_container(&id)).await?;
    let changes = host
        .within(CHANGES_TIMEOUT, host.container_changes(&id))
        .await?;
    layer_changes::has_own_files(&changes, &inspect)
        .map_err(|why| host.client.invalid_response(why))
}

/// Stops a container so that it does not start with its engine, and holds no network of the cluster.
async fn disable(
    host: &Host,
    id: ContainerId,
    seen: &Inspected,
    is_graceful: bool,
) -> Result<(), flotilla_engine::Error> {
    let (seconds, timeout) = match is_graceful {
        true => (None, STOP_TIMEOUT),
        false => (Some(0), TIMEOUT),
    };
    host.within(timeout, host.stop_container(&id, seconds))
        .await?;
    host.within(TIMEOUT, host.disable_restarts(&id)).await?;
    disconnect(host, id, &seen.networks).await
}

async fn disconnect(
    host: &Host,
    id: ContainerId,
    networks: &[String],
) -> Result<(), flotilla_engine::Error> {
    for network in networks {
        host.within(TIMEOUT, host.disconnect_network(network, &id))
            .await?;
    }
    Ok(())
}
