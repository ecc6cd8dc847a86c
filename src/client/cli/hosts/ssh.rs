//! Runs commands on a host with the user's `ssh`. On a terminal, `ssh` may ask about a new host key or a passphrase.
//!
//! All commands share one login, because firewalls limit the rate of logins.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Seek as _, Write as _};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use flotilla_model::SshTarget;
use tempfile::TempDir;
use tokio::process::Command;

/// The exit code with which `ssh` reports its own failure.
pub(crate) const LOST_CONNECTION: i32 = 255;
/// Allows for an upload over a slow link.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(1800);
const OUTPUT_MAX_BYTES: u64 = 1 << 20;

/// The login to one host. Dropping it logs out.
pub(crate) struct Ssh {
    pub(super) target: SshTarget,
    /// Has the socket of the shared login.
    directory: TempDir,
}

/// A shell script that is about to run on a host.
pub(crate) struct Script<'a> {
    ssh: &'a Ssh,
    line: String,
    input: Option<File>,
}

impl Ssh {
    pub(crate) fn new(target: SshTarget) -> io::Result<Self> {
        let directory = tempfile::tempdir()?;
        Ok(Self { target, directory })
    }

    /// Returns the process that passes a line to the user's shell on the host.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.with_options(&[]);
        command.arg(line);
        command.into()
    }

    /// Prepares a POSIX shell script. Its arguments reach it unchanged.
    pub(crate) fn script(&self, text: &str, arguments: &[&str]) -> Script<'_> {
        let words = [text, "sh"].into_iter().chain(arguments.iter().copied());
        let words: Vec<_> = words.map(quote).collect();
        Script {
            ssh: self,
            line: format!("sh -c {}", words.join(" ")),
            input: None,
        }
    }

    /// Starts a new login, without the prompts that a terminal allows.
    pub(super) async fn check_without_prompt(&self) -> Result<()> {
        if !io::stdin().is_terminal() {
            return Ok(());
        }
        // The first value of an option counts.
        let mut command =
            Command::from(self.with_options(&["-oBatchMode=yes", "-oControlPath=none"]));
        let output = command.arg("true").stdin(Stdio::null()).output().await?;
        anyhow::ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }

    fn with_options(&self, options: &[&str]) -> std::process::Command {
        let mut command = std::process::Command::new("ssh");
        command.args(options).args([
            "-T",
            "-oConnectTimeout=20",
            "-oServerAliveInterval=5",
            "-oServerAliveCountMax=6",
            "-oClearAllForwardings=yes",
            "-oRemoteCommand=none",
            "-oLogLevel=ERROR",
        ]);
        if !io::stdin().is_terminal() {
            command.arg("-oBatchMode=yes");
        }
        // OpenSSH for Windows cannot share a login.
        if cfg!(unix) {
            command.args(["-oControlMaster=auto", "-oControlPersist=120"]);
            command.arg(format!(
                "-oControlPath=\"{}\"",
                self.directory.path().join("s").display()
            ));
        }
        if let Some(user) = &self.target.user {
            command.args(["-l", user]);
        }
        if let Some(port) = self.target.port {
            command.args(["-p", &port.to_string()]);
        }
        command.arg("--").arg(&self.target.host);
        command
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if self.directory.path().join("s").exists() {
            // Otherwise the login ends after its idle time.
            let _ = self.with_options(&["-O", "exit"]).output();
        }
    }
}

impl Script<'_> {
    /// Runs it through sudo, which must not need a password.
    pub(super) fn with_sudo(mut self) -> Self {
        self.line.insert_str(0, "sudo -n ");
        self
    }

    /// Sends a file as its standard input.
    pub(super) fn with_file(mut self, file: File) -> Self {
        self.input = Some(file);
        self
    }

    /// Sends text as its standard input, which unlike an argument is not visible to other users.
    pub(super) fn with_text(self, text: &str) -> io::Result<Self> {
        let mut file = tempfile::tempfile()?;
        file.write_all(text.as_bytes())?;
        file.rewind()?;
        Ok(self.with_file(file))
    }

    /// Runs it and returns its standard output. The error of a failure is all that it has printed.
    pub(crate) async fn output(self) -> Result<String> {
        // A pipe would stay open in the shared login, which outlives this process.
        let stdout = tempfile::tempfile()?;
        let stderr = tempfile::tempfile()?;
        let mut command = self.ssh.command(&self.line);
        command.stdin(self.input.map_or_else(Stdio::null, Stdio::from));
        command
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?);
        let status = tokio::time::timeout(SCRIPT_TIMEOUT, command.kill_on_drop(true).status());
        let status = status
            .await
            .context("a command on the host has not ended in time")?;
        let status = status.context("cannot run `ssh`")?;
        let stdout = read(stdout)?;
        let stderr = read(stderr)?;
        match (status.code(), format!("{stdout}{stderr}").trim()) {
            (Some(0), _) => Ok(stdout),
            (Some(LOST_CONNECTION), _) => {
                bail!(
                    "`ssh {}` has failed: {}",
                    self.ssh.target.host,
                    stderr.trim()
                )
            }
            (_, "") => bail!("a command on the host has failed ({status})"),
            (_, text) => bail!("{text}"),
        }
    }
}

/// Reads output. A host must not control the terminal.
fn read(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).replace(|it: char| it.is_control() && it != '\n', ""))
}

/// Quotes a word for the login shell. Backslashes are outside the quotes, where fish and POSIX shells agree on them.
fn quote(word: &str) -> String {
    let escape = |it: char| match it {
        '\'' | '\\' => format!("'\\{it}'"),
        _ => it.to_string(),
    };
    format!("'{}'", word.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_reach_a_script_unchanged() {
        let ssh = Ssh::new(SshTarget {
            user: None,
            host: "a".to_owned(),
            port: None,
        })
        .unwrap();
        let words = ["it's", "$(id) `id`", "a\\'b\n", ""];
        let script = ssh.script("printf '[%s]' \"$@\"", &words);
        let output = std::process::Command::new("sh")
            .args(["-c", &script.line])
            .output();
        assert_eq!(output.unwrap().stdout, b"[it's][$(id) `id`][a\\'b\n][]");
    }
}
