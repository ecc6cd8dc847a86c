//! Resolves names from a container's network and with its `resolv.conf`: by raw queries, and with glibc, musl and Go.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use integration::install;
use integration::lab::{ClientNetwork, Host};
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(10);

/// How a query is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Transport {
    Udp,
    Edns(u16),
    Tcp,
}

/// A running container's view of DNS.
pub(crate) struct Inside {
    network: ClientNetwork,
    resolv_conf: String,
}

impl Inside {
    pub(crate) fn of(host: &Host, container: &str) -> Result<Self> {
        Ok(Self {
            network: ClientNetwork::of_container(host, container)?,
            resolv_conf: host.docker(&["exec", container, "cat", "/etc/resolv.conf"])? + "\n",
        })
    }

    /// Runs `work` in the container's network.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let inside = || self.network.enter().and_then(|()| work());
        thread::scope(|scope| scope.spawn(inside).join())
            .map_err(|_| anyhow!("a thread panicked"))?
    }

    /// Returns the sorted records of a response, followed by `TC` if it is truncated. Without records, its code.
    pub(crate) fn query(
        &self,
        name: &str,
        kind: TYPE,
        transport: Transport,
    ) -> Result<Vec<String>> {
        let mut query = Packet::new_query(7);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = Name::new_unchecked(name);
        let question = Question::new(name, kind.into(), CLASS::IN.into(), false);
        query.questions.push(question);
        if let Transport::Edns(udp_packet_size) = transport {
            *query.opt_mut() = Some(OPT {
                opt_codes: Vec::new(),
                udp_packet_size,
                version: 0,
                flags: 0,
            });
        }
        let query = query.build_bytes_vec()?;
        let mut lines = self.resolv_conf.lines();
        let server = lines.find_map(|line| line.strip_prefix("nameserver ")?.parse().ok());
        let server = server.context("no name server")?;
        let bytes = self.run(|| exchange(server, &query, transport))?;
        let response = Packet::parse(&bytes)?;
        let records = response.answers.iter().map(|record| match &record.rdata {
            RData::A(a) => Ipv4Addr::from(a.address).to_string(),
            RData::PTR(target) => target.0.to_string(),
            other => format!("{other:?}"),
        });
        let mut words: Vec<_> = records.collect();
        words.sort();
        if words.is_empty() {
            words.push(format!("{:?}", response.rcode()));
        }
        if response.has_flags(PacketFlag::TRUNCATION) {
            words.push("TC".to_owned());
        }
        Ok(words)
    }

    /// Fails unless one query has this outcome.
    pub(crate) fn expect(&self, name: &str, kind: TYPE, expected: &str) -> Result<()> {
        let found = self.query(name, kind, Transport::Udp);
        let found = found.with_context(|| format!("{name} {kind:?}"))?.join(" ");
        ensure!(
            found == expected,
            "{name} {kind:?}: {found}, not {expected}"
        );
        Ok(())
    }
}

fn exchange(server: Ipv4Addr, query: &[u8], transport: Transport) -> Result<Vec<u8>> {
    let mut response = vec![0; u16::MAX.into()];
    let length = if matches!(transport, Transport::Tcp) {
        let mut stream = TcpStream::connect((server, 53))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut length = u16::try_from(query.len())?.to_be_bytes();
        stream.write_all(&[&length, query].concat())?;
        stream.read_exact(&mut length)?;
        let length = usize::from(u16::from_be_bytes(length));
        stream.read_exact(&mut response[..length])?;
        length
    } else {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.send_to(query, (server, 53))?;
        socket.recv(&mut response)?
    };
    response.truncate(length);
    Ok(response)
}

/// Programs that use the resolvers of glibc, musl and Go.
pub(crate) struct Libraries {
    dir: TempDir,
    docker: PathBuf,
}

impl Libraries {
    pub(crate) fn build() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let source = dir.path().join("lookup.c");
        fs::write(&source, include_str!("lookup.c"))?;
        for (library, compiler) in [("glibc", "cc".into()), ("musl", install::musl_gcc()?)] {
            let mut compile = Command::new(compiler);
            let compile = compile.arg("-o").arg(dir.path().join(library));
            ensure!(compile.arg(&source).status()?.success(), "{library}");
        }
        let docker = install::clients()?.program("docker")?;
        Ok(Self { dir, docker })
    }

    /// Returns the sorted addresses that glibc or musl finds.
    pub(crate) fn resolve(
        &self,
        inside: &Inside,
        library: &str,
        name: &str,
    ) -> Result<Vec<String>> {
        let output = self.output(inside, self.dir.path().join(library), &[name])?;
        let mut lines: Vec<_> = output.lines().map(str::to_owned).collect();
        lines.sort();
        Ok(lines)
    }

    /// Fails unless all three resolve a name to this address, at which a web server listens.
    pub(crate) fn expect(&self, inside: &Inside, name: &str, address: &str) -> Result<()> {
        for library in ["glibc", "musl"] {
            let found = self.resolve(inside, library, name)?;
            ensure!(found == [address], "{library}: {name} is {found:?}");
        }
        // The docker CLI is a Go program. It gets a 404 only after it has resolved the name.
        let arguments = ["-H", &format!("tcp://{name}:80"), "ps"];
        let output = self.output(inside, self.docker.clone(), &arguments)?;
        ensure!(output.contains("404"), "Go: {name}: {output}");
        Ok(())
    }

    fn output(&self, inside: &Inside, program: PathBuf, arguments: &[&str]) -> Result<String> {
        let file = self.dir.path().join("resolv.conf");
        fs::write(&file, &inside.resolv_conf)?;
        let script = "/bin/mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        let mut command = Command::new("/usr/bin/unshare");
        command.args(["--mount", "/bin/sh", "-c", script]);
        command.arg(file).arg(program).args(arguments).env_clear();
        command.env("GODEBUG", "netdns=go");
        command.env("DOCKER_CONFIG", self.dir.path());
        let output = inside.run(|| Ok(command.output()?))?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}
