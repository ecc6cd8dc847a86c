//! Checks scale-up against a formula: with identical replicas, the safe capacity is that of all nodes but the largest.

use std::sync::Arc;

use flotilla_model::{Caller, Resources, ServiceId};

use crate::scheduler::ScaleUpSimulation;
use crate::view::testing::{World, image_of_tasks};

const CPU: u64 = 1_000_000_000;

#[test]
fn replicas_fill_the_safe_capacity_and_no_more() {
    for digits in 0..125 {
        let cpus = [1, 5, 25].map(|place| 1 + digits / place % 5);
        let safe = cpus.iter().sum::<u64>() - cpus.iter().max().unwrap();
        check(&cpus, 0, safe, "leave no failover capacity for host");
    }
}

#[test]
fn capacity_is_the_limit_without_headroom() {
    check(&[3], 0, 3, "not fit");
    check(&[2, 2], 3, 4, "not fit");
    check(&[2, 2], 2, 2, "leave no failover capacity");
}

fn check(cpus: &[u64], committed: u64, most: u64, words: &str) {
    let service = ServiceId::from_number(1);
    let sizes = cpus.iter().map(|cpus| Resources::new(cpus * CPU, 1 << 30));
    let mut world = World::swarm(&sizes.collect::<Vec<_>>());
    let image = image_of_tasks();
    world.adds_autoscaled(service, Resources::new(CPU, 0));
    world.view(|view| {
        let mut pool = ScaleUpSimulation::new(Arc::clone(view.cluster), Caller::local());
        assert!((0..committed).all(|_| pool.add_committed(view, service, Some(&image))));
        let why = (0..20)
            .find_map(|_| pool.add(view, service, Some(&image)).err())
            .unwrap()
            .to_string();
        assert_eq!(pool.placed(service).len() as u64, most, "{cpus:?}: {why}");
        assert!(why.contains(words), "{cpus:?}: {why}");
    });
}
