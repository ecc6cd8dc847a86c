//! `flotilla volume repository`, `backup`, `snapshots` and `restore`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use flotilla_model::admin_api::{
    BackedUpVolume, BackupRequest, OpenedRepository, REPOSITORY, REPOSITORY_VOLUMES,
    RepositoryRequest, RestoreRequest, Snapshot, VOLUME_JOBS, VolumeJob,
};
use flotilla_model::resources::Memory;
use serde::Serialize;

use super::{Format, Name};
use crate::Environment;
use crate::client::Client;
use crate::command::Error;
use crate::progress::Progress;

#[derive(Debug, Args)]
pub(super) struct SetRepository {
    /// s3:https://HOST/BUCKET/PREFIX, s3:https://BUCKET.HOST/PREFIX, or NODE:/PATH
    #[arg(conflicts_with = "forget")]
    location: Option<String>,

    /// Create the repository and its bucket if they are missing
    #[arg(long, requires = "location")]
    create: bool,

    /// File with the password [default: RESTIC_PASSWORD_FILE]
    #[arg(long, value_name = "FILE", requires = "location")]
    password_file: Option<PathBuf>,

    /// Do not back up the cluster's state
    #[arg(long, requires = "location")]
    no_state: bool,

    /// Stop using the repository, and leave its data
    #[arg(long)]
    forget: bool,
}

#[derive(Debug, Args)]
pub(super) struct Restore {
    #[command(flatten)]
    name: Name,

    /// Snapshot ID [default: the latest]
    snapshot: Option<String>,

    /// Volume to create [default: the original name if it is free, else NAME-restored-TIME]
    #[arg(long, value_name = "VOLUME")]
    to: Option<String>,

    /// Node of the new volume
    #[arg(long)]
    node: Option<String>,

    /// Replace the data of the existing volume. Stop its containers first
    #[arg(long)]
    overwrite: bool,
}

impl SetRepository {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        if self.forget {
            return Ok(client.delete(REPOSITORY).await?);
        }
        let OpenedRepository { repository, is_new } =
            match self.request(&Environment::of_this_process())? {
                Some(request) => client.post(REPOSITORY, &request).await?,
                None => client.get(REPOSITORY).await?,
            };
        writeln!(out, "{}", repository.location)?;
        if is_new {
            writeln!(out, "Created a new, empty repository.")?;
        }
        if let Some(time) = repository.last_state_backup {
            writeln!(out, "The cluster's state was last backed up at {time:.0}.")?;
        }
        Ok(())
    }

    fn request(self, environment: &Environment) -> io::Result<Option<RepositoryRequest>> {
        let Some(location) = self.location else {
            return Ok(None);
        };
        let variable = |name: &str| {
            environment
                .variables
                .get(name)
                .filter(|it| !it.is_empty())
                .cloned()
        };
        if location.to_ascii_lowercase().starts_with("s3:")
            && variable("AWS_SESSION_TOKEN").is_some()
        {
            return Err(io::Error::other(
                "temporary credentials would expire: use a permanent access key, and unset AWS_SESSION_TOKEN",
            ));
        }
        let password = repository_password(self.password_file, environment)?;
        let missing = || {
            io::Error::other(
                "the repository needs a password: set RESTIC_PASSWORD, or use --password-file",
            )
        };
        let either = |name: &str| variable(name).or_else(|| variable(&name.to_ascii_lowercase()));
        let proxy = match location.to_ascii_lowercase() {
            it if it.starts_with("s3:http:") => either("HTTP_PROXY"),
            it if it.starts_with("s3:") => either("HTTPS_PROXY"),
            _ => None,
        };
        Ok(Some(RepositoryRequest {
            location,
            password: password.ok_or_else(missing)?,
            access_key: variable("AWS_ACCESS_KEY_ID"),
            secret_key: variable("AWS_SECRET_ACCESS_KEY"),
            region: variable("AWS_DEFAULT_REGION").or_else(|| variable("AWS_REGION")),
            no_state: self.no_state,
            create: self.create,
            no_proxy: either("NO_PROXY").filter(|_| proxy.is_some()),
            proxy,
        }))
    }
}

/// Reads the repository's password from `file`, or else from where restic does.
pub fn repository_password(
    file: Option<PathBuf>,
    environment: &Environment,
) -> io::Result<Option<String>> {
    let variable = |name| environment.variables.get(name).filter(|it| !it.is_empty());
    let Some(file) = file.or_else(|| variable("RESTIC_PASSWORD_FILE").map(PathBuf::from)) else {
        return Ok(variable("RESTIC_PASSWORD").cloned());
    };
    let unreadable = |why| io::Error::other(format!("cannot read {}: {why}", file.display()));
    let text = std::fs::read_to_string(&file).map_err(unreadable)?;
    Ok(Some(text.trim_start_matches('\u{feff}').trim().to_owned()))
}

pub(super) async fn back_up(
    client: &Client,
    name: &Name,
    force: bool,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let job = run_job(
        client,
        "Backing up",
        &name.path("backup")?,
        &BackupRequest { force },
        out,
    )
    .await?;
    for Snapshot {
        id,
        volume,
        bytes,
        added_bytes,
        ..
    } in job.snapshots
    {
        writeln!(
            out,
            "{volume}: snapshot {id:.8}, {}, {} added",
            Memory(bytes),
            Memory(added_bytes)
        )?;
    }
    Ok(())
}

pub(super) async fn list(
    client: &Client,
    name: &Name,
    format: &Format,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let snapshots: Vec<Snapshot> = client.get(&name.path("snapshots")?).await?;
    Ok(
        format.print(out, &snapshots, ["ID", "TIME", "SIZE", "ADDED"], |it| {
            let [size, added] = [it.bytes, it.added_bytes].map(|it| Memory(it).to_string());
            [
                format!("{:.8}", it.id),
                format!("{:.0}", it.time),
                size,
                added,
            ]
        })?,
    )
}

pub(super) async fn list_volumes(
    client: &Client,
    format: &Format,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let volumes: Vec<BackedUpVolume> = client.get(REPOSITORY_VOLUMES).await?;
    let header = ["VOLUME", "LATEST SNAPSHOT", "TIME", "SIZE"];
    Ok(format.print(out, &volumes, header, |it| {
        [
            it.path.as_ref().unwrap_or(&it.name).clone(),
            format!("{:.8}", it.latest.id),
            format!("{:.0}", it.latest.time),
            Memory(it.latest.bytes).to_string(),
        ]
    })?)
}

impl Restore {
    pub(super) async fn run(self, client: &Client, out: &mut dyn Write) -> Result<(), Error> {
        let request = RestoreRequest {
            snapshot: self.snapshot,
            to: self.to,
            node: self.node,
            overwrite: self.overwrite,
        };
        let job = run_job(
            client,
            "Restoring",
            &self.name.path("restore")?,
            &request,
            out,
        )
        .await?;
        for (Snapshot { id, time, .. }, volume) in job.snapshots.iter().zip(job.restored_to) {
            writeln!(out, "restored snapshot {id:.8} of {time:.0} to {volume}")?;
        }
        Ok(())
    }
}

/// Starts a job and waits for its end. It continues if the command is interrupted.
async fn run_job(
    client: &Client,
    title: &str,
    path: &str,
    body: &impl Serialize,
    out: &mut dyn Write,
) -> Result<VolumeJob, Error> {
    let _progress = Progress::new(title.to_owned(), out);
    let mut job: VolumeJob = client.post(path, body).await?;
    while !job.is_done {
        job = client.get(&format!("{VOLUME_JOBS}/{}", job.id)).await?;
    }
    Ok(job)
}
