//! The packet filter's tables for services with an address of their own.
//!
//! | table | has |
//! | --- | --- |
//! | `flotilla` | what is the same for all of them: their connections come from the switch's second address, and nothing else is forwarded |
//! | `service-ADDRESS` | the members that new connections to this address lead to |
//!
//! The kernel remembers each connection, so rules matter to new ones only.
//!
//! **Invariant**: a table changes as a whole. No connection meets a part of its rules.

use std::io;
use std::net::Ipv4Addr;

use super::Socket;
use super::expressions::{Expressions, mark};
use super::message::{Content, request};
use super::socket::{ACKNOWLEDGE, APPEND, CREATE, REQUEST};

/// The numbers of two parts of the kernel's filter.
const TABLES: u16 = 10;
const CONNECTIONS: u16 = 1;

const BEGIN: u16 = 16;
const END: u16 = 17;
const NEW_TABLE: u16 = TABLES << 8;
const DELETE_TABLE: u16 = TABLES << 8 | 2;
const NEW_CHAIN: u16 = TABLES << 8 | 3;
const NEW_RULE: u16 = TABLES << 8 | 6;
const DELETE_CONNECTIONS: u16 = CONNECTIONS << 8 | 2;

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

const COMMON: &str = "flotilla";

/// A place in the kernel's way of a packet.
struct Chain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
    /// True if packets pass that no rule is about.
    is_open: bool,
}

const ARRIVING: Chain = Chain {
    name: "arriving",
    kind: "nat",
    hook: 0,
    priority: -100,
    is_open: true,
};
const FOR_THE_SWITCH: Chain = Chain {
    name: "for-the-switch",
    kind: "filter",
    hook: 1,
    priority: 0,
    is_open: true,
};
const FORWARDED: Chain = Chain {
    name: "forwarded",
    kind: "filter",
    hook: 2,
    priority: 0,
    is_open: false,
};
const LEAVING: Chain = Chain {
    name: "leaving",
    kind: "nat",
    hook: 4,
    priority: 100,
    is_open: true,
};

/// Makes the table for all services. Their connections will come from `source`, so that replies come back here.
pub fn prepare(source: Ipv4Addr) -> io::Result<()> {
    let rule = Expressions::default;
    Transaction::default()
        .renew(COMMON)
        .chain(COMMON, &LEAVING)
        .chain(COMMON, &FORWARDED)
        .chain(COMMON, &FOR_THE_SWITCH)
        .rule(
            COMMON,
            &LEAVING,
            &rule()
                .if_to_member()
                .mark_with_destination()
                .come_from(source),
        )
        .rule(COMMON, &FORWARDED, &rule().if_to_member().accept())
        // After a restart, members would be told that their connections are unknown here. Clients bring them back.
        .rule(COMMON, &FOR_THE_SWITCH, &rule().if_for(source).drop())
        .commit()
}

/// Spreads new connections to an address over these members.
pub fn spread(address: Ipv4Addr, members: &[Ipv4Addr]) -> io::Result<()> {
    spreading(address, members).commit()
}

fn spreading(address: Ipv4Addr, members: &[Ipv4Addr]) -> Transaction {
    let table = table_of(address);
    let begun = Transaction::default().renew(&table);
    let begun = begun.chain(&table, &ARRIVING);
    if members.is_empty() {
        // The kernel tracks these connections too, untranslated. The mark lets `forget` find them once there is a member.
        let rule = Expressions::default().if_for(address);
        return begun.rule(&table, &ARRIVING, &rule.mark_with_destination());
    }
    let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
    let shares = (0..count).zip(members);
    shares.fold(begun, |all, (number, member)| {
        let rule = Expressions::default().if_for(address).unless_icmp();
        let rule = rule.if_share(number, count).lead_to(*member);
        all.rule(&table, &ARRIVING, &rule)
    })
}

/// Spreads no more connections to an address.
pub fn remove(address: Ipv4Addr) -> io::Result<()> {
    let table = table_of(address);
    Transaction::default().remove(&table).commit()
}

/// Deletes the conntrack entries that lead to a member, or that ended at a service's address while it had no member. The next
/// packet of each is treated as that of a new connection: TCP clients are reset at once, and others reach a current member.
pub fn forget(destination: Ipv4Addr) -> io::Result<()> {
    let connections = Content::new(&[&[IPV4, 0, 0, 0]])
        .with(CONNECTION_MARK, &mark(destination).to_be_bytes())
        .with(CONNECTION_MARK_MASK, &[0xff; 4]);
    Socket::open_filter()?.change(DELETE_CONNECTIONS, 0, &connections)
}

fn table_of(address: Ipv4Addr) -> String {
    format!("service-{address}")
}

/// Changes that take effect together or not at all.
#[derive(Default)]
struct Transaction(Vec<(u16, u16, Content)>);

impl Transaction {
    /// Makes a table without content, whether there is one or not.
    fn renew(self, table: &str) -> Self {
        let name = named(TABLE_NAME, table);
        self.remove(table).with(NEW_TABLE, CREATE, name)
    }

    /// Removes a table, whether there is one or not.
    fn remove(self, table: &str) -> Self {
        let name = named(TABLE_NAME, table);
        self.with(NEW_TABLE, CREATE, name.clone())
            .with(DELETE_TABLE, 0, name)
    }

    fn chain(self, table: &str, chain: &Chain) -> Self {
        let hook = Content::default()
            .with(HOOK_NUMBER, &chain.hook.to_be_bytes())
            .with(HOOK_PRIORITY, &chain.priority.to_be_bytes());
        let content = named(TABLE_NAME, table)
            .with(CHAIN_NAME, &zero_ended(chain.name))
            .with_all(CHAIN_HOOK, &hook)
            .with(CHAIN_POLICY, &u32::from(chain.is_open).to_be_bytes())
            .with(CHAIN_KIND, &zero_ended(chain.kind));
        self.with(NEW_CHAIN, CREATE, content)
    }

    fn rule(self, table: &str, chain: &Chain, rule: &Expressions) -> Self {
        let content = named(TABLE_NAME, table)
            .with(RULE_CHAIN, &zero_ended(chain.name))
            .with_all(RULE_EXPRESSIONS, rule.list());
        self.with(NEW_RULE, CREATE | APPEND, content)
    }

    fn with(mut self, kind: u16, flags: u16, content: Content) -> Self {
        self.0.push((kind, flags, content));
        self
    }

    fn commit(self) -> io::Result<()> {
        Socket::open_filter()?.change_together(&self.bytes())
    }

    /// All messages. Only the last change is acknowledged: that stands for all, and of many answers some would be lost.
    fn bytes(self) -> Vec<u8> {
        let about = Content::new(&[&[0, 0], &TABLES.to_be_bytes()]);
        let last = self.0.len().saturating_sub(1);
        let mut bytes = request(BEGIN, REQUEST, &about);
        for (number, (kind, flags, content)) in self.0.iter().enumerate() {
            let answer = if number == last { ACKNOWLEDGE } else { 0 };
            bytes.extend(request(*kind, flags | REQUEST | answer, content));
        }
        bytes.extend(request(END, REQUEST, &about));
        bytes
    }
}

fn named(kind: u16, name: &str) -> Content {
    Content::new(&[&[IPV4, 0, 0, 0]]).with(kind, &zero_ended(name))
}

fn zero_ended(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::message::messages;

    #[test]
    fn a_transaction_has_a_beginning_and_an_end() {
        let bytes = Transaction::default().remove("one").bytes();
        let kinds: Vec<_> = messages(&bytes).map(|(kind, _)| kind).collect();
        assert_eq!(kinds, [BEGIN, NEW_TABLE, DELETE_TABLE, END]);
    }

    #[test]
    fn the_largest_service_fits_into_one_message() {
        /// What a socket sends at once, if nobody has changed the kernel's default.
        const MOST: usize = 212_992 - 32;
        let members = vec![Ipv4Addr::new(10, 99, 1, 2); crate::services::MAX_MEMBERS];
        let bytes = spreading(Ipv4Addr::new(10, 99, 0, 2), &members).bytes();
        assert!(bytes.len() <= MOST, "{} bytes", bytes.len());
    }
}
