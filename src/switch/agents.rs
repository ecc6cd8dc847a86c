//! The entry point of `flotilla-agents`: the ingress and the tunnel. They are kept out of the switch, of which a node
//! runs one for each network.

use std::io;
use std::process::ExitCode;

use flotilla_balancer::node::NodeIngress;
use flotilla_switch_protocol::agent::{AGENTS_MARKER, Kind};
use flotilla_tunnel::Tunnel;

fn main() -> ExitCode {
    std::hint::black_box(AGENTS_MARKER);
    let mut arguments = std::env::args().skip(1);
    let outcome = match arguments.next().as_deref().and_then(Kind::named) {
        Some(Kind::Tunnel) => flotilla_agent::run::<Tunnel>(arguments),
        Some(Kind::Ingress) => flotilla_agent::run::<NodeIngress>(arguments),
        Some(Kind::Keeper) | None => Err(io::Error::other("expected `ingress` or `tunnel`")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flotilla-agents: {error}");
            ExitCode::FAILURE
        }
    }
}
