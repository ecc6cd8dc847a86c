//! Tracks which of a node's images need a refresh.
//!
//! **Invariant**: every image named by an event or changed by the manager is refreshed.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::system::event::Event;
use flotilla_model::inventory::{FoundImages, Images};

/// Events of one engine may be out of order by less than this.
const OUT_OF_ORDER_NANOS: i64 = 1_000_000_000;

/// An event's identity: its time and its content.
pub(super) type EventKey = (i64, String);

/// The images of a node that need a refresh.
#[derive(Debug, Default)]
pub(super) struct StaleImages {
    /// The images that events named.
    from_events: BTreeMap<EventKey, ImageRef>,
    /// The images that the manager's own changes touched, by name or ID.
    changed: BTreeSet<String>,
    /// True if a waiting caller may know of changes whose events have not arrived.
    catch_up: bool,
    /// True if a full refresh is needed.
    all: bool,
    /// Events whose images were read before the stream delivered them.
    read_ahead: BTreeSet<EventKey>,
}

/// A reference to a changed image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageRef {
    pub(super) id: Option<String>,
    pub(super) name: Option<String>,
    /// True for a pull. The previous image loses the name slightly later.
    pub(super) is_pulled: bool,
}

/// The work of one refresh.
#[derive(Debug)]
pub(super) struct ImageRead {
    pub(super) touched: Vec<ImageRef>,
    /// Events to fetch because the stream may lag: those since this time, except the given ones.
    pub(super) missed: Option<(i64, BTreeSet<EventKey>)>,
    pub(super) all: bool,
}

impl StaleImages {
    /// Records an event from the stream. Returns false if a read has already covered it.
    pub(super) fn add_event(&mut self, key: EventKey, event: &Event<'_>) -> bool {
        let has_changed = !self.read_ahead.remove(&key);
        if has_changed {
            self.from_events.insert(key, ImageRef::by(event));
        }
        has_changed
    }

    /// Records the images that the manager has changed.
    pub(super) fn changed(&mut self, images: Vec<String>) {
        self.changed.extend(images);
    }

    /// Makes the next read include events that the stream has not delivered yet.
    pub(super) fn catch_up(&mut self) {
        self.catch_up = true;
    }

    /// Takes the images to read now. `received` has the stream's recent events, and `newest` is the time of the last
    /// one.
    pub(super) fn take<'a>(
        &mut self,
        received: impl Iterator<Item = &'a EventKey>,
        newest: i64,
    ) -> ImageRead {
        let from_events = std::mem::take(&mut self.from_events).into_values();
        let changed = std::mem::take(&mut self.changed).into_iter();
        let missed = std::mem::take(&mut self.catch_up).then(|| {
            let received = received.filter(|(_, description)| description.starts_with("image "));
            (
                newest.saturating_sub(OUT_OF_ORDER_NANOS),
                received.cloned().collect(),
            )
        });
        ImageRead {
            touched: from_events
                .chain(changed.map(ImageRef::reference))
                .collect(),
            missed,
            all: std::mem::take(&mut self.all),
        }
    }

    /// Records a finished read that also covered the events in `ahead`. `received` has the stream's recent events.
    pub(super) fn read(&mut self, ahead: Vec<EventKey>, received: &BTreeSet<&EventKey>) {
        for key in ahead {
            self.from_events.remove(&key);
            if !received.contains(&key) {
                self.read_ahead.insert(key);
            }
        }
    }

    /// Makes the next read a full refresh.
    pub(super) fn invalidate_all(&mut self) {
        self.all = true;
    }
}

impl ImageRef {
    /// Returns the image of an event.
    pub(super) fn by(event: &Event<'_>) -> Self {
        // A pull event has the name in the ID field. An untag event of a nameless image has the ID in the name field.
        let name = match &*event.action {
            "pull" => Some(&*event.actor),
            "tag" | "untag" => event.attribute("name"),
            _ => None,
        };
        Self {
            id: Some(event.actor.to_string()).filter(|id| is_id(id)),
            name: name.filter(|name| !is_id(name)).map(str::to_owned),
            is_pulled: event.action == "pull",
        }
    }

    fn reference(reference: String) -> Self {
        let is_id = is_id(&reference);
        let reference = Some(reference);
        Self {
            id: reference.clone().filter(|_| is_id),
            name: reference.filter(|_| !is_id),
            is_pulled: false,
        }
    }
}

fn is_id(reference: &str) -> bool {
    reference.starts_with("sha256:")
}

/// Identifies an event.
pub(super) fn key(event: &Event<'_>) -> EventKey {
    let description = format!("{} {} {}", event.kind, event.action, event.actor);
    (event.time_nanos, description)
}

/// Returns the names that remain to be inspected after the IDs: those that may have moved, and those that were pulled.
/// Most names belong to images that were just inspected.
pub(super) fn unresolved_names(
    touched: Vec<ImageRef>,
    images: &Images,
    found: &FoundImages,
) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut names = BTreeSet::new();
    let mut pulled = BTreeSet::new();
    for image in touched {
        let Some(name) = image.name else { continue };
        let is_known = match images.named(&name) {
            Some(holder) => found.present.contains(&holder.id),
            None => image.id.is_some(),
        };
        match is_known {
            true => false,
            false if image.is_pulled => pulled.insert(name),
            false => names.insert(name),
        };
    }
    (names, pulled)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `tag sha256:a web:1`: an action, an image ID and a name.
    fn event<T>(text: &str, second: i64, with: impl FnOnce(EventKey, &Event<'_>) -> T) -> T {
        let mut description = text.split(' ');
        let mut word = || description.next().unwrap_or_default();
        let line = serde_json::json!({
            "Type": "image",
            "Action": word(),
            "Actor": { "ID": word(), "Attributes": { "name": word() } },
            "timeNano": second * 1_000_000_000,
        });
        let line = line.to_string();
        let event = Event::parse(line.as_bytes()).expect("an event");
        with(key(&event), &event)
    }

    #[test]
    fn an_event_names_its_image() {
        let check = |text: &str, expected: [&str; 2]| {
            let touched = event(text, 1, |_, event| ImageRef::by(event));
            let description = [touched.id, touched.name].map(Option::unwrap_or_default);
            assert_eq!(description, expected, "{text}");
        };
        check("tag sha256:a web:1", ["sha256:a", "web:1"]);
        check("untag sha256:a sha256:a", ["sha256:a", ""]);
        check("delete sha256:a x", ["sha256:a", ""]);
        check("pull web:1 web", ["", "web:1"]);
    }

    #[test]
    fn prefetched_events_cause_no_second_read() {
        let mut stale = StaleImages::default();
        let add_event = |stale: &mut StaleImages, text| {
            event(text, 5, |key, event| stale.add_event(key, event))
        };
        assert!(add_event(&mut stale, "tag sha256:a web:1"));
        stale.changed(vec!["db:1".to_owned()]);
        stale.catch_up();
        let received = [(5_000_000_000, "image tag sha256:a".to_owned())];
        let task = stale.take(received.iter(), 5_000_000_000);
        assert_eq!(task.touched.len(), 2);
        let (since, but) = task.missed.expect("a catch-up was requested");
        assert_eq!((since, but.len()), (4_000_000_000, 1));
        // The read covered a later event, which the stream delivers now.
        let ahead = event("tag sha256:b db:2", 5, |key, _| key);
        stale.read(vec![ahead], &received.iter().collect());
        assert!(!add_event(&mut stale, "tag sha256:b db:2"));
        assert!(stale.take(received.iter(), 0).touched.is_empty());
        stale.invalidate_all();
        assert!(stale.take(received.iter(), 0).all);
    }
}
