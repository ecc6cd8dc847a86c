//! Decides which of a node's images are read again.
//!
//! **Invariant**: no image is left out that an event or one of the manager's changes named.

use std::collections::{BTreeMap, BTreeSet};

use api_compat::event::Event;
use flotilla_model::inventory::{FoundImages, Images};

/// Events of one engine may be out of order by less than this.
const OUT_OF_ORDER_NANOS: i64 = 1_000_000_000;

/// An event's identity: its time and its content.
pub(super) type Key = (i64, String);

/// The images of a node that are to be read again.
#[derive(Debug, Default)]
pub(super) struct Due {
    /// The images that events named.
    told: BTreeMap<Key, Touched>,
    /// The images that the manager's own changes touched, by name or id.
    changed: BTreeSet<String>,
    /// True if a caller waits that may know of more changes than the events so far.
    catch_up: bool,
    /// True if nobody knows which images have changed.
    all: bool,
    /// Events whose images were read before the stream delivered them.
    read_ahead: BTreeSet<Key>,
}

/// An image as an event names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Touched {
    pub(super) id: Option<String>,
    pub(super) name: Option<String>,
    /// True for a pull. The image that had the name before loses it, but only a moment later.
    pub(super) is_pulled: bool,
}

/// One read of images.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) touched: Vec<Touched>,
    /// Events to ask the engine for, because the stream may not have delivered them: those since this time, except the
    /// given ones.
    pub(super) missed: Option<(i64, BTreeSet<Key>)>,
    pub(super) all: bool,
}

impl Due {
    /// Takes an event from the stream. Returns false if the image was read since the event.
    pub(super) fn told(&mut self, key: Key, event: &Event<'_>) -> bool {
        let is_news = !self.read_ahead.remove(&key);
        if is_news {
            self.told.insert(key, Touched::by(event));
        }
        is_news
    }

    /// Notes the images that one of the manager's changes touched.
    pub(super) fn changed(&mut self, images: Vec<String>) {
        self.changed.extend(images);
    }

    /// Notes that a caller waits for everything up to now.
    pub(super) fn catch_up(&mut self) {
        self.catch_up = true;
    }

    /// Takes the images to read now. `heard` are the stream's last events, and `newest` is the time of the last one.
    pub(super) fn take<'a>(&mut self, heard: impl Iterator<Item = &'a Key>, newest: i64) -> Task {
        let told = std::mem::take(&mut self.told).into_values();
        let changed = std::mem::take(&mut self.changed).into_iter();
        let missed = std::mem::take(&mut self.catch_up).then(|| {
            let heard = heard.filter(|(_, words)| words.starts_with("image "));
            (
                newest.saturating_sub(OUT_OF_ORDER_NANOS),
                heard.cloned().collect(),
            )
        });
        Task {
            touched: told.chain(changed.map(Touched::reference)).collect(),
            missed,
            all: std::mem::take(&mut self.all),
        }
    }

    /// Notes a finished read that also covered the events in `ahead`. `heard` are the stream's events since then.
    pub(super) fn read(&mut self, ahead: Vec<Key>, heard: &BTreeSet<&Key>) {
        for key in ahead {
            self.told.remove(&key);
            if !heard.contains(&key) {
                self.read_ahead.insert(key);
            }
        }
    }

    /// Has the next read cover all images, since nobody knows which have changed.
    pub(super) fn lose_track(&mut self) {
        self.all = true;
    }
}

impl Touched {
    /// The image of an event.
    pub(super) fn by(event: &Event<'_>) -> Self {
        // A pull names the image in the place of the id. An image removed without a name has its id there.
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
pub(super) fn key(event: &Event<'_>) -> Key {
    let words = format!("{} {} {}", event.kind, event.action, event.actor);
    (event.time_nanos, words)
}

/// The names that are looked up once the images with an id are found: those that may have moved, and those that a pull
/// gave. Most names belong to images that were just inspected.
pub(super) fn names_left(
    touched: Vec<Touched>,
    images: &Images,
    found: &FoundImages,
) -> (BTreeSet<String>, BTreeSet<String>) {
    let (mut names, mut pulled) = (BTreeSet::new(), BTreeSet::new());
    for image in touched {
        let Some(name) = image.name else { continue };
        let is_known = match images.named(&name) {
            Some(holder) => found.there.contains(&holder.id),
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

    /// Reads `tag sha256:a web:1`: an action, the image and its name.
    fn event<T>(text: &str, second: i64, with: impl FnOnce(Key, &Event<'_>) -> T) -> T {
        let mut words = text.split(' ');
        let mut word = || words.next().unwrap_or_default();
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
            let touched = event(text, 1, |_, event| Touched::by(event));
            let words = [touched.id, touched.name].map(Option::unwrap_or_default);
            assert_eq!(words, expected, "{text}");
        };
        check("tag sha256:a web:1", ["sha256:a", "web:1"]);
        check("untag sha256:a sha256:a", ["sha256:a", ""]);
        check("delete sha256:a x", ["sha256:a", ""]);
        check("pull web:1 web", ["", "web:1"]);
    }

    #[test]
    fn what_was_read_ahead_is_not_read_again() {
        let mut due = Due::default();
        let told = |due: &mut Due, text| event(text, 5, |key, event| due.told(key, event));
        assert!(told(&mut due, "tag sha256:a web:1"));
        due.changed(vec!["db:1".to_owned()]);
        due.catch_up();
        let heard = [(5_000_000_000, "image tag sha256:a".to_owned())];
        let task = due.take(heard.iter(), 5_000_000_000);
        assert_eq!(task.touched.len(), 2);
        let (since, but) = task.missed.expect("somebody waits");
        assert_eq!((since, but.len()), (4_000_000_000, 1));
        // The read covered a later event, which the stream delivers now.
        let ahead = event("tag sha256:b db:2", 5, |key, _| key);
        due.read(vec![ahead], &heard.iter().collect());
        assert!(!told(&mut due, "tag sha256:b db:2"));
        assert!(due.take(heard.iter(), 0).touched.is_empty());
        due.lose_track();
        assert!(due.take(heard.iter(), 0).all);
    }
}
