//! Teams, their quotas, and the images that they have pulled.
//!
//! An object gets its team when it is created, and keeps it until an admin [assigns](Cluster::with_owner) another.
//!
//! **Invariant**: no command reserves more for a team than its quota, or gives it another owner's volume or network.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flotilla_model::resources::Kind;
use flotilla_model::{Grant, Resources, Shortfall, Team, TeamName};
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Change, Cluster, Object, Refusal, Reservation, certificates};

/// The number of image references that are remembered for a team. A forgotten one has to be pulled again.
const MAX_IMAGES: usize = 1000;

/// A change to a team.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TeamStep {
    /// Creates or replaces a team. Rejected unless it is still as in `before`.
    Set {
        /// The team that the change is based on.
        before: Option<Box<Team>>,
        /// The team from now on.
        after: Box<Team>,
    },
    /// Removes a team and its users, and revokes its certificates. Rejected while it owns objects.
    Remove(TeamName),
    /// Records that a registry has let a team read this image reference.
    Pulled(TeamName, String),
    /// Gives objects to a team, or to none.
    Assign(Option<TeamName>, BTreeSet<Object>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct TeamRecord {
    #[serde(serialize_with = "write_team", deserialize_with = "read_team")]
    pub(super) team: Arc<Team>,
    #[serde(default)]
    images: BTreeMap<String, Timestamp>,
}

fn write_team<S: Serializer>(team: &Team, serializer: S) -> Result<S::Ok, S::Error> {
    team.serialize(serializer)
}

fn read_team<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Team>, D::Error> {
    Team::deserialize(deserializer).map(Arc::new)
}

impl Cluster {
    /// Returns all teams, by name.
    pub fn teams(&self) -> impl Iterator<Item = &Arc<Team>> {
        self.teams.values().map(|record| &record.team)
    }

    /// Returns a team.
    pub fn team(&self, name: &TeamName) -> Result<&Arc<Team>, Refusal> {
        let team = self.teams.get(name).map(|record| &record.team);
        team.ok_or_else(|| Refusal::NoSuchTeam { team: name.clone() })
    }

    /// Returns the CPU and memory that a team's placements hold.
    pub fn team_usage(&self, team: &TeamName) -> Resources {
        self.index.team_usage.get(team).copied().unwrap_or_default()
    }

    /// Returns true if a registry has let the team read this image reference.
    pub fn has_pulled(&self, team: &TeamName, reference: &str) -> bool {
        let record = self.teams.get(team);
        record.is_some_and(|record| record.images.contains_key(reference))
    }

    /// Returns the image references that a registry has let the team read.
    pub fn pulled_by(&self, team: &TeamName) -> impl Iterator<Item = &String> + use<'_> {
        let record = self.teams.get(team);
        record.into_iter().flat_map(|record| record.images.keys())
    }

    /// Returns an error if the team's quota has less than `more` left.
    pub fn check_quota(&self, team: Option<&TeamName>, more: Resources) -> Result<(), Refusal> {
        let Some(name) = team else { return Ok(()) };
        let quota = self.team(name)?.quota;
        let used = self.team_usage(name);
        for kind in [Kind::Memory, Kind::Cpu] {
            let need = more.of(kind);
            let of = quota.of(kind);
            let free = of.saturating_sub(used.of(kind));
            if of > 0 && need > free {
                return Err(Refusal::OverQuota {
                    team: name.clone(),
                    short: Shortfall {
                        kind,
                        need,
                        free,
                        of,
                    },
                });
            }
        }
        Ok(())
    }
}

pub(super) fn step(cluster: &mut Cluster, step: TeamStep) -> Result<Change, Refusal> {
    match step {
        TeamStep::Set { before, after } => set(cluster, before.as_deref(), *after),
        TeamStep::Remove(team) => remove(cluster, &team),
        TeamStep::Pulled(team, reference) => record_pull(cluster, team, reference),
        TeamStep::Assign(team, objects) => cluster
            .with_owner(team.as_ref(), &objects)
            .map(|next| *cluster = next),
    }
    .map(|()| Change::Team)
}

fn set(cluster: &mut Cluster, before: Option<&Team>, after: Team) -> Result<(), Refusal> {
    let known = cluster.teams.get(&after.name);
    let now = known.map(|record| &*record.team);
    if now != before && now != Some(&after) {
        return Err(Refusal::TeamChanged { team: after.name });
    }
    let record = TeamRecord {
        images: known.map(|it| it.images.clone()).unwrap_or_default(),
        team: Arc::new(after),
    };
    cluster.teams.insert(record.team.name.clone(), record);
    Ok(())
}

fn remove(cluster: &mut Cluster, team: &TeamName) -> Result<(), Refusal> {
    if let Some(object) = any_object_of(cluster, team) {
        let team = team.clone();
        return Err(Refusal::TeamInUse { team, object });
    }
    let members = cluster.certificates();
    let members = members.filter(|it| it.access.team.as_ref() == Some(team));
    let members = members.map(|it| it.serial).collect();
    certificates::revoke_certificates(cluster, members);
    crate::users::remove_members(cluster, team);
    crate::projects::history::forget_team(cluster, team);
    cluster.teams.remove(team);
    Ok(())
}

/// Describes one of the team's objects. A later team of that name would inherit it.
fn any_object_of(cluster: &Cluster, team: &TeamName) -> Option<String> {
    let mut written = cluster.written_files.iter();
    let mut file = || written.find(|(_, origin)| origin.team.as_ref() == Some(team));
    let object = cluster.objects_of(team).find_map(|it| cluster.describe(it));
    object.or_else(|| file().map(|((volume, _), _)| format!("file {volume}")))
}

fn record_pull(cluster: &mut Cluster, team: TeamName, reference: String) -> Result<(), Refusal> {
    let Some(TeamRecord { images, .. }) = cluster.teams.get_mut(&team) else {
        return Err(Refusal::NoSuchTeam { team });
    };
    if images.len() >= MAX_IMAGES
        && let Some((oldest, _)) = images.iter().min_by_key(|(_, at)| **at)
    {
        images.remove(&oldest.clone());
    }
    images.insert(reference, cluster.now);
    Ok(())
}

/// Returns an error if a team's reservation has a volume or a network that is not its own.
pub(super) fn check_ownership(cluster: &Cluster, reservation: &Reservation) -> Result<(), Refusal> {
    let Some(name) = &reservation.team else {
        return Ok(());
    };
    let team = cluster.team(name)?;
    for volume in &reservation.volumes {
        check_volume(cluster, volume, name)?;
    }
    let networks = reservation.networks.iter();
    for network in networks.filter_map(|id| cluster.network(*id)) {
        if network.team != reservation.team && !team.has(&Grant::Network(network.name.clone())) {
            return Err(not_owned(name, "network", &network.name));
        }
    }
    Ok(())
}

/// Returns an error if the volume has another owner. An anonymous volume has none here: the leader checks that one of the
/// team's containers mounts it.
pub(super) fn check_volume(cluster: &Cluster, name: &str, team: &TeamName) -> Result<(), Refusal> {
    let is_anonymous = name.len() == 64 && name.bytes().all(|it| it.is_ascii_hexdigit());
    match cluster.volume(name).map(|volume| &volume.team) {
        None => Ok(()),
        Some(None) if is_anonymous => Ok(()),
        Some(Some(owner)) if owner == team => Ok(()),
        Some(_) => Err(not_owned(team, "volume", name)),
    }
}

fn not_owned(team: &TeamName, kind: &str, name: &str) -> Refusal {
    Refusal::NotOwned {
        team: team.clone(),
        object: format!("{kind} {name}"),
    }
}
