//! Input, output and terminals: bytes arrive complete and in order, and streams end when they should.

use anyhow::{Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, case};
use integration::lab::Lab;

use crate::cli::{WAIT_TIMEOUT, contains, noise};

/// Larger than all buffers along the path combined.
const PAYLOAD_BYTES: usize = 20 << 20;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        case("a_shell_on_a_terminal_works_and_ends", shell),
        case("a_terminals_size_is_kept_and_changes", resize),
        case("large_input_round_trips_through_run", through_run),
        case("large_input_round_trips_through_exec", through_exec),
        case("stdin_eof_ends_the_command", input_ends),
        case("attach_gives_output_and_exit_code", attach),
        case("detach_keys_leave_the_container_running", detach),
        case("many_short_runs_lose_no_output", short_runs),
    ]
}

fn shell(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let mut shell = cluster.on_terminal("run -it --rm --name=it busybox sh")?;
    shell.expect("/ # ", WAIT_TIMEOUT)?;
    shell.send("echo $((6*7))\n")?;
    shell.expect("42", WAIT_TIMEOUT)?;
    let mut inner = cluster.on_terminal("exec -it it sh")?;
    inner.expect("/ # ", WAIT_TIMEOUT)?;
    inner.send("exit 4\n")?;
    ensure!(
        inner.finish(WAIT_TIMEOUT)?.code == 4,
        "exec lost the exit code"
    );
    // Ctrl-C goes to the command, not to the CLI.
    shell.send("sleep 600\n")?;
    integration::wait::until_true("the sleep", WAIT_TIMEOUT, || {
        Ok(cluster.ok("top it")?.contains("sleep 600"))
    })?;
    shell.send("\x03")?;
    shell.send("exit 3\n")?;
    ensure!(
        shell.finish(WAIT_TIMEOUT)?.code == 3,
        "run lost the exit code"
    );
    Ok(())
}

fn resize(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for line in ["run -it --rm --name=it busybox sh", "exec -it other sh"] {
        cluster.ok("run -d --name=other busybox sleep 600")?;
        let mut shell = cluster.on_terminal(line)?;
        shell.expect("/ # ", WAIT_TIMEOUT)?;
        shell.send("stty size\n")?;
        shell.expect("40 120", WAIT_TIMEOUT)?;
        // The CLI sets the first size and only then begins to follow changes. A change in between is lost on a bare
        // engine too, so the window goes on changing.
        integration::wait::until_true("the new size", WAIT_TIMEOUT, || {
            shell.resize(30, 97)?;
            shell.resize(31, 97)?;
            shell.send("stty size\n")?;
            Ok(shell.screen().contains("31 97"))
        })?;
        shell.send("exit\n")?;
        shell.finish(WAIT_TIMEOUT)?;
        cluster.ok("rm -f other")?;
    }
    Ok(())
}

fn through_run(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    same(&cluster, "run -i --rm busybox cat")
}

fn through_exec(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("run -d --name=it busybox sleep 600")?;
    same(&cluster, "exec -i it cat")
}

fn same(cluster: &Cluster, line: &str) -> Result<()> {
    let bytes = noise(PAYLOAD_BYTES);
    let output = cluster.run_with(line, &bytes)?;
    ensure!(
        output.code == 0,
        "it ended with {}: {}",
        output.code,
        output.stderr
    );
    let received = output.stdout.as_bytes();
    ensure!(
        received.len() == bytes.len(),
        "{} of {} bytes came back",
        received.len(),
        bytes.len()
    );
    let first = received
        .iter()
        .zip(&bytes)
        .position(|(received, sent)| received != sent);
    ensure!(first.is_none(), "byte {first:?} is another");
    Ok(())
}

fn input_ends(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let counted = cluster.run_with(
        "run -i --rm busybox sh -c 'wc -c; echo after; exit 6'",
        &[b'x'; 100_000],
    )?;
    ensure!(
        (counted.code, counted.stdout.as_str()) == (6, "100000\nafter\n"),
        "{counted:?}"
    );
    let none = cluster.run("run -i --rm busybox wc -c")?;
    ensure!(none.stdout == "0\n", "{none:?}");
    // A command that does not read its input still ends.
    let deaf = cluster.run_with("run -i --rm busybox sh -c 'exit 9'", &noise(1 << 20))?;
    ensure!(deaf.code == 9, "{deaf:?}");
    Ok(())
}

fn attach(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.ok(
        "create -i --name=it busybox sh -c 'read line; echo got $line; echo bad >&2; exit 3'",
    )?;
    cluster.ok("start it")?;
    let attached = cluster.run_with("attach it", b"hello\n")?;
    ensure!(
        (
            attached.code,
            attached.stdout.as_str(),
            attached.stderr.as_str()
        ) == (3, "got hello\n", "bad\n"),
        "{attached:?}"
    );
    cluster.assert_error("attach it", "cannot attach to a stopped container")?;
    cluster.ok("create -i --name=ready busybox sh -c 'read line; echo got $line'")?;
    let started = cluster.run_with("start -ai ready", b"more\n")?;
    ensure!(started.stdout == "got more\n", "{started:?}");
    // The CLI forwards a signal to the container.
    cluster.ok("run -d --name=trap busybox sh -c 'trap \"exit 8\" INT; while :; do echo tick; sleep 0.1; done'")?;
    let mut watching = cluster.on_terminal("attach --no-stdin trap")?;
    watching.expect("tick", WAIT_TIMEOUT)?;
    watching.send("\x03")?;
    ensure!(
        watching.finish(WAIT_TIMEOUT)?.code == 8,
        "another exit code"
    );
    cluster.assert_output("wait trap", "8")
}

fn detach(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    let mut shell = cluster.on_terminal("run -it --name=it busybox sh")?;
    shell.expect("/ # ", WAIT_TIMEOUT)?;
    shell.send("\x10\x11")?;
    shell.finish(WAIT_TIMEOUT)?;
    cluster.assert_output("ps --format '{{.Names}} {{.State}}'", "it running")?;
    let mut again = cluster.on_terminal("attach --detach-keys=ctrl-x,y it")?;
    again.send("echo $((6*7))\n")?;
    again.expect("42", WAIT_TIMEOUT)?;
    again.send("\x18y")?;
    let output = again.finish(WAIT_TIMEOUT)?.stdout;
    contains(&output, "read escape sequence")?;
    cluster.assert_output("ps --format '{{.Names}} {{.State}}'", "it running")
}

fn short_runs(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    for round in 0..12 {
        let line = format!("run --rm busybox sh -c 'echo {round}; exit {round}'");
        let output = cluster.run(&line)?;
        ensure!(
            (output.code, output.stdout.trim()) == (round, round.to_string().as_str()),
            "turn {round}: {output:?}"
        );
    }
    Ok(())
}
