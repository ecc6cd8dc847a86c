//! Table tests for rebalancing, with clusters and moves written as text.

use bytes::Bytes;
use flotilla_model::generic::Counts;
use flotilla_model::{
    ApiRange, Caller, EngineFacts, NetworkId, Owner, Policy, RequestId, RescheduleInfo, VolumeSpec,
};
use flotilla_state::{Command, Envelope, Move, MoveReason, NewVolume, Reservation};
use jiff::{SignedDuration, Timestamp};

use super::*;
use crate::scheduler;
use crate::view::View;
use crate::view::testing::World;

const CPU: u64 = 1_000_000_000;

/// Some nodes of 10 CPUs and 10 GiB, and their containers.
struct Fleet {
    world: World,
    now: Timestamp,
    bodies: BTreeMap<RequestId, Bytes>,
    requests: u32,
}

impl Fleet {
    /// Reads `web3 x0 | db2! | `: nodes, and containers with their CPUs and GiB, or 0 if they state neither. They are
    /// marked if they have a volume (`!`), were just started (`*`), have no restart policy (`-`), share a network
    /// (`+`), or want node 3 (`=`).
    fn read(text: &str, strategy: Strategy) -> Self {
        let nodes: Vec<_> = text.split('|').collect();
        let mut fleet = Self::new(u8::try_from(nodes.len()).expect("a small number"), strategy);
        for is_new in [false, true] {
            for (node, containers) in (1..).zip(&nodes) {
                let containers = containers.split_whitespace();
                for container in containers.filter(|one| one.contains('*') == is_new) {
                    fleet.add(node, container);
                }
            }
            fleet.now += SignedDuration::from_mins(if is_new { 1 } else { 30 });
        }
        fleet
    }

    fn new(nodes: u8, strategy: Strategy) -> Self {
        let mut fleet = Self {
            world: World::new(nodes),
            now: Timestamp::UNIX_EPOCH,
            bodies: BTreeMap::new(),
            requests: 0,
        };
        fleet.apply(Command::SetPolicy(Policy {
            strategy,
            ..Policy::default()
        }));
        for number in 1..=nodes {
            let engine = EngineFacts {
                engine_id: number.to_string(),
                capacity: Resources::new(10 * CPU, 10 * GIB),
                allocatable: None,
                generic: Counts::default(),
                platform: linux("amd64"),
                engine_version: "28".to_owned(),
                api: ApiRange {
                    min: ApiVersion::MIN,
                    max: ApiVersion::MAX,
                },
            };
            let node = node(number);
            fleet.apply(Command::ReportNode { node, engine });
        }
        fleet
    }

    fn apply(&mut self, command: Command) {
        let request = RequestId::from_bytes([0; 16]);
        let envelope = Envelope::new(request, Caller::local(), self.now, command);
        self.world.cluster.apply(envelope).expect("accepted");
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&self.requests.to_be_bytes());
        RequestId::from_bytes(bytes)
    }

    fn add(&mut self, on: u8, text: &str) {
        let end = text.find(|c: char| !c.is_ascii_alphanumeric());
        let (name, marks) = text.split_at(end.unwrap_or(text.len()));
        let digits = name.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let size: u64 = digits.parse().expect("a size");
        let has = |mark: char| marks.contains(mark);
        let request = self.next_request();
        let volume = has('!').then(|| VolumeSpec::plain(name));
        let volumes: Vec<_> = volume.into_iter().collect();
        let body = match has('=') {
            true => r#"{"Image":"it","Labels":{"com.flotilla.constraint":"node==host3"}}"#,
            false => r#"{"Image":"it"}"#,
        };
        self.bodies.insert(request, Bytes::from(body));
        if has('+') && self.world.cluster.networks().next().is_none() {
            self.apply(Command::AddNetwork {
                network: NetworkId::from_bytes([1; 32]),
                name: "front".to_owned(),
                spec: r#"{"Name":"front"}"#.to_owned(),
                group: None,
                node: None,
                overlay: None,
            });
        }
        self.apply(Command::Reserve(Reservation {
            request,
            name: name.to_owned(),
            node: node(on),
            owner: Owner::Plain,
            claim: Resources::new(size * CPU, size * GIB),
            estimate: 0,
            generic: Counts::default(),
            ports: Vec::new(),
            networks: has('+')
                .then(|| NetworkId::from_bytes([1; 32]))
                .into_iter()
                .collect(),
            volumes: volumes.iter().map(|one| one.name.clone()).collect(),
            new_volumes: volumes
                .into_iter()
                .map(|spec| NewVolume {
                    spec,
                    is_created: true,
                })
                .collect(),
            ingress: None,
            replaces: None,
            deploy: None,
            create_spec_id: None,
            if_lost: RescheduleInfo {
                restarts: !has('-'),
                was_started: true,
                ..RescheduleInfo::default()
            },
            team: None,
        }));
    }

    fn view<T>(&self, query: impl FnOnce(&View<'_>) -> T) -> T {
        query(&View {
            cluster: &Arc::new(self.world.cluster.clone()),
            inventory: &self.world.inventory,
            settings: &self.world.settings,
            now: self.now,
        })
    }

    fn plan(&self, limit: usize) -> Rebalancing {
        self.view(|view| {
            let mut scheduler = Scheduler::default();
            let nodes = view.cluster.nodes().map(|node| node.id);
            scheduler.refresh(view, nodes.collect());
            let plan = |node| {
                let on_node = view.cluster.placements_on(node);
                let bodies = on_node.map(|one| (one.request, self.bodies[&one.request].clone()));
                NodeLossPlan::new(node, MoveReason::Planned, bodies)
            };
            let plans: Vec<_> = scheduler::nodes_to_relieve(view)
                .into_iter()
                .map(plan)
                .collect();
            scheduler.rebalance(view, &plans, limit)
        })
    }

    fn render(&self, planned: &Rebalancing) -> String {
        let name = |request: &RequestId| self.world.cluster.placement(*request).expect("exists");
        let moves = planned.moves.iter().map(|one| {
            let names = one.containers.iter().map(|one| name(one).name.as_str());
            let names = names.collect::<Vec<_>>().join("+");
            format!(
                "{names}:{}>{}",
                one.from.as_bytes()[0],
                one.to.as_bytes()[0]
            )
        });
        moves.collect::<Vec<_>>().join(" ")
    }

    fn execute(&mut self, planned: &Rebalancing) {
        for one in &planned.moves {
            let moves = one.containers.iter().map(|replaced| {
                let old = Arc::clone(self.world.cluster.placement(*replaced).expect("exists"));
                let request = self.next_request();
                self.bodies.insert(request, self.bodies[replaced].clone());
                Move {
                    group: None,
                    replaced: *replaced,
                    reservation: Some(Reservation {
                        request,
                        name: old.name.clone(),
                        node: one.to,
                        owner: Owner::Plain,
                        claim: old.claim,
                        estimate: 0,
                        generic: Counts::default(),
                        ports: Vec::new(),
                        networks: old.networks.clone(),
                        volumes: Vec::new(),
                        new_volumes: Vec::new(),
                        ingress: None,
                        replaces: None,
                        deploy: None,
                        create_spec_id: None,
                        if_lost: old.if_lost,
                        team: None,
                    }),
                }
            });
            let moves = moves.collect();
            let because = MoveReason::Planned;
            self.apply(Command::Move {
                because,
                moves,
                volumes: None,
            });
        }
    }
}

/// Returns a name without digits for each number.
fn letters(number: usize) -> String {
    let digits = format!("{number}").into_bytes();
    digits
        .into_iter()
        .map(|digit| char::from(digit + b'a' - b'0'))
        .collect()
}

#[test]
fn containers_move_from_the_fullest_to_the_emptiest_nodes() {
    let check = |text: &str, expected: &str| {
        let fleet = Fleet::read(text, Strategy::Spread);
        assert_eq!(fleet.render(&fleet.plan(20)), expected, "{text}");
    };
    // A node was added.
    check("a3 b3 c3 | d3 e3 f3 | ", "a3:1>3 d3:2>3");
    check("a1 b1 c1 d5 | ", "d5:1>2");
    check("a3 b3 | c3 | d3", "");
    // Moving a single large container gains nothing.
    check("a9 | ", "");
    check("a3 b3 c3 | d3! e3! f3! | ", "a3:1>3");
    check("a3* b3- c3! | ", "");
    check("a2+ b2+ c4! | | ", "a2+b2:1>2");
    check("a3= b3 c3 | | ", "a3:1>3 b3:1>2");
    // All others are as full as the average, and the new one is empty.
    check("a3 b3 | c3 d3 | e3 f3 | g3 h3 | i3 j3 | ", "a3:1>6");
    // Containers without resource requests are balanced by count.
    check("a0 b0 c0 d0 | e0 f0 g0 h0 | ", "a0:1>3 e0:2>3");
    check("a0 b0 | c0 | d0", "");
    // `spread` would place them the same way, because the first node has more left.
    check("a0 b0 c0 d0 | e5 | f5", "");
}

#[test]
fn node_is_emptied_if_other_used_nodes_have_capacity() {
    let check = |text: &str, expected: &str| {
        let fleet = Fleet::read(text, Strategy::Binpack);
        assert_eq!(fleet.render(&fleet.plan(4)), expected, "{text}");
    };
    check("a5 b2 | c3 | d1 | ", "d1:3>1");
    check("a5 | c3 | d1 | ", "d1:3>1 c3:2>1");
    check("a5 | b5 | ", "");
    check("a5 | b2 c1! | ", "a5:1>2");
    check("a5 | b1 c1 d1 | e1* ", "b1:2>1 c1:2>1 d1:2>1");
    // Four moves are allowed, and the second node needs five.
    check("a5 | b1 c0 d0 e0 f0 | ", "a5:1>2");
}

#[test]
fn a_limit_ends_the_same_plan_earlier() {
    let fleet = Fleet::read("a3 b3 c3 | d3 e3 f3 | ", Strategy::Spread);
    assert_eq!(fleet.render(&fleet.plan(1)), "a3:1>3");
    assert_eq!(fleet.render(&fleet.plan(0)), "");
}

#[test]
fn unmovable_containers_are_reported() {
    let fleet = Fleet::read("a3* b3- c3! | ", Strategy::Spread);
    let planned = fleet.plan(9);
    let stay = planned.stay.iter();
    let stay: Vec<_> = stay
        .map(|one| format!("{}: {}", one.container, one.why))
        .collect();
    assert_eq!(
        stay,
        [
            "b3: it has no restart policy",
            "c3: volume c3 is on that node only",
            "a3: it was started or moved less than 10 minutes ago",
        ]
    );
    assert_eq!(
        planned.left.as_deref(),
        Some("node host1 is reserved or used to 90 %, the average is 45 %")
    );
}

proptest! {
    #[test]
    fn a_balanced_cluster_stays_as_it_is(
        containers in prop::collection::vec((1u8..6, 0u64..5), 0..40),
        strategy in prop::sample::select(vec![Strategy::Spread, Strategy::Binpack]),
    ) {
        let mut fleet = Fleet::new(5, strategy);
        let mut used = [0; 6];
        for (number, (node, size)) in containers.into_iter().enumerate() {
            if used[usize::from(node)] + size <= 10 {
                used[usize::from(node)] += size;
                fleet.add(node, &format!("{}{size}", letters(number)));
            }
        }
        fleet.now += SignedDuration::from_hours(1);
        let fullest = |nodes: &BTreeMap<NodeId, Usage>| nodes.values().map(Usage::reserved_per_mille).max();
        let in_use = |nodes: &BTreeMap<NodeId, Usage>| nodes.values().filter(|one| one.running > 0).count();
        // Capacity freed by a move is not used until the next plan.
        for round in 0.. {
            let planned = fleet.plan(200);
            if planned.moves.is_empty() {
                break;
            }
            prop_assert!(round < 5, "did not converge: {}", fleet.render(&planned));
            for usage in planned.after.values() {
                prop_assert!(usage.reserved.fits_in(usage.capacity));
            }
            match strategy {
                Strategy::Binpack => prop_assert!(in_use(&planned.after) < in_use(&planned.before)),
                Strategy::Spread | Strategy::Random => {
                    prop_assert!(fullest(&planned.after) <= fullest(&planned.before));
                }
            }
            fleet.execute(&planned);
            fleet.now += SignedDuration::from_hours(1);
        }
    }
}

/// A tenth of the nodes is new.
#[test]
fn a_large_cluster_is_planned_for() {
    let mut fleet = Fleet::new(250, Strategy::Spread);
    for node in 1..=225 {
        for number in 0..100 {
            let name = letters(usize::from(node) * 100 + number);
            fleet.add(node, &format!("{name}0"));
        }
    }
    fleet.now += SignedDuration::from_hours(1);
    let planned = fleet.plan(200);
    assert!(!planned.moves.is_empty());
}
