//! Feeds arbitrary bytes to each parser of the tunnel.

use crate::coalescing::Coalescer;
use crate::mtu::FLOOR;
use crate::packet::{Header, ip};
use crate::policy::NodeId;
use crate::router::TICK;
use crate::segmentation::{Frame, Offload};
use crate::testbed::{Testbed, endpoint, ip_packet};

/// Panics if the input breaks an invariant. Its first byte selects the source of the rest.
pub fn check(input: &[u8]) {
    let Some((source, bytes)) = input.split_first() else {
        return;
    };
    match source % 4 {
        0 => from_the_network(bytes),
        1 => from_a_peer(bytes),
        2 => from_a_container(bytes),
        // The fuzzer rarely finds a consistent IP header by itself.
        _ => {
            if let Some((offload, [protocol, payload @ ..])) =
                bytes.split_at_checked(Offload::LENGTH)
            {
                let packet = ip_packet(1, 0, *protocol, payload);
                from_a_container(&[offload, &packet].concat());
                if source & 4 == 4 {
                    from_a_peer(&packet);
                }
            }
        }
    }
}

/// Without a key, nothing reaches a container.
fn from_the_network(datagram: &[u8]) {
    let mut testbed = Testbed::new(2);
    testbed.receive(0, endpoint(1), datagram);
    testbed.settle();
    assert!(testbed.host(0).output.delivered.is_empty());
}

/// A peer can encrypt anything, but reaches containers only from its own addresses.
fn from_a_peer(plaintext: &[u8]) {
    let mut testbed = Testbed::new(2);
    testbed.advance(2 * TICK);
    let now = testbed.now;
    let peer = testbed.host(1);
    peer.router
        .send_packet(NodeId::of("0"), plaintext.into(), now, &mut peer.output);
    testbed.advance(3 * TICK);
    for packet in &testbed.host(0).output.delivered {
        assert_eq!(packet[ip::SOURCE..][..3], [10, 1, 1]);
        assert_eq!(packet[ip::DESTINATION..][..3], [10, 1, 0]);
    }
}

/// The pieces of a frame are well-formed and fit the path, and merging them loses no byte.
fn from_a_container(bytes: &[u8]) {
    let Some(frame) = Frame::parse(bytes) else {
        return;
    };
    let payload =
        |packet: &[u8], header: Header| packet[header.tcp_payload.unwrap_or(0)..].to_vec();
    let mut coalescer = Coalescer::default();
    let mut sent = Vec::new();
    let mut received = Vec::new();
    let mut write = |frame: &[u8]| {
        let packet = &frame[Offload::LENGTH..];
        received.extend(payload(
            packet,
            Header::parse(packet).expect("a well-formed frame"),
        ));
    };
    frame.split(FLOOR.into(), &mut 0, |mut piece| {
        assert!(piece.len() <= FLOOR.into());
        let header = Header::parse(&piece).expect("a well-formed piece");
        header.clamp_mss(&mut piece, FLOOR);
        sent.extend(payload(&piece, header));
        coalescer.push(header, &piece, &mut write);
    });
    coalescer.flush(write);
    assert_eq!(sent, received);
}
