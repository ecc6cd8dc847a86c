//! The facts that an engine reports about itself.

use std::collections::BTreeMap;

use api_compat::protocol::version::ApiVersion;
use bytes::Bytes;
use jiff::Timestamp;

use crate::generic::Counts;
use crate::{ApiRange, EngineFacts, OLDEST_ENGINE_API, Resources};

/// First API version in which the inspect of an image has all that a list has.
const INSPECTS_WITH_MANIFESTS: ApiVersion = ApiVersion::new(1, 48);

/// The facts that an engine reports about itself.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The engine's own ID. Two endpoints with one ID are one engine.
    pub engine_id: String,
    /// The machine's name.
    pub hostname: String,
    /// The engine's version, as in `28.5.2`.
    pub version: String,
    /// The API versions that it accepts.
    pub window: ApiRange,
    /// The operating system, as in `linux`.
    pub os: String,
    /// The architecture as in image manifests: `amd64`, not `x86_64`.
    pub arch: String,
    /// The machine's CPUs and memory.
    pub capacity: Resources,
    /// The machine's generic resources.
    pub generic: Counts,
    /// The engine's labels.
    pub labels: BTreeMap<String, String>,
    /// Additional attributes, keyed by their label names in classic Swarm.
    pub builtin_labels: BTreeMap<String, String>,
    /// True if its experimental features are on.
    pub experimental: bool,
    /// True if images are in containerd's store. There they have other IDs than in the engine's own store.
    pub images_in_containerd: bool,
    /// The engine's clock when it responded.
    pub system_time: Timestamp,
    /// The engine's response to `GET /info`.
    pub info: Bytes,
}

impl Facts {
    /// Returns the stored facts of an engine that has not been reached since the manager started.
    pub fn remembered(engine: Option<&EngineFacts>, now: Timestamp) -> Self {
        let window = engine.map_or(
            ApiRange {
                min: ApiVersion::MIN,
                max: OLDEST_ENGINE_API,
            },
            |engine| ApiRange {
                min: engine.api.min,
                max: engine.api.max,
            },
        );
        let text = |of: fn(&EngineFacts) -> &String| engine.map(of).cloned().unwrap_or_default();
        Self {
            engine_id: text(|engine| &engine.engine_id),
            hostname: String::new(),
            version: text(|engine| &engine.engine_version),
            window,
            os: text(|engine| &engine.platform.os),
            arch: text(|engine| &engine.platform.arch),
            capacity: engine.map_or(Resources::ZERO, |engine| engine.capacity),
            generic: engine
                .map(|engine| engine.generic.clone())
                .unwrap_or_default(),
            labels: BTreeMap::new(),
            builtin_labels: BTreeMap::new(),
            experimental: false,
            images_in_containerd: false,
            system_time: now,
            info: Bytes::new(),
        }
    }

    /// Returns true if images can be synced one by one: the engine emits an event for each change, and its inspects
    /// contain all list fields. Otherwise the whole list is reread.
    pub fn has_image_events(&self) -> bool {
        self.window.max >= INSPECTS_WITH_MANIFESTS && self.images_in_containerd
    }
}
