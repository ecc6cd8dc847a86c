//! A repository in a directory of another node: both ends of the connection. That node sees only encrypted files.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use flotilla_agent::identity::Identity;
use flotilla_protocol::keeper::Peer;
use parking_lot::Mutex;

use super::retry::{Attempt, BRIEF, Retry};
use super::storage::{Directory, MAX_FILE_BYTES, Operation, Range, Storage};
use crate::host::files;
use crate::link::{Link, Request};

/// The client.
pub(super) struct Remote {
    identity: Identity,
    peer: Peer,
    directory: String,
    link: Mutex<Option<Link>>,
    retry: Retry,
}

impl Remote {
    /// `timeout` is how long a request is repeated once the node has responded.
    pub(super) fn new(
        identity: Identity,
        peer: Peer,
        directory: String,
        timeout: Duration,
    ) -> Self {
        Self {
            identity,
            peer,
            directory,
            link: Mutex::default(),
            // The other node may be restarting, or may not know this node's key yet.
            retry: Retry::new(BRIEF, timeout),
        }
    }

    fn call(&self, operation: Operation, parts: &[&[u8]]) -> io::Result<Vec<u8>> {
        let request = Request::StorageIn(self.directory.clone(), operation);
        let mut kept = self.link.lock();
        let response = self.retry.run(|| {
            let link = kept
                .take()
                .map_or_else(|| Link::connect(&self.identity, &self.peer), Ok);
            let mut link = link.map_err(Attempt::Transient)?;
            let response = exchange(&mut link, &request, parts).map_err(Attempt::Transient)?;
            *kept = Some(link);
            Ok(response)
        })?;
        let found =
            response.map_err(|why| io::Error::other(format!("node {}: {why}", self.peer.name)))?;
        found.ok_or(io::ErrorKind::NotFound.into())
    }
}

impl Storage for Remote {
    fn create(&self) -> io::Result<()> {
        self.call(Operation::Create, &[]).map(drop)
    }

    fn list(&self, path: &str) -> io::Result<Vec<(String, u64)>> {
        let listed = self.call(Operation::List(path.to_owned()), &[])?;
        postcard::from_bytes(&listed).map_err(io::Error::other)
    }

    fn read(&self, path: &str, range: Range) -> io::Result<Vec<u8>> {
        self.call(Operation::Read(path.to_owned(), range), &[])
    }

    fn write(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        let length = parts.iter().map(|it| it.len() as u64).sum();
        self.call(Operation::Write(path.to_owned(), length), parts)
            .map(drop)
    }

    fn write_new(&self, path: &str, parts: &[&[u8]]) -> io::Result<()> {
        let length = parts.iter().map(|it| it.len() as u64).sum();
        let response = self.call(Operation::WriteNew(path.to_owned(), length), parts)?;
        match response.is_empty() {
            true => Ok(()),
            false => Err(io::ErrorKind::AlreadyExists.into()),
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(Operation::Remove(path.to_owned()), &[]).map(drop)
    }
}

/// Carries out an operation in the host's `directory`.
pub(crate) fn serve(
    link: &mut Link,
    operation: Operation,
    directory: Option<String>,
) -> io::Result<()> {
    // The client tries again, by which time this node may have its configuration.
    let storage = Directory(files::of_host(directory.ok_or(io::ErrorKind::NotFound)?));
    let result = match operation {
        Operation::List(path) => storage
            .list(&path)
            .and_then(|it| postcard::to_vec(&it).map_err(io::Error::other)),
        Operation::Read(path, range) => storage.read(&path, range),
        Operation::Write(path, length) => {
            let bytes = read_bytes(link, length)?;
            storage.write(&path, &[&bytes]).map(|()| Vec::new())
        }
        Operation::Remove(path) => storage.remove(&path).map(|()| Vec::new()),
        Operation::Create => storage.create().map(|()| Vec::new()),
        Operation::WriteNew(path, length) => {
            let bytes = read_bytes(link, length)?;
            match storage.write_new(&path, &[&bytes]) {
                // The client repeats a request whose response was lost.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => storage
                    .read(&path, None)
                    .map(|found| Vec::from_iter((found != bytes).then_some(1))),
                written => written.map(|()| Vec::new()),
            }
        }
    };
    match result {
        Ok(bytes) => {
            link.respond(&Some(bytes.len() as u64))?;
            link.write_all(&bytes)?;
            link.flush()
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => link.respond(&None::<u64>),
        Err(error) => link.refuse(&error),
    }
}

/// Returns the response, which is `None` for a missing file.
fn exchange(
    link: &mut Link,
    request: &Request,
    parts: &[&[u8]],
) -> io::Result<Result<Option<Vec<u8>>, String>> {
    link.send(request)?;
    parts.iter().try_for_each(|part| link.write_all(part))?;
    link.flush()?;
    match link.response()? {
        Ok(Some(length)) => read_bytes(link, length).map(Some).map(Ok),
        Ok(None) => Ok(Ok(None)),
        Err(why) => Ok(Err(why)),
    }
}

fn read_bytes(link: &mut Link, length: u64) -> io::Result<Vec<u8>> {
    if length > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut bytes = vec![0; length as usize];
    link.read_exact(&mut bytes)?;
    Ok(bytes)
}
