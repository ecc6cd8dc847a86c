//! Local edits to a path whose data containers have written to.

use std::io::Write;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use flotilla_model::Digest;
use flotilla_model::admin_api::{FILES, PushResult};
use flotilla_model::files::{Edits, Limits, Manifest, Version, paths};
use flotilla_transport::empty;
use http::{Method, Request};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::scan::Scan;
use super::upload::{call, successful_body};
use crate::client::Client;
use crate::connect::Managers;
use crate::connect::uploads::send_with_files;

/// Compares a path with what was last written into its volume. Without `salt`, the manager learns no new names or hashes.
pub(super) async fn find(
    managers: &Managers,
    volume: &str,
    source: &str,
    limits: Limits,
    salt: Option<Digest>,
) -> Edits {
    let compared = async {
        let base = call(
            managers,
            Method::GET,
            &format!("{FILES}/{volume}/base"),
            empty(),
        )
        .await?;
        let base: Manifest = serde_json::from_slice(&base)
            .map_err(|_| anyhow!("the volume has no list of the deployed files"))?;
        let source = source.to_owned();
        spawn_blocking(move || compare(&base, Scan::new(&source, limits)?, salt)).await?
    };
    compared.await.unwrap_or_else(|error| Edits {
        error: Some(match salt {
            Some(_) => format!("{error:#}"),
            None => "its files cannot be compared".to_owned(),
        }),
        ..Edits::default()
    })
}

/// Applies the edits in a local path to a volume, and prints the outcome. Fails if there are conflicts.
pub(super) async fn push(
    client: &Client,
    volume: &str,
    source: &Path,
    is_dry_run: bool,
    out: &mut dyn Write,
) -> Result<()> {
    let absolute = std::path::absolute(source)?;
    let absolute = absolute.to_str().context("the path is not UTF-8")?;
    let binds =
        json!({"HostConfig": {"Mounts": [{"Type": "bind", "Source": absolute, "Target": "/"}]}})
            .to_string();
    let (verb, updated, removed) = if is_dry_run {
        ("compare", "Would update", "Would remove")
    } else {
        ("push", "Updated", "Removed")
    };
    let request = Request::post(format!("{FILES}/{volume}/{verb}")).body(Bytes::new())?;
    let response = send_with_files(request, binds.as_bytes(), &client.managers().await?).await;
    let body = successful_body(response.map_err(|error| anyhow!(error.message))?).await?;
    let result: PushResult = serde_json::from_slice(&body)?;
    let shown = |path: &str| {
        paths::join(source.to_string_lossy().trim_end_matches('/'), path)
            .replace(char::is_control, "?")
    };
    for path in &result.updated {
        writeln!(out, "{updated} {}", shown(path))?;
    }
    for path in &result.removed {
        writeln!(out, "{removed} {}", shown(path))?;
    }
    for conflict in &result.conflicts {
        writeln!(
            out,
            "Conflict {}: {}",
            shown(&conflict.path),
            conflict.reason
        )?;
    }
    ensure!(
        result.conflicts.is_empty(),
        "some edits have conflicts: apply them with `docker compose cp` or `docker compose exec`"
    );
    if result.updated.is_empty() && result.removed.is_empty() {
        writeln!(out, "{} has no edits to apply", source.display())?;
    }
    Ok(())
}

fn compare(base: &Manifest, scan: Scan, salt: Option<Digest>) -> Result<Edits> {
    let stamp = scan.stamp;
    let edited = scan.manifest()?;
    Ok(Edits {
        version: salt.map(|salt| Version {
            id: edited.id(salt),
            totals: edited.totals(),
            stamp,
        }),
        ..Edits::between(base, &edited, salt.is_some())
    })
}
