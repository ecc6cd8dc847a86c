//! Docker's Engine API as types and bytes: routes, versions, queries, bodies, errors and stream framing.
//!
//! The crate parses requests, and edits and merges engine responses. It holds no cluster state. Flotilla's own labels
//! and placement rules are in [`extensions`]. The reference is Engine 28.5 (API 1.51); modules that follow its source
//! code name the files.
//!
//! **Invariant**: all functions are pure. They use no I/O, clock or RNG, and never panic on client input.

pub mod containers;
pub mod extensions;
pub mod go;
pub mod images;
pub mod json;
pub mod networks;
pub mod protocol;
pub mod swarm;
pub mod system;
pub mod volumes;

pub use protocol::error::ApiError;
pub use protocol::version::ApiVersion;

// Aliases for compatibility with released module paths.
#[doc(hidden)]
pub use self::{
    containers::{
        compose, create, dns as container_dns, features, inspect, last_known, list_filter,
        list_item as container_item, published_ports as published, recreate, resources as claim,
        restart_policy, status as container_status,
    },
    extensions::{
        affinity, constraint, dns_names as asked_names, generic_resources as generic, ingress,
        internal_objects, label_warnings, labels, original_request as requested, policies,
        values as lenient,
    },
    go::{duration as duration_text, glob, timestamp},
    images::{
        distribution, inspect as image_inspect, list as image_list, platform, progress,
        reference as image_ref,
    },
    json::{edit as json_edit, view as json_view},
    networks::{
        create as network_create, list as network_list, members as network_members,
        overlay as network_overlay,
    },
    protocol::{error, filters, headers, lines, older_client, query, route, stream, version},
    swarm::task_logs,
    system::{disk_usage, event, info},
    volumes::{create as volume_create, labels as volume_labels, list as volume_list},
};
