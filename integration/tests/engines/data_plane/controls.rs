//! Positive controls for the lab features that the other cases rely on.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::lab::{ClientNetwork, Lab, Traffic};

use crate::data_plane::TIMEOUT;
use crate::data_plane::traffic::{MARKER, udp_echo, udp_socket};

pub(crate) fn lab_faults(lab: &Lab) -> Result<()> {
    let public = lab.host(0);
    let private = lab.host(2);
    let outside = ClientNetwork::of_host(public)?;
    let inside = ClientNetwork::of_host(private)?;
    let _listener = inside.run(|| Ok(TcpListener::bind("0.0.0.0:7")?))?;
    let connect = |limit| TcpStream::connect_timeout(&(private.ip(), 7).into(), limit);
    let nat = lab.behind_nat(private)?;
    let capture = lab.capture()?;
    inside.run(|| udp_echo(public.address(), 7, &outside))?;
    ensure!(
        connect(Duration::from_millis(500)).is_err(),
        "the NAT forwards port 7"
    );
    ensure!(capture.count(MARKER)? >= 2, "the capture missed clear text");
    drop(nat);
    connect(TIMEOUT)?;

    let _segmentation = lab.segment()?;
    let fault = lab.limit_mtu(&Traffic::of(private.ip()), 1300)?;
    let client = inside.run(|| udp_socket(0))?;
    let server = outside.run(|| udp_socket(7))?;
    // The IP and UDP headers take 28 bytes.
    for length in [1273, 1272] {
        client.send_to(&vec![0; length], (public.ip(), 7))?;
    }
    server.set_read_timeout(Some(TIMEOUT))?;
    ensure!(
        server.recv(&mut [0; 1500])? == 1272,
        "an oversized packet passed"
    );
    fault.end()
}
