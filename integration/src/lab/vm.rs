//! A whole Debian server under qemu, on the lab's switch. It has a kernel of its own, systemd, AppArmor, ufw, sshd and the
//! distribution's Docker.
//!
//! **Invariant**: qemu ends with its owner, as a [`Companion`] does.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::claim::COMMAND_TIMEOUT;
use super::{BRIDGE, Lab, ip_at, tail};
use crate::companion::Companion;
use crate::install::{self, Debian};
use crate::process::{self, Process};
use crate::{kernel, wait};

/// The last byte of the address of the machine with the number 0.
const FIRST_ADDRESS: u8 = 100;
/// The processor is emulated.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A virtual machine. Dropping it cuts its power.
#[derive(Debug)]
pub struct Vm {
    name: String,
    ip: Ipv4Addr,
    gateway: String,
    /// Has the kernel, the shared disk and the key of root.
    system: PathBuf,
    /// Has the changes to that disk, and the log of the console.
    dir: PathBuf,
    switch: Process,
    qemu: Option<Companion>,
}

impl Lab {
    /// Creates the machine `vmNUMBER` and switches it on. Call [`Vm::wait_until_booted`] next.
    pub fn add_vm(&self, release: Debian, number: u8) -> Result<Vm> {
        let name = format!("vm{number}");
        let mut vm = Vm {
            ip: Ipv4Addr::new(10, self.claim.number, 0, FIRST_ADDRESS + number),
            gateway: self.gateway(),
            system: release.system()?,
            dir: self.claim.dir.join(&name),
            switch: self.switch_process,
            qemu: None,
            name,
        };
        fs::create_dir_all(&vm.dir)?;
        let mut create = Command::new("qemu-img");
        create.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
        create.arg(vm.system.join("disk")).arg(vm.dir.join("disk"));
        process::succeed(&mut create, COMMAND_TIMEOUT)?;
        ip_at(vm.switch, &["tuntap", "add", &vm.name, "mode", "tap"])?;
        ip_at(
            vm.switch,
            &["link", "set", &vm.name, "master", BRIDGE, "up"],
        )?;
        vm.power_on()?;
        Ok(vm)
    }
}

impl Vm {
    /// Returns its address in the lab's network.
    #[must_use]
    pub const fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Starts it.
    pub fn power_on(&mut self) -> Result<()> {
        let Self {
            name, ip, gateway, ..
        } = self;
        let arguments = format!(
            "root=/dev/vda rw net.ifnames=0 ip={ip}::{gateway}:255.255.255.0::eth0:none systemd.hostname={name}"
        );
        let mut qemu = kernel::qemu(
            &self.system.join("vmlinuz"),
            &self.system.join("initrd"),
            &arguments,
        );
        let disk = format!("file={},if=virtio", self.dir.join("disk").display());
        qemu.args([
            "-serial",
            "stdio",
            "-device",
            "virtio-rng-pci",
            "-drive",
            &disk,
        ]);
        let [_, lab, _, last] = ip.octets();
        qemu.args([
            "-netdev",
            &format!("tap,id=lan,ifname={name},script=no,downscript=no"),
        ]);
        qemu.args([
            "-device",
            &format!("virtio-net-pci,netdev=lan,mac=02:f1:07:{lab:02x}:00:{last:02x}"),
        ]);
        let mut on_switch = Command::new("nsenter");
        on_switch.arg(format!("--net=/proc/{}/ns/net", self.switch.pid));
        on_switch.arg(qemu.get_program()).args(qemu.get_args());
        self.qemu = Some(Companion::start(&on_switch, &self.dir.join("console.log"))?);
        Ok(())
    }

    /// Cuts its power. Whatever the guest has not written to its disk is lost.
    pub fn power_off(&mut self) {
        self.qemu = None;
    }

    /// Reboots it cleanly.
    pub fn reboot(&self) -> Result<()> {
        const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
        let before = self.run(BOOT_ID)?;
        // The delay lets this login end first.
        self.run("systemd-run --quiet --on-active=1 systemctl reboot")?;
        wait::until_true("the reboot", BOOT_TIMEOUT, || {
            Ok(self.run(BOOT_ID)? != before)
        })?;
        self.wait_until_booted()
    }

    /// Waits until sshd and the engine respond.
    pub fn wait_until_booted(&self) -> Result<()> {
        let what = format!("{} to boot", self.name);
        let console =
            || tail(&fs::read_to_string(self.dir.join("console.log")).unwrap_or_default());
        wait::until(&what, BOOT_TIMEOUT, || self.run("docker version").map(Some))
            .map(drop)
            .with_context(console)
    }

    /// Returns the words of a command that logs in as root.
    pub fn login(&self) -> Result<Vec<String>> {
        let ssh = install::ssh()?.program("ssh")?;
        let key = self.system.join("id");
        let line = format!(
            "{} -F none -i {} -oBatchMode=yes -oConnectTimeout=30 -oServerAliveInterval=30 -oLogLevel=error \
             -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null root@{}",
            ssh.display(),
            key.display(),
            self.ip
        );
        Ok(line.split(' ').map(str::to_owned).collect())
    }

    /// Runs a shell command as root, and returns its output.
    pub fn run(&self, command: &str) -> Result<String> {
        let mut ssh = Command::new("env");
        process::succeed(ssh.args(self.login()?).arg(command), BOOT_TIMEOUT)
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        self.power_off();
        // The lab's end removes both too.
        drop(ip_at(self.switch, &["link", "delete", &self.name]));
        drop(fs::remove_dir_all(&self.dir));
    }
}
