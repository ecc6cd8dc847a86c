//! The protocol of a peer connection, negotiated with ALPN.

use rustls::server::ClientHello;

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
        let named = |protocol: &[u8]| all.into_iter().find(|it| it.protocol() == protocol);
        hello.alpn()?.find_map(named)
    }

    /// Returns the ALPN protocol name.
    pub(super) const fn protocol(self) -> &'static [u8] {
        match self {
            Self::Log => b"flotilla-log/1",
            Self::Api => b"flotilla-api/1",
            Self::Join => b"flotilla-join/1",
            Self::Keys => b"flotilla-keys/1",
        }
    }
}
