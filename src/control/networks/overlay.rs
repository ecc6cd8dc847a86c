//! A node's segment of an overlay network: a bridge, and the switch that connects it to other nodes.
//!
//! | step | after a crash |
//! | --- | --- |
//! | create the bridge | the segment is completed, or removed if the node does not need it |
//! | import the switch image if it is missing | the same |
//! | create and start the switch | the same; its name is derived from the network, so there is never a duplicate |
//!
//! **Invariant**: a switch starts with a complete configuration, so a segment works without a manager.

use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::internal_objects::{
    SWITCH_NAME_PREFIX, is_switch_image, is_switch_item,
};
use api_compat::extensions::labels;
use api_compat::json::view::View as Json;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use bytes::Bytes;
use flotilla_engine::{EngineCall, EngineReply, Host, ListKind};
use flotilla_model::inventory::ClusterNetwork;
use flotilla_model::{ContainerId, Network, NetworkId, Overlay, SubnetLayout};
use flotilla_planner::overlay::{Switch, SwitchImage, UPLINK, bridge};
use flotilla_planner::reconcile::is_switch_image_unused;
use flotilla_planner::view::{View, has_current_block, is_internal};
use http::{HeaderValue, StatusCode};

use super::engines::refused;
use super::{Networks, TIMEOUT};
use crate::Error;
use crate::engine_calls::until_gone;

/// Timeout for a started switch to appear in the inventory.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The polling interval for the inventory.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Networks {
    /// Returns the node's segment of an overlay network, creating whatever is missing.
    pub(super) async fn ensure_segment(
        &self,
        host: &Arc<Host>,
        network: &Network,
    ) -> Result<ClusterNetwork, Error> {
        let (id, node) = (network.id, host.info.id);
        // Lock even if the segment is complete: its removal may have begun before this container's reservation.
        let lock = self.locks.lock_on(id, node).await;
        // Another caller may have created or removed the segment during the wait.
        let network = self.expect_network(id)?;
        if let Some(own) = self.core.view(|view| view.network_part(&network, node)) {
            return Ok(own);
        }
        self.check_overlay_support(host, &network)?;
        let earlier = host.info.networks.of(id);
        if let Some(earlier) = earlier.filter(|own| !has_current_block(&network, own, node))
            // The switch is left unchanged while containers run in the segment.
            && (self.core.view(|view| view.runs_in(id, node)) || !self.delete_network(host, &earlier).await)
        {
            return Err(Error::Conflict(format!(
                "network {} on node {} has the addresses of another node, and containers that run with them: remove these first",
                network.name, host.info.name
            )));
        }
        let own = self.ensure_network(host, &network, &lock).await?;
        let switch = self.ensure_switch(host, &network);
        host.within(TIMEOUT, switch).await?;
        let is_shown = async {
            while self
                .core
                .view(|view| view.network_part(&network, node))
                .is_none()
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // After a timeout, the next reconciliation finds the segment complete.
        let _ = tokio::time::timeout(OBSERVE_TIMEOUT, is_shown).await;
        Ok(own)
    }

    /// Completes a segment that a node needs. Returns false if another attempt is needed.
    pub(crate) async fn complete_segment(&self, host: &Arc<Host>, id: NetworkId) -> bool {
        let needed = self.core.cluster().network(id).cloned();
        let needed = needed.filter(|it| {
            self.core
                .view(|view| view.is_network_needed_on(it, host.info.id))
        });
        let Some(network) = needed else { return true };
        let part = self.ensure_segment(host, &network).await;
        if let Err(error) = &part {
            tracing::warn!(network = network.name, node = %host.info.name, %error, "failed to set up an overlay network on a node");
        }
        part.is_ok()
    }

    /// Upgrades a switch to this manager's version, keeping the bridge and its containers. Returns false if another
    /// attempt is needed. A failure after the removal leaves an incomplete segment, which reconciliation completes.
    pub(crate) async fn replace_switch(
        &self,
        host: &Host,
        id: NetworkId,
        old: ContainerId,
    ) -> bool {
        let _lock = self.locks.lock_on(id, host.info.id).await;
        let Some(network) = self.core.cluster().network(id).cloned() else {
            return true;
        };
        let is_replaceable = |view: &View<'_>| {
            view.inventory.switches.contains(&old)
                && view.is_network_needed_on(&network, host.info.id)
        };
        if !self.core.view(is_replaceable) {
            return true;
        }
        let replacement = async {
            // The old switch keeps running until the new one can be created.
            self.check_overlay_support(host, &network)?;
            let image = self
                .core
                .view(|view| view.switch_image(&host.observed()).cloned());
            let image = image.map_err(|why| unable(host, &network, &why))?;
            let inspect = EngineCall::get(format!("/images/{}/json", image.name()));
            if host.call(inspect).await?.status == StatusCode::NOT_FOUND {
                import_image(host, &image).await?;
            }
            // By ID, since the name may belong to its replacement by now.
            let target = format!("/containers/{old}?force=1&v=1");
            until_gone(|| host.ask(EngineCall::delete(target.as_str()))).await?;
            self.ensure_switch(host, &network).await?;
            Ok::<_, Error>(prune_images(host).await?)
        };
        let replaced = host.within(TIMEOUT, replacement).await;
        if let Err(error) = &replaced {
            tracing::warn!(network = network.name, node = %host.info.name, %error, "cannot upgrade a switch");
        }
        replaced.is_ok()
    }

    fn check_overlay_support(&self, host: &Host, network: &Network) -> Result<(), Error> {
        let obstacle = self
            .core
            .view(|view| view.overlay_obstacle(network, &host.observed()));
        obstacle.map_or(Ok(()), |why| Err(unable(host, network, &why)))
    }

    /// Returns the body that creates the bridge.
    pub(super) fn bridge_body(
        &self,
        host: &Host,
        network: &Network,
        overlay: &Overlay,
        labels: &[(&str, &str)],
    ) -> Result<Vec<u8>, Error> {
        let (node, name) = (host.info.id, &network.name);
        let division = SubnetLayout::of(overlay).zip(SubnetLayout::block_of(overlay, node));
        let (division, block) = division.ok_or_else(|| no_addresses(host, network))?;
        let mut own = overlay.clone();
        own.numbers.retain(|id, _| *id == node);
        own.former.clear();
        let own = serde_json::to_string(&own).expect("addresses are plain data");
        let labels: Vec<_> = labels
            .iter()
            .copied()
            .chain([(labels::NETWORK_OVERLAY, &*own)])
            .collect();
        let spec = network.spec.as_bytes();
        bridge(spec, name, &labels, &division, block, overlay.mtu)
            .map_err(|error| Error::Conflict(format!("network {name}: {error}")))
    }

    /// Starts the switch, and creates it if there is none that can be started.
    async fn ensure_switch(&self, host: &Host, network: &Network) -> Result<(), Error> {
        let name = switch_name(network.id);
        let start = || EngineCall::post(format!("/containers/{name}/start"), None);
        let started = host.call(start()).await?;
        if is_done(&started) {
            return Ok(());
        }
        // The status is 404 also if the switch is there and its network is not.
        if !started.message().starts_with("No such container") {
            // Its network was recreated, or the engine has lost a part of it.
            remove_switch(host, network.id).await?;
        }
        let image = self
            .core
            .view(|view| view.switch_image(&host.observed()).cloned());
        let image = image.map_err(|why| unable(host, network, &why))?;
        let call = self.switch_create(host, network, &image)?;
        let mut created = host.call(call.clone()).await?;
        if created.status == StatusCode::NOT_FOUND {
            import_image(host, &image).await?;
            created = host.call(call).await?;
        }
        // The engine may have carried out an earlier create just now.
        let is_there = created.status.is_success() || created.status == StatusCode::CONFLICT;
        if is_there && is_internal(network) {
            join_uplink(host, &name).await?;
        }
        let started = match is_there {
            true => host.call(start()).await?,
            false => created,
        };
        match is_done(&started) {
            true => {
                tracing::info!(network = network.name, node = %host.info.name, "switch created");
                Ok(())
            }
            false => Err(refused(&network.name, &host.info.name, &started)),
        }
    }

    fn switch_create(
        &self,
        host: &Host,
        network: &Network,
        image: &SwitchImage,
    ) -> Result<EngineCall, Error> {
        let configuration = self.core.view(|view| {
            let located = view.located(network.id);
            view.switch_configuration(network, host.info.id, &located)
        });
        let configuration = configuration.ok_or_else(|| no_addresses(host, network))?;
        let switch = Switch {
            image: &image.name(),
            network: &network.name,
            id: &network.id.to_string(),
            cluster: &self.core.settings.cluster.to_string(),
            configuration: &configuration,
        };
        let body = Bytes::from(switch.body().to_string());
        let target = format!("/containers/create?name={}", switch_name(network.id));
        Ok(EngineCall::post(target, Some(body)))
    }

    /// Removes a segment's switch, and the switch image if no other switch remains.
    pub(super) async fn remove_switch_of(&self, host: &Host, id: NetworkId) -> bool {
        let removal = async {
            remove_switch(host, id).await?;
            match has_switches(host).await? {
                true => Ok(()),
                false => prune_images(host).await,
            }
        };
        let removed = host.within(TIMEOUT, removal).await;
        if let Err(error) = &removed {
            tracing::warn!(node = %host.info.name, %error, "a switch could not be removed");
        }
        removed.is_ok()
    }

    /// Removes the switches' image from a node that no longer needs it.
    pub(crate) async fn remove_switch_image(&self, host: &Host) -> bool {
        let removal = async {
            // A bridge is created before the image is imported, but its event may be read later.
            host.reread(ListKind::Networks).await;
            if self
                .core
                .view(|view| is_switch_image_unused(view, host.info.id))
            {
                prune_images(host).await?;
                host.reread(ListKind::Images).await;
            }
            Ok::<_, flotilla_engine::Error>(())
        };
        host.within(TIMEOUT, removal).await.is_ok()
    }
}

/// Returns the name of a network's switches, the same on all nodes.
pub(super) fn switch_name(network: NetworkId) -> String {
    format!("{SWITCH_NAME_PREFIX}{}", &network.to_string()[..12])
}

/// Returns true if the container runs now. It may have run before.
fn is_done(started: &EngineReply) -> bool {
    started.status.is_success() || started.status == StatusCode::NOT_MODIFIED
}

fn unable(host: &Host, network: &Network, why: &str) -> Error {
    Error::Conflict(format!(
        "node {} cannot take part in network {}, which crosses hosts: {why}",
        host.info.name, network.name
    ))
}

fn no_addresses(host: &Host, network: &Network) -> Error {
    Error::Conflict(format!(
        "network {} has no addresses for node {}: no container of it is there any more",
        network.name, host.info.name
    ))
}

pub(super) async fn remove_switch(
    host: &Host,
    network: NetworkId,
) -> Result<(), flotilla_engine::Error> {
    let target = format!("/containers/{}?force=1&v=1", switch_name(network));
    until_gone(|| host.ask(EngineCall::delete(target.as_str()))).await
}

/// Connects an internal network's switch to the uplink network. Otherwise it could not resolve external names for
/// containers that have external access through another network.
async fn join_uplink(host: &Host, switch: &str) -> Result<(), flotilla_engine::Error> {
    let body = serde_json::json!({"Container": switch}).to_string();
    let target = format!("/networks/{UPLINK}/connect");
    let joined = host
        .call(EngineCall::post(target, Some(body.into())))
        .await?;
    if !joined.status.is_success() {
        let (node, why) = (&host.info.name, joined.message());
        tracing::warn!(%node, why, "an internal network cannot resolve external names");
    }
    Ok(())
}

pub(super) async fn import_image(
    host: &Host,
    image: &SwitchImage,
) -> Result<(), flotilla_engine::Error> {
    let call = EngineCall {
        content_type: Some(HeaderValue::from_static("application/x-tar")),
        ..EngineCall::post(image.import(), Some(image.archive().into()))
    };
    host.ask(call).await.map(drop)
}

/// Returns true if the engine has switches. Only it knows that for sure: several may be removed at the same time.
async fn has_switches(host: &Host) -> Result<bool, flotilla_engine::Error> {
    let mut filters = Filters::default();
    filters.add("label", labels::SWITCH);
    let mut query = Query::default();
    query.set("all", "1");
    query.set("filters", &filters.to_json());
    let target = format!("/containers/json?{}", query.encode());
    let listed = host.ask(EngineCall::get(target)).await?;
    let listed = Json::parse(&listed.body).map_err(|why| host.client.invalid_response(why))?;
    Ok(listed
        .elements()
        .any(|item| is_switch_item(&ItemFields::of(item))))
}

/// Removes the switches' images, also those of earlier versions, unless a container has them.
async fn prune_images(host: &Host) -> Result<(), flotilla_engine::Error> {
    let mut filters = Filters::default();
    filters.add("label", labels::SWITCH);
    let mut query = Query::default();
    query.set("filters", &filters.to_json());
    let list = EngineCall::get(format!("/images/json?{}", query.encode()));
    let listed = host.ask(list).await?;
    let listed = Json::parse(&listed.body).map_err(|why| host.client.invalid_response(why))?;
    // A prune by label would also take the images of users that have it.
    let switch_images = listed.elements().filter(|image| is_switch_image(*image));
    let targets: Vec<_> = switch_images
        .map(|image| format!("/images/{}", image.text_of("Id")))
        .collect();
    for target in targets {
        match host.ask(EngineCall::delete(target)).await {
            Err(flotilla_engine::Error::Refused {
                status: StatusCode::CONFLICT,
                ..
            }) => {}
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
