//! Reads and rewrites `resolv.conf` files on a node, for containers in overlay networks.
//!
//! A rewrite runs the switch's program once, in a container that shares the file. That container is named and labelled as the
//! switch of a network that does not exist. So clients never see it, and reconciliation removes one that a crash left behind.
//!
//! **Invariant**: a rewrite holds the lock of that network, so its container is not removed while it runs.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use api_compat::containers::dns::default_options;
use flotilla_engine::{Host, StartOutcome};
use flotilla_model::{ContainerId, NetworkId, NodeId};
use flotilla_planner::overlay::redirect_body;
use flotilla_planner::view::overlay;
use flotilla_protocol::resolv_conf;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::Networks;
use super::overlay::{import_image, remove_switch, switch_name};
use crate::Error;

/// Timeout for a read and for a rewrite.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The default resolver options of nodes, as found in the files of their switches.
#[derive(Debug, Default)]
pub(crate) struct DefaultOptions(Mutex<BTreeMap<NodeId, OptionsBySwitch>>);

/// The options by switch and by its start time, since an engine writes the file at each start.
type OptionsBySwitch = BTreeMap<(ContainerId, Option<i64>), Arc<OnceCell<Vec<String>>>>;

impl Networks {
    /// Returns the resolver options that a node's engine gives a container without any. Empty if none of the networks
    /// is an overlay.
    pub(crate) async fn default_dns_options(
        &self,
        host: &Host,
        networks: impl IntoIterator<Item = NetworkId>,
    ) -> Result<Vec<String>, flotilla_engine::Error> {
        let node = host.info.id;
        let term = self.core.term();
        let cached = self.core.view(|view| {
            let switches = &view.inventory.switches;
            let switch = networks.into_iter().find_map(|id| switches.of(node, id))?;
            let mut all = term.networks.switches.default_options.0.lock();
            let of_node = all.entry(node).or_default();
            of_node.retain(|(id, _), _| switches.contains(id));
            let cell = of_node.entry((switch.id, switch.since.started));
            Some((switch.id, Arc::clone(cell.or_default())))
        });
        let Some((switch, cell)) = cached else {
            return Ok(Vec::new());
        };
        let read = || host.within(TIMEOUT, read_options(host, switch));
        cell.get_or_try_init(read).await.cloned()
    }

    /// Writes name servers into the `resolv.conf` of a running container.
    pub(super) async fn set_name_servers(
        &self,
        host: &Host,
        container: ContainerId,
        servers: &[Ipv4Addr],
    ) -> Result<(), Error> {
        let image = self
            .core
            .view(|view| overlay::switch_image(view, &host.observed()).cloned());
        let image = image.map_err(Error::conflict)?;
        let id = NetworkId::from_bytes(*container.as_bytes());
        let name = switch_name(id);
        let cluster = self.core.settings.cluster.to_string();
        let body = redirect_body(&image.name(), &cluster, &container.to_string(), servers);
        let create = || host.create_container(Some(&name), body.to_string().into());
        let _lock = self.locks.lock_on(id, host.info.id).await;
        let run = async {
            let status = create().await?.status;
            if status != StatusCode::CREATED {
                match status {
                    StatusCode::NOT_FOUND => import_image(host, &image).await?,
                    _ => remove_switch(host, id).await?,
                }
                create().await?.error_for_status(&host.info.name)?;
            }
            if let StartOutcome::Refused(error) = host.start_container(&name).await? {
                return Err(flotilla_engine::Error::Refused {
                    node: host.info.name.clone(),
                    status: error.status,
                    message: error.message,
                });
            }
            host.wait_container(&name).await
        };
        let exited = host.within(TIMEOUT, run).await;
        // If this fails, reconciliation removes it.
        drop(host.within(TIMEOUT, remove_switch(host, id)).await);
        match exited? {
            0 => Ok(()),
            code => Err(Error::Conflict(format!(
                "{} failed: exit code {code}",
                resolv_conf::COMMAND
            ))),
        }
    }
}

/// Returns the options in a switch's `resolv.conf`. Empty if the engine refuses to show the file.
async fn read_options(
    host: &Host,
    switch: ContainerId,
) -> Result<Vec<String>, flotilla_engine::Error> {
    let reply = host.download_archive(&switch, resolv_conf::PATH).await?;
    let text = reply.status.is_success().then(|| first_file(&reply.body));
    Ok(default_options(&text.flatten().unwrap_or_default()))
}

fn first_file(archive: &[u8]) -> Option<String> {
    let mut archive = tar::Archive::new(archive);
    let mut text = String::new();
    let mut file = archive.entries().ok()?.next()?.ok()?;
    file.read_to_string(&mut text).ok()?;
    Some(text)
}
