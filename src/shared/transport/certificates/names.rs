//! The names by which clients reach a manager.
//!
//! A certificate contains only the machine's names and those that the operator configured. Including the name that a
//! client requests would allow DNS rebinding.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// A machine's names and address.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostNames {
    /// Its host name.
    pub name: String,
    /// The text of `/etc/hosts`, which may have its full name.
    pub hosts_file: String,
    /// The address from which it reaches other networks.
    pub address: Option<IpAddr>,
}

impl HostNames {
    /// Returns the host name, and its aliases in `/etc/hosts`.
    fn all(&self) -> impl Iterator<Item = &str> {
        let lines = self.hosts_file.lines();
        let lines = lines.map(|line| line.split('#').next().unwrap_or_default());
        let names = lines.map(|line| line.split_whitespace().skip(1));
        let own = names.filter(|names| names.clone().any(|name| name == self.name));
        own.flatten().chain([self.name.as_str()])
    }
}

/// Returns the subject alternative names for a connection accepted on `local`.
pub(super) fn server_names(host: &HostNames, given: &[String], local: IpAddr) -> BTreeSet<String> {
    // Clients that use a tunnel connect to a loopback name.
    let everywhere = [
        "localhost".to_owned(),
        Ipv4Addr::LOCALHOST.to_string(),
        Ipv6Addr::LOCALHOST.to_string(),
        local.to_canonical().to_string(),
    ];
    let host = host.all().filter(|name| is_name(name)).map(str::to_owned);
    everywhere
        .into_iter()
        .chain(host)
        .chain(given.iter().cloned())
        .collect()
}

/// Returns true for a DNS name or an IP address that a certificate can have. A name may begin with `*.`.
pub fn is_name(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    rustls::pki_types::ServerName::try_from(name).is_ok()
}

/// Returns the `HOST:PORT` to advertise to remote clients, given the TLS listeners.
pub fn advertised(listeners: &[SocketAddr], given: &[String], host: &HostNames) -> Option<String> {
    let is_remote = |listener: &&SocketAddr| !listener.ip().to_canonical().is_loopback();
    let listener = listeners.iter().find(is_remote).or(listeners.first())?;
    let name = match given.iter().find(|name| !name.starts_with("*.")) {
        Some(given) => given.clone(),
        None if !listener.ip().is_unspecified() => listener.ip().to_string(),
        None => match host.address {
            Some(address) => address.to_string(),
            None => host.name.clone(),
        },
    };
    let port = listener.port();
    Some(match name.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]:{port}"),
        _ => format!("{name}:{port}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> HostNames {
        HostNames {
            name: "m1".to_owned(),
            hosts_file:
                "127.0.0.1 localhost\n127.0.1.1 m1.example.com m1 # this one\n10.0.0.9 m2 # not m1"
                    .to_owned(),
            address: Some([10, 0, 0, 1].into()),
        }
    }

    #[test]
    fn a_certificate_has_the_names_of_the_machine_and_of_the_operator() {
        let check = |host: &HostNames, given: &[&str], local: &str, expected: &str| {
            let given: Vec<_> = given.iter().map(|&name| name.to_owned()).collect();
            let names = server_names(host, &given, local.parse().expect("an address"));
            let names: Vec<_> = names.into_iter().collect();
            assert_eq!(names.join(" "), expected);
        };
        check(
            &host(),
            &["docker.example.com"],
            "10.0.0.1",
            "10.0.0.1 127.0.0.1 ::1 docker.example.com localhost m1 m1.example.com",
        );
        // The same machine with another address.
        check(
            &host(),
            &[],
            "::ffff:10.0.0.2",
            "10.0.0.2 127.0.0.1 ::1 localhost m1 m1.example.com",
        );
        let odd = HostNames {
            name: "no name".to_owned(),
            ..HostNames::default()
        };
        check(&odd, &[], "::1", "127.0.0.1 ::1 localhost");
    }

    #[test]
    fn advertises_a_remotely_reachable_address() {
        let check = |listeners: &[&str], given: &[&str], host: &HostNames, expected: &str| {
            let listeners: Vec<_> = listeners.iter().map(|at| at.parse().expect(at)).collect();
            let given: Vec<_> = given.iter().map(|&name| name.to_owned()).collect();
            let actual = advertised(&listeners, &given, host);
            assert_eq!(actual.unwrap_or_default(), expected);
        };
        check(&[], &[], &host(), "");
        check(&["0.0.0.0:2376"], &[], &host(), "10.0.0.1:2376");
        check(&["0.0.0.0:2376"], &["*.x", "d.x"], &host(), "d.x:2376");
        check(&["127.0.0.1:1", "[fd00::1]:2"], &[], &host(), "[fd00::1]:2");
        check(&["127.0.0.1:1"], &[], &host(), "127.0.0.1:1");
        let alone = HostNames {
            address: None,
            ..host()
        };
        check(&["0.0.0.0:2376"], &[], &alone, "m1:2376");
    }
}
