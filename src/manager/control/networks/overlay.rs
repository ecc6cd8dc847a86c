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
use api_compat::protocol::error_text::ErrorText;
use bytes::Bytes;
use flotilla_engine::{EngineReply, Host, ListKind, Removal, StartOutcome};
use flotilla_model::inventory::ClusterNetwork;
use flotilla_model::{ContainerId, Key, Network, NetworkId, Overlay, SubnetLayout};
use flotilla_planner::overlay::{Switch, SwitchImage, UPLINK, bridge};
use flotilla_planner::reconcile::{image_of_checks, is_switch_image_unused};
use flotilla_planner::view::{View, has_current_block, is_internal, networks, overlay};
use http::StatusCode;

use super::engines::refused;
use super::{Networks, TIMEOUT};
use crate::Error;
use crate::job_error::{JobError, log_if_failed};

/// Timeout for a started switch to appear in the inventory.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first container of an encrypted network waits for its node's tunnel.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(15);

impl Networks {
    /// Returns the node's segment of an overlay network, creating whatever is missing.
    pub(super) async fn ensure_segment(
        &self,
        host: &Arc<Host>,
        network: &Network,
    ) -> Result<ClusterNetwork, Error> {
        let id = network.id;
        let node = host.info.id;
        // Lock even if the segment is complete: its removal may have begun before this container's reservation.
        let lock = self.locks.lock_on(id, node).await;
        // Another caller may have created or removed the segment during the wait.
        let network = self.expect_network(id)?;
        if let Some(own) = self
            .core
            .view(|view| overlay::network_part(view, &network, node))
        {
            return Ok(own);
        }
        self.check_overlay_support(host, &network)?;
        let earlier = host.info.networks.of(id);
        if let Some(earlier) = earlier.filter(|own| !has_current_block(&network, own, node))
            // The switch is left unchanged while containers run in the segment.
            && (self.core.view(|view| networks::runs_in(view, id, node)) || {
                let removed = self.delete_network(host, &earlier).await;
                log_if_failed(host, &earlier.name, &removed);
                removed.is_err()
            })
        {
            return Err(Error::Conflict(format!(
                "network {} on node {} has the addresses of another node, and containers that run with them: remove these first",
                network.name, host.info.name
            )));
        }
        let own = self.ensure_network(host, &network, &lock).await?;
        let switch = self.ensure_switch(host, &network);
        host.within(TIMEOUT, switch).await?;
        let shown = self.core.until_view(
            |_| vec![Key::Node(node)],
            |view| overlay::network_part(view, &network, node).is_some(),
        );
        // After a timeout, the next reconciliation finds the segment complete.
        let _ = tokio::time::timeout(OBSERVE_TIMEOUT, shown).await;
        if network.is_encrypted() {
            let term = self.core.term();
            let _ = tokio::time::timeout(TUNNEL_TIMEOUT, term.agents.until_keys_exchanged()).await;
        }
        Ok(own)
    }

    /// Completes a segment that a node needs.
    pub(crate) async fn complete_segment(
        &self,
        host: &Arc<Host>,
        id: NetworkId,
    ) -> Result<(), JobError> {
        let needed = self.core.cluster().network(id).cloned();
        let needed = needed.filter(|it| {
            self.core
                .view(|view| overlay::is_network_needed_on(view, it, host.info.id))
        });
        if let Some(network) = needed {
            self.ensure_segment(host, &network).await?;
        }
        Ok(())
    }

    /// Upgrades a switch to this manager's version, keeping the bridge and its containers. A failure after the removal
    /// leaves an incomplete segment, which reconciliation completes.
    pub(crate) async fn replace_switch(
        &self,
        host: &Host,
        id: NetworkId,
        old: ContainerId,
    ) -> Result<(), JobError> {
        let _lock = self.locks.lock_on(id, host.info.id).await;
        let Some(network) = self.core.cluster().network(id).cloned() else {
            return Ok(());
        };
        let is_replaceable = |view: &View<'_>| {
            view.inventory.switches.contains(&old)
                && overlay::is_network_needed_on(view, &network, host.info.id)
        };
        if !self.core.view(is_replaceable) {
            return Ok(());
        }
        let replacement = async {
            // The old switch keeps running until the new one can be created.
            self.check_overlay_support(host, &network)?;
            let image = self
                .core
                .view(|view| overlay::switch_image(view, &host.observed()).cloned());
            let image = image.map_err(|why| overlay_error(host, &network, &why.to_string()))?;
            if host.inspect_image(&image.name()).await?.status == StatusCode::NOT_FOUND {
                import_image(host, &image).await?;
            }
            // By ID, since the name may belong to its replacement by now.
            host.remove_container(&old, Removal::ForceWithVolumes)
                .await?;
            self.ensure_switch(host, &network).await?;
            Ok(prune_images(host).await?)
        };
        host.within(TIMEOUT, replacement).await
    }

    fn check_overlay_support(&self, host: &Host, network: &Network) -> Result<(), Error> {
        let obstacle = self
            .core
            .view(|view| overlay::overlay_obstacle(view, network, &host.observed()));
        obstacle.map_or(Ok(()), |why| Err(overlay_error(host, network, &why)))
    }

    /// Returns the body that creates the bridge.
    pub(super) fn bridge_body(
        &self,
        host: &Host,
        network: &Network,
        overlay: &Overlay,
        labels: &[(&str, &str)],
    ) -> Result<Vec<u8>, Error> {
        let node = host.info.id;
        let name = &network.name;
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
        let StartOutcome::Refused(refusal) = host.start_container(&name).await? else {
            return Ok(());
        };
        // The status is 404 also if the switch is there and its network is not.
        if !ErrorText::NoSuchContainer.is_in(&refusal.message) {
            // Its network was recreated, or the engine has lost a part of it.
            remove_switch(host, network.id).await?;
        }
        let image = self
            .core
            .view(|view| overlay::switch_image(view, &host.observed()).cloned());
        let image = image.map_err(|why| overlay_error(host, network, &why.to_string()))?;
        let body = self.switch_body(host, network, &image)?;
        let mut created = host.create_container(Some(&name), body.clone()).await?;
        if created.status == StatusCode::NOT_FOUND {
            import_image(host, &image).await?;
            created = host.create_container(Some(&name), body).await?;
        }
        // The engine may have carried out an earlier create just now.
        if !created.status.is_success() && created.status != StatusCode::CONFLICT {
            return Err(refused(&network.name, &host.info.name, &created));
        }
        if is_internal(network) {
            join_uplink(host, &name).await?;
        }
        if let StartOutcome::Refused(error) = host.start_container(&name).await? {
            let reply = EngineReply::refusal(&error);
            return Err(refused(&network.name, &host.info.name, &reply));
        }
        tracing::info!(network = network.name, node = %host.info.name, "switch created");
        Ok(())
    }

    fn switch_body(
        &self,
        host: &Host,
        network: &Network,
        image: &SwitchImage,
    ) -> Result<Bytes, Error> {
        let configuration = self.core.view(|view| {
            let located = overlay::located(view, network.id);
            overlay::switch_configuration(view, network, host.info.id, &located)
        });
        let configuration = configuration.ok_or_else(|| no_addresses(host, network))?;
        let switch = Switch {
            image: &image.name(),
            network: &network.name,
            id: &network.id.to_string(),
            cluster: &self.core.settings.cluster.to_string(),
            configuration: &configuration,
        };
        Ok(switch.body().to_string().into())
    }

    /// Removes a segment's switch, and the switch image if no other switch remains.
    pub(super) async fn remove_switch_of(
        &self,
        host: &Host,
        id: NetworkId,
    ) -> Result<(), JobError> {
        let removal = async {
            remove_switch(host, id).await?;
            match has_switches(host).await? {
                true => Ok(()),
                false => prune_images(host).await,
            }
        };
        Ok(host.within(TIMEOUT, removal).await?)
    }

    /// Removes the images of node programs from a node that no longer needs them.
    pub(crate) async fn remove_switch_image(&self, host: &Host) -> Result<(), JobError> {
        let removal = async {
            // A bridge is created before the image is imported, but its event may be read later.
            host.reread(ListKind::Networks).await;
            if self
                .core
                .view(|view| is_switch_image_unused(view, host.info.id))
            {
                let kept = self
                    .core
                    .view(|view| image_of_checks(view, &host.observed()).cloned());
                prune_images_except(host, kept.as_slice()).await?;
                host.reread(ListKind::Images).await;
            }
            Ok(())
        };
        host.within(TIMEOUT, removal).await
    }
}

/// Returns the name of a network's switches, the same on all nodes.
pub(super) fn switch_name(network: NetworkId) -> String {
    format!("{SWITCH_NAME_PREFIX}{}", &network.to_string()[..12])
}

fn overlay_error(host: &Host, network: &Network, why: &str) -> Error {
    Error::Conflict(format!(
        "node {} cannot take part in overlay network {}: {why}",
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
    host.remove_container(&switch_name(network), Removal::ForceWithVolumes)
        .await
}

/// Connects an internal network's switch to the uplink network. Otherwise it could not resolve external names for
/// containers that have external access through another network.
async fn join_uplink(host: &Host, switch: &str) -> Result<(), flotilla_engine::Error> {
    match host.connect_network(&UPLINK, &switch).await {
        Err(flotilla_engine::Error::Refused { node, message, .. }) => {
            tracing::warn!(%node, why = message, "an internal network cannot resolve external names");
            Ok(())
        }
        result => result,
    }
}

pub(crate) async fn import_image(
    host: &Host,
    image: &SwitchImage,
) -> Result<(), flotilla_engine::Error> {
    let import = host.import_image(image.import(), image.archive().into());
    import.await.map(drop)
}

/// Returns true if the engine has switches. Only it knows that for sure: several may be removed at the same time.
async fn has_switches(host: &Host) -> Result<bool, flotilla_engine::Error> {
    let listed = host.list_containers(Some(labels::SWITCH)).await?;
    let listed = Json::parse(&listed).map_err(|why| host.client.invalid_response(why))?;
    Ok(listed
        .elements()
        .any(|item| is_switch_item(&ItemFields::of(item))))
}

/// Removes the switches' images, also those of earlier versions, unless a container has them.
pub(crate) async fn prune_images(host: &Host) -> Result<(), flotilla_engine::Error> {
    prune_images_except(host, &[]).await
}

/// Like [`prune_images`], but keeps the images that have the names of these.
pub(crate) async fn prune_images_except(
    host: &Host,
    kept: &[SwitchImage],
) -> Result<(), flotilla_engine::Error> {
    let is_kept = |image: Json<'_>| {
        let tags = image.get("RepoTags");
        let mut tags = tags
            .iter()
            .flat_map(Json::elements)
            .filter_map(|tag| tag.str());
        tags.any(|tag| kept.iter().any(|image| image.name() == tag))
    };
    let listed = host.list_images(labels::SWITCH).await?;
    let listed = Json::parse(&listed).map_err(|why| host.client.invalid_response(why))?;
    // A prune by label would also take the images of users that have it.
    let switch_images = listed
        .elements()
        .filter(|image| is_switch_image(*image) && !is_kept(*image));
    let ids: Vec<_> = switch_images.map(|image| image.text_of("Id")).collect();
    for id in ids {
        match host.remove_image(&id).await {
            Err(error) if error.has_status(StatusCode::CONFLICT) => {}
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
