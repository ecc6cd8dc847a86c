//! Temporary changes to a host's network, firewall and logins.

use std::process::Command;

use anyhow::Result;

use super::Host;

/// A change to a host that is undone on drop.
#[derive(Debug)]
#[must_use]
pub struct Change(Command);

impl Host {
    /// Runs the script `apply` now, and `undo` when the result is dropped.
    pub fn change(&self, apply: &str, undo: &str) -> Result<Change> {
        self.shell(apply)?;
        let mut command = self.command("sh")?;
        command.args(["-c", undo]);
        Ok(Change(command))
    }

    /// Makes each command by ssh start later than a probe waits, as on a small or busy host.
    pub fn slow_shell(&self) -> Result<[Change; 2]> {
        self.start_shells_with("sleep 1.2")
    }

    /// Runs a script before each command by ssh. New logins need a command for each connection.
    pub fn start_shells_with(&self, script: &str) -> Result<[Change; 2]> {
        Ok([self.set_shell_script(script)?, self.forbid_forwarding()?])
    }

    /// Runs a script before each command by ssh.
    pub fn set_shell_script(&self, script: &str) -> Result<Change> {
        let file = self.dir().join("root/.bashrc");
        std::fs::write(&file, script)?;
        // This works while the host is off, too.
        let mut undo = Command::new("rm");
        undo.arg(file);
        Ok(Change(undo))
    }

    /// Makes sshd refuse to forward sockets for new logins.
    pub fn forbid_forwarding(&self) -> Result<Change> {
        self.restrict_key("no-port-forwarding")
    }

    /// Puts options before the lab's key in `authorized_keys`.
    pub fn restrict_key(&self, options: &str) -> Result<Change> {
        let file = self.dir().join("ssh/authorized_keys");
        let key = std::fs::read_to_string(&file)?;
        std::fs::write(&file, format!("{options} {key}"))?;
        let mut undo = Command::new("sed");
        undo.args(["-i", "s/.* ssh-ed25519 /ssh-ed25519 /"])
            .arg(file);
        Ok(Change(undo))
    }

    /// Inserts a rule of iptables at the top of its chain, such as `INPUT -p udp -j DROP`.
    pub fn insert_rule(&self, rule: &str) -> Result<Change> {
        self.change(
            &format!("iptables -w -I {rule}"),
            &format!("iptables -w -D {rule}"),
        )
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        drop(self.0.status());
    }
}
