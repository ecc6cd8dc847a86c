//! `docker service logs --follow` keeps up with a busy task.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::mpsc;
use std::thread;

use anyhow::{Context, Result, ensure};
use integration::lab::Lab;

use crate::services::{SETTLE_TIMEOUT, create, runs, swarm};

const LINES: usize = 20_000;

pub(crate) fn with_a_quiet_replica(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let script = format!("test $SLOT = 1 && seq {LINES}; sleep 600");
    let options = "--name web --replicas 2 --env SLOT={{.Task.Slot}}";
    create(&cluster, &format!("{options} busybox sh -c '{script}'"))?;
    runs(&cluster, "web", "2/2")?;
    let mut command = cluster.docker().command()?;
    command.args(["service", "logs", "--follow", "--raw", "web"]);
    let mut client = command.stdout(Stdio::piped()).spawn()?;
    let output = BufReader::new(client.stdout.take().context("no output")?);
    let (sender, receiver) = mpsc::sync_channel(1);
    let reader = thread::spawn(move || {
        let lines: Vec<_> = output.lines().map_while(Result::ok).take(LINES).collect();
        // The receiver outlives this thread.
        let _ = sender.send(());
        lines
    });
    // After a timeout, the count below shows the progress.
    let _ = receiver.recv_timeout(SETTLE_TIMEOUT);
    client.kill()?;
    client.wait()?;
    let lines = reader.join().ok().context("the reader panicked")?;
    let expected = (1..=LINES).map(|number| number.to_string());
    let count = lines.len();
    ensure!(lines.into_iter().eq(expected), "{count} lines arrived");
    Ok(())
}
