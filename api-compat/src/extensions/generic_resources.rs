//! Generic resources: countable host resources other than CPU and memory, such as GPUs.
//!
//! Docker has two notations. `docker run --gpus` sends `DeviceRequests`, which name capabilities and a count. An engine
//! that was started with `--node-generic-resource gpu=2` reports `GenericResources`, by kind. Both are read as a number
//! per name. A label with [`PREFIX`] and a name also declares an amount: on a container the amount it requests, on a
//! node the amount it has.
//!
//! Source: moby 28.5.2 `daemon/devices.go`, `daemon/nvidia_linux.go`, `daemon/cdi.go`, `api/types/swarm/task.go`;
//! docker/cli `opts/gpus.go`.
//!
//! **Invariant**: amounts are at most `u32::MAX`, so that their sums do not overflow.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::extensions::values;
use crate::json::edit::Edit;
use crate::json::view::View;
use crate::protocol::error::ApiError;

/// The prefix of resource labels; the resource name follows.
pub const PREFIX: &str = "com.flotilla.resource.";
/// The resource that `--gpus` requests.
pub const GPU: &str = "gpu";
/// The driver whose device IDs are names such as `nvidia.com/gpu=0`.
const CDI: &str = "cdi";
/// The keyword that requests a node's entire capacity.
const ALL: &str = "all";
/// At most this many devices are listed for a request that has only a count.
const MAX_LISTED: usize = 64;

/// The amount of a resource that a container requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum Amount {
    /// A fixed number.
    Count(u32),
    /// The node's entire capacity.
    #[display("{ALL}")]
    All,
}

impl Amount {
    fn plus(self, other: Self) -> Self {
        match (self, other) {
            (Self::Count(one), Self::Count(other)) => Self::Count(one.saturating_add(other)),
            (Self::All, _) | (_, Self::All) => Self::All,
        }
    }

    /// Reads a number, or `all`.
    fn read(text: &str) -> Option<Self> {
        if values::is_keyword(text, ALL) {
            return Some(Self::All);
        }
        values::parse(text).map(Self::Count)
    }
}

/// The amounts that a container requests, by resource name. Resources that it does not request are missing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GenericRequests {
    amounts: BTreeMap<String, Amount>,
    /// See [`Self::gpus`].
    gpus: Box<[String]>,
}

impl GenericRequests {
    /// Reads a create request. Labels override `HostConfig`. Fails if a label's amount is invalid.
    pub fn of_create<'a>(
        host: Option<View<'_>>,
        labels: impl IntoIterator<Item = (Cow<'a, str>, Cow<'a, str>)>,
    ) -> Result<Self, ApiError> {
        let mut requested = host.map(Self::from_device_requests).unwrap_or_default();
        for (key, value) in labels {
            let Some(name) = resource(&key) else { continue };
            let amount = Amount::read(&value).ok_or_else(|| {
                ApiError::bad_parameter(format!(
                    "label {key}: {} is not a valid amount: expected a number or {ALL}",
                    crate::go::strconv::quote(&value)
                ))
            })?;
            requested.set(name, amount);
        }
        Ok(requested)
    }

    /// Reads an existing container from its inspect response. A label without a valid amount is ignored.
    pub fn of_inspect(inspect: View<'_>) -> Self {
        let mut requested = inspect
            .get("HostConfig")
            .map(Self::from_device_requests)
            .unwrap_or_default();
        let labels = inspect.at(&["Config", "Labels"]);
        for (key, value) in labels.iter().flat_map(View::string_pairs) {
            if let (Some(name), Some(amount)) = (resource(&key), Amount::read(&value)) {
                requested.set(name, amount);
            }
        }
        requested
    }

    /// Parses `HostConfig.DeviceRequests`. Ignores requests that are neither for GPUs nor for named devices.
    fn from_device_requests(host: View<'_>) -> Self {
        let mut requested = Self::default();
        let mut gpus = Vec::new();
        let requests = host.get_folded("DeviceRequests");
        for request in requests.iter().flat_map(View::elements) {
            let ids = request.get_folded("DeviceIDs");
            let ids = ids.iter().flat_map(View::elements);
            let ids: BTreeSet<_> = ids.filter_map(|id| id.str()).collect();
            let driver = request.get_folded("Driver").and_then(|it| it.str());
            if driver.is_some_and(|driver| driver == CDI) {
                for (name, amount) in ids.iter().filter_map(|id| parse_cdi(id)) {
                    requested.add(name, amount);
                }
                let devices = ids.iter().filter_map(|id| id.split_once("/gpu="));
                gpus.extend(devices.map(|(_, device)| device.to_owned()));
            } else if is_for_gpus(request) {
                let count = request.get_folded("Count").and_then(|count| count.i64());
                requested.add(GPU, device_amount(ids.len(), count.unwrap_or_default()));
                gpus.extend(ids.into_iter().map(Cow::into_owned));
                let first = 0..gpu_count(request).min(MAX_LISTED);
                gpus.extend(first.map(|index| index.to_string()));
            }
        }
        requested.gpus = gpus.into();
        requested
    }

    /// Returns the IDs of the GPUs that the engine gives the container: for a count, the first ones. Returns none if the
    /// container reserves no GPU, and so shares them.
    pub fn gpus(&self) -> &[String] {
        match self.has(GPU) {
            true => &self.gpus[..],
            false => &[],
        }
    }

    /// Takes the IDs of the GPUs from an edited create body.
    pub fn read_gpus(&mut self, body: &[u8]) {
        if let Some(host) = View::parse(body)
            .ok()
            .and_then(|it| it.get_folded("HostConfig"))
        {
            self.gpus = Self::from_device_requests(host).gpus;
        }
    }

    /// Adds to the requested amount of a resource.
    pub fn add(&mut self, name: &str, amount: Amount) {
        let sum = self
            .amounts
            .get(name)
            .map_or(amount, |previous| previous.plus(amount));
        self.set(name, sum);
    }

    fn set(&mut self, name: &str, amount: Amount) {
        if amount == Amount::Count(0) {
            self.amounts.remove(name);
        } else {
            self.amounts.insert(name.to_owned(), amount);
        }
    }

    /// Returns true if the container requests this resource.
    pub fn has(&self, name: &str) -> bool {
        self.amounts.contains_key(name)
    }

    /// Keeps only the resources whose name satisfies the predicate.
    pub fn retain(&mut self, predicate: impl Fn(&str) -> bool) {
        self.amounts.retain(|name, _| predicate(name));
    }

    /// Iterates over the names and amounts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Amount)> {
        self.amounts
            .iter()
            .map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Returns true if nothing is requested.
    pub fn is_empty(&self) -> bool {
        self.amounts.is_empty()
    }
}

/// Returns the resource's name in a label, or `None` for other labels.
pub fn resource(label: &str) -> Option<&str> {
    label.strip_prefix(PREFIX).filter(|name| !name.is_empty())
}

/// Returns the number of GPUs that a create body requests without naming them.
pub fn counted_gpus(body: &[u8]) -> usize {
    let requests = View::parse(body).ok().into_iter().flat_map(device_requests);
    requests.map(gpu_count).fold(0, usize::saturating_add)
}

/// Returns a create body that names these devices instead of a number of GPUs. `None` if there are too few.
pub fn with_gpu_ids(body: &[u8], mut ids: &[String]) -> Option<Vec<u8>> {
    let mut edit = Edit::new(body).ok()?;
    for request in device_requests(edit.root()) {
        let (own, rest) = ids.split_at_checked(gpu_count(request))?;
        if !own.is_empty() {
            edit.put(request, "Count", "0");
            edit.put(request, "DeviceIDs", &serde_json::to_string(own).ok()?);
        }
        ids = rest;
    }
    Some(edit.finish())
}

fn device_requests(body: View<'_>) -> Vec<View<'_>> {
    let host = body.get_folded("HostConfig");
    let requests = host.and_then(|host| host.get_folded("DeviceRequests"));
    requests.iter().flat_map(View::elements).collect()
}

/// Returns the number of GPUs in a device request that names none, or else 0.
fn gpu_count(request: View<'_>) -> usize {
    let ids = request.get_folded("DeviceIDs");
    if !is_for_gpus(request) || ids.is_some_and(|ids| ids.elements().next().is_some()) {
        return 0;
    }
    let count = request.get_folded("Count").and_then(|count| count.i64());
    usize::try_from(count.unwrap_or_default()).unwrap_or(0)
}

/// Returns true if one of the alternative sets of capabilities contains GPUs.
fn is_for_gpus(request: View<'_>) -> bool {
    let sets = request.get_folded("Capabilities");
    let mut capabilities = sets
        .iter()
        .flat_map(View::elements)
        .flat_map(|set| set.elements());
    capabilities.any(|capability| capability.str().is_some_and(|it| it == GPU))
}

/// Returns the amount of a device request. Each named device counts one; without names, a negative count means all.
fn device_amount(ids: usize, count: i64) -> Amount {
    if ids > 0 {
        return Amount::Count(u32::try_from(ids).unwrap_or(u32::MAX));
    }
    match count {
        ..0 => Amount::All,
        count => Amount::Count(u32::try_from(count).unwrap_or(u32::MAX)),
    }
}

/// Parses a CDI device: `nvidia.com/gpu=0` is one `gpu`.
fn parse_cdi(id: &str) -> Option<(&str, Amount)> {
    let (kind, device) = id.split_once('=')?;
    let (_, class) = kind.rsplit_once('/')?;
    let amount = match device {
        ALL => Amount::All,
        _ => Amount::Count(1),
    };
    Some((class, amount))
}

/// Returns the resources that an engine reports in `GenericResources` of its `/info`. Each named one counts one.
pub fn advertised(info: View<'_>) -> BTreeMap<String, u32> {
    let mut advertised: BTreeMap<String, u32> = BTreeMap::new();
    let resources = info.get("GenericResources");
    for resource in resources.iter().flat_map(View::elements) {
        let named = resource.get("NamedResourceSpec").map(|spec| (spec, 1));
        let discrete = resource.get("DiscreteResourceSpec").map(|spec| {
            let count = u32::try_from(spec.int_of("Value").max(0));
            (spec, count.unwrap_or(u32::MAX))
        });
        for (spec, count) in named.into_iter().chain(discrete) {
            let all = advertised
                .entry(spec.text_of("Kind").into_owned())
                .or_default();
            *all = all.saturating_add(count);
        }
    }
    advertised
}

/// Returns the names of the GPUs that an engine reports in its `/info`.
pub fn advertised_gpus(info: &[u8]) -> Vec<String> {
    let resources = View::parse(info)
        .ok()
        .and_then(|it| it.get("GenericResources"));
    resources
        .iter()
        .flat_map(View::elements)
        .filter_map(|resource| resource.get("NamedResourceSpec"))
        .filter(|spec| spec.text_of("Kind") == GPU)
        .map(|spec| spec.text_of("Value").into_owned())
        .collect()
}

/// Returns the resources that a node's labels declare. Non-numeric values are ignored.
pub fn declared(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, u32)> {
    let candidates = labels.range(PREFIX.to_owned()..);
    candidates
        .take_while(|(key, _)| key.starts_with(PREFIX))
        .filter_map(|(key, value)| Some((resource(key)?, values::parse(value)?)))
}

/// Rejects a node's resource label whose value is not a number.
pub fn check_declared(key: &str, value: &str) -> Result<(), ApiError> {
    let is_number = || values::parse::<u32>(value).is_some();
    if resource(key).is_none() || is_number() {
        return Ok(());
    }
    Err(ApiError::bad_parameter(format!(
        "label {key}: invalid resource count {}: expected a number",
        crate::go::strconv::quote(value)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(requested: &GenericRequests) -> String {
        let all = requested
            .iter()
            .map(|(name, amount)| format!("{name} {amount}"));
        all.collect::<Vec<_>>().join(", ")
    }

    #[track_caller]
    fn check(requests: &str, labels: &[(&'static str, &'static str)], expected: &str) {
        let host = format!(r#"{{"DeviceRequests":{requests}}}"#);
        let view = View::parse(host.as_bytes()).expect("JSON");
        let labels = labels
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()));
        let message = match GenericRequests::of_create(Some(view), labels) {
            Ok(requested) => describe(&requested),
            Err(error) => error.message,
        };
        assert_eq!(message, expected, "{requests}");
    }

    #[test]
    fn devices_are_counted_by_name() {
        let gpus = |rest: &str| format!(r#"[{{"Driver":"",{rest},"Capabilities":[["gpu"]]}}]"#);
        check("null", &[], "");
        check("[]", &[], "");
        check("{}", &[], "");
        // `--gpus all`, `--gpus 2`, `--gpus device=0,1`
        check(&gpus(r#""Count":-1,"DeviceIDs":null"#), &[], "gpu all");
        check(&gpus(r#""Count":2,"DeviceIDs":null"#), &[], "gpu 2");
        check(
            &gpus(r#""Count":0,"DeviceIDs":["0","1","0"]"#),
            &[],
            "gpu 2",
        );
        check(&gpus(r#""Count":0,"DeviceIDs":[]"#), &[], "");
        check(&gpus(r#""Count":99999999999"#), &[], "gpu 4294967295");
        check(&gpus(r#""count":1,"deviceids":null"#), &[], "gpu 1");
        check(
            r#"[{"Count":1,"Capabilities":[["tpu"],["gpu","utility"]]},{"Count":2,"Capabilities":[["gpu"]]}]"#,
            &[],
            "gpu 3",
        );
        check(
            r#"[{"Driver":"x","Count":1,"Capabilities":[["tpu"]]}]"#,
            &[],
            "",
        );
        // `--device nvidia.com/gpu=0`
        check(
            r#"[{"Driver":"cdi","DeviceIDs":["nvidia.com/gpu=0","nvidia.com/gpu=1","x.org/card=all","odd"]}]"#,
            &[],
            "card all, gpu 2",
        );
    }

    #[test]
    fn a_count_of_gpus_becomes_device_ids() {
        let ids = ["2".to_owned(), "3".to_owned()];
        let gpus = |body: &[u8]| {
            let body = View::parse(body).expect("JSON");
            GenericRequests::of_inspect(body).gpus().join(",")
        };
        for (request, count, before, after) in [
            (r#""Count":2,"DeviceIDs":null"#, 2, "0,1", Some("2,3")),
            (r#""count":1"#, 1, "0", Some("2")),
            (r#""Count":3"#, 3, "0,1,2", None),
            (r#""Count":-1"#, 0, "", Some("")),
            (r#""DeviceIDs":["1"]"#, 0, "1", Some("1")),
        ] {
            let body = format!(
                r#"{{"HostConfig":{{"DeviceRequests":[{{{request},"Capabilities":[["gpu"]]}}]}}}}"#
            );
            let body = body.as_bytes();
            assert_eq!(counted_gpus(body), count, "{request}");
            assert_eq!(gpus(body), before, "{request}");
            let edited = with_gpu_ids(body, &ids).map(|edited| gpus(&edited));
            assert_eq!(edited.as_deref(), after, "{request}");
        }
    }

    #[test]
    fn label_overrides_device_request() {
        let all = r#"[{"Count":-1,"Capabilities":[["gpu"]]}]"#;
        let label = |value| [("com.flotilla.resource.gpu", value)];
        check(all, &label("1"), "gpu 1");
        check(all, &label("0"), "");
        check("[]", &label(" all "), "gpu all");
        check(
            "[]",
            &[
                ("com.flotilla.resource.fpga", "3"),
                ("com.flotilla.resource.", "x"),
                ("gpu", "7"),
            ],
            "fpga 3",
        );
        for invalid in ["", "-1", "1.5", "many", "4294967296"] {
            let message = format!(
                "label com.flotilla.resource.gpu: \"{invalid}\" is not a valid amount: expected a number or all"
            );
            check("[]", &label(invalid), &message);
        }
    }

    #[test]
    fn inspect_ignores_invalid_labels() {
        let read = |json: &str| {
            describe(&GenericRequests::of_inspect(
                View::parse(json.as_bytes()).expect("JSON"),
            ))
        };
        assert_eq!(read("{}"), "");
        assert_eq!(
            read(
                r#"{"HostConfig":{"DeviceRequests":[{"Count":2,"Capabilities":[["gpu"]]}]},
                    "Config":{"Labels":{"com.flotilla.resource.fpga":"1","com.flotilla.resource.odd":"x"}}}"#
            ),
            "fpga 1, gpu 2"
        );
    }

    #[test]
    fn engine_advertises_discrete_and_named_resources() {
        let read = |json: &str| {
            format!(
                "{:?}",
                advertised(View::parse(json.as_bytes()).expect("JSON"))
            )
        };
        assert_eq!(read(r#"{"GenericResources":null}"#), "{}");
        assert_eq!(
            read(
                r#"{"GenericResources":[{"DiscreteResourceSpec":{"Kind":"ssd","Value":3}},
                    {"NamedResourceSpec":{"Kind":"gpu","Value":"UUID1"}},
                    {"NamedResourceSpec":{"Kind":"gpu","Value":"UUID2"}}]}"#
            ),
            r#"{"gpu": 2, "ssd": 3}"#
        );
    }

    #[test]
    fn node_labels_declare_capacity() {
        let labels = [
            ("com.flotilla.resource.fpga", "2"),
            ("com.flotilla.resource.gpu", "none"),
            ("com.flotilla.resource.ssd", " 0 "),
            ("com.flotilla.slots", "3"),
            ("zone", "b"),
        ];
        let labels = labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        assert_eq!(
            declared(&labels).collect::<Vec<_>>(),
            [("fpga", 2), ("ssd", 0)]
        );
        let message =
            check_declared("com.flotilla.resource.gpu", "all").map_err(|error| error.message);
        assert_eq!(
            message,
            Err(
                "label com.flotilla.resource.gpu: invalid resource count \"all\": expected a number"
                    .to_owned()
            )
        );
        for (key, value) in [("com.flotilla.resource.gpu", "4"), ("zone", "all")] {
            assert_eq!(
                check_declared(key, value).map_err(|error| error.message),
                Ok(())
            );
        }
    }
}
