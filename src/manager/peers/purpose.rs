//! The protocol of a peer connection, negotiated with ALPN.

use rustls::server::ClientHello;

/// The name under which version 0.4.0 exchanges Raft messages. So do older versions, which [`crate::upgrade`] keeps out.
pub(super) const LOG_V1: &[u8] = b"flotilla-log/1";

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Raft messages.
    Log,
    /// HTTP requests forwarded between managers.
    Api,
    /// Join requests.
    Join,
    /// Requests during a key rotation.
    Keys,
}

impl Purpose {
    /// Returns the purpose, or `None` for an API client, which offers other protocols or none.
    pub fn of(hello: &ClientHello<'_>) -> Option<Self> {
        let all = [Self::Log, Self::Api, Self::Join, Self::Keys];
        let named = |protocol: &[u8]| {
            all.into_iter()
                .find(|it| it.protocols().contains(&protocol))
        };
        hello.alpn()?.find_map(named)
    }

    /// Returns the ALPN protocol names, the preferred one first.
    pub(super) fn alpn(self) -> Vec<Vec<u8>> {
        self.protocols().iter().map(|name| name.to_vec()).collect()
    }

    const fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Self::Log => &[b"flotilla-log/2", LOG_V1],
            Self::Api => &[b"flotilla-api/1"],
            Self::Join => &[b"flotilla-join/1"],
            Self::Keys => &[b"flotilla-keys/1"],
        }
    }
}
