//! Sends the stages of volumes to their standby.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use super::store::Offer;
use crate::error::{Error, Result};
use crate::host::clock;
use crate::link::{Link, Request};
use crate::stage::Stage;
use crate::tree::manifest::{Digest, Reader};
use crate::tree::{Tree, delta, remove_all};

/// The manifest of the standby's copy, and its digest.
const BASE: &str = "base";
const BASE_DIGEST: &str = "base.digest";
/// How long to wait for the reason after the standby has closed the connection.
const REASON_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends a generation whose content is from `moment`.
pub(super) fn send(link: &mut Link, volumes: &[(Offer, &Stage)], moment: Duration) -> Result<()> {
    let offers = volumes.iter().map(|(offer, _)| offer.clone());
    link.send(&Request::Generation(offers.collect()))?;
    let digests: Vec<Option<Digest>> = link.response()?.map_err(Error::Reported)?;
    let mut stages = volumes.iter().map(|(_, stage)| *stage).zip(digests);
    let sent = stages.try_for_each(|(stage, theirs)| send_one(link, stage, theirs));
    if let Err(error) = sent.and_then(|()| link.send(&clock::since(moment))) {
        link.set_timeout(REASON_TIMEOUT)?;
        return Err(match link.response::<()>() {
            Ok(Err(why)) => Error::Reported(why),
            Ok(Ok(())) | Err(_) => error.into(),
        });
    }
    link.response::<()>()?.map_err(Error::Reported)?;
    Ok(volumes.iter().try_for_each(|(_, stage)| keep_base(stage))?)
}

fn send_one(link: &mut Link, stage: &Stage, theirs: Option<Digest>) -> io::Result<()> {
    let known = fs::read_to_string(stage.file(BASE_DIGEST)).ok();
    // After a failure, the next round fetches the manifest.
    remove_all(&stage.file(BASE_DIGEST))?;
    let base = match theirs {
        None => None,
        Some(digest) if digest == stage.digest() => Some(stage.manifest()),
        Some(digest) if known == Some(digest.to_string()) => Some(stage.file(BASE)),
        Some(_) => {
            link.send(&true)?;
            let length: u64 = link.response()?.map_err(io::Error::other)?;
            remove_all(&stage.file(BASE))?;
            io::copy(&mut link.take(length), &mut File::create(stage.file(BASE))?)?;
            return send_changes(link, stage, Reader::open(&stage.file(BASE))?);
        }
    };
    link.send(&false)?;
    let base = base.map(|path| Reader::open(&path)).transpose()?;
    send_changes(link, stage, base.unwrap_or_default())
}

fn send_changes(link: &mut Link, stage: &Stage, base: Reader) -> io::Result<()> {
    let manifests = (base, Reader::open(&stage.manifest())?);
    let content = (Tree::open(&stage.tree())?, stage.digest());
    let mut output = link.buffered();
    delta::send(manifests, content, &mut output).inspect_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            stage.discard();
        }
    })?;
    output.flush()
}

fn keep_base(stage: &Stage) -> io::Result<()> {
    remove_all(&stage.file(BASE))?;
    fs::hard_link(stage.manifest(), stage.file(BASE))?;
    fs::write(stage.file(BASE_DIGEST), stage.digest().to_string())
}
