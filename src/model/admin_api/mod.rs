//! Flotilla's own API, `/flotilla/v1`, as types. The proxy answers with them and `flotilla node` reads them.
//!
//! Its style is Docker's: the errors, the field names, and as much of Docker's `Node` object as fits.
//!
//! **Invariant**: a request with an unknown field is refused, because the field would be ignored. An answer may have
//! more fields than its reader knows.

mod certificates;
mod decisions;
mod links;
mod managers;
mod networks;
mod nodes;
mod plans;
mod rebalancing;
mod role;
mod rotation;
mod scaling;
mod volumes;

pub use certificates::{AskCertificate, Certificate, SignedCertificate};
pub use decisions::{Decision, Standing};
pub use links::{AskLink, LINKS, Link};
pub use managers::{AskToken, JoinToken, Manager, ManagerRole};
pub use networks::{
    MemberWithoutNames, NETWORKS, NetworkCheck, NetworkNode, NetworkPath, NetworkProblem,
    SwitchState,
};
pub use nodes::{
    AddNode, Description, Engine, Generic, Kind, Node, Platform, Resources, SetEndpoint, Spec,
    State, Status, Superseded, UpdateNode,
};
pub use plans::{AskPlan, Loss, Moved, Plan, Stranded};
pub use rebalancing::{AskRebalance, Balance, GroupMove, Rebalance, Usage};
pub use role::Role;
pub use rotation::{AskRotation, CONFIGS, RotatedBy, RotatedService, Rotation, SECRETS};
pub use scaling::ScaleDecision;
pub use volumes::{AskVolumeMove, VolumeMove, VolumeMoveState};

/// Path of the decisions about containers: `/flotilla/v1/decisions/{container}`.
pub const DECISIONS: &str = "/flotilla/v1/decisions";
/// Path below which the pages of the dashboard lie.
pub const DASHBOARD: &str = "/flotilla/dashboard/";

/// Path for dry runs.
pub const PLAN: &str = "/flotilla/v1/plan";
/// Path for moving containers so that nodes are as full as the strategy wants them. A GET plans, a POST begins.
pub const REBALANCE: &str = "/flotilla/v1/rebalance";
/// Path of the certificates of clients: a POST signs one, and a DELETE of `…/{client}` revokes.
pub const CERTIFICATES: &str = "/flotilla/v1/certificates";
/// Path of the settings by which the cluster decides: text by name, such as `"strategy": "spread"`. A POST changes those
/// that it names.
pub const SETTINGS: &str = "/flotilla/v1/settings";
/// Path of a backup of the cluster.
pub const BACKUP: &str = "/flotilla/v1/backup";
/// Path of the managers. A POST to `…/token` answers with the token for a new one, and one to `…/step-down` has another one
/// lead. A DELETE of `…/{manager}` removes one.
pub const MANAGERS: &str = "/flotilla/v1/managers";
/// Path of the nodes.
pub const NODES: &str = "/flotilla/v1/nodes";

/// Path of the volumes. A POST to `…/{volume}/move` moves one, a GET shows how far that is, and a DELETE gives it up.
pub const VOLUMES: &str = "/flotilla/v1/volumes";
