//! The nftables tables that load-balance the virtual IPs of services.
//!
//! | table | rules |
//! | --- | --- |
//! | `flotilla` | SNAT service connections to the switch's second address, and forward nothing else in a plain network |
//! | `flotilla-timeouts` | keep half-closed connections as long as open ones |
//! | `service-ADDRESS` | DNAT new connections to this virtual IP to one of its backends |
//!
//! Conntrack keeps existing connections in place, so the rules only affect new ones.
//!
//! **Invariant**: a table is replaced atomically. No connection sees a partial rule set.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST};

use super::Socket;
use super::expressions::{Expressions, mark};
use super::message::{Payload, request};
use crate::{Subnet, modules};

/// The nfnetlink subsystem IDs.
const SUBSYS_NFTABLES: u16 = 10;
const SUBSYS_CTNETLINK: u16 = 1;

const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NEW_TABLE: u16 = SUBSYS_NFTABLES << 8;
const DELETE_TABLE: u16 = SUBSYS_NFTABLES << 8 | 2;
const NEW_CHAIN: u16 = SUBSYS_NFTABLES << 8 | 3;
const NEW_RULE: u16 = SUBSYS_NFTABLES << 8 | 6;
const NEW_OBJECT: u16 = SUBSYS_NFTABLES << 8 | 18;
const DELETE_CONNECTIONS: u16 = SUBSYS_CTNETLINK << 8 | 2;

const IPV4: u8 = 2;

const TABLE_NAME: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_KIND: u16 = 7;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;

const CONNECTION_MARK: u16 = 8;
const CONNECTION_MARK_MASK: u16 = 21;

const OBJECT_NAME: u16 = 2;
const OBJECT_KIND: u16 = 3;
const OBJECT_DATA: u16 = 4;
/// `NFT_OBJECT_CT_TIMEOUT`
const TIMEOUT_POLICY: u32 = 7;
const POLICY_FAMILY: u16 = 1;
const POLICY_PROTOCOL: u16 = 2;
const POLICY_TIMEOUTS: u16 = 3;
const TCP: u8 = 6;
const TCP_FIN_WAIT: u16 = 4;
const TCP_CLOSE_WAIT: u16 = 5;
/// The kernel's default for an idle open connection: five days.
const ESTABLISHED_SECONDS: u32 = 432_000;

const COMMON: &str = "flotilla";
const TIMEOUTS: &str = "flotilla-timeouts";

/// A base chain, attached to a netfilter hook.
struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
    /// Whether the policy is accept rather than drop.
    accepts_by_default: bool,
}

const PREROUTING: Chain = Chain {
    name: "arriving",
    kind: "nat",
    hook: 0,
    priority: -100,
    accepts_by_default: true,
};
const INPUT: Chain = Chain {
    name: "for-the-switch",
    kind: "filter",
    hook: 1,
    priority: 0,
    accepts_by_default: true,
};
const FORWARD: Chain = Chain {
    name: "forwarded",
    kind: "filter",
    hook: 2,
    priority: 0,
    accepts_by_default: false,
};
const POSTROUTING: Chain = Chain {
    name: "leaving",
    kind: "nat",
    hook: 4,
    priority: 100,
    accepts_by_default: true,
};

/// Creates the table that all services share. Connections are SNATed to `source`, so that replies return through the
/// switch. A router also forwards the traffic between containers, but none to unused addresses of `service_block`:
/// conntrack would keep it untranslated when a service gets the address.
pub fn prepare(source: Ipv4Addr, is_router: bool, service_block: Option<Subnet>) -> io::Result<()> {
    let rule = Expressions::default;
    let mut transaction = Transaction::default()
        .reset_table(COMMON)
        .chain(COMMON, &POSTROUTING)
        .chain(COMMON, &FORWARD)
        .chain(COMMON, &INPUT)
        .rule(
            COMMON,
            &POSTROUTING,
            &rule().match_dnat().mark_with_destination().snat(source),
        )
        .rule(COMMON, &FORWARD, &rule().match_dnat().accept())
        // After a restart, the switch would reset backend connections that conntrack has lost. Dropping their packets
        // lets the client's next packet restore the entry.
        .rule(COMMON, &INPUT, &rule().match_destination(source).drop());
    if is_router {
        let routed =
            service_block.map_or_else(rule, |block| rule().match_destination_outside(block));
        transaction = transaction.rule(COMMON, &FORWARD, &routed.accept());
    }
    transaction.commit()
}

/// Keeps the translation of a half-closed TCP connection. Conntrack would forget it after a minute of silence, and a later
/// response would be lost.
pub fn keep_half_closed() -> io::Result<()> {
    const NAME: &str = "half-closed";
    let seconds = ESTABLISHED_SECONDS.to_be_bytes();
    let timeouts = Payload::default()
        .with(TCP_FIN_WAIT, &seconds)
        .with(TCP_CLOSE_WAIT, &seconds);
    let policy = Payload::default()
        .with(POLICY_FAMILY, &u16::from(IPV4).to_be_bytes())
        .with(POLICY_PROTOCOL, &[TCP])
        .with_nested(POLICY_TIMEOUTS, &timeouts);
    let object = named(TABLE_NAME, TIMEOUTS)
        .with(OBJECT_NAME, &nul_terminated(NAME))
        .with(OBJECT_KIND, &TIMEOUT_POLICY.to_be_bytes())
        .with_nested(OBJECT_DATA, &policy);
    let before_translation = Chain {
        priority: PREROUTING.priority - 1,
        ..PREROUTING
    };
    let rule = Expressions::default().apply_object(TIMEOUT_POLICY, NAME);
    Transaction::default()
        .reset_table(TIMEOUTS)
        .chain(TIMEOUTS, &before_translation)
        .with(NEW_OBJECT, NLM_F_CREATE, object)
        .rule(TIMEOUTS, &before_translation, &rule)
        .commit()
}

/// Balances new connections to `address` across `members`.
pub fn set_backends(address: Ipv4Addr, members: &[Ipv4Addr]) -> io::Result<()> {
    service_table(address, members).commit()
}

fn service_table(address: Ipv4Addr, members: &[Ipv4Addr]) -> Transaction {
    let table = table_name(address);
    let transaction = Transaction::default().reset_table(&table);
    let transaction = transaction.chain(&table, &PREROUTING);
    if members.is_empty() {
        // Conntrack tracks these connections too, without NAT. The mark lets `flush_conntrack` find them once there is
        // a backend.
        let rule = Expressions::default().match_destination(address);
        return transaction.rule(&table, &PREROUTING, &rule.mark_with_destination());
    }
    let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
    let buckets = (0..count).zip(members);
    buckets.fold(transaction, |all, (number, member)| {
        let rule = Expressions::default()
            .match_destination(address)
            .match_non_icmp();
        let rule = rule.match_bucket(number, count).dnat(*member);
        all.rule(&table, &PREROUTING, &rule)
    })
}

/// Removes the table of a virtual IP.
pub fn remove(address: Ipv4Addr) -> io::Result<()> {
    let table = table_name(address);
    Transaction::default().remove(&table).commit()
}

/// Deletes the conntrack entries for a backend, or for a virtual IP that had no backend. The next packet of each flow
/// counts as a new connection: TCP clients are reset at once, and others reach a current backend.
pub fn flush_conntrack(destination: Ipv4Addr) -> io::Result<()> {
    let connections = Payload::new(&[&[IPV4, 0, 0, 0]])
        .with(CONNECTION_MARK, &mark(destination).to_be_bytes())
        .with(CONNECTION_MARK_MASK, &[0xff; 4]);
    let delete = request(DELETE_CONNECTIONS, NLM_F_REQUEST | NLM_F_ACK, &connections);
    send(&delete).map_err(|error| modules::CONNTRACK.explain(error))
}

fn send(requests: &[u8]) -> io::Result<()> {
    Socket::open_netfilter()?.execute_raw(requests)
}

fn table_name(address: Ipv4Addr) -> String {
    format!("service-{address}")
}

/// An atomic batch of changes.
#[derive(Default)]
struct Transaction(Vec<(u16, u16, Payload)>);

impl Transaction {
    /// Creates an empty table, replacing any existing one.
    fn reset_table(self, table: &str) -> Self {
        let name = named(TABLE_NAME, table);
        self.remove(table).with(NEW_TABLE, NLM_F_CREATE, name)
    }

    /// Removes a table if it exists.
    fn remove(self, table: &str) -> Self {
        let name = named(TABLE_NAME, table);
        self.with(NEW_TABLE, NLM_F_CREATE, name.clone())
            .with(DELETE_TABLE, 0, name)
    }

    fn chain(self, table: &str, chain: &Chain) -> Self {
        let hook = Payload::default()
            .with(HOOK_NUMBER, &chain.hook.to_be_bytes())
            .with(HOOK_PRIORITY, &chain.priority.to_be_bytes());
        let payload = named(TABLE_NAME, table)
            .with(CHAIN_NAME, &nul_terminated(chain.name))
            .with_nested(CHAIN_HOOK, &hook)
            .with(
                CHAIN_POLICY,
                &u32::from(chain.accepts_by_default).to_be_bytes(),
            )
            .with(CHAIN_KIND, &nul_terminated(chain.kind));
        self.with(NEW_CHAIN, NLM_F_CREATE, payload)
    }

    fn rule(self, table: &str, chain: &Chain, rule: &Expressions) -> Self {
        let payload = named(TABLE_NAME, table)
            .with(RULE_CHAIN, &nul_terminated(chain.name))
            .with_nested(RULE_EXPRESSIONS, rule.list());
        self.with(NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, payload)
    }

    fn with(mut self, kind: u16, flags: u16, payload: Payload) -> Self {
        self.0.push((kind, flags, payload));
        self
    }

    fn commit(self) -> io::Result<()> {
        send(&self.bytes()).map_err(|error| modules::NFTABLES.explain(error))
    }

    /// Encodes the batch. Only the last change requests an acknowledgement: it covers the whole batch, and one for each
    /// change would overflow the receive buffer.
    fn bytes(self) -> Vec<u8> {
        let batch_header = Payload::new(&[&[0, 0], &SUBSYS_NFTABLES.to_be_bytes()]);
        let last = self.0.len().saturating_sub(1);
        let mut bytes = request(BATCH_BEGIN, NLM_F_REQUEST, &batch_header);
        for (number, (kind, flags, payload)) in self.0.iter().enumerate() {
            let ack = if number == last { NLM_F_ACK } else { 0 };
            bytes.extend(request(*kind, flags | NLM_F_REQUEST | ack, payload));
        }
        bytes.extend(request(BATCH_END, NLM_F_REQUEST, &batch_header));
        bytes
    }
}

fn named(kind: u16, name: &str) -> Payload {
    Payload::new(&[&[IPV4, 0, 0, 0]]).with(kind, &nul_terminated(name))
}

fn nul_terminated(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::messages;

    #[test]
    fn transaction_is_wrapped_in_a_batch() {
        let bytes = Transaction::default().remove("one").bytes();
        let kinds: Vec<_> = messages(&bytes).map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [BATCH_BEGIN, NEW_TABLE, DELETE_TABLE, BATCH_END]);
    }

    #[test]
    fn the_largest_service_fits_into_one_message() {
        /// The largest datagram that fits into the default socket send buffer.
        const MAX_DATAGRAM: usize = 212_992 - 32;
        let members = vec![Ipv4Addr::new(10, 99, 1, 2); crate::services::MAX_MEMBERS];
        let bytes = service_table(Ipv4Addr::new(10, 99, 0, 2), &members).bytes();
        assert!(bytes.len() <= MAX_DATAGRAM, "{} bytes", bytes.len());
    }
}
