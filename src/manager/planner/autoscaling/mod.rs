//! Recommends replica counts from measured load, within the capacity of the cluster.

pub mod capacity;
pub mod scaled_service;
