//! The datagrams and packets that a tunnel gets from the network, a peer or a container.

#![cfg_attr(not(test), no_main)]

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

pub(crate) fn check(input: &[u8]) {
    flotilla_tunnel::fuzz::check(input);
}
