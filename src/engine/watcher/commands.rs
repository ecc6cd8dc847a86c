//! Handles the manager's own changes: holds re-reads until a change is done, then shows its result.
//!
//! **Invariant**: every waiter is told, by a read that began after its change or by the next sync.

use std::sync::Arc;

use flotilla_runtime::clock;

use super::{CreateHold, IMAGES, Object, Watcher};
use crate::host::Command;

impl Watcher {
    pub(super) fn obey(&mut self, command: Command) {
        match command {
            Command::Hold(id) => self.rereads.hold(&Object::Container(id)),
            Command::Settle {
                container,
                last,
                done,
            } => {
                let done = Arc::new(done);
                // The event may be lost, and list items do not show resources.
                if last == Some("update") {
                    self.outdate(container);
                }
                // The linked containers are found by the old name if the container was renamed.
                let is_renamed = last == Some("rename") || self.parted.contains_key(&container);
                let linked = is_renamed.then(|| self.linked_by(container));
                self.reread_linked(linked.unwrap_or_default(), Some(&done));
                let object = Object::Container(container);
                let step = self
                    .rereads
                    .finish(&object, last, Some(done), clock::instant());
                self.take(object, step);
            }
            Command::Abandon(id) => {
                let parted = self.parted.remove(&id).unwrap_or_default();
                self.reread_linked(parted, None);
                let step = self.rereads.abandon(&Object::Container(id));
                self.take(Object::Container(id), step);
            }
            Command::HoldCreate(request) => {
                self.creates.insert(request, CreateHold::default());
            }
            Command::SettleCreate {
                request,
                container,
                details,
                linked,
                done,
            } => {
                self.told.entry(container).or_default().details = Some(details);
                let done = Arc::new(done);
                let linked = self.named_here(&linked);
                self.reread_linked(linked, Some(&done));
                let object = Object::Container(container);
                let held = self
                    .creates
                    .remove(&request)
                    .is_some_and(|hold| hold.container.is_some());
                if !held {
                    self.rereads.hold(&object);
                }
                let step =
                    self.rereads
                        .finish(&object, Some("create"), Some(done), clock::instant());
                self.take(object, step);
            }
            Command::AbandonCreate(request) => {
                if let Some(id) = self
                    .creates
                    .remove(&request)
                    .and_then(|hold| hold.container)
                {
                    let step = self.rereads.abandon(&Object::Container(id));
                    self.take(Object::Container(id), step);
                }
            }
            Command::Removed { container, done } => {
                let linked = self.linked_by(container);
                self.forget(container);
                self.reread_linked(linked, Some(&Arc::new(done)));
            }
            Command::HoldImages => self.rereads.hold(&IMAGES),
            Command::SettleImages {
                touched,
                last,
                done,
            } => {
                self.images_due.changed(touched);
                let done = Some(Arc::new(done));
                let step = self
                    .rereads
                    .finish(&IMAGES, Some(last), done, clock::instant());
                self.take(IMAGES, step);
            }
            Command::AbandonImages => {
                let step = self.rereads.abandon(&IMAGES);
                self.take(IMAGES, step);
            }
            Command::Reread { kind, done } => {
                let object = Object::List(kind);
                if object == IMAGES {
                    self.images_due.catch_up();
                }
                self.rereads.hold(&object);
                let done = Some(Arc::new(done));
                let step = self.rereads.finish(&object, None, done, clock::instant());
                self.take(object, step);
            }
        }
    }

    /// Handles a command while there is no event stream. Nothing can be read then, and the sync at the next start shows
    /// everything.
    pub(super) fn obey_blind(&mut self, command: Command) {
        match command {
            Command::Removed { container, .. } => {
                self.inventory.remove(&container);
            }
            Command::SettleCreate {
                container,
                details,
                done,
                ..
            } => {
                self.told.entry(container).or_default().details = Some(details);
                self.blind.push(Arc::new(done));
            }
            Command::Settle { done, .. }
            | Command::SettleImages { done, .. }
            | Command::Reread { done, .. } => {
                self.blind.push(Arc::new(done));
            }
            Command::Hold(_)
            | Command::HoldImages
            | Command::AbandonImages
            | Command::Abandon(_)
            | Command::HoldCreate(_)
            | Command::AbandonCreate(_) => {}
        }
    }
}
