//! Tests the records of disks, alerts and the history.

use flotilla_model::admin_api::Alert;
use flotilla_model::disk::DiskStatus;
use flotilla_model::history::{Entry, Kind};

use super::*;
use crate::monitoring::MonitoringStep;

#[test]
fn each_step_counts_once_and_survives_a_snapshot() {
    let mut world = World::new();
    world.ok(Command::RaiseFeatureLevel { level: MONITORING });
    for step in [
        MonitoringStep::SetDisks {
            node: node(1),
            status: DiskStatus::default(),
        },
        MonitoringStep::Record {
            batch: request(1),
            entries: vec![Entry::new(second(1), Kind::Move, "web moved")],
            decisions: Vec::new(),
        },
        MonitoringStep::SetAlerts {
            raised: vec![Alert::default(), Alert::default()],
            ended: Vec::new(),
        },
    ] {
        world.ok(Command::StepMonitoring { step });
    }
    let cluster = &world.cluster;
    assert_eq!(cluster.alerts().count(), 1);
    assert_eq!(cluster.history().oldest_first().len(), 2);
    assert!(cluster.disks(node(1)).is_some());
    let mut restored = Cluster::new();
    restored.restore(&Cluster::snapshot(cluster)).unwrap();
    assert!(restored == *cluster);
}
