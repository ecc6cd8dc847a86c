//! The name queries that any container can send to its switch.

#![cfg_attr(not(test), no_main)]

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use flotilla_switch::dns::{self, Decision};
use flotilla_switch::names::Names;
use flotilla_switch::query::{EDNS_BYTES, Transport};

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

const NETWORK: &str = r#"{"format":1,"revision":1,"network":"shop","block":"10.0.0.0/26",
    "device":{"vni":1,"port":4793,"mtu":1450,"mode":"host"},
    "members":[{"address":"10.0.0.2","names":["web"],"healthy":true},{"address":"10.0.0.3","names":["web"],"healthy":true}]}"#;

static NAMES: LazyLock<Names> =
    LazyLock::new(|| Names::new(&serde_json::from_str(NETWORK).expect("a configuration")));

/// A reply fits into a packet, has the query's ID, and is not replied to again.
pub(crate) fn check(packet: &[u8]) {
    let client = Ipv4Addr::new(10, 0, 0, 2);
    let decide = |packet| dns::decide(&NAMES, packet, client, Transport::Udp, &mut 1);
    if let Decision::Reply(reply) = decide(packet) {
        assert!(reply.len() <= usize::from(EDNS_BYTES) && reply[..2] == packet[..2]);
        assert_eq!(decide(&reply), Decision::Ignore);
    }
}
