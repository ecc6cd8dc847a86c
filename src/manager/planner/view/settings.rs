//! The local settings of this manager. Cluster-wide settings are in [`Policy`](flotilla_model::Policy).

use std::collections::BTreeMap;

use flotilla_model::{ClusterId, Endpoint, NodeName};

use crate::overlay::SwitchImage;

/// The settings of this manager.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster's ID, which is the same after a restart.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub cluster_name: String,
    /// Container names are shown as `/node/name`.
    pub prefix_names: bool,
    /// Node names that the configuration gives to engines, joined or not.
    pub configured_names: BTreeMap<Endpoint, NodeName>,
    /// Switch images in order of preference. The last is the built-in one, for the manager's own architecture.
    pub switch_images: Vec<SwitchImage>,
    /// False with `--entry-point off` or a single address. A cluster that such a manager creates opens no ports on nodes.
    pub has_ingress: bool,
    /// Whether this manager opens the published ports of containers on any address.
    pub forwards_ports: bool,
    /// False in the simulation, whose keepers know only one volume. A move then uses them only if it goes to the standby.
    pub moves_through_keepers: bool,
}
