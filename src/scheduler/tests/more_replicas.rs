//! The room for more replicas, against arithmetic: if all are alike, the safe capacity is all nodes but the largest.

use std::sync::Arc;

use api_compat::ApiVersion;
use serde_json::json;

use crate::model::{ApiRange, Caller, EngineFacts, Platform, Resources, ServiceId};
use crate::scheduler::MoreReplicas;
use crate::state::{Command, FEATURE_LEVEL};
use crate::view::Image;
use crate::view::tests::{World, node};

const CPU: u64 = 1_000_000_000;

#[test]
fn replicas_fill_the_safe_capacity_and_no_more() {
    for digits in 0..125 {
        let cpus = [1, 5, 25].map(|place| 1 + digits / place % 5);
        let safe = cpus.iter().sum::<u64>() - cpus.iter().max().unwrap();
        check(&cpus, 0, safe, "leave no room for what runs on host");
    }
}

#[test]
fn without_a_reserve_what_fits_is_the_limit() {
    check(&[3], 0, 3, "not fit");
    check(&[2, 2], 3, 4, "not fit");
    check(&[2, 2], 2, 2, "leave no room");
}

fn check(cpus: &[u64], promised: u64, most: u64, words: &str) {
    let service = ServiceId::from_number(1);
    let image = Image {
        id: "it".to_owned(),
        ids: Vec::new(),
        tag: None,
        holders: vec![node(1)],
        created: 0,
    };
    world(cpus, service).view(|view| {
        let mut pool = MoreReplicas::new(Arc::clone(view.cluster), Caller::local());
        assert!((0..promised).all(|_| pool.add_promised(view, service, Some(&image))));
        let why = (0..20)
            .find_map(|_| pool.add(view, service, Some(&image)).err())
            .unwrap();
        assert_eq!(pool.placed(service).len() as u64, most, "{cpus:?}: {why}");
        assert!(why.contains(words), "{cpus:?}: {why}");
    });
}

/// Nodes with these CPUs, and a service whose replicas reserve one each.
fn world(cpus: &[u64], service: ServiceId) -> World {
    let mut world = World::new(cpus.len() as u8);
    world.apply(Command::RaiseFeatureLevel {
        level: FEATURE_LEVEL,
    });
    for (number, cpus) in (1..).zip(cpus) {
        world.apply(Command::ReportNode {
            node: node(number),
            engine: engine(number, *cpus),
        });
    }
    world.apply(Command::SetSwarm {
        spec: String::new(),
        version: None,
    });
    let task =
        json!({"ContainerSpec": {"Image": "it"}, "Resources": {"Reservations": {"NanoCPUs": CPU}}});
    let scaling =
        json!({"min": 0, "max": 20, "replicas": 0, "is_off": false, "is_advice": false, "why": ""});
    let wanted = json!({"spec": json!({"Name": "web", "TaskTemplate": task}).to_string(), "scaling": scaling});
    world.apply(Command::AddService {
        service,
        name: "web".to_owned(),
        wanted: serde_json::from_value(wanted).unwrap(),
    });
    world
}

fn engine(number: u8, cpus: u64) -> EngineFacts {
    EngineFacts {
        engine_id: number.to_string(),
        capacity: Resources::new(cpus * CPU, 1 << 30),
        allocatable: None,
        generic: Default::default(),
        platform: Platform::asked("linux/amd64").unwrap(),
        engine_version: "28".to_owned(),
        api: ApiRange {
            min: ApiVersion::MIN,
            max: ApiVersion::MAX,
        },
    }
}
