//! Packet captures at the lab's switch.

use std::fs;
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use super::claim::COMMAND_TIMEOUT;
use super::{BRIDGE, Lab, network};
use crate::companion::Companion;
use crate::{install, wait};

const CONTROL: &str = "the-end-of-this-capture";

/// A running capture.
#[derive(Debug)]
pub struct Capture<'lab> {
    lab: &'lab Lab,
    _tcpdump: Companion,
    dir: TempDir,
}

impl Lab {
    /// Captures all traffic between hosts and managers, except the engines' API. Needs two hosts.
    pub fn capture(&self) -> Result<Capture<'_>> {
        self.capture_matching("not tcp port 2375")
    }

    /// Like [`Self::capture`], but without the traffic of clients on this machine.
    pub fn capture_between_hosts(&self) -> Result<Capture<'_>> {
        self.capture_matching(&format!(
            "not tcp port 2375 and not host {}",
            self.gateway()
        ))
    }

    fn capture_matching(&self, filter: &str) -> Result<Capture<'_>> {
        let dir = tempfile::tempdir_in(self.dir())?;
        let log = dir.path().join("log");
        let mut command = Command::new(install::tcpdump()?);
        command.args(["-nU", "-Z", "root", "-B", "32768", "-i", BRIDGE, "-w"]);
        command.arg(dir.path().join("wire.pcap")).arg(filter);
        let tcpdump = network::within(self.switch_process, || Companion::start(&command, &log))?;
        wait::until_true("tcpdump to listen", COMMAND_TIMEOUT, || {
            Ok(fs::read_to_string(&log)?.contains("listening on"))
        })?;
        Ok(Capture {
            lab: self,
            _tcpdump: tcpdump,
            dir,
        })
    }
}

impl Capture<'_> {
    /// Counts the occurrences of `marker` so far. Fails unless a final clear-text datagram between two
    /// hosts is captured, which shows that the capture works and has caught up.
    pub fn count(&self, marker: &str) -> Result<usize> {
        let control = format!("{CONTROL}-{}", rand::random::<u64>());
        let send = format!("echo {control} >/dev/udp/{}/9", self.lab.host(1).address());
        wait::until(
            "the control datagram in the capture",
            COMMAND_TIMEOUT,
            || {
                self.lab.host(0).shell(&send)?;
                let bytes = fs::read(self.dir.path().join("wire.pcap"))?;
                let text = String::from_utf8_lossy(&bytes);
                Ok(text
                    .contains(&control)
                    .then(|| text.matches(marker).count()))
            },
        )
    }
}
