//! Virtual IPs of services, configured on the switches as a manager would.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, UdpSocket};

use anyhow::{Context, Result, ensure};
use flotilla_protocol::VirtualAddress;
use integration::lab::{Host, Lab};
use integration::wait;

use crate::overlay::lookups::Inside;
use crate::overlay::manual_network::{Joined, Kind, PROPAGATION_TIMEOUT, within};
use crate::overlay::one_each;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 5);
/// A page that takes three seconds: its container's name in 30 lines.
const SLOW: &str = "mkdir -p /tmp/cgi-bin; cat >/tmp/cgi-bin/slow <<'END'\n#!/bin/sh\n\
                    echo Content-Type: text/plain; echo\nfor line in $(seq 30); do cat /tmp/index.html; sleep 0.1; done\nEND\n\
                    chmod +x /tmp/cgi-bin/slow";

/// Routes `web` to these containers.
fn route_to(joined: &mut Joined<'_>, members: &[Ipv4Addr]) -> Result<()> {
    joined.change(|configuration| {
        configuration.service_block = Some("10.99.0.0/24".parse().expect("a block"));
        configuration.virtual_addresses = vec![VirtualAddress {
            address: ADDRESS,
            names: vec!["web".to_owned()],
            members: members.to_vec(),
            fallbacks: Vec::new(),
            is_for_others: false,
        }];
    })
}

/// Connects to `web` several times and returns the containers that responded.
fn answering(host: &Host, from: &str) -> Result<BTreeSet<String>> {
    let many = "for each in $(seq 40); do timeout 2 wget -qO- web; done; true";
    let pages = within(host, from, many)?;
    Ok(pages.lines().map(str::to_owned).collect())
}

/// Begins to read the slow page.
fn begin(host: &Host, from: &str) -> Result<()> {
    let read = "rm -f /tmp/whole; wget -qO /tmp/part web/cgi-bin/slow && mv /tmp/part /tmp/whole";
    host.docker(&["exec", "-d", from, "sh", "-c", read])?;
    wait::until_true("the slow page to begin", PROPAGATION_TIMEOUT, || {
        Ok(!within(host, from, "cat /tmp/part 2>/dev/null; true")?.is_empty())
    })
}

/// Waits for the whole slow page, which has to come from one container.
fn end(host: &Host, from: &str) -> Result<()> {
    let page = wait::until("the slow page to end", PROPAGATION_TIMEOUT, || {
        let page = within(host, from, "cat /tmp/whole 2>/dev/null; true")?;
        Ok((!page.is_empty()).then_some(page))
    })?;
    let names: BTreeSet<_> = page.lines().collect();
    let count = page.lines().count();
    ensure!(
        names.len() == 1 && count == 30,
        "{count} lines of {names:?}"
    );
    Ok(())
}

pub(crate) fn spread(lab: &Lab) -> Result<()> {
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let members = one_each(lab, &joined)?;
    joined.name(&format!(
        "c1={} c2={} c3={}",
        members[0], members[1], members[2]
    ))?;
    route_to(&mut joined, &members)?;
    for (index, host) in lab.hosts().iter().enumerate() {
        let container = format!("c{}", index + 1);
        within(host, &container, SLOW)?;
        let response = answering(host, &container)?;
        ensure!(response.len() == 3, "{container} hears {response:?}");
        within(host, &container, "ping -c 1 -W 2 web")?;
        let tasks = within(host, &container, "nslookup tasks.web")?;
        ensure!(
            members.iter().all(|one| tasks.contains(&one.to_string())),
            "{tasks}"
        );
    }
    let first = lab.host(0);
    // An open connection survives when its container stops accepting new ones.
    begin(first, "c1")?;
    let on_it = within(first, "c1", "head -n 1 /tmp/part")?;
    let names = ["c1", "c2", "c3"];
    let other = names.iter().position(|name| *name != on_it.trim());
    let other = other.context("another container")?;
    route_to(&mut joined, &[members[other]])?;
    let response = answering(first, "c1")?;
    ensure!(response.iter().eq([names[other]]), "{response:?}");
    end(first, "c1")
}

/// A sender keeps its source port while the only task ends and another one starts.
pub(crate) fn udp_flow(lab: &Lab) -> Result<()> {
    const PORT: u16 = 5000;
    let mut joined = Joined::over(lab, Kind::USUAL)?;
    let members = one_each(lab, &joined)?;
    let socket = |index: usize| {
        let inside = Inside::of(lab.host(index), &format!("c{}", index + 1))?;
        let socket = inside.run(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?))?;
        socket.set_nonblocking(true)?;
        anyhow::Ok(socket)
    };
    let sender = socket(0)?;
    for index in [1, 2] {
        route_to(&mut joined, &[])?;
        sender.send_to(b"lost", (ADDRESS, PORT))?;
        // The ping reply arrives after the switch has seen the datagram.
        within(lab.host(0), "c1", "ping -c 1 -W 2 web")?;
        let task = socket(index)?;
        route_to(&mut joined, &[members[index]])?;
        wait::until_true("a datagram to reach the task", PROPAGATION_TIMEOUT, || {
            sender.send_to(b"next", (ADDRESS, PORT))?;
            Ok(task.recv(&mut [0; 8]).is_ok())
        })?;
    }
    Ok(())
}
