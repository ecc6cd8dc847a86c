//! The host address that lists show for a published port.
//!
//! An engine shows `0.0.0.0` and `::`, one row each, for a port that is published on every address. In a cluster that
//! would not identify the host, so one row with the node's address replaces them. A port that is published only on `::`
//! cannot be reached at an IPv4 address and keeps its row.

use std::net::Ipv6Addr;

/// Returns true for an IPv4 or IPv6 wildcard address.
fn is_wildcard(address: &str) -> bool {
    matches!(address, "" | "0.0.0.0") || is_ipv6_wildcard(address)
}

fn is_ipv6_wildcard(address: &str) -> bool {
    matches!(address, "::" | "[::]")
}

/// Returns true if a port published on this address can be reached at `node`, an address or name of its host.
pub fn is_reached_at(node: &str, published: &str) -> bool {
    is_wildcard(published) && (!is_ipv6_wildcard(published) || node.parse::<Ipv6Addr>().is_ok())
}

/// Decides what each row in a list of published ports shows. Rows are passed in order.
#[derive(Debug)]
pub(crate) struct Rows<'a, K> {
    address: &'a str,
    /// The ports that can be reached at that address.
    reachable: Vec<K>,
    seen: Vec<K>,
}

/// The action to take on a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Row<'a> {
    /// Keep it: it names a host already, or cannot be reached at the node's address.
    Keep,
    /// Show this address.
    Show(&'a str),
    /// Drop it: a row for the same port was shown before.
    Drop,
}

impl<'a, K: PartialEq> Rows<'a, K> {
    /// `all` are the rows, each with a key that identifies the port.
    pub(crate) fn new<T: AsRef<str>>(address: &'a str, all: impl Iterator<Item = (T, K)>) -> Self {
        let reachable = all.filter(|(published, _)| is_reached_at(address, published.as_ref()));
        Self {
            address,
            reachable: reachable.map(|(_, port)| port).collect(),
            seen: Vec::new(),
        }
    }

    /// `port` is the key that rows of the same port share.
    pub(crate) fn next(&mut self, address: &str, port: K) -> Row<'a> {
        if !is_wildcard(address) || !self.reachable.contains(&port) {
            return Row::Keep;
        }
        if self.seen.contains(&port) {
            return Row::Drop;
        }
        self.seen.push(port);
        Row::Show(self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows are `address port`.
    #[track_caller]
    fn check(node: &str, rows: &[&str], expected: &[&str]) {
        let rows = rows.iter();
        let rows: Vec<_> = rows.map(|row| row.split_once(' ').expect("two")).collect();
        let mut decided = Rows::new(node, rows.iter().copied());
        let shown: Vec<_> = rows
            .iter()
            .filter_map(|(address, port)| match decided.next(address, port) {
                Row::Keep => Some(format!("{address} {port}")),
                Row::Show(address) => Some(format!("{address} {port}")),
                Row::Drop => None,
            })
            .collect();
        assert_eq!(shown, expected);
    }

    #[test]
    fn node_address_replaces_reachable_wildcards() {
        let v4 = "192.0.2.7";
        check(v4, &["0.0.0.0 80", ":: 80"], &["192.0.2.7 80"]);
        check(v4, &[":: 80", "0.0.0.0 80"], &["192.0.2.7 80"]);
        check(v4, &["0.0.0.0 80"], &["192.0.2.7 80"]);
        check(v4, &[" 80", ":: 81"], &["192.0.2.7 80", ":: 81"]);
        check(v4, &["0.0.0.0 81", ":: 80"], &["192.0.2.7 81", ":: 80"]);
        check(v4, &["127.0.0.1 80", ":: 80"], &["127.0.0.1 80", ":: 80"]);
        check("host1", &[":: 80"], &[":: 80"]);
        check("2001:db8::7", &[":: 80"], &["2001:db8::7 80"]);
        check("2001:db8::7", &["0.0.0.0 80", ":: 80"], &["2001:db8::7 80"]);
    }
}
