//! The entry point of `flotilla-agents`: the ingress, the tunnel and the socket agent. They are kept out of the switch, of
//! which a node runs one for each network.

use std::io;
use std::process::ExitCode;

use flotilla_balancer::node::NodeIngress;
use flotilla_protocol::agent::{AGENTS_MARKER, Kind};
use flotilla_protocol::sockets::LINK_COMMAND;
use flotilla_sockets::SocketAgent;
use flotilla_tunnel::Tunnel;

fn main() -> ExitCode {
    std::hint::black_box(AGENTS_MARKER);
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let outcome = match Kind::named(&command) {
        Some(Kind::Tunnel) => flotilla_agent::run::<Tunnel>(arguments),
        Some(Kind::Ingress) => flotilla_agent::run::<NodeIngress>(arguments),
        Some(Kind::Sockets) => flotilla_agent::run::<SocketAgent>(arguments),
        None if command == LINK_COMMAND => flotilla_sockets::bridge(),
        Some(Kind::Keeper) | None => Err(io::Error::other(
            "expected `ingress`, `tunnel` or `sockets`",
        )),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flotilla-agents: {error}");
            ExitCode::FAILURE
        }
    }
}
