//! Frames between managers, up to raft itself, which deliberately panics on messages that no member would send.

#![cfg_attr(not(test), no_main)]

use std::time::Duration;

use futures_util::FutureExt as _;
use raft_store::{Compaction, Core, FRAME_BYTES, Input, MemberId, Message, Stored, sim};

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The input is the byte stream of one connection.
pub(crate) fn check(mut input: &[u8]) {
    let mut core = None;
    while let Some(Ok(Some(message))) = Message::read(&mut input, FRAME_BYTES).now_or_never() {
        if sim::decode(message.body.clone()) == sim::Decoded::Own {
            core.get_or_insert_with(member)
                .step(Duration::ZERO, Input::Message(message));
        }
    }
}

fn member() -> Core {
    Core::new(
        MemberId([1; 16]),
        &Stored::default(),
        Compaction::default(),
        7,
    )
}
