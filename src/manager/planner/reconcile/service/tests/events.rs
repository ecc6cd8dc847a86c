//! Random events. The invariants must hold after each one.

use proptest::prelude::*;

use super::*;

/// Something that happens to a service or its nodes.
#[derive(Debug, Clone)]
pub(super) enum Event {
    Scale(u64),
    Image(usize, bool),
    Down(u8),
    Up(u8),
    Availability(u8, bool),
    Kill(usize),
    Removed(usize),
    Pass(u64),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (0..5u64).prop_map(Event::Scale),
        (0..4usize, any::<bool>()).prop_map(|(image, first)| Event::Image(image, first)),
        (1..4u8).prop_map(Event::Down),
        (1..4u8).prop_map(Event::Up),
        (1..4u8, any::<bool>()).prop_map(|(node, drain)| Event::Availability(node, drain)),
        (0..9usize).prop_map(Event::Kill),
        (0..9usize).prop_map(Event::Removed),
        (1..20u64).prop_map(Event::Pass),
    ]
}

impl World {
    pub(super) fn happens(&mut self, event: Event, replicas: &mut u64, image: &mut &'static str) {
        const IMAGES: [&str; 4] = ["it", "new", "crashes", "missing"];
        let spec = |replicas: u64, image: &str, order: &str| {
            format!(
                r#"{replicas} {image} + {{"UpdateConfig":{{"Parallelism":1,"Order":"{order}"}}}}"#
            )
        };
        let nth = |world: &Self, at: usize| {
            let running = world.inventory.containers().filter(|one| one.state.is_up());
            let on_node = running.filter(|one| world.view(|view| view.is_up(one.host.id)));
            let ids: Vec<_> = on_node.collect();
            let id = ids.get(at).map(|one| one.id);
            id.filter(|id| world.cluster.placement_of(*id).is_some())
        };
        match event {
            Event::Scale(count) => {
                *replicas = count;
                self.change(SETTINGS, &spec(count, image, "stop-first"));
            }
            Event::Image(which, starts_first) => {
                *image = IMAGES[which];
                let order = if starts_first {
                    "start-first"
                } else {
                    "stop-first"
                };
                self.change(TASKS, &spec(*replicas, image, order));
            }
            Event::Down(node) => self.is_up(node, false),
            Event::Up(node) => self.is_up(node, true),
            Event::Availability(number, drain) => self.apply(Command::UpdateNode {
                node: node(number),
                name: None,
                address: None,
                availability: Some(match drain {
                    true => Availability::Drain,
                    false => Availability::Active,
                }),
                labels: None,
                with_volumes: false,
            }),
            Event::Kill(at) => {
                if let Some(id) = nth(self, at) {
                    let request = self.cluster.placement_of(id).expect("exists").request;
                    self.lists(request, "exited", "Exited (137) 1 second ago");
                }
            }
            Event::Removed(at) => {
                if let Some(id) = nth(self, at) {
                    let request = self.cluster.placement_of(id).expect("exists").request;
                    self.inventory.remove(&id);
                    self.apply(Command::Remove { request });
                }
            }
            Event::Pass(seconds) => self.pass(seconds),
        }
        self.settle();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// After any sequence of events the service converges, and no slot ever has three running tasks.
    #[test]
    fn service_always_converges(events in prop::collection::vec(any_event(), 1..12)) {
        let mut world = World::new(3);
        let mut replicas = 2;
        let mut image = "it";
        world.create("2 it");
        for event in events {
            world.happens(event, &mut replicas, &mut image);
        }
        prop_assert!(world.most_at_once <= 2);
        for number in 1..=3 {
            let event = Event::Availability(number, false);
            world.happens(event, &mut replicas, &mut image);
            world.happens(Event::Up(number), &mut replicas, &mut image);
        }
        // A failed update stays as it is until a user changes the service.
        world.change(TASKS, &format!("{replicas} last"));
        world.pass(200);
        let expected = vec!["last"; usize::try_from(replicas).expect("a small number")];
        prop_assert_eq!(world.images(), expected.join(" "));
        let running = world.inventory.containers().filter(|one| one.state.is_up()).count();
        prop_assert_eq!(running as u64, replicas);
    }
}
