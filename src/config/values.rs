//! Parses the values of settings. Errors show a correct form.

use std::net::IpAddr;
use std::time::Duration;

use api_compat::lenient::{self, is_keyword};
use api_compat::version::ApiVersion;

use flotilla_switch::Subnet;
use flotilla_switch::subnet::BadSubnet;

use super::{LogFormat, Names};
use crate::balance::Scope;
use crate::managers::{BadToken, Token, is_address};
use crate::model::{
    HostOptions, MissingBind, NetworkDriver, NoStrategy, OnNodeLoss, RandomPorts, Rebalance,
    Strategy, SurviveNodeLoss,
};
use crate::overlay::SMALLEST_SUBNET;
use crate::scheduler::PullTo;

/// Parses one of several keywords. The error lists them.
fn keyword<T: Copy>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    lenient::keyword(text, choices).ok_or_else(|| {
        let mut words: Vec<_> = choices
            .iter()
            .map(|(word, _)| format!("`{word}`"))
            .collect();
        let last = words.pop().unwrap_or_default();
        format!("`{text}` must be {} or {last}", words.join(", "))
    })
}

/// Like [`keyword`], for a setting that can be switched off. Any spelling of a boolean stands for `off` or `on`.
fn switch<T: Copy>(text: &str, choices: &[(&str, T)], off: T, on: T) -> Result<T, String> {
    match lenient::boolean(text) {
        Some(true) => Ok(on),
        Some(false) => Ok(off),
        None => keyword(text, choices),
    }
}

pub(super) fn names(text: &str) -> Result<Names, String> {
    keyword(text, &[("bare", Names::Bare), ("node", Names::Node)])
}

pub(super) fn pull_to(text: &str) -> Result<PullTo, String> {
    match text.parse() {
        _ if is_keyword(text, "all") => Ok(PullTo::All),
        Ok(0) | Err(_) => Err(format!(
            "`{text}` must be `all` or the number of nodes, 1 or more"
        )),
        Ok(count) => Ok(PullTo::Nodes(count)),
    }
}

pub(super) fn entry_point(text: &str) -> Result<Scope, String> {
    use Scope::{All, Off, Services};
    switch(
        text,
        &[("all", All), ("services", Services), ("off", Off)],
        Off,
        All,
    )
}

pub(super) fn ip_address(text: &str) -> Result<IpAddr, String> {
    text.parse()
        .map_err(|_| format!("`{text}` is not an IP address, as in 127.0.0.1"))
}

pub(super) fn yes_or_no(text: &str) -> Result<bool, String> {
    lenient::boolean(text).ok_or_else(|| format!("`{text}` must be `true` or `false`"))
}

pub(super) fn random_ports(text: &str) -> Result<RandomPorts, String> {
    let range = lenient::range::<u16>(text).filter(|(first, last)| *first > 0 && first <= last);
    let range = range.map(|(first, last)| RandomPorts { first, last });
    range.ok_or_else(|| format!("`{text}` is no range of ports such as 10000-29999"))
}

pub(super) fn overlay_pool(text: &str) -> Result<Subnet, String> {
    let pool: Subnet = text.parse().map_err(|error: BadSubnet| error.to_string())?;
    match pool.bits() {
        8..=SMALLEST_SUBNET => Ok(pool),
        _ => Err(format!(
            "`{text}` must be a subnet from /8 to /{SMALLEST_SUBNET}, such as 10.128.0.0/9"
        )),
    }
}

pub(super) fn network_driver(text: &str) -> Result<NetworkDriver, String> {
    use NetworkDriver::{Bridge, Overlay};
    keyword(text, &[("bridge", Bridge), ("overlay", Overlay)])
}

pub(super) fn service_hostconfig(text: &str) -> Result<HostOptions, String> {
    let all = [HostOptions::All, HostOptions::Resources, HostOptions::None];
    keyword(text, &all.map(|options| (options.name(), options)))
}

pub(super) fn missing_bind(text: &str) -> Result<MissingBind, String> {
    use MissingBind::{Create, Refuse};
    keyword(text, &[("refuse", Refuse), ("create", Create)])
}

/// Returns true if the cluster takes services from the start. There is no `off`: `docker swarm init` always works.
pub(super) fn services(text: &str) -> Result<bool, String> {
    match lenient::boolean(text) {
        Some(true) => Ok(true),
        Some(false) | None => keyword(text, &[("on", true), ("asked", false)]),
    }
}

/// Parses a number of CPUs such as `0.5` into billionths.
pub fn read_cpus(text: &str) -> Result<u64, String> {
    decimal(text, 9).ok_or_else(|| format!("`{text}` is no number of CPUs such as 2 or 0.5"))
}

/// `true` is rejected, since it could mean either `warn` or `refuse`.
pub(super) fn survive(text: &str) -> Result<SurviveNodeLoss, String> {
    use SurviveNodeLoss::{Off, Refuse, Warn};
    match lenient::boolean(text) {
        Some(false) => Ok(Off),
        Some(true) | None => keyword(text, &[("off", Off), ("warn", Warn), ("refuse", Refuse)]),
    }
}

pub(super) fn rebalance(text: &str) -> Result<Rebalance, String> {
    use Rebalance::{Auto, Off};
    switch(text, &[("off", Off), ("auto", Auto)], Off, Auto)
}

pub(super) fn on_node_loss(text: &str) -> Result<OnNodeLoss, String> {
    use OnNodeLoss::{Hold, Move};
    keyword(text, &[("move", Move), ("hold", Hold)])
}

/// Parses `0.05` or `5%` into thousandths.
pub(super) fn overcommit(text: &str) -> Result<u64, String> {
    let read = match text.strip_suffix('%') {
        Some(percent) => decimal(percent, 1),
        None => decimal(text, 3),
    };
    let read = read.filter(|share| *share <= 100_000);
    read.ok_or_else(|| format!("`{text}` must be a share from 0 to 100, as in 0.05 for 5 % more"))
}

/// Parses a decimal number in units of its last allowed decimal place.
pub(super) fn decimal(text: &str, places: usize) -> Option<u64> {
    let text = lenient::trim(text);
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let given = !(whole.is_empty() && part.is_empty());
    let good = given && digits(whole) && digits(part) && part.len() <= places;
    good.then(|| format!("{whole}{part:0<places$}").parse().ok())?
}

pub(super) fn strategy(text: &str) -> Result<Strategy, String> {
    text.parse().map_err(|error: NoStrategy| error.to_string())
}

pub(super) fn slots(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| format!("`{text}` must be a number of containers, 1 or more"))
}

pub(super) fn cluster_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > 253 || text.chars().any(char::is_control) {
        return Err("the name must have 1 to 253 characters, all printable".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, String> {
    keyword(
        text,
        &[("text", LogFormat::Text), ("json", LogFormat::Json)],
    )
}

pub(super) fn log_filter(text: &str) -> Result<String, String> {
    let invalid = |why: &dyn std::fmt::Display| {
        format!("`{text}` is neither a level (error, warn, info, debug, trace) nor a filter: {why}")
    };
    let directives = lenient::list(text).map(|one| match is_keyword(one, "warning") {
        true => "warn",
        false => one,
    });
    let filter = directives.collect::<Vec<_>>().join(",");
    // `tracing` takes any other word for the name of a module, and then logs nothing.
    let is_word = filter.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_module = ["flotilla", "raft"].contains(&&*filter);
    if is_word
        && !is_module
        && filter
            .parse::<tracing::level_filters::LevelFilter>()
            .is_err()
    {
        return Err(invalid(&"a filter looks like info,flotilla::engine=debug"));
    }
    match tracing_subscriber::EnvFilter::builder().parse(&filter) {
        Ok(_) => Ok(filter),
        Err(error) => Err(invalid(&error)),
    }
}

/// Parses `10` (seconds), `1500ms`, `1 min` or `1m 30s`.
pub fn duration(text: &str) -> Result<Duration, String> {
    // humantime comes first: it knows months and years, and `6M` must keep meaning six months.
    humantime::parse_duration(lenient::trim(text))
        .ok()
        .or_else(|| lenient::parse(text).map(Duration::from_secs))
        .or_else(|| lenient::duration(text))
        .ok_or_else(|| format!("`{text}` is no time such as 10, 500ms or 1m 30s"))
}

/// Parses the node timeout. Probes run every second, and a node must miss at least two before it counts as lost.
pub(super) fn node_timeout(text: &str) -> Result<Duration, String> {
    const LEAST: Duration = Duration::from_secs(2);
    match duration(text)? {
        timeout if timeout < LEAST => Err(format!(
            "{text} is too short: nodes are asked once a second; give 2s or more"
        )),
        timeout => Ok(timeout),
    }
}

/// Parses a size in bytes: `16MiB`, `1.5g`, `4096`. Units are powers of 1024.
///
/// Source: docker/go-units `RAMInBytes`, which the docker CLI uses for `--memory`. Stricter: an empty text is not a
/// size.
pub fn read_size(text: &str) -> Result<usize, String> {
    let wrong = || format!("`{text}` is no size such as 16MiB, 1.5g or 4096");
    let text = lenient::trim(text);
    let digits = text.trim_end_matches(|c: char| !(c.is_ascii_digit() || c == '.'));
    let unit = text[digits.len()..].trim().to_ascii_lowercase();
    let shift = match unit.as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        "p" | "pb" | "pib" => 50,
        _ => return Err(wrong()),
    };
    let bytes = whole_part(digits, 1 << shift).and_then(|bytes| usize::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes > 0).ok_or_else(wrong)
}

/// Multiplies a decimal number by `unit` and drops the fraction.
fn whole_part(number: &str, unit: u128) -> Option<u128> {
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    // More decimal places make no practical difference.
    let part = part.get(..12).unwrap_or(part);
    let scaled: u128 = format!("{whole}{part}").parse().ok()?;
    let places = u32::try_from(part.len()).ok()?;
    Some(scaled.checked_mul(unit)? / 10_u128.pow(places))
}

pub(super) fn api_version(text: &str) -> Result<ApiVersion, String> {
    let (min, max) = (ApiVersion::MIN, ApiVersion::MAX);
    ApiVersion::parse(text.strip_prefix(['v', 'V']).unwrap_or(text))
        .filter(|version| (min..=max).contains(version))
        .ok_or_else(|| format!("`{text}` is not an API version from {min} to {max}"))
}
/// Reads the address of a manager.
pub(super) fn manager_address(text: &str) -> Result<String, String> {
    match is_address(text) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "`{text}` must be a host and a port, as in 10.0.0.1:2376"
        )),
    }
}

pub(super) fn token(text: &str) -> Result<Token, String> {
    // The text is not quoted, since most of it may be right.
    text.parse().map_err(|error: BadToken| error.to_string())
}
