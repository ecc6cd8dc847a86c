//! Hosts as clouds and administrators set them up: with firewalls, NAT, and limits on ssh.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::client::Output;
use integration::cluster::Cluster;
use integration::flotilla::{self, Flotilla};
use integration::harness::{Suite, case};
use integration::lab::{ClientNetwork, Host, HostSpec, Lab, Spec};
use integration::{http, wait};

use crate::data_plane::traffic::udp_socket;
use crate::data_plane::workloads::{ECHO, member, reaches, service, task};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The arguments of a doctor or a manager without encryption.
const PLAIN: &[&str] = &["--encryption=off"];

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case("a_stateful_firewall_passes_no_check", stateful_firewall),
        case("a_closed_tunnel_port_passes_no_check", closed_tunnel_port),
        case("a_filtered_bridge_passes_no_check", filtered_bridge),
        case("udp_tasks_serve_without_the_health_port", udp_tasks),
        case("a_manager_behind_nat_knows_its_host", behind_nat),
        case("the_local_engine_gets_an_address", local_engine),
        case("a_late_ping_over_slow_ssh_is_no_loss", late_ping),
        case("a_starting_manager_waits_for_slow_ssh", slow_start),
        case("forwarded_connections_start_no_command", forwarding),
        case("forwarding_follows_the_hosts_docker_host", other_engine),
        case("forwarding_bypasses_no_forced_command", forced_command),
        case("switches_are_queried_over_slow_ssh", slow_queries),
        case("a_hung_engine_is_checked_over_its_login", hung_engine),
        case("a_tripped_ssh_limit_recovers", ssh_limit),
    ];
    let hosts = vec![HostSpec::default().ssh(); 2];
    Suite::new("hosts", Spec { hosts, keep: false }, cases)
}

fn doctor(lab: &Lab, arguments: &[&str]) -> Result<Output> {
    let mut doctor = flotilla::command()?;
    doctor
        .arg("doctor")
        .args(arguments)
        .args(lab.hosts().iter().map(Host::tcp));
    lab.host(0).client().finish(&mut doctor, b"")
}

/// Starts the containers `here` and `there` in an overlay, on the first and the second host.
fn overlay(lab: &Lab, cluster: &Cluster) -> Result<()> {
    cluster.ok("network create -d overlay ov")?;
    member(cluster, lab.host(0), "ov", "here")?;
    member(cluster, lab.host(1), "ov", "there").map(drop)
}

/// Checks that the doctor and `network check` name a fault while `rule` is on all hosts, and that traffic passes without it.
fn is_diagnosed(
    lab: &Lab,
    arguments: &[&str],
    rule: &str,
    by_doctor: &str,
    by_check: &str,
) -> Result<()> {
    let rules = lab.hosts().iter().map(|host| host.insert_rule(rule));
    let rules = rules.collect::<Result<Vec<_>>>()?;
    let report = doctor(lab, arguments)?;
    ensure!(
        report.code == 1 && report.stdout.contains(by_doctor),
        "{}",
        report.stdout
    );

    let cluster = Cluster::of(&lab.endpoints(), arguments)?;
    overlay(lab, &cluster)?;
    wait::until_true(by_check, TIMEOUT, || {
        Ok(cluster.flotilla("network check")?.stdout.contains(by_check))
    })?;
    cluster.ends_with("exec here ping -c 1 -W 1 there", 1)?;

    drop(rules);
    reaches(&cluster, "here", "there", "there")?;
    wait::until("no problems", TIMEOUT, || {
        cluster.flotilla("network check")?.ok().map(Some)
    })?;
    for host in lab.hosts() {
        let helpers = host.ps(&["-aq", "-f", "name=network-check"])?;
        ensure!(helpers.is_empty(), "a helper stays on {}", host.name());
    }
    Ok(())
}

/// Only plain overlays have this problem: two tunnels use the same port, so each one's packets count as replies.
fn stateful_firewall(lab: &Lab) -> Result<()> {
    let rule = "INPUT -i eth0 -p udp -m conntrack --ctstate NEW -j DROP";
    is_diagnosed(
        lab,
        PLAIN,
        rule,
        "FAIL overlay port",
        "UDP port 4793 is closed",
    )
}

/// UDP 4793 stays open, so a fallback to clear text would pass traffic.
fn closed_tunnel_port(lab: &Lab) -> Result<()> {
    let rule = "INPUT -p udp --dport 4794 -j DROP";
    is_diagnosed(
        lab,
        &[],
        rule,
        "FAIL overlay port: UDP 4794",
        "UDP port 4794 is closed",
    )
}

/// The switches' own probes pass this firewall.
fn filtered_bridge(lab: &Lab) -> Result<()> {
    const SETTING: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    let filter = |host: &Host| {
        let before = host.shell(&format!("cat {SETTING}"))?;
        host.change(
            &format!("echo 1 >{SETTING}"),
            &format!("echo {} >{SETTING}", before.trim()),
        )
    };
    let _filters = lab.hosts().iter().map(filter).collect::<Result<Vec<_>>>()?;
    is_diagnosed(
        lab,
        &[],
        "DOCKER-USER -i br-+ -o br-+ -j DROP",
        "FAIL overlay: containers on",
        "containers have no connectivity between host1 and host2",
    )
}

/// With encryption, nodes check each other through the relay instead.
fn udp_tasks(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), PLAIN)?;
    let near = lab.host(0);
    let far = lab.host(1);
    let _filter = far.insert_rule("INPUT -p tcp --dport 4795 -j DROP")?;
    cluster.ok("swarm init")?;
    service(
        &cluster,
        "echo",
        &format!("--mode global -p 7007:7/udp {ECHO}"),
    )?;
    task(near, "echo")?;
    let server = ClientNetwork::of_container(far, &task(far, "echo")?)?.run(|| udp_socket(7))?;
    let _other = ClientNetwork::of_container(near, &task(near, "echo")?)?.run(|| udp_socket(7))?;
    wait::until_true("a warning that names the health port", TIMEOUT, || {
        let warnings = cluster.ok("info -f {{.Warnings}}")?;
        Ok(warnings.contains("UDP tasks of host2: open TCP port 4795"))
    })?;
    wait::until_true("a new client to reach the far task", TIMEOUT, || {
        udp_socket(0)?.send_to(b"hello", (near.ip(), 7007))?;
        Ok(server.recv(&mut [0; 8]).is_ok())
    })
}

/// Starts a manager with the network, the host name and the engine's socket of a host.
fn manager_on(host: &Host, engines: &[String]) -> Result<Cluster> {
    let mut manager = Flotilla::prepared_on(host, engines, &[])?;
    let script = format!(
        "mount -t tmpfs tmpfs /run && ln -s {} /run/docker.sock && exec \"$@\"",
        host.unix_socket().display()
    );
    let name = format!("--uts=/proc/{}/ns/uts", host.first_pid()?);
    let wrapper = [
        "nsenter", &name, "unshare", "--mount", "sh", "-c", &script, "sh",
    ];
    manager.run_under(wrapper.map(str::to_owned).into());
    manager.start_again()?;
    Cluster::behind(manager, engines.len())
}

fn behind_nat(lab: &Lab) -> Result<()> {
    const PUBLIC: &str = "203.0.113.1";
    let host = lab.host(0);
    let nat = format!("OUTPUT -t nat -d {PUBLIC} -j DNAT --to {}", host.address());
    let route = |action| format!("ip route {action} {PUBLIC} dev eth0");
    let _nat = (
        host.change(&route("add"), &route("delete"))?,
        host.insert_rule(&nat)?,
    );
    let cluster = manager_on(host, &[format!("tcp://{PUBLIC}:2375"), lab.host(1).tcp()])?;

    cluster.ok(&format!("run -d --name web --hostname web --stop-signal KILL -p 8080:80 -e constraint:node==host1 {ECHO}"))?;
    cluster.ok("restart web")?;
    wait::until_true("the container's page", TIMEOUT, || {
        Ok(http::get(&format!("tcp://{}:8080", host.address()), "/", TIMEOUT)?.text() == "web\n")
    })?;
    cluster.ok("swarm init")?;
    service(
        &cluster,
        "admin",
        &format!("--constraint node.role==manager {ECHO}"),
    )?;
    task(host, "admin").map(drop)
}

fn local_engine(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let mut cluster = manager_on(host, &[host.unix(), lab.host(1).tcp()])?;
    overlay(lab, &cluster)?;
    reaches(&cluster, "there", "here", "here")?;
    cluster.manager.stop()?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(2)?;
    cluster.assert_output("inspect -f {{.Node.IP}} here", host.address())?;
    reaches(&cluster, "there", "here", "here")
}

fn over_ssh(lab: &Lab, engine: String, arguments: &[&str]) -> Result<Cluster> {
    let manager = Flotilla::start_with_path(Some(&lab.ssh()?.path()), &[engine], arguments)?;
    Cluster::behind(manager, 1)
}

fn late_ping(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let _slow = host.slow_shell()?;
    let cluster = over_ssh(lab, host.ssh(), &["--node-timeout=15s"])?;
    let count = |message: &str| cluster.manager.log().matches(message).count();
    wait::until_true("no probe to be late", TIMEOUT, || {
        cluster.ok("run --rm busybox true")?;
        Ok(count("node is suspect") <= count("node is ready"))
    })?;
    let suspicions = count("node is suspect");
    let losses = count("node is down");
    host.hang()?;
    wait::until_true("a missed probe", TIMEOUT, || {
        Ok(count("node is suspect") > suspicions)
    })?;
    let recoveries = count("node is ready");
    host.resume()?;
    wait::until_true("the node to be ready", TIMEOUT, || {
        Ok(count("node is ready") > recoveries)
    })?;
    ensure!(count("node is down") == losses, "the node was marked down");
    Ok(())
}

/// The shell alone takes longer than a starting manager waits for an engine over TCP.
fn slow_start(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let mut cluster = over_ssh(lab, host.ssh(), &[])?;
    cluster.manager.stop()?;
    let _slow = host.start_shells_with("sleep 1.6")?;
    cluster.manager.start_again()?;
    cluster.wait_until_ready(1)?;
    let log = cluster.manager.log();
    ensure!(!log.contains("cannot be reached"), "{log}");
    Ok(())
}

fn forwarding(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let _counter = host.set_shell_script("echo >>/root/commands")?;
    let cluster = over_ssh(lab, host.ssh(), &[])?;
    let commands = || host.shell("wc -l </root/commands");
    cluster.ok("run -d --stop-signal KILL --name web busybox sleep 600")?;
    wait::until_true("connections without a command", TIMEOUT, || {
        let before = commands()?;
        cluster.assert_output("run --rm busybox echo hi", "hi")?;
        cluster.assert_output("exec web echo hi", "hi")?;
        Ok(commands()? == before)
    })?;
    let logins = lab.ssh()?.count_logins();
    let run = || cluster.assert_output("exec web sh -c 'sleep 3; echo hi'", "hi");
    std::thread::scope(|scope| {
        let all = Vec::from_iter((0..24).map(|_| scope.spawn(run)));
        all.into_iter()
            .try_for_each(|it| it.join().expect("no panic"))
    })?;
    ensure!(
        lab.ssh()?.count_logins() <= logins,
        "more logins were needed"
    );
    Ok(())
}

/// The user's shell names another engine than the one at the usual socket.
fn other_engine(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let other = lab.host(1);
    let _other = host.set_shell_script(&format!("export DOCKER_HOST={}", other.tcp()))?;
    reaches_only(&over_ssh(lab, host.ssh(), &[])?, other)
}

/// The endpoint names the host's own socket, and the administrator's command leads elsewhere.
fn forced_command(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let other = lab.host(1);
    let _forced = host.restrict_key(&format!(
        "command=\"docker -H {} system dial-stdio\"",
        other.tcp()
    ))?;
    let engine = format!("{}/var/run/docker.sock", host.ssh());
    reaches_only(&over_ssh(lab, engine, &[])?, other)
}

fn reaches_only(cluster: &Cluster, other: &Host) -> Result<()> {
    cluster.ok("run -d --stop-signal KILL --name web busybox sleep 600")?;
    // Each needs a new connection.
    for _ in 0..10 {
        cluster.assert_output("exec web echo hi", "hi")?;
    }
    let found = other.ps(&["-q", "-f", "name=web"])?;
    ensure!(!found.is_empty(), "the container is on the wrong engine");
    Ok(())
}

/// Each query takes a session, which starts later than a switch must respond and ends long after the query.
fn slow_queries(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let _slow = host.start_shells_with("sleep 2.1; trap 'sleep 20' EXIT")?;
    let log = || std::fs::read_to_string(host.dir().join("sshd.log"));
    let earlier = log()?.len();
    let cluster = over_ssh(lab, host.ssh(), &["--node-timeout=40s"])?;
    cluster.ok("network create -d overlay ov")?;
    member(&cluster, host, "ov", "here")?;
    for _ in 0..8 {
        cluster.flotilla("network check")?.ok()?;
    }
    let log = log()?.split_off(earlier);
    ensure!(
        log.contains("Accepted publickey") && !log.contains("no more sessions"),
        "{log}"
    );
    Ok(())
}

/// A firewall's limit counts each connection to sshd.
fn hung_engine(lab: &Lab) -> Result<()> {
    let host = lab.host(0);
    let cluster = over_ssh(lab, host.ssh(), &[])?;
    let _counter = host.insert_rule("INPUT -p tcp --dport 22 --syn")?;
    host.hang()?;
    std::thread::sleep(Duration::from_secs(20));
    let counter = host.shell("iptables -w -L INPUT 1 -vxn")?;
    let status = cluster.manager.log();
    host.resume()?;
    ensure!(status.contains("host=Running") && !status.contains("host=Silent"));
    let connections: u32 = counter.split_whitespace().next().unwrap_or("").parse()?;
    ensure!(connections < 6, "{connections} connections to sshd");
    Ok(())
}

/// The rules are those of `ufw limit`.
fn ssh_limit(lab: &Lab) -> Result<()> {
    let host = lab.host(1);
    let ssh = lab.ssh()?;
    let new = "INPUT -p tcp --dport 22 -m conntrack --ctstate NEW -m recent";
    let _limit = [
        host.insert_rule(&format!(
            "{new} --update --seconds 30 --hitcount 6 -j REJECT"
        ))?,
        host.insert_rule(&format!("{new} --set"))?,
    ];
    let cluster = over_ssh(lab, host.ssh(), &[])?;
    wait::until_true("the limit to trip", TIMEOUT, || {
        Ok(std::net::TcpStream::connect((host.ip(), 22)).is_err())
    })?;
    ssh.kill_logins()?;
    wait::until_true("advice about the limit", TIMEOUT, || {
        Ok(cluster.ok("info -f {{.Warnings}}")?.contains("ufw limit"))
    })?;
    wait::until_true("the node to return", 2 * TIMEOUT, || {
        Ok(cluster.ok("run --rm busybox echo back")? == "back")
    })
}
