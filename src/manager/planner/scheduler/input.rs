//! The input for creating a container.

use api_compat::ApiVersion;
use api_compat::containers::create::Create;
use api_compat::containers::features::Feature;
use api_compat::extensions::constraint::Constraint;
use api_compat::extensions::container_ingress::IngressRequest;
use api_compat::extensions::policies::Policies;
use api_compat::protocol::query::Query;
use flotilla_model::{Caller, RequestId, Strategy};

use super::Pin;
use crate::deploys::Update;

/// A container to create.
#[derive(Debug, Clone)]
pub struct CreateInput<'a> {
    /// The container's name. The cluster generates one if it is `None`.
    pub name: Option<String>,
    /// The parts of the body that affect placing.
    pub wanted: &'a Create<'a>,
    /// The constraints and affinities of the request.
    pub policies: &'a Policies,
    /// What its ingress labels ask for.
    pub ingress: Option<&'a IngressRequest>,
    /// Set if the container may join a deploy.
    pub update: Option<&'a Update>,
    /// True if it may have the routes and ports of other services in its project, until its deploy ends.
    pub takes_over: bool,
    /// True if it needs capacity beside the container that it replaces.
    pub keeps_replaced: bool,
    /// The strategy that chooses the node, or `None` for the cluster's.
    pub strategy: Option<Strategy>,
    /// Fields of the request that older engines do not know.
    pub features: Vec<Feature>,
    /// Additional node restrictions.
    pub pins: Vec<Pin>,
    /// The nodes that are tried first.
    pub preferred: Option<Pin>,
    /// Soft constraints that apply only to this decision.
    pub preferences: Vec<Constraint>,
    /// The body for the engine. The manager's own additions are still missing.
    pub body: &'a [u8],
    /// The bind-mounted paths must already exist on the node.
    pub paths_must_exist: bool,
    /// A node with a full disk may be chosen.
    pub tolerates_full_disk: bool,
    /// For a task: the estimate that it inherits.
    pub estimate: Option<u64>,
    /// See [`Request::needs_room`](super::Request::needs_room).
    pub needs_room: bool,
    /// The query parameters except the name.
    pub query: Query,
    /// The client's API version.
    pub version: ApiVersion,
    /// The client that sent the request.
    pub caller: Caller,
    /// The ID of the request.
    pub request: RequestId,
    /// True if an earlier leader may have begun to create the container.
    pub is_repeated: bool,
    /// Set if the create may wait for capacity.
    pub ticket: Option<super::Ticket>,
}

impl<'a> CreateInput<'a> {
    /// Returns a first attempt at the latest API version, without a name, a body or further restrictions.
    pub fn new(
        wanted: &'a Create<'a>,
        policies: &'a Policies,
        caller: Caller,
        request: RequestId,
    ) -> Self {
        Self {
            name: None,
            wanted,
            policies,
            ingress: None,
            update: None,
            takes_over: false,
            keeps_replaced: false,
            strategy: None,
            features: Vec::new(),
            pins: Vec::new(),
            preferred: None,
            preferences: Vec::new(),
            body: &[],
            paths_must_exist: false,
            tolerates_full_disk: false,
            estimate: None,
            needs_room: false,
            query: Query::default(),
            version: ApiVersion::MAX,
            caller,
            request,
            is_repeated: false,
            ticket: None,
        }
    }
}
