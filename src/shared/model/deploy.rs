//! A *deploy* replaces the containers of a Compose project, all or none. See `docs/development/architecture/deploys.md`.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::revision::ProjectKey;
use crate::{ContainerId, RequestId, TeamName};

/// How long after a rollback an engine may still carry out a stop to which it did not respond.
const LATE_STOP_TIME: SignedDuration = SignedDuration::from_secs(30);

/// A service of a Compose project.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ComposeService {
    /// The project's name.
    pub project: String,
    /// The service's name.
    pub name: String,
    /// The owner of its containers.
    pub team: Option<TeamName>,
}

impl ComposeService {
    /// Returns a service without a name, which stands for its project.
    pub fn any_of(project: &ProjectKey) -> Self {
        Self {
            project: project.name.clone(),
            name: String::new(),
            team: project.team.clone(),
        }
    }

    /// Returns its project.
    pub fn project_key(&self) -> ProjectKey {
        ProjectKey {
            name: self.project.clone(),
            is_stack: false,
            team: self.team.clone(),
        }
    }

    /// Returns true if both services are in one project.
    pub fn is_beside(&self, other: &Self) -> bool {
        (&self.project, &self.team) == (&other.project, &other.team)
    }
}

/// A container's part in a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployMember {
    /// The service that is being deployed.
    pub service: ComposeService,
    /// The replica's name, such as `shop-web-1`. It passes from the predecessor to the successor.
    pub replica: String,
    /// The container's role.
    pub role: Role,
    /// True if the replica's predecessor and successor cannot run at the same time.
    pub stops_first: bool,
    /// True while a predecessor that has to stop first keeps serving. It stops when a container that conflicts with it is to start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_late: bool,
    /// True for a successor whose service alone writes to its data. Once that is ready, the old version may be unable to read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_data: bool,
    /// True if the successor needs a port that the predecessor keeps even while it is stopped. That one is removed instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// True if a rollback has created the successor. The cluster then starts it, even if an `up` takes the deploy over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
    /// True for a predecessor that the client has removed without a successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_surplus: bool,
    /// True once the service's clients have switched to its successors. The deploy can still fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_switched: bool,
    /// The containers of other services that Compose has stopped for this deploy. A rollback starts them again.
    pub stopped_dependents: Vec<RequestId>,
    /// The stop timeout that the client has requested, in seconds.
    pub stop_seconds: Option<i32>,
    /// The number of stop requests to which its engine has not responded.
    pub unanswered_stops: u32,
    /// When the deploy last made progress with this container.
    pub updated: Timestamp,
}

/// The role of a container in a deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// An old container. It is kept until the deploy has succeeded.
    Predecessor {
        /// True if it was running when the deploy began.
        was_running: bool,
        /// What the client believes.
        acknowledged: Acknowledged,
    },
    /// A new container.
    Successor {
        /// When the leader first saw it running.
        running_since: Option<Timestamp>,
    },
    /// A successor of an unfinished `up`, which the next `up` is replacing.
    Outdated,
    /// A predecessor or a stopped dependent after a failure, until it has its name back and runs again.
    Restored {
        /// True if the deploy has stopped it.
        must_start: bool,
    },
    /// A container that is being removed.
    Retired {
        /// True for a successor after a failure.
        has_failed: bool,
    },
}

/// The last request for a predecessor that the cluster has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Acknowledged {
    /// The create of its successor.
    Create,
    /// Its stop.
    Stop,
    /// Its removal.
    Removal,
}

/// How a new container joins a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSuccessor {
    /// See [`DeployMember::service`].
    pub service: ComposeService,
    /// See [`DeployMember::replica`].
    pub replica: String,
    /// The container that it replaces. An additional replica has none.
    pub replaces: Option<RequestId>,
    /// True if that container is running.
    pub is_replaced_running: bool,
    /// See [`DeployMember::stopped_dependents`].
    pub stopped_dependents: Vec<RequestId>,
    /// See [`DeployMember::stops_first`].
    pub stops_first: bool,
    /// See [`DeployMember::stops_late`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_late: bool,
    /// See [`DeployMember::has_own_data`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_own_data: bool,
    /// See [`DeployMember::is_final`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// See [`DeployMember::is_restored`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restored: bool,
}

/// A deploy that was rolled back. Its client may not know yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDeploy {
    /// One of its services.
    pub service: ComposeService,
    /// The cause, with the last log lines of the container that failed.
    #[serde(deserialize_with = "crate::stored_error::read")]
    pub reason: String,
    /// The successors.
    pub successors: Vec<ContainerId>,
    /// The predecessors that the client may be about to stop and remove. Those requests are refused.
    pub protected: Vec<ContainerId>,
    /// True if the client has started no successor, so that it may find the old containers running and report success.
    pub is_unnoticed: bool,
    /// Set if a client has ended the deploy by stopping a successor. Its requests for each successor then apply to the restored
    /// predecessor.
    pub redirects: BTreeMap<ContainerId, ContainerId>,
    /// The time of the rollback.
    pub at: Timestamp,
}

impl DeployMember {
    /// Returns the part of a container that joins a deploy, and can run beside any other.
    pub fn new(service: ComposeService, replica: String, role: Role, now: Timestamp) -> Self {
        Self {
            service,
            replica,
            role,
            stops_first: false,
            stops_late: false,
            has_own_data: false,
            is_final: false,
            is_restored: false,
            is_surplus: false,
            is_switched: false,
            stopped_dependents: Vec::new(),
            stop_seconds: None,
            unanswered_stops: 0,
            updated: now,
        }
    }

    /// Returns true until the deploy has succeeded or failed.
    pub const fn is_undecided(&self) -> bool {
        matches!(
            self.role,
            Role::Predecessor { .. } | Role::Successor { .. } | Role::Outdated
        )
    }

    /// Returns true for a new container.
    pub const fn is_successor(&self) -> bool {
        matches!(self.role, Role::Successor { .. })
    }

    /// Returns true for a successor that has been started.
    pub const fn is_on_trial(&self) -> bool {
        matches!(
            self.role,
            Role::Successor {
                running_since: Some(_)
            }
        )
    }

    /// Returns true for an old container of an undecided deploy.
    pub const fn is_predecessor(&self) -> bool {
        matches!(self.role, Role::Predecessor { .. })
    }

    /// Returns true for a container that is being removed.
    pub const fn is_retired(&self) -> bool {
        matches!(self.role, Role::Retired { .. })
    }

    /// Returns true while a failed deploy is being undone.
    pub const fn is_rolling_back(&self) -> bool {
        matches!(
            self.role,
            Role::Restored { .. } | Role::Retired { has_failed: true }
        )
    }

    /// Returns true if Compose must not see the container.
    pub fn is_hidden(&self) -> bool {
        self.is_retired() || self.has_acknowledged(Acknowledged::Removal)
    }

    /// Returns true for a predecessor that has to stop now, so that its successor can start.
    pub fn must_stop(&self) -> bool {
        self.stops_first && !self.stops_late && self.has_acknowledged(Acknowledged::Stop)
    }

    /// Returns true if a restored container keeps its role even though it runs, because it may need another start.
    pub fn may_stop_late(&self, now: Timestamp) -> bool {
        let stop_time = SignedDuration::from_secs(self.stop_seconds.unwrap_or(0).into());
        self.unanswered_stops > 0
            && now.duration_since(self.updated) < LATE_STOP_TIME.max(stop_time)
    }

    /// Returns true if the container gets clients while it is healthy.
    pub fn serves(&self) -> bool {
        match self.role {
            Role::Predecessor { .. } => !self.must_stop() && !self.is_switched,
            Role::Successor { .. } => self.stops_first || self.is_switched,
            Role::Restored { .. } => true,
            Role::Outdated | Role::Retired { .. } => false,
        }
    }

    /// Returns true while Compose has yet to stop, remove or rename the container, which is called `name`.
    pub fn awaits_swap(&self, name: &str) -> bool {
        match self.role {
            Role::Predecessor { .. } => !self.is_hidden(),
            Role::Successor { .. } => {
                name != self.replica && replica_of(name) != Some(&self.replica)
            }
            Role::Outdated => true,
            Role::Restored { .. } | Role::Retired { .. } => false,
        }
    }

    fn has_acknowledged(&self, request: Acknowledged) -> bool {
        matches!(self.role, Role::Predecessor { acknowledged, .. } if acknowledged >= request)
    }
}

/// Returns the name of a predecessor while its successor has the replica's name.
pub fn predecessor_name(replica: &str, request: RequestId) -> String {
    format!("{replica}.old-{:.8}", request.to_string())
}

/// Returns the name of a successor whose predecessor still gets the calls for the replica's name.
pub fn trial_name(replica: &str, request: RequestId) -> String {
    format!("{replica}.new-{:.8}", request.to_string())
}

/// Returns the replica in a [`predecessor_name`]. The ID in it may be that of a placement from before a reschedule.
pub fn replica_of_predecessor(name: &str) -> Option<&str> {
    without_suffix(name, ".old-")
}

/// Returns the replica in a name that a container has only during a deploy.
pub fn replica_of(name: &str) -> Option<&str> {
    replica_of_predecessor(name).or_else(|| without_suffix(name, ".new-"))
}

fn without_suffix<'a>(name: &'a str, marker: &str) -> Option<&'a str> {
    let (replica, id) = name.rsplit_once(marker)?;
    (id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(replica)
}

/// Returns the name of a successor after a failure.
pub fn failed_name(replica: &str, request: RequestId) -> String {
    format!("{replica}.failed-{:.8}", request.to_string())
}
