//! Parsers for setting values. Errors show the expected form.

use std::net::IpAddr;

use api_compat::extensions::values::{self as lenient, is_keyword};
use api_compat::protocol::version::ApiVersion;
use flotilla_ingress::Scope;
use flotilla_model::parse::{ParseError, keyword, switch};
use flotilla_peers::{BadToken, Token, is_address};
use flotilla_planner::scheduler::PullTo;

use super::{LogFormat, Names, Problem};

pub(super) fn names(text: &str) -> Result<Names, ParseError> {
    keyword(text, &[("bare", Names::Bare), ("node", Names::Node)])
}

pub(super) fn pull_to(text: &str) -> Result<PullTo, Problem> {
    match text.parse() {
        _ if is_keyword(text, "all") => Ok(PullTo::All),
        Ok(0) | Err(_) => Err(Problem::PullTo(text.to_owned())),
        Ok(count) => Ok(PullTo::Nodes(count)),
    }
}

pub(super) fn entry_point(text: &str) -> Result<Scope, ParseError> {
    use Scope::{All, Off, Services};
    switch(
        text,
        &[("all", All), ("services", Services), ("off", Off)],
        Off,
        All,
    )
}

pub(super) fn ip_address(text: &str) -> Result<IpAddr, Problem> {
    text.parse()
        .map_err(|_| Problem::IpAddress(text.to_owned()))
}

pub(super) fn yes_or_no(text: &str) -> Result<bool, Problem> {
    lenient::boolean(text).ok_or_else(|| Problem::Boolean(text.to_owned()))
}

/// Returns true if services are enabled at startup. There is no `off`, because `docker swarm init` always works.
pub(super) fn services(text: &str) -> Result<bool, ParseError> {
    match lenient::boolean(text) {
        Some(true) => Ok(true),
        Some(false) | None => keyword(text, &[("on", true), ("asked", false)]),
    }
}

pub(super) fn cluster_name(text: &str) -> Result<String, Problem> {
    if text.is_empty() || text.len() > 253 || text.chars().any(char::is_control) {
        return Err(Problem::ClusterName);
    }
    Ok(text.to_owned())
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, ParseError> {
    keyword(
        text,
        &[("text", LogFormat::Text), ("json", LogFormat::Json)],
    )
}

pub(super) fn log_filter(text: &str) -> Result<String, Problem> {
    let directives = lenient::list(text).map(|one| {
        if is_keyword(one, "warning") {
            "warn"
        } else {
            one
        }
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
        return Err(Problem::LogLevel(text.to_owned()));
    }
    match tracing_subscriber::EnvFilter::builder().parse(&filter) {
        Ok(_) => Ok(filter),
        Err(source) => Err(Problem::LogFilter {
            text: text.to_owned(),
            source,
        }),
    }
}

pub(super) fn api_version(text: &str) -> Result<ApiVersion, Problem> {
    let min = ApiVersion::MIN;
    let max = ApiVersion::MAX;
    ApiVersion::parse(text.strip_prefix(['v', 'V']).unwrap_or(text))
        .filter(|version| (min..=max).contains(version))
        .ok_or_else(|| Problem::ApiVersion(text.to_owned()))
}

/// Parses a manager's `HOST:PORT`.
pub(super) fn manager_address(text: &str) -> Result<String, Problem> {
    if !is_address(text) {
        return Err(Problem::ManagerAddress(text.to_owned()));
    }
    Ok(text.to_owned())
}

pub(super) fn token(text: &str) -> Result<Token, BadToken> {
    text.parse()
}
