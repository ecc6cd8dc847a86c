//! Replaces the name servers of a running container.
//!
//! The Engine API cannot change them after a create. But a container in the network mode `container:OTHER` shares the
//! `resolv.conf` of the other one. So the manager runs this program in such a container, with [`COMMAND`] and the servers as its
//! arguments.
//!
//! **Invariant**: a file whose name servers a user has chosen is left alone.

use std::fs;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;

pub use flotilla_protocol::resolv_conf::{COMMAND, PATH};

use crate::dns::EMBEDDED_SERVER;

const MARKER: &str = "# Name servers set by Flotilla";

/// Writes these name servers into the file.
pub fn set(servers: impl Iterator<Item = String>) -> io::Result<()> {
    let servers: Result<Vec<Ipv4Addr>, _> = servers.map(|server| server.parse()).collect();
    let servers =
        servers.map_err(|error| io::Error::other(format!("invalid name server: {error}")))?;
    rewrite(&servers).map_err(|error| io::Error::other(format!("{PATH}: {error}")))
}

fn rewrite(servers: &[Ipv4Addr]) -> io::Result<()> {
    let old = String::from_utf8_lossy(&fs::read(PATH)?).into_owned();
    let Some(new) = with_servers(&old, servers).filter(|new| *new != old) else {
        return Ok(());
    };
    // The file is a mount point, so it cannot be replaced. Truncate after writing, so that readers never see it empty.
    let mut file = fs::OpenOptions::new().write(true).open(PATH)?;
    file.write_all(new.as_bytes())?;
    file.set_len(new.len() as u64)
}

/// Replaces the IPv4 name servers in `text`. Returns `None` unless the engine or Flotilla set the current ones.
fn with_servers(text: &str, servers: &[Ipv4Addr]) -> Option<String> {
    let is_managed = |line: &str| line == MARKER || server_in(line) == Some(EMBEDDED_SERVER);
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    let position = lines.iter().position(|line| is_managed(line))?;
    let mut rest = lines.split_off(position);
    rest.retain(|line| line != MARKER && server_in(line).is_none());
    if servers != [EMBEDDED_SERVER] {
        lines.push(MARKER.to_owned());
    }
    lines.extend(servers.iter().map(|server| format!("nameserver {server}")));
    lines.extend(rest);
    Some(lines.join("\n") + "\n")
}

fn server_in(line: &str) -> Option<Ipv4Addr> {
    line.strip_prefix("nameserver")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_replaced_and_restored() {
        let original = "# Generated\nnameserver 127.0.0.11\nsearch lan\noptions ndots:0\n";
        let switch = Ipv4Addr::new(10, 99, 1, 254);
        let rewritten = with_servers(original, &[switch]).unwrap();
        assert_eq!(
            rewritten,
            format!("# Generated\n{MARKER}\nnameserver {switch}\nsearch lan\noptions ndots:0\n")
        );
        assert_eq!(with_servers(&rewritten, &[switch]).unwrap(), rewritten);
        let both = with_servers(&rewritten, &[switch, EMBEDDED_SERVER]).unwrap();
        assert_eq!(with_servers(&both, &[EMBEDDED_SERVER]).unwrap(), original);
        assert_eq!(with_servers("nameserver 192.0.2.1\n", &[switch]), None);
    }
}
