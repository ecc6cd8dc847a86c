//! A real S3 server next to a lab, and stock restic as its client.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;

use crate::companion::Companion;
use crate::lab::{Authority, Host, Lab};
use crate::{flotilla, http, install, process, wait};

const TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The host name of the server. That of a bucket is below it.
const DOMAIN: &str = "s3.lab.test";
const ACCESS_KEY: &str = "lab";
const SECRET_KEY: &str = "secret-of-the-lab";
/// The password of the repository.
pub const PASSWORD: &str = "password of the lab";

/// SeaweedFS with the empty bucket `backups`.
#[derive(Debug)]
pub struct S3 {
    /// The repository, as restic and Flotilla name it.
    pub location: String,
    ip: String,
    _server: Companion,
    dir: TempDir,
}

impl S3 {
    /// Starts the server at the lab's gateway.
    pub fn start(lab: &Lab) -> Result<Self> {
        let dir = tempfile::tempdir_in(lab.dir())?;
        let ip = lab.gateway();
        let path = dir.path().display();
        let log = dir.path().join("log");
        let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
        let actions = ["Admin", "Read", "Write", "List"];
        let identity = json!({"name": "lab", "credentials": credentials, "actions": actions});
        let settings = json!({ "identities": [identity] }).to_string();
        fs::write(dir.path().join("s3.json"), settings)?;
        Authority::new()?.write_server(dir.path(), &[&ip.to_string()])?;
        // Each lab has its own address, so the default ports are free. The server's sockets go to a private /tmp.
        // With an idle timeout, a quick response leaves the connection open for that long, and an HTTP/1.0 client waits.
        // In a session of its own, it gets its share of the processors however many threads other cases run.
        // The filer runs apart, because only then can it be given the master's full address. It is redirected from any
        // other, after which the master may spin for good.
        let script = format!(
            "mount -t tmpfs tmpfs /tmp || exit; setsid \"$0\" server -dir={path} -ip={ip} -ip.bind={ip} \
             -master.telemetry=false -master.raftHashicorp -master.electionTimeout=1s -master.volumeSizeLimitMB=1024 \
             -volume.max=100 & exec setsid \"$0\" filer -defaultStoreDir={path} -ip={ip} -ip.bind={ip} \
             -master={ip}:9333.19333 -s3 -s3.idleTimeout=0 -s3.port.iceberg=0 -s3.domainName={DOMAIN} -s3.config={path}/s3.json \
             -s3.port.https=8443 -s3.cert.file={path}/cert.pem -s3.key.file={path}/key.pem"
        );
        let mut server = Command::new("unshare");
        server.args(["--mount", "sh", "-c", &script]);
        let server = Companion::start(server.arg(install::seaweedfs()?), &log)?;
        let filer = format!("tcp://{ip}:8888");
        let gateway = format!("tcp://{ip}:8333");
        let is_ready = || {
            let write = || {
                http::request(
                    &filer,
                    "PUT",
                    "/buckets/backups/ready",
                    b"ready",
                    PROBE_TIMEOUT,
                )
            };
            Ok(http::get(&gateway, "/status", PROBE_TIMEOUT)?.status == 200
                && write()?.status == 201)
        };
        wait::until_true("the S3 server", TIMEOUT, is_ready)
            .with_context(|| crate::lab::tail(&fs::read_to_string(&log).unwrap_or_default()))?;
        Ok(Self {
            location: format!("s3:http://{ip}:8333/backups/flotilla"),
            ip,
            _server: server,
            dir,
        })
    }

    /// Makes [`Self::location`] use HTTPS, with a CA that no host trusts yet.
    pub fn use_https(&mut self) {
        self.location = (self.location.replace("http:", "https:")).replace(":8333/", ":8443/");
    }

    /// Returns the location with the bucket in its host name, which needs [`Self::add_host_name`].
    #[must_use]
    pub fn virtual_hosted_location() -> String {
        format!("s3:http://backups.{DOMAIN}:8333/flotilla")
    }

    /// Makes a host resolve the name of the bucket.
    pub fn add_host_name(&self, host: &Host) -> Result<()> {
        host.shell(&format!("echo '{} backups.{DOMAIN}' >>/etc/hosts", self.ip))
            .map(drop)
    }

    /// Deletes a file of the repository.
    pub fn delete(&self, path: &str) -> Result<()> {
        let filer = format!("tcp://{}:8888", self.ip);
        let path = format!("/buckets/backups/flotilla/{path}");
        let status = http::request(&filer, "DELETE", &path, b"", TIMEOUT)?.status;
        ensure!(status == 204, "the server responded {status}");
        Ok(())
    }

    /// Replaces a file of the repository with garbage.
    pub fn damage(&self, path: &str) -> Result<()> {
        let filer = format!("tcp://{}:8888", self.ip);
        let path = format!("/buckets/backups/flotilla/{path}");
        let status = http::request(&filer, "PUT", &path, &[b'x'; 256], TIMEOUT)?.status;
        ensure!(status == 201, "the server responded {status}");
        Ok(())
    }

    /// Makes a host trust the server's CA.
    pub fn install_ca(&self, host: &Host) -> Result<()> {
        let ca = fs::read_to_string(self.dir().join("ca.pem"))?;
        let script =
            format!("mkdir -p /etc/ssl/certs && echo '{ca}' >>/etc/ssl/certs/ca-certificates.crt");
        host.shell(&script).map(drop)
    }

    /// Returns `flotilla volume repository` for the manager at this endpoint, with valid credentials.
    pub fn repository_command(&self, manager: &str) -> Result<Command> {
        let mut command = with_credentials(&flotilla::binary()?);
        command.args(["volume", "repository", &self.location]);
        command.env("FLOTILLA_HOST", manager);
        Ok(command)
    }

    /// Makes it the repository of a cluster.
    pub fn connect(&self, manager: &str) -> Result<()> {
        process::succeed(self.repository_command(manager)?.arg("--create"), TIMEOUT).map(drop)
    }

    /// Returns the output of `restic <line>`, which runs in [`Self::dir`].
    pub fn restic(&self, line: &str) -> Result<String> {
        let mut restic = with_credentials(&install::restic()?);
        restic.args(["--no-cache", "--cacert", "ca.pem", "--repo", &self.location]);
        restic.args(line.split(' ')).current_dir(self.dir());
        process::succeed(&mut restic, TIMEOUT)
    }

    /// Returns a directory that lasts as long as the server.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

fn with_credentials(program: &Path) -> Command {
    let mut command = Command::new(program);
    process::hide_settings(&mut command);
    command.envs([
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("RESTIC_PASSWORD", PASSWORD),
    ]);
    command
}
