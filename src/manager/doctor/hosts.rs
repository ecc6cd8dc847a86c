//! Verdicts on a single host.

use std::net::{IpAddr, Ipv4Addr};

use flotilla_engine::Error;
use flotilla_model::inventory::Facts;
use flotilla_planner::overlay::{Program, SwitchImage};
use flotilla_transport::Unexplained;
use jiff::Timestamp;
use serde_json::Value;

use crate::ports::{OPT_OUT, RELAY};
use crate::report::Finding;

const OLDEST_KERNEL: (u32, u32) = (5, 10);
const SKEW_WARNING_SECONDS: u64 = 2;
const SKEW_FAILURE_SECONDS: u64 = 60;

/// Explains why an engine cannot be used. Transports and the version check put their advice after a colon.
pub(crate) fn unusable(error: &Error) -> Finding {
    const FIX: &str =
        "check that a Docker Engine runs at this address and responds to `docker info`";
    let (check, message) = match error {
        Error::Unreachable { source, .. } if Unexplained::of(source).is_some() => {
            return Finding::new("connection", source.to_string()).failure(FIX);
        }
        Error::Unreachable { source, .. } => ("connection", source.to_string()),
        Error::Incompatible { why, .. } => ("engine", why.clone()),
        other => return Finding::new("engine", other.to_string()).failure(FIX),
    };
    let (problem, fix) = message.split_once(": ").unwrap_or((&message, FIX));
    Finding::new(check, problem).failure(fix)
}

pub(crate) fn engine(facts: &Facts) -> Finding {
    let Facts {
        version, os, arch, ..
    } = facts;
    let finding = Finding::new("engine", format!("Docker {version}, {os}/{arch}"));
    let release = version.split(['+', '-']).next().unwrap_or_default();
    match release {
        "29.5.1" | "29.7.0" => finding.warning(
            "upgrade Docker: this version cannot copy files into some containers that use /var/run",
        ),
        _ => finding,
    }
}

/// Evaluates the kernel's version. `None` if the engine does not report one.
pub(crate) fn kernel(facts: &Facts) -> Option<Finding> {
    let info: Value = serde_json::from_slice(&facts.info).ok()?;
    let version = info["KernelVersion"]
        .as_str()
        .filter(|_| facts.os == "linux")?;
    let mut numbers = version.split(['.', '-']).map(|it| it.parse::<u32>().ok());
    let finding = Finding::new("kernel", format!("Linux {version}"));
    Some(match (numbers.next()??, numbers.next()??) < OLDEST_KERNEL {
        true => finding.warning("upgrade to Linux 5.10 or newer; older kernels are not tested"),
        false => finding,
    })
}

pub(crate) fn duplicate(other: &str) -> Finding {
    Finding::new("engine", format!("it has the same ID as {other}")).failure(
        "list each engine once; on a cloned machine, remove /var/lib/docker/engine-id and restart Docker",
    )
}

/// Evaluates the time that an engine has reported between `sent` and `received`. Latency never counts as skew.
pub(crate) fn clock(sent: Timestamp, reported: Timestamp, received: Timestamp) -> Finding {
    const FIX: &str = "synchronise both clocks, for example with `timedatectl set-ntp true`";
    let nearest = reported.max(sent).min(received);
    let seconds = reported.duration_since(nearest).as_secs().unsigned_abs();
    let direction = if reported > nearest {
        "ahead of"
    } else {
        "behind"
    };
    let skewed = Finding::new("clock", format!("{seconds}s {direction} this machine"));
    match seconds {
        SKEW_FAILURE_SECONDS.. => skewed.failure(FIX),
        SKEW_WARNING_SECONDS.. => skewed.warning(FIX),
        _ => Finding::new("clock", "matches this machine"),
    }
}

/// Returns the program that probes this host, or why none can.
pub(crate) fn program<'a>(
    facts: &Facts,
    images: &'a [SwitchImage],
    is_encrypted: bool,
) -> Result<&'a SwitchImage, Finding> {
    let skipped = |why: &str, fix: &str| {
        let (users, fix) = match is_encrypted {
            true => (
                "overlay networks and the ingress",
                format!("{fix}. {OPT_OUT}"),
            ),
            false => ("overlay networks", fix.to_owned()),
        };
        let text = format!("not checked, and {users} cannot use this host: {why}");
        Finding::new("network", text).warning(fix)
    };
    let info: Value = serde_json::from_slice(&facts.info).unwrap_or_default();
    let mut options = info["SecurityOptions"].as_array().into_iter().flatten();
    if facts.os != "linux" || options.any(|option| option == "name=rootless") {
        return Err(skipped(
            "its engine is rootless or not on Linux",
            "run Docker as root on Linux",
        ));
    }
    SwitchImage::for_node(images, Program::Switch, &facts.arch).ok_or_else(|| {
        skipped(
            &format!("this build has no switch for {}", facts.arch),
            "build one and set `switch-image`; see docs/start/install.md",
        )
    })
}

/// Chooses the address at which other hosts reach a host.
pub(crate) fn address(resolved: &[IpAddr]) -> Option<Ipv4Addr> {
    resolved.iter().find_map(|address| match address {
        IpAddr::V4(it) if !it.is_loopback() && !it.is_unspecified() => Some(*it),
        _ => None,
    })
}

pub(crate) fn no_address() -> Finding {
    Finding::new("network", "other hosts have no IPv4 address for this one").failure(
        "name the engine (NAME=ENDPOINT) and add `--address NAME=IP`, here and for `flotilla serve`",
    )
}

pub(crate) fn probe_failed(error: &Error) -> Finding {
    Finding::new("network", format!("cannot run a test container: {error}")).failure(
        "check that `docker import`, `docker run -p 80` and `docker run --network host` work on this host",
    )
}

/// Evaluates a connection from this machine to a container's published port.
pub(crate) fn published_port(port: u16, is_open: bool) -> Finding {
    if is_open {
        return Finding::new("published ports", "reachable from this machine");
    }
    Finding::new(
        "published ports",
        format!("this machine cannot reach a container on TCP port {port}"),
    )
    .failure(
        "let the managers reach the ports that Docker assigns on this host, usually 32768-60999",
    )
}

/// Evaluates a connection from this machine to the port of a host's relay.
pub(crate) fn relay(is_open: bool) -> Finding {
    if is_open {
        return Finding::new("relay", "reachable from this machine");
    }
    let text = format!("this machine cannot connect to TCP {}", RELAY.number);
    RELAY.problem(
        Finding::new("relay", text),
        "allow it from the managers in each firewall on the way (see docs/start/hosts.md)",
    )
}

/// Evaluates a connection from this machine to the manager that it is configured to join.
pub(crate) fn join(is_open: bool) -> Finding {
    if is_open {
        return Finding::new("manager port", "reachable from this machine");
    }
    Finding::new("manager port", "this machine cannot connect").failure(
        "start that manager with a TLS listener on this port, and open the port in its firewall",
    )
}

#[cfg(test)]
mod tests {
    use std::io;

    use flotilla_model::SshTarget;

    use super::*;

    fn assert_starts(finding: &Finding, expected: &str) {
        let text = finding.to_string().replace("\n      ", "");
        assert!(text.trim_start().starts_with(expected), "{text}");
    }

    #[test]
    fn skew_is_measured_beyond_the_round_trip() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        for (reported, expected) in [
            (105, "ok"),
            (99, "ok"),
            (111, "ok"),
            (112, "WARN clock: 2s ahead of"),
            (41, "WARN clock: 59s behind"),
            (40, "FAIL clock: 60s behind"),
        ] {
            assert_starts(&clock(at(100), at(reported), at(110)), expected);
        }
    }

    #[test]
    fn advice_becomes_the_fix() {
        let node = || "a".parse().expect("a name");
        let unreachable = |text: &str| Error::Unreachable {
            node: node(),
            source: io::Error::other(text),
        };
        let target = SshTarget {
            user: None,
            host: "a".to_owned(),
            port: None,
        };
        let old = Error::Incompatible {
            node: node(),
            why: "too old: upgrade it".to_owned(),
        };
        for (error, expected) in [
            (old, "FAIL engine: too old fix: upgrade it"),
            (
                unreachable("no route to a:22: is it up?"),
                "FAIL connection: no route to a:22 fix: is it up?",
            ),
            (
                Error::Unreachable {
                    node: node(),
                    source: io::Error::other(Unexplained::Ssh {
                        target,
                        last_line: "odd".to_owned(),
                    }),
                },
                "FAIL connection: ssh to a failed: odd fix: check",
            ),
            (
                unreachable("no response"),
                "FAIL connection: no response fix: check",
            ),
        ] {
            assert_starts(&unusable(&error), expected);
        }
    }

    #[test]
    fn only_hosts_that_can_run_a_switch_are_probed() {
        let images = [SwitchImage::header_only()];
        for (os, arch, info, expected) in [
            ("linux", "amd64", "{}", true),
            ("linux", "arm64", "{}", false),
            ("windows", "amd64", "{}", false),
            (
                "linux",
                "amd64",
                r#"{"SecurityOptions":["name=rootless"]}"#,
                false,
            ),
        ] {
            let facts = Facts {
                os: os.into(),
                arch: arch.into(),
                info: info.into(),
                ..Facts::remembered(None, Timestamp::UNIX_EPOCH)
            };
            for is_encrypted in [false, true] {
                let skipped = program(&facts, &images, is_encrypted).err();
                let names_opt_out = skipped.map(|it| it.to_string().contains("encryption=off"));
                assert_eq!(
                    names_opt_out,
                    (!expected).then_some(is_encrypted),
                    "{facts:?}"
                );
            }
        }
    }

    #[test]
    fn old_kernels_and_faulty_engines_get_a_warning() {
        for (docker, linux, expected) in [
            ("29.7.1", "5.10.0-32-cloud-amd64", ["ok", "ok"]),
            ("29.7.0+dfsg1", "6.1-rc1", ["WARN", "ok"]),
            ("29.5.10", "5.4.0-216-generic", ["ok", "WARN"]),
        ] {
            let facts = Facts {
                os: "linux".into(),
                version: docker.into(),
                info: format!(r#"{{"KernelVersion":"{linux}"}}"#).into(),
                ..Facts::remembered(None, Timestamp::UNIX_EPOCH)
            };
            assert_starts(&engine(&facts), expected[0]);
            assert_starts(&kernel(&facts).expect("a version"), expected[1]);
        }
    }

    #[test]
    fn the_address_is_ipv4_and_not_local() {
        let all =
            ["127.0.0.1", "2001:db8::1", "192.0.2.1"].map(|it| it.parse().expect("an address"));
        assert_eq!(address(&all), Some(Ipv4Addr::new(192, 0, 2, 1)));
        assert_eq!(address(&all[..2]), None);
    }
}
