//! An overlay network created without a manager, by sending the product's request bodies directly to the engines.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flotilla_model::SubnetLayout;
use flotilla_planner::overlay::{Switch, bridge};
use flotilla_protocol::configuration::{FORMAT, Path};
use flotilla_protocol::{Configuration, Device, NetworkMember, Peer, Report, SwitchRequest};
use integration::lab::{EngineVersion, Host, Lab};
use integration::wire::Wire;
use integration::{http, wait};

/// Timeout for a request to an engine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a switch to apply its configuration.
pub(crate) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// One network on several hosts.
pub(crate) struct Joined<'lab> {
    hosts: Vec<&'lab Host>,
    name: String,
    configurations: Vec<Configuration>,
    revision: u64,
}

/// The parameters of a test network.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    pub(crate) subnet: &'static str,
    pub(crate) vni: u32,
    pub(crate) port: u16,
    pub(crate) internal: bool,
}

impl Kind {
    pub(crate) const USUAL: Self = Self {
        name: "ov",
        subnet: "10.99.0.0/16",
        vni: 99,
        port: 4793,
        internal: false,
    };
}

impl<'lab> Joined<'lab> {
    /// Creates the network and starts a switch on each lab host.
    pub(crate) fn over(lab: &'lab Lab, kind: Kind) -> Result<Self> {
        let hosts: Vec<&Host> = lab.hosts().iter().collect();
        let division = SubnetLayout::new(kind.subnet.parse()?, None)?;
        let numbers = 1..=u32::try_from(hosts.len())?;
        let blocks = numbers.map(|number| division.node(number).context("too many hosts"));
        let blocks = blocks.collect::<Result<Vec<_>>>()?;
        let peers = hosts.iter().zip(&blocks).map(|(host, block)| {
            Ok(Peer {
                name: host.name().to_owned(),
                address: host.address().parse()?,
                block: *block,
                down: false,
            })
        });
        let peers = peers.collect::<Result<Vec<_>>>()?;
        let configurations = peers.iter().map(|own| Configuration {
            format: FORMAT,
            revision: 1,
            network: kind.name.to_owned(),
            block: own.block,
            device: Device {
                vni: kind.vni,
                port: kind.port,
                mtu: 1450,
            },
            host: Some(own.address),
            peers: peers.iter().filter(|peer| *peer != own).cloned().collect(),
            former: vec![],
            guests: vec![],
            departed: vec![],
            members: vec![],
            own_servers: vec![],
            with_egress: None,
            service_block: None,
            encryption: None,
            virtual_addresses: vec![],
            resolution: None,
        });
        let joined = Self {
            configurations: configurations.collect(),
            hosts,
            name: kind.name.to_owned(),
            revision: 1,
        };
        let spec = format!(r#"{{"Driver":"overlay","Internal":{}}}"#, kind.internal);
        lab.each(|host| joined.make(host, &division, &spec))?;
        Ok(joined)
    }

    fn make(&self, host: &Host, division: &SubnetLayout, spec: &str) -> Result<()> {
        let image = &flotilla_app::built_in_switch_image();
        if host.docker(&["image", "inspect", &image.name()]).is_err() {
            post(host, &image.import(), &image.archive())?;
        }
        let configuration = self.configuration(host)?;
        let mtu = configuration.device.mtu;
        let body = bridge(
            spec.as_bytes(),
            &self.name,
            &[],
            division,
            configuration.block,
            mtu,
        );
        post(host, "/networks/create", &body.context("no body")?)?;
        let switch = Switch {
            image: &image.name(),
            network: &self.name,
            id: &self.name,
            cluster: "test",
            configuration,
        };
        let path = format!("/containers/create?name={}", self.switch());
        post(host, &path, switch.body().to_string().as_bytes())?;
        host.docker(&["start", &self.switch()])?;
        self.wait_until_connected(host)
    }

    /// Returns the name of the switches.
    pub(crate) fn switch(&self) -> String {
        format!("switch-{}", self.name)
    }

    fn configuration(&self, host: &Host) -> Result<&Configuration> {
        let index = self.hosts.iter().position(|one| one.name() == host.name());
        index
            .map(|index| &self.configurations[index])
            .context("no such host")
    }

    /// Returns the address with this number in a host's block.
    pub(crate) fn address(&self, host: &Host, number: u8) -> Result<Ipv4Addr> {
        let [a, b, c, _] = self.configuration(host)?.block.first().octets();
        Ok(Ipv4Addr::new(a, b, c, number))
    }

    /// Starts an idle container with a fixed address and the switch as its DNS server.
    pub(crate) fn run(&self, host: &Host, name: &str, number: u8) -> Result<Ipv4Addr> {
        let address = self.address(host, number)?;
        self.run_at(host, name, address)
    }

    /// Starts a container with any address.
    pub(crate) fn run_at(&self, host: &Host, name: &str, address: Ipv4Addr) -> Result<Ipv4Addr> {
        let dns = self.configuration(host)?.block.switch().to_string();
        let address_text = address.to_string();
        let mut arguments = vec!["run", "-d", "--name", name, "--network", &self.name];
        arguments.extend(["--ip", &address_text, "--dns", &dns]);
        // Derive the MAC address from the IP address, because peers cache it. Old engines do this themselves.
        let [a, b, c, d] = address.octets();
        let mac = format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
        if host.spec().engine != EngineVersion::Old {
            arguments.extend(["--mac-address", &mac]);
        }
        let page = format!("echo {name} >/tmp/index.html; exec httpd -f -p 80 -h /tmp");
        arguments.extend(["--init", "busybox", "sh", "-c", &page]);
        host.docker(&arguments)?;
        Ok(address)
    }

    /// Reconfigures all running switches and waits until they have applied the change.
    pub(crate) fn change(&mut self, change: impl Fn(&mut Configuration)) -> Result<()> {
        self.revision += 1;
        for configuration in &mut self.configurations {
            change(configuration);
            configuration.revision = self.revision;
        }
        for (host, configuration) in self.hosts.iter().zip(&self.configurations) {
            let order = SwitchRequest::Configure(Box::new(configuration.clone()));
            let revision = self.revision;
            self.tell(host, &order, |report| {
                matches!(report, Report::State { revision: now, connected: true, .. } if *now == revision)
            })
            .with_context(|| format!("{} does not follow", host.name()))?;
        }
        Ok(())
    }

    /// Registers these DNS names on all hosts: `web,www=10.99.1.2 …`.
    pub(crate) fn name(&mut self, members: &str) -> Result<()> {
        let members = members.split_whitespace().map(|member| {
            let (names, address) = member.split_once('=').context("NAMES=ADDRESS")?;
            Ok(NetworkMember {
                address: address.parse()?,
                names: names.split(',').map(str::to_owned).collect(),
                healthy: true,
                location: None,
            })
        });
        let members = members.collect::<Result<Vec<_>>>()?;
        self.change(|configuration| configuration.members.clone_from(&members))
    }

    /// Returns the paths from a host to all its peers.
    pub(crate) fn paths(&self, host: &Host) -> Result<Vec<Path>> {
        let mut paths = Vec::new();
        let expected = self.hosts.len() - 1;
        self.tell(host, &SwitchRequest::Report, |report| {
            if let Report::Path(path) = report {
                paths.push(path.clone());
            }
            paths.len() == expected
        })?;
        Ok(paths)
    }

    fn wait_until_connected(&self, host: &Host) -> Result<()> {
        self.tell(host, &SwitchRequest::Report, |report| {
            matches!(
                report,
                Report::State {
                    connected: true,
                    ..
                }
            )
        })
        .with_context(|| {
            let log = host.client().run(&["logs", &self.switch()]);
            let log = log.map(|log| log.stdout + &log.stderr);
            format!(
                "{} is not connected: {}",
                host.name(),
                log.unwrap_or_default()
            )
        })
    }

    /// Attaches to a switch, sends a command, and reads reports up to the final one.
    fn tell(
        &self,
        host: &Host,
        order: &SwitchRequest,
        mut is_last: impl FnMut(&Report) -> bool,
    ) -> Result<()> {
        let mut wire = Wire::open(&host.tcp())?;
        wire.timeout(PROPAGATION_TIMEOUT)?;
        let path = format!(
            "/containers/{}/attach?stream=1&stdin=1&stdout=1",
            self.switch()
        );
        wire.request(
            "POST",
            &path,
            &[("Connection", "Upgrade"), ("Upgrade", "tcp")],
            b"",
        )?;
        let head = wire.head()?;
        ensure!(head.status == 101, "attach: {}", head.status);
        wire.send(format!("{}\n", serde_json::to_string(order)?).as_bytes())?;
        let mut output = Vec::new();
        loop {
            let Some(end) = output.iter().position(|byte| *byte == b'\n') else {
                output.extend(wire.frame()?);
                continue;
            };
            let line: Vec<u8> = output.drain(..=end).collect();
            let report: Report = serde_json::from_slice(&line)
                .with_context(|| format!("it says {}", String::from_utf8_lossy(&line)))?;
            if is_last(&report) {
                return Ok(());
            }
        }
    }
}

/// Sends a request that an engine must accept.
fn post(host: &Host, path: &str, body: &[u8]) -> Result<()> {
    let reply = http::request(&host.tcp(), "POST", path, body, TIMEOUT)?;
    ensure!(
        reply.status < 300,
        "{path} on {}: {} {}",
        host.name(),
        reply.status,
        reply.text()
    );
    Ok(())
}

/// Runs a command in a container.
pub(crate) fn within(host: &Host, container: &str, command: &str) -> Result<String> {
    host.docker(&["exec", container, "sh", "-c", command])
}

/// Waits until a page of another container can be read.
pub(crate) fn reaches(host: &Host, container: &str, target: &str, page: &str) -> Result<()> {
    let command = format!("timeout 2 wget -qO- {target}");
    wait::until_true(
        &format!("{container} on {} to reach {target}", host.name()),
        PROPAGATION_TIMEOUT,
        || Ok(within(host, container, &command)?.trim() == page),
    )
}

/// Pings a container ten times a second during `work`, and returns the longest gap between replies.
pub(crate) fn silence(
    host: &Host,
    from: &str,
    to: Ipv4Addr,
    work: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let mut script = String::new();
    write!(
        script,
        "ping -i 0.1 {to} >/tmp/ping 2>&1 & echo $! >/tmp/pid"
    )?;
    host.docker(&["exec", "-d", from, "sh", "-c", &format!("{script}; wait")])?;
    let count = || -> Result<Vec<u64>> {
        let output = within(host, from, "cat /tmp/ping")?;
        let numbers = output.lines().filter_map(|line| {
            let (_, rest) = line.split_once("seq=")?;
            rest.split(' ').next()?.parse().ok()
        });
        Ok(numbers.collect())
    };
    let goes_on = |beyond: usize| {
        wait::until_true("pings to come back", PROPAGATION_TIMEOUT, || {
            Ok(count()?.len() > beyond)
        })
    };
    goes_on(5)?;
    work()?;
    goes_on(count()?.len() + 10)?;
    within(host, from, "kill -INT $(cat /tmp/pid)")?;
    let mut numbers = count()?;
    // A reply may be overtaken or repeated while the path changes.
    numbers.sort_unstable();
    numbers.dedup();
    let gaps = numbers.windows(2).map(|pair| pair[1] - pair[0] - 1);
    Ok(Duration::from_millis(100) * u32::try_from(gaps.max().unwrap_or_default())?)
}
