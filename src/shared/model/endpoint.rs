//! Engine addresses.
//!
//! **Invariant**: formatting and parsing round-trip. No part of an endpoint can be mistaken for an option when passed
//! as a program argument.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The address of one engine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// `unix:///path/to/socket`: an engine on the manager's own machine. On Windows, also a named pipe:
    /// `npipe:////./pipe/NAME`.
    Unix(PathBuf),
    /// `tcp://host:port`: without TLS, for loopback or a trusted network. `tcp://host:port?tls=/dir`: with TLS.
    Tcp {
        /// A host name or an IP address.
        host: String,
        /// The port.
        port: u16,
        /// The directory with `ca.pem`, `cert.pem` and `key.pem`. `None` for a connection without TLS.
        tls: Option<PathBuf>,
    },
    /// `ssh://user@host:port/path`: the engine that `docker system dial-stdio` reaches there.
    Ssh {
        /// The login.
        target: SshTarget,
        /// The engine's socket on that host. `None` is the one that its docker CLI uses.
        socket: Option<String>,
    },
}

/// The target of the `ssh` program. Omitted parts come from the user's ssh settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SshTarget {
    /// The remote user.
    pub user: Option<String>,
    /// A host name, an IP address, or a `Host` from the ssh settings.
    pub host: String,
    /// The port.
    pub port: Option<u16>,
}

/// An invalid endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an engine's address: {why}")]
pub struct BadEndpoint {
    text: String,
    why: &'static str,
}

impl BadEndpoint {
    /// Describes the problem and the expected form.
    pub const fn why(&self) -> &'static str {
        self.why
    }
}

const BAD_PORT: &str = "the port must be a number from 1 to 65535";
const TLS_MARK: &str = "?tls=";

impl Endpoint {
    /// Returns the address at which the engine's published ports can be reached. `None` for a socket on this machine.
    pub fn published_address(&self) -> Option<&str> {
        match self {
            Self::Unix(_) => None,
            Self::Tcp { host, .. } => Some(host),
            Self::Ssh { target, .. } => Some(&target.host),
        }
    }

    /// Formats the endpoint for display, without the TLS directory. Endpoints with the same result are the same engine.
    pub fn shown(&self) -> String {
        match self {
            Self::Tcp { host, port, .. } => Self::Tcp {
                host: host.clone(),
                port: *port,
                tls: None,
            }
            .to_string(),
            Self::Unix(_) | Self::Ssh { .. } => self.to_string(),
        }
    }

    /// Like [`Self::shown`], for an unparsed endpoint. Invalid text is returned unchanged.
    pub fn display_text(text: &str) -> String {
        text.parse::<Self>()
            .map_or_else(|_| text.to_owned(), |endpoint| endpoint.shown())
    }
}

impl FromStr for Endpoint {
    type Err = BadEndpoint;

    fn from_str(text: &str) -> Result<Self, BadEndpoint> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let read = match &*scheme.to_ascii_lowercase() {
            "unix" => unix(rest),
            "npipe" if cfg!(windows) => unix(rest),
            "tcp" => tcp(rest),
            "ssh" => ssh(rest),
            _ => Err("it must begin with unix://, tcp:// or ssh://"),
        };
        read.map_err(|why| BadEndpoint {
            text: text.to_owned(),
            why,
        })
    }
}

fn unix(path: &str) -> Result<Endpoint, &'static str> {
    if !path.starts_with('/') {
        return Err("a unix socket needs an absolute path, as in unix:///var/run/docker.sock");
    }
    Ok(Endpoint::Unix(path.into()))
}

fn tcp(rest: &str) -> Result<Endpoint, &'static str> {
    let (rest, tls) = match rest.split_once(TLS_MARK) {
        Some((rest, dir)) if dir.starts_with('/') || Path::new(dir).is_absolute() => {
            (rest, Some(PathBuf::from(dir)))
        }
        Some(_) => {
            return Err("the directory after ?tls= must be absolute, as in ?tls=/etc/flotilla/tls");
        }
        None => (rest, None),
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = rest
        .rsplit_once(':')
        .ok_or("it needs a port, as in tcp://10.0.0.5:2375")?;
    let port = port.parse().map_err(|_| BAD_PORT)?;
    let host = without_brackets(host);
    if host.is_empty() || port == 0 || host.contains(['/', '?']) {
        return Err("it must be tcp://HOST:PORT or tcp://HOST:PORT?tls=DIR");
    }
    Ok(Endpoint::Tcp {
        host: host.to_owned(),
        port,
        tls,
    })
}

fn ssh(rest: &str) -> Result<Endpoint, &'static str> {
    let (login, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let socket = (!path.trim_matches('/').is_empty()).then_some(path);
    let (user, authority) = match login.rsplit_once('@') {
        Some((user, authority)) => (Some(user), authority),
        None => (None, login),
    };
    if user.is_some_and(|user| user.contains(':')) {
        return Err("a password cannot be given: let ssh log in with a key");
    }
    if authority.contains('?') {
        return Err("it must be ssh://[USER@]HOST[:PORT][/SOCKET], and nothing after that");
    }
    let in_path = |c: char| c.is_ascii_alphanumeric() || "/._-+".contains(c);
    if socket.is_some_and(|path| !path.chars().all(in_path)) {
        return Err("the path of the socket may have letters, digits and /._-+ only");
    }
    let (host, port) = host_and_port(authority)?;
    if user.is_some_and(|user| !is_safe_argument(user, "._-+")) {
        return Err(
            "the user must begin with a letter or digit and contain only these and ._-+; others can be given in \
             ~/.ssh/config",
        );
    }
    // The text from inside the brackets: colons, and maybe a zone after a percent sign.
    let is_address = host.contains(':') && is_safe_argument(host.trim_start_matches(':'), ".:%-_");
    if !is_address && !is_safe_argument(host, "._-") {
        return Err("the host must begin with a letter or digit and contain only these and ._-");
    }
    Ok(Endpoint::Ssh {
        target: SshTarget {
            user: user.map(str::to_owned),
            host: host.to_owned(),
            port,
        },
        socket: socket.map(str::to_owned),
    })
}

/// Splits `host:port`, `host`, `[address]:port` and `[address]`.
fn host_and_port(authority: &str) -> Result<(&str, Option<u16>), &'static str> {
    let (host, port) = match authority.strip_prefix('[').and_then(|p| p.split_once(']')) {
        Some((host, "")) => (host, None),
        Some((host, rest)) => (host, Some(rest.strip_prefix(':').ok_or(BAD_PORT)?)),
        None => match authority.split_once(':') {
            Some((_, port)) if port.contains(':') => {
                return Err("an address with colons needs brackets, as in ssh://[fd00::1]:22");
            }
            Some((host, port)) => (host, Some(port)),
            None => (authority, None),
        },
    };
    let port = port.map(|port| match port.parse() {
        Ok(0) | Err(_) => Err(BAD_PORT),
        Ok(port) => Ok(port),
    });
    Ok((host, port.transpose()?))
}

fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[')
        .and_then(|h| h.strip_suffix(']'))
        .unwrap_or(host)
}

/// Returns true if ssh cannot take the text for an option, nor a shell for more than one word.
fn is_safe_argument(text: &str, also: &str) -> bool {
    let letter = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(letter) && text.chars().all(|c| letter(c) || also.contains(c))
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) if cfg!(windows) => write!(f, "npipe://{}", path.display()),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp { host, port, tls } => {
                write!(f, "tcp://{}:{port}", Bracketed(host))?;
                match tls {
                    Some(dir) => write!(f, "{TLS_MARK}{}", dir.display()),
                    None => Ok(()),
                }
            }
            Self::Ssh { target, socket } => {
                write!(f, "ssh://{target}{}", socket.as_deref().unwrap_or_default())
            }
        }
    }
}

impl fmt::Display for SshTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        write!(f, "{}", Bracketed(&self.host))?;
        match self.port {
            Some(port) => write!(f, ":{port}"),
            None => Ok(()),
        }
    }
}

/// A host as written before a port: an address with colons gets brackets.
struct Bracketed<'a>(&'a str);

impl fmt::Display for Bracketed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains(':') {
            write!(f, "[{}]", self.0)
        } else {
            f.write_str(self.0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn endpoints_round_trip() {
        for text in [
            "unix:///var/run/docker.sock",
            "tcp://10.0.0.5:2375",
            "tcp://[fd00::1]:2375",
            "tcp://host7:1",
            "tcp://host7:2376?tls=/etc/flotilla/tls",
            "tcp://[fd00::1]:2376?tls=/odd dir/?tls=/x",
            "ssh://host7",
            "ssh://build_1.example",
            "ssh://ci@host7:2222",
            "ssh://ci.x+y@[fe80::1%eth0]:22",
            "ssh://[::1]",
            "ssh://ci@host7:2222/run/user/1000/docker.sock",
        ] {
            assert_eq!(text.parse::<Endpoint>().expect(text).to_string(), text);
        }
    }

    #[test]
    fn display_omits_the_tls_directory() {
        let shown = |text: &str| text.parse::<Endpoint>().expect(text).shown();
        assert_eq!(shown("tcp://h:2376?tls=/x"), "tcp://h:2376");
        assert_eq!(shown("tcp://[fd00::1]:2376?tls=/x"), "tcp://[fd00::1]:2376");
        assert_eq!(shown("ssh://ci@h:22"), "ssh://ci@h:22");
        assert_eq!(shown("unix:///x?tls=/y"), "unix:///x?tls=/y");
    }

    #[test]
    fn invalid_endpoints_are_explained() {
        for (text, part) in [
            ("unix://docker.sock", "absolute path"),
            ("tcp://10.0.0.5", "needs a port"),
            ("tcp://10.0.0.5:x", "must be a number"),
            ("tcp://:2375", "tcp://HOST:PORT"),
            ("tcp://h:2376?tls=tls", "must be absolute"),
            ("tcp://h:2376?tls=", "must be absolute"),
            ("tcp://h?x=y:2376", "tcp://HOST:PORT"),
            ("http://a:1", "must begin with unix://, tcp:// or ssh://"),
            ("ssh://", "the host must begin"),
            ("ssh://-oProxyCommand=x", "the host must begin"),
            ("ssh://-h", "the host must begin with a letter"),
            ("ssh://h;reboot", "the host must begin"),
            ("ssh://h$(x)", "the host must begin"),
            ("ssh://a b", "the host must begin"),
            ("ssh://-l@h", "the user must begin"),
            ("ssh://@h", "the user must begin"),
            ("ssh://me`x`@h", "the user must begin"),
            ("ssh://me:secret@h", "a password cannot be given"),
            ("ssh://h:0", "must be a number from 1 to 65535"),
            ("ssh://h:ssh", "must be a number from 1 to 65535"),
            ("ssh://[::1]x", "must be a number from 1 to 65535"),
            ("ssh://fd00::1", "needs brackets"),
            ("ssh://h/run/x.sock?y", "the path of the socket"),
            ("ssh://h/run/$(x)", "the path of the socket"),
            ("ssh://h/run/a b", "the path of the socket"),
            ("ssh://h?x", "nothing after that"),
        ] {
            let error = text.parse::<Endpoint>().expect_err(text).to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_valid_endpoint_round_trips(text in "(unix|tcp|ssh)://[a-z0-9@:/?=.\\[\\]%_+-]{0,24}(\\?tls=/.{0,8})?") {
            if let Ok(endpoint) = text.parse::<Endpoint>() {
                prop_assert_eq!(endpoint.to_string().parse::<Endpoint>(), Ok(endpoint));
            }
        }

        #[test]
        fn ssh_arguments_never_start_with_a_dash(text in "ssh://\\PC{0,24}") {
            if let Ok(Endpoint::Ssh { target, .. }) = text.parse::<Endpoint>() {
                prop_assert!(!target.host.starts_with('-'));
                prop_assert!(!target.user.unwrap_or_default().starts_with('-'));
            }
        }
    }
}
