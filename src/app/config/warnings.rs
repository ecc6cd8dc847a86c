//! Startup warnings for settings and environment variables that have no effect.

use api_compat::extensions::labels::closest;
use clap::Args as _;
use flotilla_cli::Environment;
use flotilla_ingress::Scope;
use flotilla_model::Endpoint;

use super::settings::{Sources, variable};
use super::values::yes_or_no;
use super::{Config, Listen, Settings};

/// Returns a warning for each setting whose prerequisite is missing.
pub(super) fn settings(config: &Config, sources: &Sources) -> Vec<String> {
    let has_tls_listener = config.listen.iter().any(|it| matches!(it, Listen::Tls(_)));
    let is_exposed = |listen: &Listen| matches!(listen, Listen::Tcp(at) if !at.ip().is_loopback());
    let insecure = sources.one("insecure", |from| &from.insecure, yes_or_no);
    let (engine_tls, _) = sources.many("engine-tls", |from| &from.engine_tls);
    let mut engines = config.engines.iter();
    let has_tcp_engine = engines.any(|engine| matches!(engine.endpoint, Endpoint::Tcp { .. }));
    let no_listener = "without a TLS listener such as --listen tcp://0.0.0.0:2376";
    let rules = [
        (
            "token",
            config.token.is_some() && config.join.is_none(),
            "without --join",
        ),
        (
            "force",
            config.force && config.join.is_none(),
            "without --join",
        ),
        (
            "insecure",
            matches!(insecure, Ok(Some(true))) && !config.listen.iter().any(is_exposed),
            "without a --listen address that other machines can reach",
        ),
        (
            "tls",
            config.tls.is_some() && !has_tls_listener,
            no_listener,
        ),
        (
            "tls-name",
            !config.tls_names.is_empty() && !has_tls_listener && config.dashboard.is_none(),
            no_listener,
        ),
        (
            "advertise",
            config.advertise.is_some() && !has_tls_listener,
            no_listener,
        ),
        (
            "engine-tls",
            !engine_tls.is_empty() && !has_tcp_engine,
            "without an --engine tcp://HOST:PORT; `flotilla node add` takes tcp://HOST:PORT?tls=DIR",
        ),
        (
            "entry-point-address",
            config.entry_point_address.is_some() && config.entry_point == Scope::Off,
            "with --entry-point off",
        ),
    ];
    let broken = rules.into_iter().filter(|(_, is_broken, _)| *is_broken);
    broken
        .map(|(key, _, condition)| format!("--{key} has no effect {condition}"))
        .collect()
}

/// Returns a warning for each unknown `FLOTILLA_*` variable.
pub(super) fn variables(environment: &Environment) -> Vec<String> {
    let command = Settings::augment_args(clap::Command::new("serve"));
    let keys = command.get_arguments().filter_map(clap::Arg::get_long);
    let known: Vec<_> = keys.chain(["config", "host"]).map(variable).collect();
    let is_unknown = |name: &&String| {
        name.to_ascii_uppercase().starts_with("FLOTILLA_") && !known.contains(name)
    };
    let unknown = environment.variables.keys().filter(is_unknown);
    unknown
        .map(|name| {
            let suggestion = closest(name, known.iter().map(String::as_str));
            let hint = suggestion.map(|suggestion| format!(": did you mean {suggestion}?"));
            format!(
                "the variable {name} is not a setting and has no effect{}",
                hint.unwrap_or_default()
            )
        })
        .collect()
}
