//! Limits the handshakes that reach the key exchange.
//!
//! Under load, a sender must prove its address with a WireGuard cookie, and each address gets a small quota. The load
//! is counted over all senders, because forged source addresses would evade a count for each address.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use gotatun::noise::TunnResult;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::packet::{Packet, WgKind};

use crate::keys::{KeyPair, Keyring};

/// Handshakes per second that need no cookie.
pub(crate) const WITHOUT_COOKIE: u32 = 200;
/// Handshakes per second and address with a cookie.
pub(crate) const PER_ADDRESS: u32 = 20;
/// Handshakes per second beyond which only the addresses of peers are served. This bounds the limiters' memory.
const FROM_ANY_ADDRESS: u32 = 2_000;

#[derive(Default)]
pub(crate) struct Admission {
    verifiers: Vec<Verifier>,
    total: u32,
    by_address: BTreeMap<Ipv4Addr, u32>,
}

struct Verifier {
    key: KeyPair,
    without_cookie: RateLimiter,
    with_cookie: RateLimiter,
}

pub(crate) enum Verdict {
    /// The message is for this key.
    Admit(KeyPair, WgKind),
    /// The sender must retry with this cookie.
    Cookie(Packet),
    /// The message is for none of this node's keys.
    WrongKey,
    Drop,
}

impl Admission {
    pub(crate) fn new(keys: &Keyring) -> Self {
        let verifier = |key: &KeyPair| Verifier {
            key: key.clone(),
            without_cookie: RateLimiter::new(&key.public.0.into(), u64::MAX),
            with_cookie: RateLimiter::new(&key.public.0.into(), 0),
        };
        Self {
            verifiers: keys.iter().map(verifier).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn check(&mut self, from: SocketAddrV4, is_peer: bool, message: &[u8]) -> Verdict {
        if self.total >= FROM_ANY_ADDRESS && !is_peer {
            return Verdict::Drop;
        }
        let is_loaded = self.total >= WITHOUT_COOKIE;
        for verifier in &self.verifiers {
            let limiter = match is_loaded {
                true => &verifier.with_cookie,
                false => &verifier.without_cookie,
            };
            let verdict = match limiter.verify_packet(from.into(), Packet::copy_from(message)) {
                Ok(message) => {
                    let count = self.by_address.entry(*from.ip()).or_default();
                    *count = count.saturating_add(is_loaded.into());
                    match *count <= PER_ADDRESS {
                        true => Verdict::Admit(verifier.key.clone(), message),
                        false => Verdict::Drop,
                    }
                }
                Err(TunnResult::WriteToNetwork(cookie)) => Verdict::Cookie(cookie.into()),
                Err(_) => continue,
            };
            self.total = self.total.saturating_add(1);
            return verdict;
        }
        Verdict::WrongKey
    }

    /// Starts a new second.
    pub(crate) fn reset(&mut self) {
        self.total = 0;
        self.by_address.clear();
        for verifier in &self.verifiers {
            verifier.without_cookie.try_reset_count();
            verifier.with_cookie.try_reset_count();
        }
    }
}
