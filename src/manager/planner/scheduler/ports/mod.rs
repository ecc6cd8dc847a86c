//! Allocation of host ports, and ports that replicas share through the ingress.

pub(crate) mod host;
pub(crate) mod ingress;
pub(crate) mod routed;
