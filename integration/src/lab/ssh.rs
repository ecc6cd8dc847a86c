//! SSH logins to hosts of a lab, with unmodified OpenSSH at both ends, and the lab's own keys and settings.
//!
//! A host with `sshd` has three users, who all log in with the lab's key. `root` has the engine's CLI and may use its
//! socket. `guest` may not use the socket. `bare` has no programs at all.
//!
//! **Invariant**: the keys, known hosts and settings of the machine's users are neither read nor written.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::Signal;

use super::claim::COMMAND_TIMEOUT;
use crate::install::Engine;
use crate::process::{self, Process};

/// The client side of a lab's logins.
#[derive(Debug)]
pub struct Ssh {
    programs: Engine,
    dir: PathBuf,
}

impl Ssh {
    pub(super) fn new(programs: Engine, dir: PathBuf) -> Result<Self> {
        let ssh = Self { programs, dir };
        let bin = ssh.path();
        fs::create_dir_all(&bin).with_context(|| format!("cannot create {}", bin.display()))?;
        ssh.generate_key(&ssh.dir.join("id"))?;
        let at = ssh.dir.display();
        let settings = format!(
            "Host *\n  User root\n  IdentitiesOnly yes\n  IdentityFile {at}/id\n  UserKnownHostsFile {at}/known_hosts\n  \
             GlobalKnownHostsFile /dev/null\n"
        );
        ssh.write("config", &settings)?;
        ssh.write("known_hosts", "")?;
        let program = ssh.programs.program("ssh")?;
        let script = format!(
            "#!/bin/sh\nexec {} -F {at}/config \"$@\"\n",
            program.display()
        );
        ssh.write("bin/ssh", &script)?;
        let runs = fs::Permissions::from_mode(0o755);
        fs::set_permissions(bin.join("ssh"), runs).context("cannot make `ssh` a program")?;
        Ok(ssh)
    }

    /// Returns a directory with a program `ssh` that uses the lab's settings. Put it first in PATH.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.dir.join("bin")
    }

    /// Puts lines of `ssh_config` before all other settings.
    pub fn put_settings(&self, settings: &str) -> Result<()> {
        let before = self.read("config")?;
        self.write("config", &format!("{settings}\n{before}"))
    }

    /// Adds a line to the known hosts: `name type key`.
    pub fn add_known_host(&self, line: &str) -> Result<()> {
        let before = self.read("known_hosts")?;
        self.write("known_hosts", &format!("{before}{line}\n"))
    }

    /// Generates a key pair and returns the public key: `type key`.
    pub fn generate_key(&self, path: &Path) -> Result<String> {
        let mut make = Command::new(self.programs.program("ssh-keygen")?);
        make.args(["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"])
            .arg(path);
        process::succeed(&mut make, COMMAND_TIMEOUT)?;
        let public = path.with_extension("pub");
        let public = fs::read_to_string(&public)
            .with_context(|| format!("cannot read {}", public.display()))?;
        Ok(public.trim().to_owned())
    }

    /// Returns the number of `ssh` processes with the lab's settings, whoever started them.
    #[must_use]
    pub fn count(&self) -> usize {
        self.processes().count()
    }

    /// Returns the number of them that are shared logins, which other connections use.
    #[must_use]
    pub fn count_logins(&self) -> usize {
        self.logins().count()
    }

    /// Kills all shared logins.
    pub fn kill_logins(&self) -> Result<()> {
        self.logins()
            .try_for_each(|login| login.signal(Signal::KILL))
    }

    /// Suspends all shared logins.
    pub fn hang_logins(&self) -> Result<()> {
        self.logins()
            .try_for_each(|login| login.signal(Signal::STOP))
    }

    fn logins(&self) -> impl Iterator<Item = Process> {
        self.processes()
            .filter(|process| process.command_line().contains("ControlMaster=yes"))
    }

    fn processes(&self) -> impl Iterator<Item = Process> {
        let settings = self.dir.join("config").display().to_string();
        let found = process::mentioning(&settings);
        found.into_iter().filter_map(Process::find)
    }

    /// Writes the files that `sshd` needs into the directory `ssh` of the host's own directory, and adds the host to
    /// the known hosts under these comma-separated names. The paths are those that the host itself sees.
    pub(super) fn prepare_host(&self, host: &Path, names: &str) -> Result<()> {
        let dir = host.join("ssh");
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let key = self.generate_key(&dir.join("host_key"))?;
        self.add_known_host(&format!("{names} {key}"))?;
        let write = |name: &str, content: &str| {
            let path = dir.join(name);
            fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))
        };
        write("authorized_keys", &self.read("id.pub")?)?;
        let bin = "/run/lab/engine";
        write(
            "sshd_config",
            &format!(
                "ListenAddress 0.0.0.0\nHostKey /run/lab/host/ssh/host_key\n\
                 AuthorizedKeysFile /run/lab/host/ssh/authorized_keys\nStrictModes no\nPidFile none\nUsePAM no\n\
                 PasswordAuthentication no\nKbdInteractiveAuthentication no\nPermitRootLogin prohibit-password\n\
                 SetEnv PATH={bin}/usr/local/bin:{bin}/usr/bin:/usr/bin:/bin\nMatch User bare\n  SetEnv PATH=/nowhere\n"
            ),
        )
    }

    /// Returns the directory with the programs.
    pub(super) fn root(&self) -> &Path {
        self.programs.root()
    }

    fn read(&self, name: &str) -> Result<String> {
        let path = self.dir.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        let path = self.dir.join(name);
        fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))
    }
}
