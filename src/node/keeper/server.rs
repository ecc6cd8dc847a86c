//! Serves other keepers.
//!
//! **Invariant**: each request is checked against the current configuration, so a removed node loses its access at once.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use flotilla_keeper_decisions::grants::may_update;
use flotilla_protocol::keeper::{Configuration, PORT};

use crate::backup::remote;
use crate::context::{Context, Subject, spawn};
use crate::error::Result;
use crate::link::{Link, Request};
use crate::replica::receiver;
use crate::tree::frame;

/// The limit for connections whose keys are not known yet.
const MAX_HANDSHAKES: usize = 64;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Accepts connections for ever.
pub(crate) fn run(context: &Arc<Context>) {
    let addresses = [
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)),
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)),
    ];
    let listener = loop {
        let bound = TcpListener::bind(&addresses[..]);
        let problem = |error| format!("cannot use TCP port {PORT}: {error}");
        context.report(Subject::Port, bound.as_ref().map(drop).map_err(problem));
        match bound {
            Ok(listener) => break listener,
            Err(_) => thread::sleep(RETRY_DELAY),
        }
    };
    let handshakes = Arc::new(());
    for socket in listener.incoming() {
        match socket {
            Ok(socket) if Arc::strong_count(&handshakes) <= MAX_HANDSHAKES => {
                let permit = Arc::clone(&handshakes);
                // The other keeper reports a failure.
                let _ = spawn(context, move |context| drop(serve(context, socket, permit)));
            }
            Ok(_) => {}
            Err(_) => thread::sleep(RETRY_DELAY),
        }
    }
}

fn serve(context: &Context, socket: TcpStream, permit: Arc<()>) -> Result<()> {
    let mut link = Link::accept(&context.identity, socket)?;
    drop(permit);
    let key = link.key;
    let sender = |configuration: &Configuration| {
        let mut peers = configuration.peers.iter();
        let found = peers.find(|(_, peer)| peer.key == key);
        let unknown = || io::Error::from(io::ErrorKind::PermissionDenied);
        found.map(|(node, _)| node.clone()).ok_or_else(unknown)
    };
    sender(&context.configuration())?;
    loop {
        let request = frame::read(&mut link)?;
        let node = sender(&context.configuration())?;
        match request {
            Request::Leases(leases) => {
                let grant = |request| context.grants.request(context, &node, request);
                link.respond(&Vec::from_iter(leases.iter().map(grant)))?;
            }
            Request::Generation(offers) => {
                let is_expected = |volume: &str, pairing| {
                    may_update(&context.configuration(), &node, volume, pairing)
                };
                return receiver::receive(context.store()?, &mut link, &offers, is_expected);
            }
            Request::Reserved => return Err(frame::invalid("unknown request").into()),
            Request::StorageIn(path, operation) => {
                // After a change of the repository, a job may still use the former one.
                let directory = context.configuration().served_directory.clone();
                remote::serve(&mut link, operation, directory.filter(|it| *it == path))?;
            }
        }
    }
}
