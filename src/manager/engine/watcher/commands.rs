//! Handles the manager's own changes: holds refreshes until a change completes, then reads its result.
//!
//! **Invariant**: every waiter is woken, by a read that started after its change or by the next sync.

use std::sync::Arc;

use flotilla_runtime::clock;

use super::{CreateHold, IMAGES, Object, Watcher};
use crate::host::Command;

impl Watcher {
    pub(super) fn handle_command(&mut self, command: Command) {
        match command {
            Command::Hold(id) => self.refreshes.hold(&Object::Container(id)),
            Command::Finish {
                container,
                last,
                done,
            } => {
                let done = Arc::new(done);
                // The event may be lost, and list items do not show resources.
                if last == Some("update") {
                    self.invalidate_details(container);
                }
                // The linked containers are found by the old name if the container was renamed.
                let is_renamed =
                    last == Some("rename") || self.pending_unlinks.contains_key(&container);
                let linked = is_renamed.then(|| self.linked_by(container));
                self.refresh_linked(linked.unwrap_or_default(), Some(&done));
                let object = Object::Container(container);
                let step = self
                    .refreshes
                    .finish(&object, last, Some(done), clock::instant());
                self.run_step(object, step);
            }
            Command::Abandon(id) => {
                let pending_unlinks = self.pending_unlinks.remove(&id).unwrap_or_default();
                self.refresh_linked(pending_unlinks, None);
                let step = self.refreshes.abandon(&Object::Container(id));
                self.run_step(Object::Container(id), step);
            }
            Command::HoldCreate(request) => {
                self.creates.insert(request, CreateHold::default());
            }
            Command::FinishCreate {
                request,
                container,
                details,
                linked,
                done,
            } => {
                self.event_facts.entry(container).or_default().details = Some(*details);
                let done = Arc::new(done);
                let linked = self.resolve_on_node(&linked);
                self.refresh_linked(linked, Some(&done));
                let object = Object::Container(container);
                let held = self
                    .creates
                    .remove(&request)
                    .is_some_and(|hold| hold.container.is_some());
                if !held {
                    self.refreshes.hold(&object);
                }
                let step =
                    self.refreshes
                        .finish(&object, Some("create"), Some(done), clock::instant());
                self.run_step(object, step);
            }
            Command::AbandonCreate(request) => {
                if let Some(id) = self
                    .creates
                    .remove(&request)
                    .and_then(|hold| hold.container)
                {
                    let step = self.refreshes.abandon(&Object::Container(id));
                    self.run_step(Object::Container(id), step);
                }
            }
            Command::Removed { container, done } => {
                let linked = self.linked_by(container);
                self.forget(container);
                self.refresh_linked(linked, Some(&Arc::new(done)));
            }
            Command::Shared(read) => self.accept_shared(&read),
            Command::HoldImages => self.refreshes.hold(&IMAGES),
            Command::FinishImages {
                touched,
                last,
                done,
            } => {
                self.stale_images.changed(touched);
                let done = Some(Arc::new(done));
                let step = self
                    .refreshes
                    .finish(&IMAGES, Some(last), done, clock::instant());
                self.run_step(IMAGES, step);
            }
            Command::AbandonImages => {
                let step = self.refreshes.abandon(&IMAGES);
                self.run_step(IMAGES, step);
            }
            Command::Refresh { kind, done } => {
                let object = Object::List(kind);
                if object == IMAGES {
                    self.stale_images.catch_up();
                }
                self.refreshes.hold(&object);
                let done = Some(Arc::new(done));
                let step = self.refreshes.finish(&object, None, done, clock::instant());
                self.run_step(object, step);
            }
        }
    }

    /// Handles a command while the event stream is down. Reads are left to the sync of the next session.
    pub(super) fn handle_command_offline(&mut self, command: Command) {
        match command {
            Command::Removed { container, .. } => {
                self.inventory.remove(&container);
            }
            Command::FinishCreate {
                container,
                details,
                done,
                ..
            } => {
                self.event_facts.entry(container).or_default().details = Some(*details);
                self.sync_waiters.push(Arc::new(done));
            }
            Command::Finish { last, done, .. } => {
                // The update's event may have been lost before the stream broke.
                self.has_discarded_facts |= last == Some("update");
                self.sync_waiters.push(Arc::new(done));
            }
            Command::FinishImages { done, .. } | Command::Refresh { done, .. } => {
                self.sync_waiters.push(Arc::new(done));
            }
            Command::Hold(_)
            | Command::Shared(_)
            | Command::HoldImages
            | Command::AbandonImages
            | Command::Abandon(_)
            | Command::HoldCreate(_)
            | Command::AbandonCreate(_) => {}
        }
    }
}
