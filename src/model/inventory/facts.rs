//! The facts that an engine reports about itself.

use std::collections::BTreeMap;

use api_compat::version::ApiVersion;
use bytes::Bytes;
use jiff::Timestamp;

use crate::generic::Counts;
use crate::{ApiRange, EngineFacts, OLDEST_ENGINE_API, Resources};

/// First API version in which the inspect of an image has all that a list has.
const INSPECTS_WITH_MANIFESTS: ApiVersion = ApiVersion::new(1, 48);

/// The facts that an engine reports about itself.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The engine's own id. Two endpoints with one id are one engine.
    pub engine_id: String,
    /// Its machine's name.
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
    /// Further facts, by the names that classic Swarm gave them as labels.
    pub says: BTreeMap<String, String>,
    /// True if its experimental features are on.
    pub experimental: bool,
    /// True if images are in containerd's store. There they have other ids than in the engine's own store.
    pub images_in_containerd: bool,
    /// The engine's clock when it answered.
    pub system_time: Timestamp,
    /// The engine's answer to `GET /info`.
    pub info: Bytes,
}

impl Facts {
    /// The facts that the state has about an engine which has not been reached since the manager started.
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
            says: BTreeMap::new(),
            experimental: false,
            images_in_containerd: false,
            system_time: now,
            info: Bytes::new(),
        }
    }

    /// Returns true if the engine sends an event for each changed image, and its inspects have all that lists have. From
    /// other engines the whole list is read.
    pub fn tells_of_each_image(&self) -> bool {
        self.window.max >= INSPECTS_WITH_MANIFESTS && self.images_in_containerd
    }
}
