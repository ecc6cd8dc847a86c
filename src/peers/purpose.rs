//! What a connection between managers is for. The one who opens it says so in the first message of TLS (ALPN).

use rustls::server::ClientHello;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Messages of the replicated log.
    Log,
    /// HTTP requests that a manager passes on to another one.
    Api,
    /// Questions of a machine that wants to become a manager.
    Join,
}

impl Purpose {
    /// Reads the purpose. Returns `None` for a client, which may name any other protocol, or none.
    pub fn of(hello: &ClientHello<'_>) -> Option<Self> {
        let all = [Self::Log, Self::Api, Self::Join];
        let named = |protocol: &[u8]| all.into_iter().find(|it| it.protocol() == protocol);
        hello.alpn()?.find_map(named)
    }

    /// Its name in ALPN.
    pub(super) const fn protocol(self) -> &'static [u8] {
        match self {
            Self::Log => b"flotilla-log/1",
            Self::Api => b"flotilla-api/1",
            Self::Join => b"flotilla-join/1",
        }
    }
}
