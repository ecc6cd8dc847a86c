//! This manager's keys, on the disk and in use.
//!
//! Each connection between managers uses one key, which the side that dials chooses. A pending key is as good as the
//! current one, so managers that have seen a rotation and those that have not still reach each other.
//!
//! **Invariant**: a key is on the disk before it is used or confirmed. A new connection with a retired key only lets a
//! removed manager learn of its removal.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use flotilla_model::encryption::Seal;
use flotilla_model::keyring::Keyring;
use flotilla_model::{ClusterId, ManagerId};
use parking_lot::Mutex;
use rustls::server::ClientHello;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::purpose::Purpose;
use crate::storage::data_dir;
use crate::stream;
use crate::trust::Trust;

/// The keys of one manager.
#[derive(Debug)]
pub(crate) struct Keys {
    directory: PathBuf,
    seal: Arc<Seal>,
    trusted: Mutex<Trusted>,
    /// Held while the file is replaced.
    writing: Mutex<()>,
}

#[derive(Debug, Clone)]
struct Trusted {
    current: Arc<Trust>,
    pending: Vec<Arc<Trust>>,
    retired: Vec<Arc<Trust>>,
}

impl Trusted {
    fn new(cluster: ClusterId, keyring: &Keyring, member: ManagerId) -> Self {
        let trust = |key: &_| Arc::new(Trust::new(cluster, *key, member));
        Self {
            current: trust(keyring.current()),
            pending: keyring.trusted().skip(1).map(trust).collect(),
            retired: keyring.retired().iter().map(trust).collect(),
        }
    }
}

impl Keys {
    /// Uses the keys that were read from a data directory.
    pub(crate) fn new(
        directory: PathBuf,
        cluster: ClusterId,
        seal: Arc<Seal>,
        member: ManagerId,
    ) -> Self {
        Self {
            directory,
            trusted: Mutex::new(Trusted::new(cluster, &seal.keyring(), member)),
            seal,
            writing: Mutex::default(),
        }
    }

    pub(crate) fn seal(&self) -> &Arc<Seal> {
        &self.seal
    }

    /// Returns what is derived from the current key.
    pub(crate) fn current(&self) -> Arc<Trust> {
        Arc::clone(&self.trusted.lock().current)
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.trusted.lock().pending.is_empty()
    }

    /// Returns the key that a peer has chosen, or else the current one, and true if it is retired.
    pub(crate) fn chosen_by(
        &self,
        hello: &ClientHello<'_>,
        purpose: Purpose,
    ) -> (Arc<Trust>, bool) {
        let Trusted {
            current,
            pending,
            retired,
        } = self.trusted.lock().clone();
        let offered: Vec<_> = hello.alpn().into_iter().flatten().collect();
        let is_named = |trust: &&Arc<Trust>| offered.contains(&trust.protocol().as_slice());
        match retired.iter().find(is_named) {
            Some(trust) if purpose == Purpose::Log => (Arc::clone(trust), true),
            _ => (
                pending.iter().find(is_named).map_or(current, Arc::clone),
                false,
            ),
        }
    }

    /// Connects to `member`, which may have retired this manager's current key already.
    pub(crate) async fn connect(
        &self,
        member: ManagerId,
        address: &str,
        purpose: Purpose,
    ) -> io::Result<TlsStream<TcpStream>> {
        let Trusted {
            current, pending, ..
        } = self.trusted.lock().clone();
        for trust in pending {
            match stream::connect(&trust, member, address, purpose).await {
                // The peer does not have this key.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                connected => return connected,
            }
        }
        stream::connect(&current, member, address, purpose).await
    }

    /// Changes the keyring, first on the disk. Blocks while it writes.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Keyring) -> T) -> io::Result<T> {
        let _writing = self.writing.lock();
        let before = self.seal.keyring();
        let mut keyring = before.clone();
        let result = change(&mut keyring);
        if keyring != before {
            data_dir::replace_keys(&self.directory, &keyring)?;
            let current = self.current();
            let trusted = Trusted::new(current.cluster(), &keyring, current.member());
            *self.trusted.lock() = trusted;
            self.seal.set_keyring(keyring);
        }
        Ok(result)
    }
}
