//! Fails to compile if a published item is no longer reachable by its original path.

#[expect(unused_imports, reason = "resolving the paths is the test")]
use flotilla::api::{
    AddNode, AskCertificate, AskLink, AskPlan, AskRebalance, AskRotation, AskToken, AskVolumeMove,
    BACKUP, Balance, CERTIFICATES, CONFIGS, Certificate, DASHBOARD, DECISIONS, Decision,
    Description, Engine, Generic, GroupMove, JoinToken, Kind, LINKS, Link, Loss, MANAGERS, Manager,
    ManagerRole, MemberWithoutNames, Moved, NETWORKS, NODES, NetworkCheck, NetworkNode,
    NetworkPath, NetworkProblem, Node, PLAN, Plan, Platform, REBALANCE, Rebalance, Resources,
    RotatedBy, RotatedService, Rotation, SECRETS, SETTINGS, ScaleDecision, SignedCertificate, Spec,
    Standing, State, Status, Stranded, Superseded, SwitchState, UpdateNode, Usage, VOLUMES,
    VolumeMove, VolumeMoveState,
};

#[test]
fn field_types_keep_their_paths() {
    let _: fn(Spec) -> flotilla::model::Availability = |spec| spec.availability;
    let _: fn(Decision) -> flotilla::model::Strategy = |decision| decision.strategy;
    let _: fn(AskLink) -> flotilla::dashboard::Role = |request| request.role;
}
