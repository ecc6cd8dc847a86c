//! The switch of an existing cluster from clear text to encryption.
//!
//! **Invariant**: an encrypted network never becomes plain.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_model::{Network, NetworkId};

use crate::Cluster;
use crate::envelope::ENCRYPTION;
use crate::refusal::Change;

impl Cluster {
    /// Returns true if some traffic between hosts should be encrypted, but is not yet.
    pub fn awaits_encryption(&self) -> bool {
        self.feature_level() >= ENCRYPTION
            && self.policy().wants_encryption()
            && (!self.policy().relays_published_ports || self.plain_overlays().next().is_some())
    }

    /// Returns the overlay networks that are not encrypted.
    pub fn plain_overlays(&self) -> impl Iterator<Item = &Arc<Network>> {
        let all = self.networks();
        all.filter(|it| it.is_overlay() && !it.is_encrypted())
    }
}

pub(super) fn encrypt(cluster: &mut Cluster, networks: BTreeMap<NetworkId, String>) -> Change {
    if !cluster.policy().wants_encryption() {
        return Change::Policy;
    }
    for (id, spec) in networks {
        if let Some(mut network) = cluster.network(id).map(|it| Network::clone(it))
            && let Some(overlay) = &mut network.overlay
        {
            overlay.is_encrypted = true;
            cluster.put_network(Network { spec, ..network });
        }
    }
    if let Some(initialisation) = &mut cluster.initialisation {
        initialisation.settings.policy.encryption = true;
        initialisation.settings.policy.relays_published_ports = true;
    }
    Change::Policy
}
