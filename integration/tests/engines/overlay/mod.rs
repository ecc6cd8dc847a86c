//! Overlay networks on engines 20.10, 28.5 with user namespaces, and 28.5 with containerd's image store. Containers
//! reach each other across hosts by address and by name, despite killed switches and cut links.
//!
//! Most cases send the product's request bodies directly to the engines. Those in `cluster` use a manager.

mod addresses;
mod aliases;
mod cluster;
mod dns;
mod health;
mod lookups;
mod manual_network;
mod options;
mod services;
mod visibility;

use std::net::Ipv4Addr;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flotilla_protocol::configuration::Condition;
use integration::harness::{Case, Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use integration::wait;

use manual_network::{Joined, Kind, PROPAGATION_TIMEOUT, reaches, silence, within};

/// Maximum outage while a killed switch or an engine restarts. Several times the usual duration, because other tests
/// may run concurrently.
const RESTART: Duration = Duration::from_secs(8);
/// Maximum memory use of a switch.
const MEMORY_KIB: u64 = 5 * 1024;

pub(crate) fn suite() -> Suite {
    // Without the userland proxy, bridges use hairpin mode.
    let current = HostSpec::default()
        .flag("--userland-proxy=false")
        .flag("--live-restore=true")
        .user_namespaces();
    let old = HostSpec::old().flag("--userland-proxy=false");
    let hosts = Spec::default().and(current).and(old);
    let spec = hosts.and(HostSpec::default().containerd());
    Suite::new("overlay", spec, cases())
}

fn cases() -> Vec<Case> {
    vec![
        case("containers_of_all_hosts_reach_each_other", all_reach_all),
        case("container_names_resolve_across_hosts", names),
        case("an_internal_network_crosses_hosts_too", internal),
        case("a_broadcast_is_delivered_once", no_storm),
        case("networks_are_isolated", separate),
        case("a_killed_switch_restarts_immediately", killed),
        case("a_restored_link_carries_traffic_immediately", cut),
        case("traffic_from_a_lost_node_is_dropped", lost),
        case("an_address_can_live_on_another_host", moved_address),
        case("switches_measure_path_quality", paths),
        case(
            "a_service_has_one_address_for_all_its_containers",
            services::spread,
        ),
        case("a_udp_flow_reaches_the_next_task", services::udp_flow),
        case("dns_knows_all_networks_of_a_container", dns::all_networks),
        case("dns_options_and_servers_apply", dns::options),
        case(
            "dns_follows_connect_and_disconnect",
            dns::connect_and_disconnect,
        ),
        case("dns_returns_long_responses_intact", dns::long_answers),
        case("the_cluster_joins_containers_by_name", cluster::by_name),
        case(
            "a_created_container_gets_an_alias_by_connecting_again",
            aliases::connected_again,
        ),
        case("an_alias_resolves_throughout_a_rename", aliases::renamed),
        case("missing_overlay_components_are_recreated", cluster::heals),
        case(
            "containers_are_reached_while_their_engine_restarts",
            cluster::engine_restarts,
        ),
        case(
            "a_host_that_leaves_and_comes_back_keeps_its_addresses",
            cluster::assert_echoes,
        ),
        case("a_compose_project_spreads_over_the_hosts", cluster::compose),
        case(
            "a_compose_project_survives_host_failures",
            cluster::compose_with_faults,
        ),
        case(
            "a_blocked_port_is_reported_with_its_direction",
            health::closed_ports,
        ),
        case("a_hung_switch_is_reported_and_replaced", health::a_switch),
        case("a_static_address_survives_rescheduling", addresses::chosen),
        case(
            "dns_works_for_containers_connected_later",
            addresses::joined_later,
        ),
        case("overlay_can_be_the_default_driver", addresses::by_default),
        case("a_backup_includes_addresses", addresses::restored),
        case(
            "events_counts_and_prunes_show_one_network",
            visibility::one_network,
        ),
        case("a_blocked_vni_is_replaced", health::a_blocked_number),
        case("network_options_apply_on_all_hosts", options::of_networks),
        case("names_follow_name_servers_and_health", options::of_names),
        case(
            "traffic_survives_a_node_join_and_a_manager_crash",
            cluster::grows_and_goes_on,
        ),
    ]
}

/// Starts a container on each host: `c1`, `c2` …
fn one_each(lab: &Lab, joined: &Joined<'_>) -> Result<Vec<Ipv4Addr>> {
    let hosts = lab.hosts().iter().enumerate();
    let run = |(index, host): (usize, &Host)| joined.run(host, &format!("c{}", index + 1), 20);
    hosts.map(run).collect()
}

fn all_reach_all(lab: &Lab) -> Result<()> {
    let joined = Joined::over(lab, Kind::USUAL)?;
    let addresses = one_each(lab, &joined)?;
    for (from, host) in lab.hosts().iter().enumerate() {
        let container = format!("c{}", from + 1);
        for (to, address) in addresses.iter().enumerate() {
            reaches(
                host,
                &container,
                &address.to_string(),
                &format!("c{}", to + 1),
            )?;
        }
        // Send large packets too: an MTU that is too large stalls connections.
        let next = addresses[(from + 1) % addresses.len()];
        within(host, &container, &format!("ping -c 1 -W 2 -s 1400 {next}"))?;
        let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", &joined.switch()])?;
        let status = host
            .command("cat")?
            .arg(format!("/proc/{}/status", pid.trim()))
            .output()?;
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let line = line.with_context(|| format!("no memory of {pid} in {status}"))?;
        let used: u64 = line.trim().trim_end_matches(" kB").parse()?;
        println!("{}: the switch takes {used} KiB", host.name());
        ensure!(used < MEMORY_KIB, "{used} KiB");
    }
    Ok(())
}

fn names(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let addresses = one_each(lab, &joined)?;
    let [a, b, c] = addresses[..] else {
        anyhow::bail!("three hosts are needed")
    };
    joined.name(&format!("c1,web={a} c2,web={b} c3,db={c}"))?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let container = format!("c{}", index + 1);
        reaches(host, &container, "db", "c3")?;
        reaches(host, &container, "c2.ov", "c2")?;
        let both = within(host, &container, "nslookup web.")?;
        let has = |address: Ipv4Addr| both.contains(&address.to_string());
        ensure!(has(a) && has(b) && !has(c), "{both}");
        let unknown = within(host, &container, "time nslookup nothing. 2>&1; true")?;
        ensure!(!unknown.contains("timed out"), "{unknown}");
    }
    Ok(())
}

fn internal(lab: &Lab) -> Result<()> {
    let kind = Kind {
        internal: true,
        ..Kind::USUAL
    };
    let mut joined = Joined::over(lab, kind)?;
    let addresses = one_each(lab, &joined)?;
    joined.name(&format!("last={}", addresses[2]))?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let container = format!("c{}", index + 1);
        reaches(host, &container, "last", "c3")?;
        let outside = lab.host((index + 1) % addresses.len()).address();
        let ping = format!("ping -c 1 -W 1 {outside}; true");
        let output = within(host, &container, &ping)?;
        ensure!(!output.contains(" 1 packets received"), "{output}");
    }
    Ok(())
}

/// Returns the number of packets that a container has received.
fn received(host: &Host, container: &str) -> Result<u64> {
    let count = within(
        host,
        container,
        "cat /sys/class/net/eth0/statistics/rx_packets",
    )?;
    Ok(count.trim().parse()?)
}

/// Returns the number of pings that have reached a container. It gets other packets too, such as those of its own
/// bridge.
fn pings(host: &Host, container: &str) -> Result<u64> {
    let counts = within(host, container, "grep ^Icmp: /proc/net/snmp")?;
    let mut lines = counts.lines().map(str::split_whitespace);
    let (names, values) = lines.next().zip(lines.next()).context("no counts")?;
    let mut counts = names.zip(values);
    let pings = counts.find(|(name, _)| *name == "InEchos");
    Ok(pings.context("no count of pings")?.1.parse()?)
}

fn no_storm(lab: &Lab) -> Result<()> {
    let joined = Joined::over(lab, Kind::USUAL)?;
    one_each(lab, &joined)?;
    let nobody = joined.address(lab.host(0), 99)?;
    for (index, host) in lab.hosts().iter().enumerate() {
        within(
            host,
            &format!("c{}", index + 1),
            &format!("ping -c 1 -W 1 {nobody}; true"),
        )?;
    }
    let counts = || -> Result<Vec<u64>> {
        let hosts = lab.hosts().iter().enumerate();
        hosts
            .map(|(index, host)| received(host, &format!("c{}", index + 1)))
            .collect()
    };
    let before = counts()?;
    thread::sleep(Duration::from_secs(1));
    for (before, after) in before.iter().zip(counts()?) {
        ensure!(
            after - before < 100,
            "{} packets in a second",
            after - before
        );
    }
    Ok(())
}

fn separate(lab: &Lab) -> Result<()> {
    let one = Joined::over(lab, Kind::USUAL)?;
    let other = Kind {
        name: "other",
        subnet: "10.98.0.0/16",
        vni: 98,
        ..Kind::USUAL
    };
    let other = Joined::over(lab, other)?;
    let first = lab.host(0);
    let second = lab.host(1);
    one.run(first, "talker", 20)?;
    let heard = one.run(second, "same", 20)?;
    other.run(second, "other", 20)?;
    reaches(first, "talker", &heard.to_string(), "same")?;
    let before = (received(second, "same")?, received(second, "other")?);
    let nobody = one.address(second, 99)?;
    // Each ping of an unknown address is a broadcast.
    within(
        first,
        "talker",
        &format!("ping -c 20 -i 0.1 -W 1 {nobody}; ping -c 20 -i 0.1 {heard}; true"),
    )?;
    let after = (received(second, "same")?, received(second, "other")?);
    ensure!(
        after.0 - before.0 >= 20,
        "its own network hears {before:?} {after:?}"
    );
    // The local bridge also sends a few packets.
    ensure!(
        after.1 - before.1 < 20,
        "another network hears {before:?} {after:?}"
    );
    Ok(())
}

fn killed(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let first = lab.host(0);
    let second = lab.host(1);
    joined.run(first, "here", 20)?;
    let there = joined.run(second, "there", 20)?;
    joined.name(&format!("there={there}"))?;
    for host in [first, second] {
        let pid = host.docker(&["inspect", "-f", "{{.State.Pid}}", &joined.switch()])?;
        let kill = || {
            let killed = host.command("kill")?.args(["-KILL", pid.trim()]).status()?;
            ensure!(killed.success(), "it cannot be killed");
            Ok(())
        };
        let silence = silence(first, "here", there, kill)?;
        println!("{}: switch killed, {silence:?} of silence", host.name());
        ensure!(silence <= RESTART, "{silence:?}");
        // The switch has kept its last configuration.
        reaches(first, "here", "there", "there")?;
    }
    Ok(())
}

fn cut(lab: &Lab) -> Result<()> {
    let joined = Joined::over(lab, Kind::USUAL)?;
    let first = lab.host(0);
    let second = lab.host(1);
    joined.run(first, "here", 20)?;
    let there = joined.run(second, "there", 20)?;
    const CUT: Duration = Duration::from_secs(8);
    let work = || {
        second.cut()?;
        thread::sleep(CUT);
        second.heal()
    };
    let silence = silence(first, "here", there, work)?;
    println!("cut for {CUT:?}, {silence:?} of silence");
    ensure!(silence <= CUT + RESTART, "{silence:?}");
    Ok(())
}

fn lost(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let addresses = one_each(lab, &joined)?;
    let first = lab.host(0);
    let second = lab.host(1);
    reaches(first, "c1", &addresses[1].to_string(), "c2")?;
    // Only the peers consider the node lost; its own switch keeps sending.
    let mark = |name: &str, is_down: bool| {
        let name = name.to_owned();
        move |configuration: &mut flotilla_protocol::Configuration| {
            for peer in &mut configuration.peers {
                peer.down = is_down && peer.name == name;
            }
        }
    };
    joined.change(mark(second.name(), true))?;
    let before = pings(first, "c1")?;
    let ping = format!("ping -c 10 -i 0.1 -W 1 {}; true", addresses[0]);
    let output = within(second, "c2", &ping)?;
    ensure!(output.contains(" 0 packets received"), "{output}");
    let received = pings(first, "c1")? - before;
    ensure!(received == 0, "{received} pings of a lost node");
    reaches(first, "c1", &addresses[2].to_string(), "c3")?;
    joined.change(mark(second.name(), false))?;
    reaches(second, "c2", &addresses[0].to_string(), "c1")?;
    only_from_peers(lab, &mut joined, addresses[0])
}

/// The second host keeps the network's ID, but the others know it by an address that it does not send from.
fn only_from_peers(lab: &Lab, joined: &mut Joined<'_>, c1: Ipv4Addr) -> Result<()> {
    let (first, second) = (lab.host(0), lab.host(1));
    let [a, b, c, _] = second.ip().octets();
    let other = Ipv4Addr::new(a, b, c, 212);
    joined.change(|configuration| {
        let peers = configuration.peers.iter_mut();
        for peer in peers.filter(|peer| peer.name == second.name()) {
            peer.address = other;
        }
    })?;
    let switch = joined.address(first, 254)?;
    let ping = format!("ping -c 10 -i 0.1 -W 1 {c1}; ping -c 1 -W 1 {switch}; true");
    let before = pings(first, "c1")?;
    let output = within(second, "c2", &ping)?;
    ensure!(
        output.matches(" 0 packets received").count() == 2,
        "{output}"
    );
    let received = pings(first, "c1")? - before;
    ensure!(received == 0, "{received} pings of a host that is no peer");
    let pid = first.docker(&["inspect", "-f", "{{.State.Pid}}", &joined.switch()])?;
    let entries = first.shell(&format!("nsenter -n -t {} bridge fdb", pid.trim()))?;
    let entry = |address: Ipv4Addr| entries.contains(&format!("dst {address} "));
    ensure!(entry(other) && !entry(second.ip()), "{entries}");

    // A host with several addresses sends from the one that its peers know.
    second.shell(&format!("ip address add {other}/32 dev lo"))?;
    let reached = joined
        .change(|configuration| {
            if configuration.host == Some(second.ip()) {
                configuration.host = Some(other);
            }
        })
        .and_then(|()| reaches(second, "c2", &c1.to_string(), "c1"));
    second.shell(&format!("ip address del {other}/32 dev lo"))?;
    reached
}

fn moved_address(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let addresses = one_each(lab, &joined)?;
    let first = lab.host(0);
    let second = lab.host(1);
    let third = lab.host(2);
    let kept = joined.run(first, "old", 30)?;
    reaches(third, "c3", &kept.to_string(), "old")?;
    first.docker(&["rm", "-f", "old"])?;
    let from = joined.address(first, 254)?;
    let to = joined.address(second, 254)?;
    joined.change(|configuration| {
        let own = configuration.block.switch();
        if own == from {
            configuration.departed = vec![kept];
        } else if own == to {
            configuration.guests = vec![kept];
        }
    })?;
    joined.run_at(second, "new", kept)?;
    joined.name(&format!("new={kept}"))?;
    for (host, container) in [(first, "c1"), (second, "c2"), (third, "c3")] {
        reaches(host, container, &kept.to_string(), "new")?;
    }
    reaches(second, "new", &addresses[0].to_string(), "c1")
}

fn paths(lab: &Lab) -> Result<()> {
    let joined = Joined::over(lab, Kind::USUAL)?;
    let first = lab.host(0);
    let third = lab.host(2);
    let all_are = |expected: [Condition; 2]| {
        wait::until_true(
            &format!("the ways to be {expected:?}"),
            PROPAGATION_TIMEOUT * 2,
            || {
                let paths = joined.paths(first)?;
                Ok(paths.iter().map(|path| path.condition).eq(expected))
            },
        )
    };
    all_are([Condition::Good, Condition::Good])?;
    // The first probes wait for ARP resolution.
    let is_short = |micros: Option<u64>| micros.is_some_and(|micros| micros < 50_000);
    wait::until_true("short round trips", PROPAGATION_TIMEOUT, || {
        let mut paths = joined.paths(first)?.into_iter();
        Ok(paths.all(|path| is_short(path.round_trip_micros)))
    })?;
    for path in joined.paths(first)? {
        println!("to {}: {:?} µs", path.peer, path.round_trip_micros);
    }
    third.cut()?;
    all_are([Condition::Good, Condition::Silent])?;
    third.heal()?;
    all_are([Condition::Good, Condition::Good])
}
