//! The versions that the cluster advertises for its possibly different engines.
//!
//! **Invariant**: the API version never drops while the manager runs, or long-lived clients would break when an older
//! node joins.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_compat::json::edit::{Edit, quote};
use api_compat::json::view::Malformed;
use api_compat::protocol::headers::Identity;
use api_compat::protocol::version::ApiVersion;
use flotilla_model::inventory::Facts;

/// Flotilla's name and version, shown beside the engine's.
pub(super) const PRODUCT_VERSION: &str = concat!("Flotilla ", env!("CARGO_PKG_VERSION"));
/// The engine version that an empty cluster reports.
const REFERENCE_ENGINE: &str = "28.5.2";
/// Lowest API version to advertise if any node supports it: newer clients refuse to speak to older engines.
const ADVERTISED_AT_LEAST: ApiVersion = ApiVersion::new(1, 44);

/// Returns the newest version that all live nodes support, or `None` without nodes. `engines` has each node's liveness
/// and maximum version; `before` is the previously advertised version.
pub(super) fn advertised(
    engines: &[(bool, ApiVersion)],
    before: Option<ApiVersion>,
) -> Option<ApiVersion> {
    let some_are_up = engines.iter().any(|(is_up, _)| *is_up);
    let eligible = engines.iter().filter(|(is_up, _)| *is_up || !some_are_up);
    let versions: Vec<_> = eligible.map(|(_, newest)| *newest).collect();
    let common = versions.iter().copied().min()?.min(ApiVersion::MAX);
    let some_reach = versions
        .iter()
        .any(|version| *version >= ADVERTISED_AT_LEAST);
    let floor = match some_reach {
        true => ADVERTISED_AT_LEAST,
        false => common,
    };
    Some(common.max(floor).max(before.unwrap_or(common)))
}

/// Returns the cluster's identity: the oldest engine version and the features common to all engines.
pub(super) fn identity(engines: &[Arc<Facts>], api_version: ApiVersion) -> Identity {
    let versions = engines.iter().map(|facts| facts.version.as_str());
    let oldest = versions.min_by_key(|version| numbers(version));
    Identity {
        api_version,
        engine_version: oldest
            .filter(|version| !version.is_empty())
            .unwrap_or(REFERENCE_ENGINE)
            .to_owned(),
        experimental: !engines.is_empty() && engines.iter().all(|facts| facts.experimental),
    }
}

/// Splits `28.5.2` into numbers, so that versions compare.
fn numbers(version: &str) -> Vec<u64> {
    version
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|part| part.parse().ok())
        .collect()
}

/// Returns the operating system and architecture that most nodes have.
pub(super) fn majority(platforms: impl Iterator<Item = (String, String)>) -> (String, String) {
    let mut counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    for platform in platforms {
        *counts.entry(platform).or_default() += 1;
    }
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    let none = || ("linux".to_owned(), "amd64".to_owned());
    most.map_or_else(none, |(platform, _)| platform)
}

/// Flotilla itself, as an item of `Components`.
pub(super) fn component(nodes: usize, ready: usize, joining: usize) -> String {
    let details = serde_json::json!({
        "Joining": joining.to_string(),
        "Nodes": nodes.to_string(),
        "ReadyNodes": ready.to_string(),
    });
    let version = quote(env!("CARGO_PKG_VERSION"));
    format!("{{\"Name\":\"Flotilla\",\"Version\":{version},\"Details\":{details}}}")
}

/// Returns the response of the only engine to `GET /version`, with `flotilla` among its components.
pub(super) fn of_one(
    body: &[u8],
    identity: &Identity,
    flotilla: &str,
) -> Result<Vec<u8>, Malformed> {
    let mut edit = Edit::new(body)?;
    let root = edit.root();
    edit.set(&["Platform"], &platform());
    edit.set(&["ApiVersion"], &quote(&identity.api_version.to_string()));
    edit.set(&["MinAPIVersion"], &quote(&ApiVersion::MIN.to_string()));
    let existing = root.get("Components").into_iter();
    let existing = existing.flat_map(|list| list.elements());
    let all = existing
        .map(|component| component.as_json())
        .chain([flotilla]);
    let all: Vec<_> = all.collect();
    edit.set(&["Components"], &format!("[{}]", all.join(",")));
    Ok(edit.finish())
}

/// Returns the response to `GET /version` for several engines. `os_and_arch` is their platform.
pub(super) fn of_all(
    identity: &Identity,
    os_and_arch: &(String, String),
    flotilla: &str,
) -> String {
    let (os, arch) = os_and_arch;
    let details = serde_json::json!({
        "ApiVersion": identity.api_version.to_string(),
        "Arch": arch,
        "BuildTime": "",
        "Experimental": identity.experimental.to_string(),
        "GitCommit": "",
        "GoVersion": "",
        "KernelVersion": "",
        "MinAPIVersion": ApiVersion::MIN.to_string(),
        "Os": os,
    });
    let engine = quote(&identity.engine_version);
    let engine = format!("{{\"Name\":\"Engine\",\"Version\":{engine},\"Details\":{details}}}");
    format!(
        "{{\"Platform\":{},\"Components\":[{engine},{flotilla}],\"Version\":{},\"ApiVersion\":{},\"MinAPIVersion\":{},\
         \"GitCommit\":\"\",\"GoVersion\":\"\",\"Os\":{},\"Arch\":{},\"KernelVersion\":\"\"{},\"BuildTime\":\"\"}}",
        platform(),
        quote(&identity.engine_version),
        quote(&identity.api_version.to_string()),
        quote(&ApiVersion::MIN.to_string()),
        quote(os),
        quote(arch),
        match identity.experimental {
            true => ",\"Experimental\":true",
            false => "",
        },
    )
}

fn platform() -> String {
    format!("{{\"Name\":{}}}", quote(PRODUCT_VERSION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_as_numbers() {
        let oldest = ["28.5.2", "20.10.24+dfsg1", "9.1"]
            .into_iter()
            .min_by_key(|version| numbers(version));
        assert_eq!(oldest, Some("9.1"));
        assert_eq!(numbers("20.10.24+dfsg1"), [20, 10, 24]);
    }

    #[test]
    fn advertised_version_follows_the_live_nodes() {
        let check = |engines: &str, before: &str, expected: &str| {
            let engines = engines.split_whitespace().map(|engine| {
                let newest = engine.trim_end_matches('!');
                (newest == engine, ApiVersion::parse(newest).expect(engine))
            });
            let engines: Vec<_> = engines.collect();
            let actual = advertised(&engines, ApiVersion::parse(before));
            let actual = actual.map(|version| version.to_string());
            assert_eq!(actual.unwrap_or_default(), expected, "{engines:?}");
        };
        check("", "", "");
        check("1.51 1.48", "", "1.48");
        check("1.41 1.43", "", "1.41");
        // Newer clients would refuse an older version.
        check("1.51 1.41", "", "1.44");
        // A node that is down does not count, unless all are.
        check("1.51 1.48!", "", "1.51");
        check("1.50! 1.48!", "", "1.48");
        // Connected clients would break.
        check("1.48", "1.51", "1.51");
    }

    #[test]
    fn version_response_preserves_the_engines_fields() {
        let identity = identity(&[], ApiVersion::MAX);
        let body = of_one(
            br#"{"Components":[{"Name":"runc"}],"New":1}"#,
            &identity,
            "{}",
        );
        let body = String::from_utf8(body.expect("readable")).expect("text");
        assert!(
            body.contains(r#""Components":[{"Name":"runc"},{}],"New":1"#),
            "{body}"
        );
        let all = of_all(
            &identity,
            &majority(std::iter::empty()),
            &component(2, 1, 0),
        );
        let all: serde_json::Value = serde_json::from_str(&all).expect("an object");
        assert_eq!(all["Components"][1]["Details"]["ReadyNodes"], "1");
        assert_eq!(all["Version"], REFERENCE_ENGINE);
        assert_eq!(all["Arch"], "amd64");
    }
}
