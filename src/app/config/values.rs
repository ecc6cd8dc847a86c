//! Parsers for setting values. Errors show the expected form.

use std::net::IpAddr;

use api_compat::extensions::values::{self as lenient, is_keyword};
use api_compat::protocol::version::ApiVersion;
use flotilla_ingress::Scope;
use flotilla_model::parse::{keyword, switch};
use flotilla_peers::{BadToken, Token, is_address};
use flotilla_planner::scheduler::PullTo;

use super::{LogFormat, Names};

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

/// Returns true if services are enabled at startup. There is no `off`, because `docker swarm init` always works.
pub(super) fn services(text: &str) -> Result<bool, String> {
    match lenient::boolean(text) {
        Some(true) => Ok(true),
        Some(false) | None => keyword(text, &[("on", true), ("asked", false)]),
    }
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
    // `tracing` would treat any other word as a module name and log nothing.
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

pub(super) fn api_version(text: &str) -> Result<ApiVersion, String> {
    let (min, max) = (ApiVersion::MIN, ApiVersion::MAX);
    ApiVersion::parse(text.strip_prefix(['v', 'V']).unwrap_or(text))
        .filter(|version| (min..=max).contains(version))
        .ok_or_else(|| format!("`{text}` is not an API version from {min} to {max}"))
}
/// Parses a manager's `HOST:PORT`.
pub(super) fn manager_address(text: &str) -> Result<String, String> {
    match is_address(text) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "`{text}` must be a host and a port, as in 10.0.0.1:2376"
        )),
    }
}

pub(super) fn token(text: &str) -> Result<Token, String> {
    // Do not echo the input: it may contain most of a valid token.
    text.parse().map_err(|error: BadToken| error.to_string())
}
