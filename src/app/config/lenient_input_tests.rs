//! Tests for alternative spellings, file encodings and relative paths.

use std::path::{Path, PathBuf};

use flotilla_model::Policy;
use flotilla_model::policy_settings::set_policy;

use super::tests::{config, environment, flags, from_file, refused};
use super::{Config, Listen, Settings};

/// Parses the cluster settings, so that configurations can be compared.
fn normalize(mut config: Config) -> (Config, Policy) {
    let mut policy = Policy::default();
    for (key, text) in std::mem::take(&mut config.policy) {
        set_policy(&mut policy, &key, &text).expect(&key);
    }
    (config, policy)
}

#[test]
fn alternative_spellings_are_accepted() {
    for (key, typed, documented) in [
        ("force", "Yes", "true"),
        ("names", "Node", "node"),
        ("pull-to", "ALL", "all"),
        ("entry-point", "no", "off"),
        ("entry-point-address", " 127.0.0.1\r", "127.0.0.1"),
        ("services", "True", "on"),
        ("strategy", "BINPACK", "binpack"),
        ("slots", "None", "none"),
        ("on-node-loss", "Hold", "hold"),
        ("survive-node-loss", "Warn", "warn"),
        ("rebalance", "on", "auto"),
        ("missing-bind", "\"Create\"", "create"),
        ("service-hostconfig", "Resources", "resources"),
        ("default-network-driver", "Overlay", "overlay"),
        ("random-ports", "4000 to 5000", "4000-5000"),
        ("overcommit", "5 %", "0.05"),
        ("reserve-memory", "0 MB", "0"),
        ("node-timeout", "1 Min", "60s"),
        ("engine-grace", "1.5 Minutes", "90s"),
        ("engine-grace", "1M", "1month"),
        ("drain", "0.5", "500ms"),
        ("log", "WARNING", "warn"),
        ("log-format", "JSON", "json"),
        ("api-advertise", "v1.44", "1.44"),
        ("listen", "TCP://127.0.0.1:1 ", "tcp://127.0.0.1:1"),
        ("engine", "a = SSH://h\r", "a=ssh://h"),
    ] {
        let name = super::settings::variable(key);
        let typed = Config::resolve(Settings::default(), None, &environment(&[(&name, typed)]));
        let documented = config(&format!("--{key}={documented}"));
        assert_eq!(normalize(typed.expect(key)), normalize(documented), "{key}");
    }
}

#[test]
fn a_misspelt_log_level_does_not_silence_the_log() {
    assert!(refused("--log verbose").contains("is neither a level"));
    assert_eq!(
        config("--log flotilla_engine").log.filter,
        "flotilla_engine"
    );
}

#[test]
fn windows_encodings_are_accepted() {
    let plain =
        from_file("node-timeout = \"5s\"\nservices = \"on\"\nforce = true\n").expect("valid");
    let saved = "\u{feff}Node_Timeout = \"5s\"\r\n  services = true\r\nforce = 1\r\n";
    let load = |bytes: &[u8]| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, bytes).expect("writes");
        let path = Some(file.path().to_owned());
        Config::load(Settings::default(), path, &environment(&[]))
    };
    let little_endian: Vec<_> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big_endian: Vec<_> = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [saved.as_bytes(), &little_endian, &big_endian] {
        assert_eq!(load(bytes).expect("valid"), plain);
    }
    let latin1 = load(b"cluster-name = \"caf\xe9\"").expect_err("invalid");
    assert!(latin1.to_string().contains("invalid UTF-8"), "{latin1}");
}

#[test]
fn relative_paths_resolve_against_their_source() {
    let here = std::env::current_dir().expect("a directory");
    let given = config("--data ./d --listen unix://./f.sock --engine tcp://h:1 --engine-tls certs");
    assert_eq!(given.data, here.join("d"));
    assert_eq!(given.listen, [Listen::Unix(here.join("f.sock"))]);
    let endpoint = format!("tcp://h:1?tls={}/certs", here.display());
    assert_eq!(given.engines[0].endpoint.to_string(), endpoint);

    let content = "data = \"d\"\ntls = \"~/tls\"\nengine = \"tcp://h:1?tls=certs\"";
    let file = Some((PathBuf::from("/etc/f/f.toml"), content.to_owned()));
    let given = Config::resolve(flags(""), file, &environment(&[("HOME", "/home/x")]));
    let given = given.expect("valid");
    assert_eq!(given.data, Path::new("/etc/f/d"));
    assert_eq!(given.tls.as_deref(), Some(Path::new("/home/x/tls")));
    assert_eq!(
        given.engines[0].endpoint.to_string(),
        "tcp://h:1?tls=/etc/f/certs"
    );
}

#[test]
fn settings_without_effect_are_reported() {
    for (line, needs) in [
        ("--force", "--join m:1"),
        ("--insecure", "--listen tcp://0.0.0.0:1"),
        ("--tls /x", "--listen tcp://0.0.0.0:1"),
        ("--tls-name a", "--dashboard 0.0.0.0:1"),
        ("--advertise m:1", "--listen tcp://0.0.0.0:1"),
        ("--engine-tls /x", "--engine tcp://h:1"),
    ] {
        let flag = line.split(' ').next().expect("a flag");
        let warnings = config(line).warnings.concat();
        assert!(
            warnings.starts_with(&format!("{flag} has no effect")),
            "{line}: {warnings}"
        );
        assert_eq!(
            config(&format!("{line} {needs}")).warnings,
            [""; 0],
            "{line}"
        );
    }
    let variables = [("FLOTILLA_ENGINES", "a"), ("FLOTILLA_HOST", "b")];
    let given = Config::resolve(flags(""), None, &environment(&variables)).expect("valid");
    assert_eq!(
        given.warnings,
        [
            "the variable FLOTILLA_ENGINES is not a setting and has no effect: did you mean FLOTILLA_ENGINE?"
        ]
    );
}
