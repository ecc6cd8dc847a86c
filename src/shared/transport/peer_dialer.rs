//! The interface through which a manager reaches its peers.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use flotilla_model::ManagerId;

use crate::Dial;

/// Dials the other managers.
pub trait PeerDialer: fmt::Debug + Send + Sync {
    /// Returns a mutually authenticated transport to a manager.
    fn dial(self: Arc<Self>, manager: ManagerId) -> Arc<dyn Dial>;

    /// Returns the highest feature level that all managers support.
    fn feature_level(&self) -> u32;

    /// Returns the addresses at which hosts reach the managers, this one included.
    fn addresses(&self) -> Vec<Ipv4Addr>;
}
