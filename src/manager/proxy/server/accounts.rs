//! Finds the account behind a connection from this host, and gives the connection that account's rights.

use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use api_compat::protocol::error::ApiError;
use flotilla_model::Caller;
use flotilla_planner::access::accounts::{Account, are_restricted, caller_of};
use flotilla_transport::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::Proxy;
use crate::forward::exchange::Peer;
use crate::server::admitted::{ClientStream, Credential};
use crate::server::raw_hijack::reject_client;

/// Timeout for looking up a name. The host may query a directory server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit code of `getent` for an unknown key.
const NOT_FOUND: i32 = 2;

/// Returns the connection with its account's rights. Responds to a client that has none, or that `needs_admin` excludes.
pub(crate) async fn sign_in<S>(
    proxy: &Proxy,
    stream: S,
    account: Account,
    needs_admin: bool,
) -> Option<(Connection, Caller)>
where
    S: AsyncRead + AsyncWrite + AsFd + Unpin + Send + Sync + 'static,
{
    if account == Account::Privileged {
        return Some((Box::new(stream), Caller::local()));
    }
    let rights = || caller_of(&proxy.manager.cluster(), &account);
    let registered = rights().and_then(|caller| {
        if needs_admin && !caller.role.is_admin() {
            return Err(ApiError::forbidden(format!(
                "a node's socket is not allowed for the role {}: use the cluster's socket",
                caller.role
            )));
        }
        let credential = Credential::Account(account.clone(), caller.clone());
        let entry = proxy.admitted.enter(credential, &stream);
        let entry = entry.map_err(|error| ApiError::unavailable(error.to_string()))?;
        // Checked again after registering the connection, so that no change is missed.
        if rights()? != caller {
            return Err(ApiError::unavailable(
                "your role has just changed: try again",
            ));
        }
        Ok((entry, caller))
    });
    match registered {
        Ok((entry, caller)) => {
            let _entry = Some(entry);
            Some((Box::new(ClientStream { stream, _entry }), caller))
        }
        Err(error) => {
            let caller = rights().unwrap_or_else(|_| Caller::without_rights(account.name()));
            crate::audit::record_refusal(proxy, &caller, "client.connect", &error);
            reject_client(stream, &error, &proxy.identity()).await;
            None
        }
    }
}

/// Returns the account of a user ID.
pub(crate) async fn of_uid(uid: io::Result<u32>) -> Account {
    let lookup = async {
        let uid = uid?;
        if uid == 0 || uid == rustix::process::geteuid().as_raw() {
            return Ok(Account::Privileged);
        }
        let name = tokio::time::timeout(LOOKUP_TIMEOUT, name_of(uid)).await??;
        io::Result::Ok(name.map_or(Account::Nameless(uid), Account::Named))
    };
    lookup.await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to look up a client's account");
        Account::Unknown
    })
}

/// Returns the peer with the account at the other end of its loopback connection, and that account. The lookup takes a
/// scan of the host's connections, so it is put off while all accounts are admins.
pub(crate) async fn of_loopback(
    proxy: &Proxy,
    stream: &TcpStream,
    mut peer: Peer,
) -> (Peer, Account) {
    let ends = stream
        .peer_addr()
        .and_then(|client| Ok((client, stream.local_addr()?)));
    let account = match ends {
        Ok(ends) if are_restricted(&proxy.manager.cluster()) => of_connection(ends).await,
        Ok(ends) => {
            peer.unidentified = Some(Arc::new(ends));
            Account::Unknown
        }
        Err(error) => of_uid(Err(error)).await,
    };
    (peer.with_account(&account), account)
}

/// Returns the peer with its account, if [`of_loopback`] has put the lookup off.
pub(crate) async fn identified(mut peer: Peer) -> Peer {
    match peer.unidentified.take() {
        Some(ends) => peer.with_account(&of_connection(*ends).await),
        None => peer,
    }
}

/// sshd forwards a port as the user who has logged in.
async fn of_connection((client, server): (SocketAddr, SocketAddr)) -> Account {
    let uid = async { tokio::task::spawn_blocking(move || owner_of_socket(client, server)).await? };
    of_uid(uid.await).await
}

/// A static program cannot load the host's name services, so `getent` finds the accounts that are not in the file.
async fn name_of(uid: u32) -> io::Result<Option<String>> {
    let file = tokio::fs::read("/etc/passwd").await.unwrap_or_default();
    if let Some(name) = name_in(&String::from_utf8_lossy(&file), uid) {
        return Ok(Some(name));
    }
    let mut getent = Command::new("getent");
    getent
        .args(["passwd", &uid.to_string()])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = getent.output().await?;
    match name_in(&String::from_utf8_lossy(&output.stdout), uid) {
        None if output.status.code() != Some(NOT_FOUND) => Err(io::Error::other(format!(
            "getent has ended with {}",
            output.status
        ))),
        name => Ok(name),
    }
}

fn name_in(passwd: &str, uid: u32) -> Option<String> {
    passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
    })
}

fn owner_of_socket(client: SocketAddr, server: SocketAddr) -> io::Result<u32> {
    for table in ["/proc/self/net/tcp", "/proc/self/net/tcp6"] {
        let Ok(file) = std::fs::File::open(table) else {
            continue;
        };
        for line in BufReader::new(file).lines() {
            if let Some(uid) = owner_in(&line?, client, server) {
                return Ok(uid);
            }
        }
    }
    Err(io::Error::other("its socket is not open any longer"))
}

/// Reads a line of the kernel's table of TCP sockets.
fn owner_in(line: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let columns: Vec<_> = line.split_whitespace().collect();
    let [_, local, remote, _, _, _, _, uid, _, inode, ..] = columns[..] else {
        return None;
    };
    let is = |text, address: SocketAddr| {
        address_in(text) == Some((address.ip().to_canonical(), address.port()))
    };
    // A socket that its process has closed has no inode, and may show root as its owner.
    (is(local, client) && is(remote, server) && inode != "0").then(|| uid.parse().ok())?
}

/// Reads `0100007F:1F90`. The address consists of 32-bit words in the host's byte order.
fn address_in(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(address.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_name_by_its_user_id() {
        let passwd = "root:x:0:0::/root:/bin/sh\n+\nann:x:1000:50::/home/ann:/bin/sh\r\n";
        assert_eq!(name_in(passwd, 1000).as_deref(), Some("ann"));
        assert_eq!(name_in(passwd, 50), None);
    }

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = std::net::TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(owner_of_socket(client, server).unwrap(), own);
        drop(stream);
        assert!(owner_of_socket(client, server).is_err());
    }
}
