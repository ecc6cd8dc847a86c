//! The DNS settings of a container in an overlay network, and the resolver options that its engine gets.
//!
//! With any `ndots` option, an engine's embedded DNS server does not forward single-label names. Service names would
//! never reach the switch. So the engine must not see that option, whether it comes from the client, the daemon or the
//! host's `resolv.conf`.
//!
//! Source: moby `libnetwork/resolver.go` and `libnetwork/internal/resolvconf`.
//!
//! **Invariant**: without an `ndots` option, a container's resolver options are unchanged.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::extensions::dns_names::{Label, strings};
use crate::json::view::View;
use crate::protocol::version::ApiVersion;

/// The number of upstream servers that an engine uses. It ignores further ones.
pub const MAX_SERVERS: usize = 3;
/// From Docker 26 on, an engine looks for `ndots` in the options as given. Older ones parse the file that they wrote.
const READS_OPTIONS_AS_GIVEN: ApiVersion = ApiVersion::new(1, 45);
/// The comment in a container's `resolv.conf` if the engine itself added `ndots:0`.
const ENGINE_NDOTS_MARKER: &str = "# Option ndots from: internal";

/// A container's DNS settings, which its list item does not include.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerDns {
    /// The hostname, unless that is the default.
    pub hostname: Option<String>,
    /// The switches that its engine forwards queries to, in order.
    pub switches: Vec<Ipv4Addr>,
    /// The name servers that the client requested. The engine tries them after the switches.
    pub servers: Vec<IpAddr>,
    /// True if unknown names without a dot must not be forwarded, because of an `ndots` option.
    pub has_ndots: bool,
}

impl ContainerDns {
    /// Reads the settings from an inspect response. Returns `None` if all are defaults.
    pub fn of_inspect(inspect: View<'_>) -> Option<Self> {
        let mut dns = Self::read(inspect.get("Config")?, inspect.get("HostConfig"));
        let id = inspect.text_of("Id");
        dns.hostname
            .take_if(|name| id.get(..12) == Some(name.as_str()));
        dns.unless_default()
    }

    /// Reads the settings from a create request as forwarded to the engine. Returns `None` if all are defaults.
    pub fn of_create(body: &[u8]) -> Option<Self> {
        let body = View::parse(body).ok()?;
        Self::read(body, body.get_folded("HostConfig")).unless_default()
    }

    fn read(config: View<'_>, host: Option<View<'_>>) -> Self {
        let list = |key| host.and_then(|host| host.get_folded(key)).map(strings);
        let servers = list("Dns").unwrap_or_default();
        let options = list("DnsOptions").unwrap_or_default();
        let label = Label::of(config, &servers).unwrap_or_default();
        let own = servers.iter().skip(label.names.switches.len());
        let hostname = config.get_folded("Hostname").and_then(|name| name.str());
        Self {
            hostname: hostname.filter(|name| !name.is_empty()).map(Into::into),
            servers: own.filter_map(|server| server.parse().ok()).collect(),
            switches: label.names.switches,
            has_ndots: match label.options {
                Some(replaced) => replaced.has_ndots,
                None => options.iter().any(|option| ndots(option).is_some()),
            },
        }
    }

    fn unless_default(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

/// The node properties that determine a container's resolver options.
#[derive(Debug, Clone, Copy)]
pub struct NodeOptions<'a> {
    /// The options that a container gets if its client gives none. See [`default_options`].
    pub defaults: &'a [String],
    /// The newest API version of the engine.
    pub version: ApiVersion,
}

/// The record of resolver options that were replaced for the engine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplacedOptions {
    /// `HostConfig.DnsOptions` as the client sent it.
    pub(crate) requested: Option<Vec<String>>,
    /// See [`ContainerDns::has_ndots`].
    pub(crate) has_ndots: bool,
}

impl NodeOptions<'_> {
    /// Returns the options for the engine, and their record, or `None` if the requested ones can stay.
    ///
    /// A current engine does not recognise `ndots` after a space. It writes the option into the file and appends
    /// `ndots:0`. glibc and Go use the last value, so they try a name as it is and then with the search domains. musl
    /// uses the first value, and needs it: with `ndots:0` it would never use a search domain.
    pub(crate) fn replace(
        &self,
        requested: Option<Vec<String>>,
    ) -> Option<(Vec<String>, ReplacedOptions)> {
        let own = requested.as_deref().filter(|own| !own.is_empty());
        let all = own.unwrap_or(self.defaults).iter();
        let all = all.flat_map(|option| option.split_whitespace());
        let dots = all.clone().filter_map(ndots).next_back()?;
        let others = all.filter(|option| ndots(option).is_none());
        let mut options: Vec<_> = others.map(str::to_owned).collect();
        // The list must not be empty, or the engine would use its defaults.
        options.push(match self.version >= READS_OPTIONS_AS_GIVEN {
            true => format!(" ndots:{dots}"),
            false => " ".to_owned(),
        });
        // Older engines do not report whether they added `ndots:0` themselves.
        let has_ndots = dots > 0 || own.is_some() || self.version >= READS_OPTIONS_AS_GIVEN;
        let replaced = ReplacedOptions {
            requested,
            has_ndots,
        };
        Some((options, replaced))
    }
}

/// Returns the options in the `resolv.conf` of a container that was created without any: those of its daemon or host.
pub fn default_options(resolv_conf: &str) -> Vec<String> {
    let added_by_engine = resolv_conf.lines().any(|line| line == ENGINE_NDOTS_MARKER);
    let lines = resolv_conf.lines();
    let options = lines.filter_map(|line| line.strip_prefix("options"));
    let options = options.flat_map(str::split_whitespace);
    let options = options.filter(|option| !added_by_engine || ndots(option).is_none());
    options.map(str::to_owned).collect()
}

/// Returns the number in an option such as `ndots:2`.
fn ndots(option: &str) -> Option<u32> {
    option.trim().strip_prefix("ndots:")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::containers::create::Body;
    use crate::extensions::dns_names::{restored, take_for_node};

    const SWITCH: Ipv4Addr = Ipv4Addr::new(10, 128, 1, 126);

    #[test]
    fn ndots_is_hidden_from_engine_and_restored_on_inspect() {
        let check = |requested: Value, defaults: &str, minor, sent: Value, has_ndots| {
            let host = json!({"Dns": ["192.0.2.1"], "DnsOptions": requested});
            let body = json!({"Image": "it", "Hostname": "db", "HostConfig": host}).to_string();
            let mut body = Body::parse(body.as_bytes()).expect("a create");
            let node = NodeOptions {
                defaults: &default_options(defaults),
                version: ApiVersion::new(1, minor),
            };
            take_for_node(&mut body, &["ov"], &[SWITCH], &node);
            let body = body.finish();
            let create: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(create["HostConfig"]["DnsOptions"], sent, "{defaults}");
            let expected = Some(ContainerDns {
                hostname: Some("db".to_owned()),
                switches: vec![SWITCH],
                servers: vec!["192.0.2.1".parse().expect("an address")],
                has_ndots,
            });
            assert_eq!(ContainerDns::of_create(&body), expected);
            let inspect = json!({"Config": create, "HostConfig": create["HostConfig"]}).to_string();
            let view = View::parse(inspect.as_bytes()).expect("JSON");
            assert_eq!(ContainerDns::of_inspect(view), expected);
            let shown = restored(inspect.as_bytes()).expect("JSON");
            let shown: Value = serde_json::from_slice(&shown).expect("JSON");
            assert_eq!(shown["HostConfig"], host);
        };
        let plain = "options edns0 ndots:0\n# Option ndots from: internal\n";
        let hosts = "options edns0 ndots:5\n# Option ndots from: host\n";
        let own = json!(["ndots:2", "rotate"]);
        check(json!(null), plain, 51, json!(null), false);
        check(json!(["rotate"]), hosts, 51, json!(["rotate"]), false);
        check(own.clone(), plain, 51, json!(["rotate", " ndots:2"]), true);
        check(own, "options ndots:0", 41, json!(["rotate", " "]), true);
        check(json!(["ndots:0"]), plain, 51, json!([" ndots:0"]), true);
        check(json!([]), hosts, 51, json!(["edns0", " ndots:5"]), true);
        check(json!([]), "options ndots:0", 41, json!([" "]), false);
    }

    #[test]
    fn defaults_and_inherited_labels_are_ignored() {
        let label = json!({"switches": [SWITCH]}).to_string();
        let inspect = json!({
            "Id": "0123456789abcdef",
            "Config": {"Hostname": "0123456789ab", "Labels": {crate::extensions::labels::NAMES: label}},
            "HostConfig": {"Dns": []},
        });
        let inspect = inspect.to_string();
        let view = View::parse(inspect.as_bytes()).expect("JSON");
        assert_eq!(ContainerDns::of_inspect(view), None);
    }
}
