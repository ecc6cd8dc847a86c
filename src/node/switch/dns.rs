//! Decides how to handle a container's DNS query.
//!
//! | question | outcome |
//! | --- | --- |
//! | a name in one of the container's networks | its addresses, rotated; an empty response for other record types |
//! | an address in one of them | the name of its container or service, or NXDOMAIN |
//! | anything else | as the container's [`Client`](crate::Client) entry says: forwarded, refused or empty |
//! | anything else, from a container that the manager has not listed yet | waits for the next configuration |
//!
//! **Invariant**: a query for a name in one of the container's networks is never forwarded.

use std::net::{Ipv4Addr, SocketAddr};

pub use flotilla_protocol::dns::EMBEDDED_SERVER;
use simple_dns::{RCODE, TYPE};

use crate::names::Names;
use crate::query::{Query, Transport};
use crate::{SingleLabels, Upstream};

/// The DNS port.
pub const PORT: u16 = 53;

/// How to handle a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Send this response.
    Reply(Vec<u8>),
    /// Forward the query to these servers, in order.
    Forward(Vec<SocketAddr>),
    /// The decision depends on a configuration that is about to arrive.
    Wait,
    /// Drop the packet, which is not a query.
    Ignore,
}

/// Decides how to handle a packet from `sender`.
///
/// `rotation` counts answers with addresses, and selects the first address. Clients send A and AAAA queries in pairs, so counting
/// all queries would give a client the same one of two addresses for ever.
#[must_use]
pub fn decide(
    names: &Names,
    packet: &[u8],
    sender: Ipv4Addr,
    transport: Transport,
    rotation: &mut usize,
) -> Decision {
    let Some(query) = Query::parse(packet) else {
        return Decision::Ignore;
    };
    let reply = |response: Option<Vec<u8>>| response.map_or(Decision::Ignore, Decision::Reply);
    let client = names.client(sender);
    if names.expects(sender) && names.depends_on_client(&client, &query.name) {
        return Decision::Wait;
    }
    let addresses = names.addresses(&client, &query.name);
    if !addresses.is_empty() {
        if query.kind != TYPE::A || !query.is_internet {
            return reply(query.empty(RCODE::NoError));
        }
        let first = std::mem::replace(rotation, rotation.wrapping_add(1));
        return reply(query.with_addresses(&addresses, first, transport));
    }
    let address = reversed(&query.name);
    if let Some(name) = address.and_then(|it| names.name_of(&client, it)) {
        return reply(match query.kind {
            TYPE::PTR => query.with_pointer(&name),
            _ => query.empty(RCODE::NoError),
        });
    }
    if names.expects(sender) {
        return Decision::Wait;
    }
    if address.is_some_and(|it| names.is_authoritative_for(&client, it)) {
        return reply(query.empty(RCODE::NameError));
    }
    let is_single_label = !query.name.is_empty() && !query.name.contains('.');
    let is_for_address = matches!(query.kind, TYPE::A | TYPE::AAAA);
    let forward = |servers: &[Ipv4Addr]| {
        Decision::Forward(servers.iter().map(|it| (*it, PORT).into()).collect())
    };
    match (client.single_labels, &client.upstream) {
        (SingleLabels::Empty, _) if is_single_label && is_for_address => {
            reply(query.empty(RCODE::NoError))
        }
        (SingleLabels::Refuse, _) if is_single_label => reply(query.empty(RCODE::Refused)),
        (_, Upstream::Refuse) => reply(query.empty(RCODE::Refused)),
        (_, Upstream::Host) => forward(&[EMBEDDED_SERVER]),
        (_, Upstream::Servers(servers)) => forward(servers),
    }
}

/// Parses the address in a name such as `7.1.99.10.in-addr.arpa`.
fn reversed(name: &str) -> Option<Ipv4Addr> {
    let address: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    let [a, b, c, d] = address.octets();
    Some(Ipv4Addr::new(d, c, b, a))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use simple_dns::Packet;
    use simple_dns::rdata::RData;

    use super::*;
    use crate::names::tests::{members, names_with};
    use crate::query::tests::query;

    const OWN: &str = "web,www=10.99.1.2 web=10.99.2.2 db=10.99.2.3";
    const HOST: &str = "forward 127.0.0.11:53";

    /// Describes the decision for the client 10.99.1.`client`.
    fn outcome(names: &Names, client: u8, name: &str, kind: TYPE, rotation: &mut usize) -> String {
        let packet = query(name, kind, None);
        let client = Ipv4Addr::new(10, 99, 1, client);
        let bytes = match decide(names, &packet, client, Transport::Udp, rotation) {
            Decision::Reply(bytes) => bytes,
            Decision::Forward(servers) => {
                let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
                return format!("forward {}", servers.join(" "));
            }
            other => return format!("{other:?}"),
        };
        let response = Packet::parse(&bytes).expect("a response");
        assert_eq!(response.questions[0].qname.to_string(), name);
        let records = response.answers.iter().map(|record| match &record.rdata {
            RData::A(a) => Ipv4Addr::from(a.address).to_string(),
            RData::PTR(target) => target.0.to_string(),
            other => format!("{other:?}"),
        });
        match records.collect::<Vec<_>>().join(" ") {
            none if none.is_empty() => format!("{:?}", response.rcode()),
            records => records,
        }
    }

    fn check(names: &Names, table: &[(u8, &str, TYPE, &str)]) {
        for (client, name, kind, expected) in table {
            let outcome = outcome(names, *client, name, *kind, &mut 0);
            assert_eq!(outcome, *expected, "{name} {kind:?} for client {client}");
        }
    }

    fn with_clients() -> Names {
        let resolution = json!({
            "clients": [
                {"address": "10.99.1.10", "networks": ["Ov"], "upstream": "host"},
                {"address": "10.99.1.11", "networks": ["back.end", "Ov"], "upstream": "host"},
                {"address": "10.99.1.12", "networks": ["Ov"], "upstream": {"servers": ["192.0.2.1", "192.0.2.2"]}},
                {"address": "10.99.1.13", "networks": ["Ov"], "upstream": "refuse"},
                {"address": "10.99.1.14", "networks": ["Ov"], "upstream": "host", "single_labels": "empty"},
            ],
            "zones": [{
                "network": "back.end",
                "subnet": "10.98.0.0/16",
                "members": members("db,db.internal=10.98.2.3 api.1=10.98.2.4"),
                "virtual_addresses": [{"address": "10.98.0.2", "names": ["api"], "members": ["10.98.2.4"]}],
            }],
        });
        names_with(OWN, &json!({"resolution": resolution}))
    }

    #[test]
    fn a_container_resolves_all_its_networks_and_no_others() {
        let table = [
            (10, "web", TYPE::A, "10.99.1.2 10.99.2.2"),
            (10, "WwW.oV", TYPE::A, "10.99.1.2"),
            (10, "db", TYPE::A, "10.99.2.3"),
            (10, "3.2.99.10.in-addr.arpa", TYPE::PTR, "db.Ov"),
            (10, "api", TYPE::A, HOST),
            (10, "db.back.end", TYPE::A, HOST),
            (10, "3.2.98.10.in-addr.arpa", TYPE::PTR, HOST),
            (11, "db", TYPE::A, "10.98.2.3"),
            (11, "db.ov", TYPE::A, "10.99.2.3"),
            (11, "db.internal", TYPE::A, "10.98.2.3"),
            (11, "api", TYPE::A, "10.98.0.2"),
            (11, "Tasks.Api", TYPE::A, "10.98.2.4"),
            (11, "tasks.api.back.end", TYPE::A, "10.98.2.4"),
            (11, "api.ov", TYPE::A, HOST),
            (11, "3.2.98.10.IN-ADDR.ARPA", TYPE::PTR, "db.back.end"),
            (11, "2.0.98.10.in-addr.arpa", TYPE::PTR, "api.back.end"),
            (11, "2.0.98.10.in-addr.arpa", TYPE::TXT, "NoError"),
            // Tasks see these as the clients of a service address.
            (11, "253.2.98.10.in-addr.arpa", TYPE::PTR, "NameError"),
            (11, "253.1.99.10.in-addr.arpa", TYPE::PTR, "NameError"),
            (11, "1.2.0.192.in-addr.arpa", TYPE::PTR, HOST),
            (11, "tasks.api", TYPE::AAAA, "NoError"),
            (11, "tasks.api", TYPE::HTTPS, "NoError"),
        ];
        check(&with_clients(), &table);
    }

    #[test]
    fn other_names_go_to_the_upstream_of_each_container() {
        let own = "forward 192.0.2.1:53 192.0.2.2:53";
        let table = [
            (10, "printer", TYPE::A, HOST),
            (10, "_25._tcp.example.com", TYPE::Unknown(52), HOST),
            (12, "printer", TYPE::A, own),
            (12, "db", TYPE::A, "10.99.2.3"),
            (13, "example.com", TYPE::A, "Refused"),
            (14, "db", TYPE::A, "10.99.2.3"),
            (14, "printer", TYPE::A, "NoError"),
            (14, "com", TYPE::NS, HOST),
            (14, "printer.lan", TYPE::A, HOST),
        ];
        check(&with_clients(), &table);
    }

    #[test]
    fn an_unlisted_container_waits_once() {
        let mut names = with_clients();
        let before = [
            (99, "db", TYPE::A, "10.99.2.3"),
            (99, "tasks.api", TYPE::A, "Wait"),
            (99, "example.com", TYPE::A, "Wait"),
        ];
        check(&names, &before);
        names.stop_expecting(Ipv4Addr::new(10, 99, 1, 99));
        let after = [
            (99, "api", TYPE::A, "Refused"),
            (99, "example.com", TYPE::A, HOST),
            (98, "example.com", TYPE::A, "Wait"),
        ];
        check(&names, &after);
    }

    #[test]
    fn without_a_list_of_clients_the_switch_is_one_of_a_chain() {
        let extra =
            json!({"own_servers": ["10.99.1.53"], "with_way_out": ["10.99.1.7", "10.99.1.53"]});
        let table = [
            (7, "db", TYPE::A, "10.99.2.3"),
            (7, "api", TYPE::A, "Refused"),
            (7, "example.com", TYPE::A, HOST),
            (8, "example.com", TYPE::A, "Refused"),
            (53, "db", TYPE::A, "10.99.2.3"),
            (53, "example.com", TYPE::A, "Refused"),
        ];
        check(&names_with(OWN, &extra), &table);
    }

    #[test]
    fn only_address_queries_rotate_the_answers() {
        let names = with_clients();
        let mut rotation = 0;
        for expected in ["10.99.1.2 10.99.2.2", "10.99.2.2 10.99.1.2"] {
            assert_eq!(outcome(&names, 10, "web", TYPE::A, &mut rotation), expected);
            outcome(&names, 10, "web", TYPE::AAAA, &mut rotation);
        }
    }
}
