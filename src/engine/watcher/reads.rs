//! Starts reads of an engine's objects, and handles their results.
//!
//! **Invariant**: a result is shown only if no newer read of the same object was begun.

use std::sync::Arc;
use std::time::Duration;

use flotilla_model::ContainerId;
use flotilla_model::inventory::{Container, Details, Since};
use flotilla_runtime::clock;
use tokio::sync::OwnedSemaphorePermit;

use super::{IMAGES, Landed, Object, Watcher};
use crate::error::Error;
use crate::image_reads::read_images;
use crate::reads::{Inspected, inspect, read_container, read_list};
use crate::refresh_queue::{Read, Step};

/// Inspects under way on this engine, to fill in what list items lack.
const INSPECTS_AT_ONCE: usize = 2;
/// Pause before a failed read is tried again.
const READ_AGAIN: Duration = Duration::from_secs(1);

impl Watcher {
    pub(super) fn launch(&mut self, object: Object, read: Read) {
        let host = Arc::clone(&self.host);
        self.flights.push(match object {
            Object::Container(id) => {
                Box::pin(
                    async move { Landed::Container(id, read, read_container(&host, id).await) },
                )
            }
            IMAGES => {
                let newest = self.recent.newest().unwrap_or_default();
                let task = self.images_due.take(self.recent.iter(), newest);
                Box::pin(async move { Landed::Images(read, read_images(&host, task).await) })
            }
            Object::List(kind) => {
                Box::pin(async move { Landed::List(kind, read, read_list(&host, kind).await) })
            }
        });
    }

    pub(super) fn launch_inspects(&mut self) {
        // While other engines are waiting for their turns, a second inspect would only cost a connection more.
        let at_once = match self.inspect_turns.available_permits() {
            0 => 1,
            _ => INSPECTS_AT_ONCE,
        };
        while self.inspecting < at_once && !self.inspects.is_empty() {
            self.launch_inspect(None);
        }
    }

    /// Begins the next inspect, if there is one. An engine keeps its turn until all its containers are inspected. So after a
    /// start the first nodes take work at once, rather than all of them at the very end.
    fn launch_inspect(&mut self, turn: Option<OwnedSemaphorePermit>) {
        let Some(id) = self.inspects.pop_front() else {
            return;
        };
        self.inspecting += 1;
        let (host, turns) = (Arc::clone(&self.host), Arc::clone(&self.inspect_turns));
        self.flights.push(Box::pin(async move {
            let turn = match turn {
                // The semaphore is never closed.
                None => turns.acquire_owned().await.ok(),
                kept => kept,
            };
            Landed::Inspected(id, inspect(&host, id).await, turn)
        }));
    }

    pub(super) fn land(&mut self, landed: Landed) {
        match landed {
            Landed::Container(id, read, result) => {
                let object = Object::Container(id);
                if !self.rereads.is_current(&object, read) {
                    return;
                }
                match result {
                    Ok(Some(container)) => self.show(*container),
                    Ok(None) => return self.gone(id),
                    Err(error) if error.is_transient() => return self.read_later(object, &error),
                    Err(error) => self.cannot_read(object, &error),
                }
                self.served(object);
            }
            Landed::List(kind, read, result) => {
                let object = Object::List(kind);
                if !self.rereads.is_current(&object, read) {
                    return;
                }
                match result {
                    Ok(()) => {}
                    Err(error) if error.is_transient() => return self.read_later(object, &error),
                    Err(error) => self.cannot_read(object, &error),
                }
                self.served(object);
            }
            Landed::Images(read, result) => {
                if !self.rereads.is_current(&IMAGES, read) {
                    return;
                }
                match result {
                    Ok(ahead) => self.images_due.read(ahead, &self.recent.iter().collect()),
                    Err(error) => {
                        self.images_due.lose_track();
                        if error.is_transient() {
                            return self.read_later(IMAGES, &error);
                        }
                        self.cannot_read(IMAGES, &error);
                    }
                }
                self.served(IMAGES);
            }
            Landed::All(Ok(listed)) => self.compare(&listed),
            // The next look comes soon enough.
            Landed::All(Err(error)) => {
                tracing::debug!(%error, "the containers could not be listed again");
            }
            Landed::Inspected(id, result, turn) => {
                self.inspecting -= 1;
                match result {
                    Ok(inspected) => {
                        self.fill_in(id, &inspected);
                        self.launch_inspect(turn);
                    }
                    Err(error) => {
                        let object = Object::Container(id);
                        self.cannot_read(object, &error);
                        if error.is_transient() {
                            self.rereads.again_at(&object, clock::deadline(READ_AGAIN));
                        }
                    }
                }
                self.note_usage_known();
            }
        }
    }

    /// Schedules a failed read again, since no other event may ever show that the lists are outdated. Its waiters wait on
    /// until the object can be read, the stream breaks, or the node is lost.
    fn read_later(&mut self, object: Object, error: &Error) {
        self.cannot_read(object, error);
        self.rereads.failed(&object, clock::deadline(READ_AGAIN));
    }

    fn cannot_read(&self, object: Object, error: &Error) {
        tracing::debug!(%error, ?object, "an object could not be read");
    }

    fn served(&mut self, object: Object) {
        let (waiters, step) = self.rereads.finished(&object);
        drop(waiters);
        self.take(object, step);
    }

    pub(super) fn take(&mut self, object: Object, step: Step) {
        if let Step::Start(read) = step {
            self.launch(object, read);
        }
    }

    fn show(&mut self, mut container: Container) {
        let id = container.id;
        self.remember(&mut container, true);
        let unclear = container.details.is_none()
            || (container.state.is_up() && container.since.started.is_none());
        if unclear && !self.inspects.contains(&id) {
            self.inspects.push_back(id);
        }
        if self.is_renamed(&container) {
            let linked = self.linked_by(id);
            self.reread_linked(linked, None);
        }
        self.inventory.put(container);
    }

    fn is_renamed(&self, container: &Container) -> bool {
        let before = self.inventory.get(&container.id);
        before.is_some_and(|before| before.names != container.names)
    }

    /// Adds facts to a list item that it lacks, from events or from the inventory. `continuous` means that no event was
    /// missed since the inventory was updated.
    pub(super) fn remember(&mut self, container: &mut Container, continuous: bool) {
        let told = self.told.remove(&container.id).unwrap_or_default();
        let before = self.inventory.get(&container.id);
        let before = before.as_deref();
        // A list item has only the second of the creation. The create event comes a little later, maybe in the next
        // second.
        let second = container.created_nanos - container.created_nanos.rem_euclid(1_000_000_000);
        let within = second..=second + 999_999_999;
        let told_created = told
            .created
            .map(|at| at.clamp(*within.start(), *within.end()));
        let known = before
            .map(|before| before.created_nanos)
            .filter(|at| within.contains(at));
        // The list may arrive before the event. If no events were missed, a container seen for the first time was created
        // just now.
        let just_now = || i64::try_from(clock::now().as_nanosecond()).unwrap_or(i64::MAX);
        let first_seen = (continuous && before.is_none())
            .then(|| just_now().saturating_add(self.clock_ahead_nanos))
            .map(|at| at.clamp(*within.start(), *within.end()));
        container.created_nanos = known
            .or(told_created)
            .or(first_seen)
            .unwrap_or(container.created_nanos);
        let was = before
            .filter(|_| continuous)
            .map(|b| b.since)
            .unwrap_or_default();
        container.since = Since {
            started: told.since.started.or(was.started),
            finished: told.since.finished.or(was.finished),
        };
        container.details = told.details.or(before.and_then(|b| b.details.clone()));
    }

    fn fill_in(&mut self, id: ContainerId, inspected: &Inspected) {
        let Some(before) = self.inventory.get(&id) else {
            return;
        };
        let mut container = Container::clone(&before);
        container.details = Some(Details {
            claim: inspected.claim,
            generic: inspected.generic.clone(),
            exposed: inspected.exposed.clone(),
            needs: inspected.needs.clone(),
            dns: inspected.dns.clone(),
            stop_timeout: inspected.stop_timeout,
            auto_remove: inspected.auto_remove,
            outdated: false,
        });
        container.since = Since {
            // The newer time counts, since an event may have arrived before the inspect.
            started: inspected.started.max(container.since.started),
            finished: inspected.finished.max(container.since.finished),
        };
        container.created_nanos = inspected.created.unwrap_or(container.created_nanos);
        let is_behind = container.state.as_str() != inspected.state;
        self.inventory.put(container);
        if is_behind {
            self.changed(Object::Container(id), "inspect");
        }
        let unaware = self.unaware_of(&inspected.links);
        self.reread_linked(unaware, None);
    }

    pub(super) fn note_usage_known(&mut self) {
        if self.inspects.is_empty() && self.inspecting == 0 {
            self.host.show_usage_known();
        }
    }

    pub(super) fn gone(&mut self, id: ContainerId) {
        let linked = self.linked_by(id);
        if !linked.is_empty() && self.rereads.is_held(&Object::Container(id)) {
            self.parted.insert(id, linked);
        } else {
            self.reread_linked(linked, None);
        }
        self.forget(id);
    }

    /// Removes a container from the lists. The result of a read under way will be ignored, since ids are never reused.
    pub(super) fn forget(&mut self, id: ContainerId) {
        self.told.remove(&id);
        drop(self.rereads.gone(&Object::Container(id)));
        self.inventory.remove(&id);
    }
}
