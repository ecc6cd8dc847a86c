//! The versions of managers, and the oldest one that the commands work with.

use serde_json::Value;

/// The previous release. A rolling upgrade works from there on.
pub(crate) const OLDEST_SUPPORTED: &str = "0.4.0";

/// Returns true if a response to `GET /version` is from a manager that is older than [`OLDEST_SUPPORTED`].
pub(crate) fn is_too_old(response: &Value) -> bool {
    let components = response["Components"].as_array().into_iter().flatten();
    components
        .filter(|component| component["Name"] == "Flotilla")
        .filter_map(|component| component["Version"].as_str())
        .any(|version| numbers(version) < numbers(OLDEST_SUPPORTED))
}

/// Returns the numbers of a version such as `0.5.0`, so that versions compare.
pub(crate) fn numbers(version: &str) -> Vec<u64> {
    version
        .split(['.', '-'])
        .map_while(|number| number.parse().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_version_of_flotilla_counts() {
        for (name, version, expected) in [
            ("Flotilla", "0.1.0", true),
            ("Flotilla", "0.3.9", true),
            ("Flotilla", "nonsense", true),
            ("Flotilla", "0.4.0", false),
            ("Flotilla", "0.10.0", false),
            ("Flotilla", "1.0.0-rc.1", false),
            ("Flotilla", env!("CARGO_PKG_VERSION"), false),
            ("docker-init", "0.1.0", false),
        ] {
            let engine = json!({"Name": "Engine", "Version": "28.5.2"});
            let response = json!({"Components": [engine, {"Name": name, "Version": version}]});
            assert_eq!(is_too_old(&response), expected, "{name} {version}");
        }
    }
}
