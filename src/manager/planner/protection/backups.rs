//! Decides when backups are due, what they contain, and where a snapshot is restored.
//!
//! **Invariant**: a restore replaces a volume's data only if the request says so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_compat::extensions::labels;
use api_compat::protocol::error::ApiError;
use api_compat::volumes::create::check_local_name;
use api_compat::volumes::protection::{BackupSchedule, Options};
use flotilla_model::{Findings, NodeId, TeamName, Unprotectable, Volume, VolumeSpec};
use flotilla_protocol::agent::Secret;
use flotilla_protocol::keeper::{Bucket, Consistency, Location, Retention, Snapshot, Source};
use flotilla_state::protection;
use jiff::Timestamp;

use super::job_nodes::{self, NoCapableNode};
use super::{check_interval, consistency, pause_groups};
use crate::requests::volumes::lookup::find;
use crate::view::{View, volumes};

const DEFAULT_REGION: &str = "us-east-1";
/// A backup that takes this long is never reported as slow.
const MIN_BACKUP_TIME: Duration = Duration::from_mins(1);

/// Returns one volume of each group whose backup is due.
pub(super) fn due(view: &View<'_>) -> BTreeSet<String> {
    let all = protection::volumes(view.cluster)
        .filter(|_| protection::repository(view.cluster).is_some());
    let mut groups = BTreeMap::new();
    let mut due = BTreeSet::new();
    for volume in all.filter(|it| is_due(view, it)) {
        let name = &volume.spec.name;
        if !groups.contains_key(name) {
            let schedule = volume.options().backup;
            groups.extend(pause_groups(view, |it| it.options().backup == schedule));
        }
        due.extend(groups.get(name).and_then(BTreeSet::first).cloned());
    }
    due
}

pub(super) fn is_due(view: &View<'_>, volume: &Volume) -> bool {
    let last = volume.protection.backed_up;
    let Some(node) = volume.primary() else {
        return false;
    };
    view.is_observable(node)
        && match volume.options().backup {
            None => false,
            Some(BackupSchedule::Every(interval)) => has_passed(view.now, last, interval),
            Some(BackupSchedule::Cron(cron)) => {
                cron.has_passed(last.unwrap_or(volume.created), view.now)
            }
        }
        && !job_nodes::awaits_consent(view, node)
}

/// Returns true if a volume's backup has been running for so long that it delays the next one.
pub fn is_slow(volume: &Volume, running: Duration, now: Timestamp) -> bool {
    running > MIN_BACKUP_TIME
        && volume
            .options()
            .backup
            .is_some_and(|schedule| match schedule {
                BackupSchedule::Every(interval) => running > interval,
                BackupSchedule::Cron(cron) => {
                    (now.checked_sub(running)).is_ok_and(|began| cron.has_passed(began, now))
                }
            })
}

/// Returns true if something has never happened, or at least `interval` ago.
pub fn has_passed(now: Timestamp, last: Option<Timestamp>, interval: Duration) -> bool {
    last.is_none_or(|last| last.checked_add(interval).is_ok_and(|next| next <= now))
}

/// Returns the volumes of a backup: this one, and those that share its pause and its schedule. With another schedule, a
/// volume's snapshots would expire too early.
pub fn sources(view: &View<'_>, volume: &Volume) -> BTreeMap<String, Source> {
    let name = &volume.spec.name;
    let schedule = volume.options().backup;
    let mut groups = pause_groups(view, |it| {
        it.spec.name == *name || (schedule.is_some() && it.options().backup == schedule)
    });
    let group = groups
        .remove(name)
        .unwrap_or_else(|| BTreeSet::from([name.clone()]));
    let source = |name: String| {
        let volume = view.cluster.volume(&name)?;
        let options = volume.options();
        let mut labels = volume.spec.labels.clone().unwrap_or_default();
        labels.extend(volume.protection.labels.clone());
        labels.extend(volume.protection.overrides.clone());
        labels.remove(labels::TEAM);
        labels.extend(
            volume
                .team
                .clone()
                .map(|team| (labels::TEAM.to_owned(), team.into())),
        );
        let source = Source {
            consistency: options
                .hook
                .clone()
                .map_or_else(|| consistency(&options), Consistency::Hook),
            check_interval: check_interval(&options),
            accepts_new_directory: false,
            has_moved: volume.protection.has_moved,
            identity: volume.protection.backup_directory.identity.clone(),
            directory_changes: volume.protection.backup_directory.changes,
            was_lost: volume.protection.was_lost,
            // The newer snapshots may all need the data that the trial could not read.
            retention: (options.keep.map(retention))
                .filter(|_| !volume.protection.findings.has_failed_trial),
            created_millis: volume.created.as_millisecond(),
            labels,
        };
        Some((name, source))
    };
    group.into_iter().filter_map(source).collect()
}

/// Adds what a new snapshot shows to the findings of the last backup, which stand until its trial and upkeep have ended.
pub fn with_warnings(last: &Findings, snapshot: &Snapshot) -> Findings {
    let new = snapshot
        .warnings
        .iter()
        .filter(|it| !last.problems.contains(it));
    Findings {
        problems: last.problems.iter().chain(new).cloned().collect(),
        has_failed_trial: last.has_failed_trial || snapshot.needs_trial,
    }
}

/// Returns the retention of the cluster's state.
pub fn state_retention() -> Retention {
    Options::default().keep.map(retention).unwrap_or_default()
}

const fn retention([last, hourly, daily, weekly, monthly, yearly]: [u16; 6]) -> Retention {
    Retention {
        last,
        hourly,
        daily,
        weekly,
        monthly,
        yearly,
    }
}

/// An invalid location of a backup repository.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LocationError {
    /// It has neither of the two forms.
    #[error("invalid repository {0:?}: expected s3:https://HOST/BUCKET/PREFIX or NODE:/PATH")]
    Malformed(String),
    /// Its node is unknown.
    #[error("No such node: {0}")]
    NoSuchNode(String),
    /// Its URL has another scheme, or contains credentials.
    #[error("an S3 address begins with https:// or http://, and has no credentials")]
    S3Address,
    /// The request has no access key.
    #[error("S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")]
    NoCredentials,
}

/// Parses `s3:[http[s]://]HOST/BUCKET[/PREFIX]`, `s3:[http[s]://]BUCKET.HOST[/PREFIX]` or
/// `NODE:/PATH`. `keys` are the access key's ID and its secret.
pub fn parse_location(
    view: &View<'_>,
    text: &str,
    keys: Option<(&str, &str)>,
    region: Option<&str>,
) -> Result<Location, LocationError> {
    let invalid = || LocationError::Malformed(text.to_owned());
    let (kind, rest) = text.split_once(':').ok_or_else(invalid)?;
    if !kind.eq_ignore_ascii_case("s3") {
        let is_plain = rest.starts_with('/') && !rest.starts_with("//") && rest.len() > 1;
        let path = is_plain.then(|| rest.to_owned()).ok_or_else(invalid)?;
        let node = view.inventory.node_by_reference(kind);
        let node = node
            .ok_or_else(|| LocationError::NoSuchNode(kind.to_owned()))?
            .info
            .id
            .to_string();
        return Ok(Location::Directory { node, path });
    }
    let (scheme, rest) = rest
        .split_once("://")
        .unwrap_or(("https", rest.trim_start_matches("//")));
    let scheme = scheme.to_ascii_lowercase();
    let mut parts = rest.split('/').filter(|it| !it.is_empty());
    let host = parts.next().ok_or_else(invalid)?;
    // The keeper asks the server whether the host names a bucket.
    let name = parts
        .next()
        .or(host.contains('.').then_some(""))
        .ok_or_else(invalid)?;
    if !matches!(&*scheme, "http" | "https") || host.contains('@') {
        return Err(LocationError::S3Address);
    }

    let (access_key, secret_key) = keys.ok_or(LocationError::NoCredentials)?;
    let (host, region) = host_and_region(host, region);
    Ok(Location::S3(Bucket {
        endpoint: format!("{scheme}://{host}"),
        name: name.to_owned(),
        prefix: parts.flat_map(|it| [it, "/"]).collect(),
        region,
        access_key: Secret(access_key.trim().to_owned()),
        secret_key: Secret(secret_key.trim().to_owned()),
        is_virtual_hosted: false,
        proxy: None,
    }))
}

/// Amazon accepts a bucket's requests only at a host of its region. A region in the host's name wins over the given one.
fn host_and_region(host: &str, given: Option<&str>) -> (String, String) {
    let host = host.to_ascii_lowercase();
    let given = given.map_or(DEFAULT_REGION, str::trim);
    let amazons = [".amazonaws.com", ".amazonaws.com.cn"]
        .iter()
        .find_map(|it| host.strip_suffix(it));
    // A bucket's name may come before the label `s3`, or one such as `s3-eu-west-1`.
    let labels = Vec::from_iter(amazons.into_iter().flat_map(|it| it.split('.')));
    let is_amazons = labels.iter().any(|it| *it == "s3" || it.starts_with("s3-"));
    match labels.last().copied().filter(|_| is_amazons) {
        Some("s3") => (
            host.replace("s3.amazonaws.", &format!("s3.{given}.amazonaws.")),
            given.to_owned(),
        ),
        Some(last) => (host.clone(), last.trim_start_matches("s3-").to_owned()),
        None => (host, given.to_owned()),
    }
}

/// A request to restore a snapshot.
#[derive(Debug, Clone, Default)]
pub struct Restore {
    /// The volume whose snapshot it is.
    pub volume: String,
    /// The start of the snapshot's ID. By default the latest one.
    pub snapshot: Option<String>,
    /// The volume to fill.
    pub to: Option<String>,
    /// The node of a new volume.
    pub node: Option<NodeId>,
    /// Replace the data of an existing volume.
    pub overwrite: bool,
}

/// Where a snapshot is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The volume.
    pub name: String,
    /// Its node.
    pub node: NodeId,
    /// It exists there, and its data is replaced.
    pub overwrite: bool,
}

/// Why a snapshot cannot be restored as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// A name matches different volumes on several nodes.
    #[error(transparent)]
    AmbiguousName(ApiError),
    /// The target's name is invalid.
    #[error(transparent)]
    InvalidName(ApiError),
    /// The target is not an ordinary volume.
    #[error(transparent)]
    Unprotectable(#[from] Unprotectable),
    /// The target exists, and the request does not allow replacing its data.
    #[error("volume {0} exists: --overwrite replaces its data")]
    Exists(String),
    /// The target exists, but not on the requested node.
    #[error("volume {name} is on node {node}")]
    OnOtherNode {
        /// The volume.
        name: String,
        /// Its node.
        node: String,
    },
    /// No node can restore it.
    #[error(transparent)]
    NoNode(#[from] NoCapableNode),
    /// The node has an outdated volume with the target's name.
    #[error("node {node} still has an earlier volume {name}: choose another --node")]
    EarlierVolume {
        /// The volume.
        name: String,
        /// The node.
        node: String,
    },
    /// The data would go to another team.
    #[error(
        "volume {name} belongs to team {team}, and the snapshot does not: restore it --to another name"
    )]
    OtherTeam {
        /// The volume.
        name: String,
        /// Its owner.
        team: TeamName,
    },
}

impl Restore {
    /// Chooses the target. By default it is a new volume, which has the original name if that is free.
    pub fn target(&self, view: &View<'_>) -> Result<Target, RestoreError> {
        let node_of = |name: &str| {
            find(view, name)
                .one(view, name)
                .map_err(|ambiguous| RestoreError::AmbiguousName(ambiguous.error))
        };
        let source = node_of(&self.volume)?;
        let name = match &self.to {
            Some(name) => name.clone(),
            None if self.overwrite || source.is_none() => self.volume.clone(),
            None => format!(
                "{}-restored-{}",
                self.volume,
                view.now.strftime("%Y%m%d-%H%M%S")
            ),
        };
        check_local_name(&name).map_err(RestoreError::InvalidName)?;
        let existing = node_of(&name)?;
        let record = view.cluster.volume(&name);
        record.map_or(Ok(()), |record| record.spec.check_protectable())?;
        if existing.is_some() && !self.overwrite {
            return Err(RestoreError::Exists(name));
        }
        if let Some((own, _)) = existing
            .zip(self.node)
            .filter(|(own, wanted)| own != wanted)
        {
            let node = view.node_name(own);
            return Err(RestoreError::OnOtherNode { name, node });
        }
        let node = existing
            .or(self.node)
            .or(source.filter(|it| view.is_up(*it)));
        let team = || view.cluster.volume(&self.volume)?.team.as_ref();
        let node = node.map_or_else(|| job_nodes::for_restore(view, team()), Ok)?;
        if existing.is_none() && volumes::has_any_volume(view, node, &name) {
            let node = view.node_name(node);
            return Err(RestoreError::EarlierVolume { name, node });
        }
        let overwrite = existing.is_some();
        Ok(Target {
            name,
            node,
            overwrite,
        })
    }

    /// Returns the owner of the restored volume: that of the snapshot. Fails if the data would go to another team without
    /// the request naming that team's volume.
    pub fn owner(
        &self,
        view: &View<'_>,
        target: &Target,
        snapshot_millis: i64,
        labels: &BTreeMap<String, String>,
    ) -> Result<Option<TeamName>, RestoreError> {
        let source = view.cluster.volume(&self.volume);
        let recorded = || {
            let team = labels.get(labels::TEAM)?.parse().ok()?;
            view.cluster.team(&team).is_ok().then_some(team)
        };
        // The volume may have another owner by now, or the name another volume.
        let owner = match source.filter(|it| it.created.as_millisecond() <= snapshot_millis) {
            Some(source) => source.team.clone(),
            None => recorded(),
        };
        let Some(existing) = view.cluster.volume(&target.name) else {
            return Ok(owner);
        };
        let is_deliberate = target.overwrite && target.name != self.volume;
        match &existing.team {
            Some(team) if existing.team != owner && !is_deliberate => {
                Err(RestoreError::OtherTeam {
                    name: target.name.clone(),
                    team: team.clone(),
                })
            }
            team => Ok(team.clone()),
        }
    }

    /// Returns the spec of the target. Under another name, it belongs to no project and has no backups of its own.
    pub fn spec(
        &self,
        view: &View<'_>,
        name: &str,
        mut labels: BTreeMap<String, String>,
    ) -> VolumeSpec {
        if let Some(record) = view.cluster.volume(name) {
            return record.spec.clone();
        }
        let is_own =
            |label: &str| label.starts_with("com.docker.") || label.starts_with(labels::PREFIX);
        labels.remove(labels::TEAM);
        labels.retain(|label, _| name == self.volume || !is_own(label));
        VolumeSpec {
            labels: Some(labels),
            ..VolumeSpec::plain(name)
        }
    }
}
