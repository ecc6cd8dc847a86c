//! `flotilla client-cert`: manages certificates for remote clients.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use flotilla_model::admin_api::{
    CERTIFICATES, Certificate, ClientCertificateRequest, ClientRole, SignedCertificate,
};
use flotilla_runtime::clock;
use flotilla_transport::certificates::{Request, TlsFiles};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::address::Target;
use crate::client::Client;
use crate::client_cert_text::{instructions, table};
use crate::command::{Error, with_client};
use crate::{Environment, private_files};

/// The arguments of `flotilla client-cert`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true, subcommand_negates_reqs = true)]
pub struct ClientCert {
    #[command(flatten)]
    target: Target,

    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    create: Create,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List issued certificates
    #[command(visible_alias = "list")]
    Ls,
    /// Revoke certificates and those issued with them, and disconnect their clients immediately
    Revoke(Revoke),
}

#[derive(Debug, Args)]
struct Create {
    /// Client name, such as alice or ci@build-1, used in logs and by `revoke`
    #[arg(required = true)]
    name: Option<String>,

    /// Role: admin, operator, viewer, discovery or deployer. Required for a new client [default: that of its earlier certificates]
    #[arg(long)]
    role: Option<ClientRole>,

    /// Limit the client to this team's objects; a deployer needs one [default: that of its earlier certificates]
    #[arg(long)]
    team: Option<String>,
    /// Do not limit the client to the team of its earlier certificates
    #[arg(long, conflicts_with = "team")]
    no_team: bool,

    /// Output directory [default: ~/.local/state/flotilla/certificates/NAME]
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,

    /// Validity in days [default: 365]
    #[arg(long)]
    days: Option<u32>,

    /// Overwrite existing files
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Revoke {
    /// Client names or certificate IDs
    #[arg(required = true, value_name = "CLIENT")]
    clients: Vec<String>,

    /// Keep the certificates that were issued with these, as when a certificate is replaced and has not leaked
    #[arg(long)]
    keep_issued: bool,
}

const EXAMPLES: &str = "\
An admin's files grant root access to every node until the certificate expires or is revoked.

Examples:
  Issue a certificate for a manager that runs with `--listen tcp://0.0.0.0:2376`:
    flotilla client-cert alice --role admin

  Issue one for a team's pipeline, and one for a reverse proxy:
    flotilla client-cert shop-ci --role deployer --team shop
    flotilla client-cert traefik --role discovery

  Renew one, with the same role and team:
    flotilla client-cert shop-ci --force

  List certificates and revoke one:
    flotilla client-cert ls
    flotilla client-cert revoke alice";

impl ClientCert {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        with_client(&self.target, async |client| match self.command {
            None => self.create.run(client, out).await,
            Some(Command::Ls) => {
                let all: Vec<Certificate> = client.get(CERTIFICATES).await?;
                write!(out, "{}", table(&all, clock::now()))?;
                Ok(())
            }
            Some(Command::Revoke(revoke)) => revoke.run(client, out).await,
        })
    }
}

impl Create {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let name = self.name.unwrap_or_default();
        let default = || {
            let below = format!("certificates/{name}");
            private_files::default_path(&Environment::of_this_process(), &below, "--out")
        };
        let dir = self.out.map_or_else(default, Ok)?;
        let files = TlsFiles::within(&dir);
        let mut all = [&files.ca, &files.certificate, &files.key].into_iter();
        if let Some(existing) = all.find(|file| file.exists()).filter(|_| !self.force) {
            return Err(Error::FileExists(existing.clone()));
        }
        let new = Request::new(&name).map_err(io::Error::other)?;
        let request = ClientCertificateRequest {
            role: self.role,
            team: self.team.or(self.no_team.then(String::new)),
            name: name.clone(),
            request: new.request,
            days: self.days,
        };
        let signed: SignedCertificate = client.post(CERTIFICATES, &request).await?;
        private_files::create_directory(&dir)?;
        write(&files.ca, &signed.authority)?;
        write(&files.certificate, &signed.certificate)?;
        write(&files.key, &new.key)?;
        let role = signed.role;
        let holder = match &signed.team {
            Some(team) => format!("{name} (role {role}, team {team})"),
            None => format!("{name} (role {role})"),
        };
        write!(out, "{}", instructions(&holder, &files, &signed))?;
        Ok(())
    }
}

impl Revoke {
    async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let mut failed = Vec::new();
        for name in &self.clients {
            let path = utf8_percent_encode(name, NON_ALPHANUMERIC);
            let path = format!("{CERTIFICATES}/{path}?keep-issued={}", self.keep_issued);
            match client.delete_json::<Vec<Certificate>>(&path).await {
                Ok(revoked) => {
                    writeln!(out, "{name}")?;
                    for one in revoked
                        .iter()
                        .filter(|it| it.name != *name && it.id != *name)
                    {
                        writeln!(out, "{} (issued by {})", one.name, one.issued_by)?;
                    }
                }
                Err(error) => failed.push(error),
            }
        }
        match failed.len() {
            0 => Ok(()),
            _ => Err(Error::Some(failed)),
        }
    }
}

/// Writes a file that only its owner can read, since it may be a private key. On Windows, it inherits the
/// permissions of its directory.
fn write(path: &Path, content: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options
        .create(true)
        .truncate(true)
        .write(true)
        .open(path)
        .and_then(|mut file| file.write_all(content.as_bytes()));
    written.map_err(|error| cannot_write(path, &error))
}

fn cannot_write(path: &Path, error: &io::Error) -> io::Error {
    let text = format!("cannot write {}: {error}", path.display());
    io::Error::new(error.kind(), text)
}
