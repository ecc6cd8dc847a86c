//! Scales random services concurrently in random clusters, and places their tasks in random order with the real
//! scheduler. An exhaustive search checks that the cluster still tolerates the loss of any node. `SEEDS` sets the
//! number of clusters.

use std::collections::BTreeSet;

use api_compat::swarm::task_state::TaskState;
use flotilla_model::{Attempts, RequestId, Resources, ServiceId, Slot, Task};
use flotilla_state::{Command, TaskStep};
use raft_store::sim::SeededRng;

use super::*;
use crate::scheduler::{Random, Scheduler, Waiting};
use crate::view::testing::{World, image_of_tasks, node};

#[test]
fn scaling_up_preserves_failover_headroom() {
    let seeds = std::env::var("SEEDS").map_or(100, |text| text.parse().expect("a number"));
    let mut refused = 0;
    let mut waiting = 0;
    for seed in 0..seeds {
        let mut pool = Pool::new(seed);
        (0..3).for_each(|_| pool.grow());
        pool.place(usize::MAX);
        assert!(pool.can_lose_any(), "seed {seed}");
        refused += u64::from(pool.was_refused);
        waiting += u64::from(!pool.waiting().is_empty());
    }
    println!("{seeds} pools: room ran out in {refused}, a granted replica waits in {waiting}");
    assert!(refused > seeds / 2, "the pools are too large for a test");
    assert!(waiting <= seeds / 10, "too much is granted");
}

impl Observed for World {
    fn with_view<T>(&self, with_view: impl FnOnce(&View<'_>) -> T) -> T {
        self.view(with_view)
    }

    fn image_of(&self, _: &Service) -> Option<Arc<Image>> {
        Some(Arc::new(image_of_tasks()))
    }
}

struct Pool {
    world: World,
    sizes: Vec<Resources>,
    scheduler: Scheduler,
    rng: SeededRng,
    was_refused: bool,
}

impl Pool {
    fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let nodes = 0..2 + rng.below(3);
        let sizes: Vec<_> = nodes.map(|_| size(&mut rng, 3, 8)).collect();
        let mut world = World::swarm(&sizes);
        for number in 0..=rng.below(3) {
            let each = size(&mut rng, 1, 3);
            world.adds_autoscaled(ServiceId::from_number(number.into()), each);
        }
        Self {
            world,
            sizes,
            scheduler: Scheduler::default(),
            rng,
            was_refused: false,
        }
    }

    /// Runs one autoscaler tick. Only some tasks are placed before the next one.
    fn grow(&mut self) {
        let cluster = Arc::new(self.world.cluster.clone());
        let recommendations = cluster
            .services()
            .map(|one| recommendation(one, self.rng.below(4)));
        let mut recommendations: Vec<_> = recommendations.collect();
        limit(&self.world, &cluster, Caller::local(), &mut recommendations);
        for recommendation in &recommendations {
            assert!(
                (recommendation.replicas..=recommendation.wanted).contains(&recommendation.granted)
            );
            assert!(
                recommendation.granted == recommendation.wanted
                    || recommendation.capacity_limit.is_some()
            );
            self.was_refused |= recommendation.granted < recommendation.wanted;
            self.commit(recommendation);
        }
        let tasks = self.rng.below(8);
        self.place(tasks as usize);
    }

    fn commit(&mut self, recommendation: &Recommendation) {
        let service = recommendation.service.id;
        self.world.apply(Command::ScaleService {
            service,
            version: recommendation.service.version,
            replicas: recommendation.granted,
            why: recommendation.reason(),
        });
        let steps = (recommendation.replicas..recommendation.granted).map(|before| TaskStep::Add {
            slot: Slot::Replica(before + 1),
            desired: TaskState::Running,
            not_before: None,
            attempts: Attempts::default(),
            moved: None,
            uses_previous: false,
        });
        self.world.apply(Command::StepTasks {
            service,
            tasks_created: recommendation.service.tasks_created,
            steps: steps.collect(),
        });
    }

    fn waiting(&self) -> Vec<Waiting> {
        let cluster = &self.world.cluster;
        let find = |task: &Arc<Task>| Waiting::find(cluster, task.service, task.id);
        cluster.tasks().filter_map(find).collect()
    }

    fn place(&mut self, most: usize) {
        let mut all = self.waiting();
        all.sort_by_cached_key(|_| self.rng.next_u64());
        all.iter().take(most).for_each(|one| self.place_one(one));
    }

    fn place_one(&mut self, waiting: &Waiting) {
        let request = RequestId::from_bytes(u128::from(self.rng.next_u64()).to_le_bytes());
        let random = Random {
            number: self.rng.next_u64(),
            is_port_avoided: &|_, _| false,
        };
        let placed = self.world.view(|view| {
            let image = image_of_tasks();
            let by = (request, &Caller::local());
            self.scheduler.refresh(view, BTreeSet::new());
            self.scheduler
                .place_task(view, waiting, Some(&image), by, &random)
        });
        if let Ok((reservation, _)) = placed {
            self.world.apply(Command::Reserve(reservation));
        }
    }

    fn can_lose_any(&self) -> bool {
        let claims = |at: usize| -> Vec<_> {
            let placed = self.world.cluster.placements_on(node(at as u8 + 1));
            placed.map(|one| one.claim).collect()
        };
        let free =
            |at: usize| (claims(at).into_iter()).fold(self.sizes[at], Resources::saturating_sub);
        (0..self.sizes.len()).all(|lost| {
            let others = (0..self.sizes.len()).filter(|at| *at != lost);
            all_fit(&claims(lost), &others.map(free).collect::<Vec<_>>())
        })
    }
}

fn size(rng: &mut SeededRng, least: u64, most: u64) -> Resources {
    let [cpus, gib] = [(); 2].map(|()| least + rng.below(most - least + 1));
    Resources::new(cpus * 1_000_000_000, gib << 30)
}

fn recommendation(service: &Arc<Service>, more: u64) -> Recommendation {
    let replicas = service.spec.autoscaled().expect("it scales").replicas;
    Recommendation {
        service: Arc::clone(service),
        replicas,
        needed: 0.0,
        wanted: replicas + more,
        granted: replicas + more,
        why: "load".to_owned(),
        capacity_limit: None,
    }
}

fn all_fit(claims: &[Resources], free: &[Resources]) -> bool {
    let Some((first, rest)) = claims.split_first() else {
        return true;
    };
    let mut fitting = (0..free.len()).filter(|at| first.fits_in(free[*at]));
    fitting.any(|at| {
        let mut left = free.to_vec();
        left[at] = left[at].saturating_sub(*first);
        all_fit(rest, &left)
    })
}
