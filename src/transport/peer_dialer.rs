//! The interface through which a manager reaches its peers.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use flotilla_model::ManagerId;

use crate::Dial;

/// Dials the other managers.
pub trait PeerDialer: fmt::Debug + Send + Sync {
    /// The way to a manager. Both ends prove who they are.
    fn dial(self: Arc<Self>, manager: ManagerId) -> Arc<dyn Dial>;

    /// The newest feature level that all managers understand.
    fn feature_level(&self) -> u32;

    /// The addresses at which hosts reach the managers, this one included.
    fn addresses(&self) -> Vec<Ipv4Addr>;
}
