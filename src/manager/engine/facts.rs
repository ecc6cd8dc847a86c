//! Parses an engine's `/version` and `/info` into its facts.

use std::collections::BTreeMap;

use api_compat::extensions::generic_resources as generic;
use api_compat::json::view::View;
use api_compat::protocol::version::ApiVersion;
use bollard::models::{SystemInfo, SystemVersion};
use bytes::Bytes;
use flotilla_model::inventory::Facts;
use flotilla_model::{ApiRange, NodeName, OLDEST_ENGINE_API, Resources};
use flotilla_transport::advice_for_refusal;
use jiff::Timestamp;

use crate::error::Error;

/// Combines both responses. `now` is used if the engine reports no system time.
pub(super) fn read(
    version: SystemVersion,
    window: ApiRange,
    info: &Bytes,
    now: Timestamp,
) -> serde_json::Result<Facts> {
    let parsed: SystemInfo = serde_json::from_slice(info)?;
    let offered = View::parse(info)
        .map(generic::advertised)
        .unwrap_or_default();
    let cpus = u64::try_from(parsed.ncpu.unwrap_or(0)).unwrap_or(0);
    Ok(Facts {
        engine_id: parsed.id.unwrap_or_default(),
        hostname: parsed.name.unwrap_or_default(),
        version: version.version.unwrap_or_default(),
        window,
        os: version.os.unwrap_or_default(),
        arch: version.arch.unwrap_or_default(),
        capacity: Resources {
            cpu_nanos: cpus.saturating_mul(1_000_000_000),
            memory_bytes: u64::try_from(parsed.mem_total.unwrap_or(0)).unwrap_or(0),
        },
        generic: offered
            .into_iter()
            .map(|(name, count)| (name, count.into()))
            .collect(),
        labels: parsed
            .labels
            .unwrap_or_default()
            .iter()
            .map(|label| {
                label
                    .split_once('=')
                    .map_or((label.clone(), String::new()), |(k, v)| {
                        (k.into(), v.into())
                    })
            })
            .collect(),
        builtin_labels: builtin_labels(info),
        experimental: parsed.experimental_build.unwrap_or(false),
        images_in_containerd: keeps_images_in_containerd(&parsed.driver_status.unwrap_or_default()),
        system_time: parsed
            .system_time
            .and_then(|t| t.parse().ok())
            .unwrap_or(now),
        // Copied, because the response would pin the connection's whole read buffer.
        info: Bytes::copy_from_slice(info),
    })
}

/// Returns true if the engine uses containerd's image store.
fn keeps_images_in_containerd(driver_status: &[Vec<String>]) -> bool {
    driver_status.iter().any(|row| {
        matches!(&row[..], [name, kind, ..] if name == "driver-type" && kind.starts_with("io.containerd"))
    })
}

/// Returns the fields of `/info` that classic Swarm offered as node labels.
fn builtin_labels(info: &[u8]) -> BTreeMap<String, String> {
    const NAMES: [(&str, &str); 5] = [
        ("storagedriver", "Driver"),
        ("executiondriver", "ExecutionDriver"),
        ("kernelversion", "KernelVersion"),
        ("operatingsystem", "OperatingSystem"),
        ("ostype", "OSType"),
    ];
    let Ok(info) = View::parse(info) else {
        return BTreeMap::new();
    };
    let values = NAMES.map(|(name, field)| (name.to_owned(), info.text_of(field).into_owned()));
    values
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// Adds advice to the error for a plaintext request to a TLS port.
pub(super) fn explain_missing_tls(error: Error) -> Error {
    match error {
        Error::Refused { node, message, .. } if let Some(why) = advice_for_refusal(&message) => {
            Error::Incompatible {
                node,
                why: why.to_owned(),
            }
        }
        other => other,
    }
}

/// Returns the API versions that the engine supports. Fails with [`Error::Incompatible`] if it is too old or too new.
pub(super) fn window(node: &NodeName, version: &SystemVersion) -> Result<ApiRange, Error> {
    let read = |text: &Option<String>| text.as_deref().and_then(ApiVersion::parse);
    let incompatible = |why: String| Error::Incompatible {
        node: node.clone(),
        why,
    };
    let max = read(&version.api_version).ok_or_else(|| {
        incompatible("its /version has no ApiVersion: is this a Docker Engine?".to_owned())
    })?;
    let window = ApiRange {
        min: read(&version.min_api_version).unwrap_or(ApiVersion::MIN),
        max,
    };
    if window.max < OLDEST_ENGINE_API {
        return Err(incompatible(format!(
            "it speaks API {max} at most, and the cluster needs {OLDEST_ENGINE_API} (Docker Engine 20.10): upgrade it"
        )));
    }
    if window.min > ApiVersion::MAX {
        return Err(incompatible(format!(
            "it speaks API {} at least, and this manager {} at most: upgrade the manager",
            window.min,
            ApiVersion::MAX
        )));
    }
    Ok(window)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_that_is_too_old_or_too_new_is_refused() {
        let check = |min: &str, max: &str, expected: &str| {
            let version = SystemVersion {
                api_version: (!max.is_empty()).then(|| max.to_owned()),
                min_api_version: (!min.is_empty()).then(|| min.to_owned()),
                ..SystemVersion::default()
            };
            let values = match window(&"alpha".parse().expect("a name"), &version) {
                Ok(window) => format!("{} to {}", window.min, window.max),
                Err(error) => error.to_string(),
            };
            assert!(values.contains(expected), "{values}");
        };
        check("1.24", "1.51", "1.24 to 1.51");
        check("", "1.41", "1.24 to 1.41");
        check("1.12", "1.40", "(Docker Engine 20.10): upgrade it");
        check("1.99", "1.99", "upgrade the manager");
        check("", "", "is this a Docker Engine?");
    }

    #[test]
    fn facts_are_parsed_from_info() {
        let info = Bytes::from_static(
            br#"{"ID":"E","Name":"h1","NCPU":2,"MemTotal":5,"Driver":"overlay2","KernelVersion":"","Labels":["disk=ssd","old"],
                "DriverStatus":[["driver-type","io.containerd.snapshotter.v1"]]}"#,
        );
        let window = ApiRange {
            min: ApiVersion::MIN,
            max: ApiVersion::MAX,
        };
        let now = Timestamp::UNIX_EPOCH;
        let facts = read(SystemVersion::default(), window, &info, now).expect("facts");
        assert_eq!((&*facts.engine_id, &*facts.hostname), ("E", "h1"));
        assert_eq!(facts.capacity.cpu_nanos, 2_000_000_000);
        assert_eq!(facts.labels["disk"], "ssd");
        assert_eq!(facts.labels["old"], "");
        assert_eq!(facts.builtin_labels.len(), 1, "{:?}", facts.builtin_labels);
        assert!(facts.images_in_containerd);
        assert_eq!(facts.system_time, now);
    }
}
