//! The messages between the relays of two nodes.

#![cfg_attr(not(test), no_main)]

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

pub(crate) fn check(input: &[u8]) {
    flotilla_balancer::relay::fuzz(input);
}
