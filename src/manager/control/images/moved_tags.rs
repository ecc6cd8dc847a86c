//! Removes a moved tag from its former image, on all nodes that still have it there. The former image then looks as
//! on a single engine: it has no name, a prune removes it, and no build uses it as a base.
//!
//! No engine can remove the last name of an image and keep the image. So the tag first goes to an empty image, which is
//! then removed by its ID. The empty image has a label, by which lists of images leave it out (`inventory::Images`).
//!
//! | step | after a crash |
//! | --- | --- |
//! | commit the tag's new image | nodes keep the tag on the former image, until a container there needs it |
//! | point the tag at an empty image | nobody sees the empty image, so the tag seems to be gone there |
//! | remove the empty image | nothing else was reserved |
//!
//! **Invariant**: an image loses a tag only if the cluster itself had pointed the tag at it, and has moved the tag
//! since. Images that a user has just built, and images that differ between nodes, stay untouched. So does a tag that
//! a create on the node is using.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api_compat::extensions::labels;
use api_compat::images::reference::ImageRef;
use api_compat::json::view::View;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use bytes::Bytes;
use flotilla_engine::{Error as EngineError, Host, ListKind};
use flotilla_model::inventory::tag_name;
use flotilla_model::{Caller, NodeId, Tag};
use flotilla_planner::reconcile::StaleTag;
use flotilla_runtime::KeyedLock;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;

use super::Images;
use crate::Error;
use crate::job_error::{JobError, log_if_failed};
use crate::leader::in_progress::{InProgress, Mark};
use crate::leader::term::Term;

/// Timeout for creating and removing an empty image.
const TIMEOUT: Duration = Duration::from_secs(30);
/// An empty tar archive.
const EMPTY_TAR: Bytes = Bytes::from_static(&[0; 1024]);

/// Locks for moving tags, one per node.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    pub(super) nodes: KeyedLock<NodeId>,
    /// The tags that running creates use.
    pinned: InProgress<(NodeId, String)>,
    /// The tags that clients are moving, each with the flag that its [`TagMove`]s share.
    moving: Mutex<BTreeMap<String, Weak<AtomicBool>>>,
}

/// A client's move of a tag that is in progress.
#[derive(Debug)]
pub struct TagMove {
    /// The tag's record before the move.
    pub before: Option<Arc<Tag>>,
    /// Set once two moves of the tag have overlapped.
    is_contended: Arc<AtomicBool>,
}

/// The next step for a stale tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Forget it: the node's tag points at another image now.
    Forget,
    /// Keep it for now and check again later.
    Keep,
    Untag,
}

/// Decides the next step. `local` is the image that has the tag on the node, and `resolved` has the IDs of the cluster's
/// image.
fn step(former: &str, local: Option<&str>, resolved: &[String], is_pinned: bool) -> Step {
    if local != Some(former) {
        return Step::Forget;
    }
    // No ready node has the new image, or the tag has moved back to the former one.
    let is_current = resolved.is_empty() || resolved.iter().any(|id| id == former);
    if is_current || is_pinned {
        Step::Keep
    } else {
        Step::Untag
    }
}

impl Images {
    /// Marks `image` as used by a create on a node, until the result is dropped.
    pub(crate) fn pin_tag(&self, node: NodeId, image: &str) -> Option<Mark<(NodeId, String)>> {
        tag_name(image).map(|tag| self.tag_locks.pinned.mark((node, tag)))
    }

    /// Begins the move of a tag that may have to be undone.
    pub fn begin_tag_move(&self, tag: &str) -> TagMove {
        let mut moving = self.tag_locks.moving.lock();
        moving.retain(|_, flag| flag.strong_count() > 0);
        let shared = moving.entry(tag_name(tag).unwrap_or_default()).or_default();
        let other = shared.upgrade();
        let other = other.inspect(|flag| flag.store(true, Ordering::Relaxed));
        let is_contended = other.unwrap_or_default();
        *shared = Arc::downgrade(&is_contended);
        TagMove {
            before: self.tag_before(tag),
            is_contended,
        }
    }

    /// Undoes the move of a tag to `image` after a failure, unless that could undo another request's move too.
    pub async fn undo_tag_move(
        &self,
        tag: &str,
        image: &str,
        moved: TagMove,
        caller: &Caller,
    ) -> Result<(), Error> {
        let now = self.tag_before(tag);
        let is_unchanged = now.is_some_and(|now| now.ids().any(|id| id == image));
        if !is_unchanged || moved.is_contended.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.restore_tag(tag, moved.before, caller).await
    }

    /// [`Self::point_tag`] at the image that an engine now has under the tag. Removes the tag from its former image
    /// on all nodes.
    pub async fn move_tag(&self, tag: &str, image: &str, caller: &Caller) -> Result<(), Error> {
        let before = self.tag_before(tag);
        self.point_tag(tag, image, caller).await?;
        self.untag_former(tag, before).await;
        Ok(())
    }

    /// Removes a moved tag from its former image on all nodes. Nodes that are down follow once they are back.
    pub fn untag_former<'a>(&'a self, tag: &'a str, before: Option<Arc<Tag>>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (Some(tag), Some(before)) = (tag_name(tag), before) else {
                return;
            };
            if self.core.fleet.only().is_some() {
                return;
            }
            let hosts = self.core.fleet.hosts();
            let ids = self.core.view(|view| view.image_ids_of(before.ids()));
            let before: BTreeSet<_> = before.ids().flat_map(|id| ids.all(id)).collect();
            let mut having = Vec::new();
            for (node, host) in hosts.iter() {
                let images = host.images();
                let local = images.named(&tag).map(|image| &image.id);
                if let Some(former) = local.filter(|local| before.contains(local.as_str())) {
                    let node = *node;
                    let tag = tag.clone();
                    let former = former.clone();
                    having.push((host, StaleTag { node, tag, former }));
                }
            }
            {
                let term = self.core.term();
                let mut stale = term.images.stale_tags.lock();
                stale.retain(|stale| hosts.contains_key(&stale.node));
                stale.extend(having.iter().map(|(_, stale)| stale.clone()));
            }
            join_all(having.iter().map(|(host, _)| self.untag_moved(host))).await;
        })
    }

    /// Removes the stale tags of a node.
    pub fn untag_moved<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let term = self.core.term();
            let all = term.images.stale_tags.lock().clone();
            let here = all.iter().filter(|stale| stale.node == host.info.id);
            for stale in here.filter(|_| host.is_up()) {
                let result = self.untag(&term, host, stale).await;
                log_if_failed(host, &stale.tag, &result);
            }
        })
    }

    /// Removes a stale tag from its former image, unless a create is using it.
    pub(crate) async fn untag(
        &self,
        term: &Term,
        host: &Host,
        stale: &StaleTag,
    ) -> Result<(), JobError> {
        let _guard = self.tag_locks.nodes.lock(host.info.id).await;
        host.reread(ListKind::Images).await;
        self.remove_stale_tag(stale, host).await?;
        term.images.stale_tags.lock().remove(stale);
        Ok(())
    }

    async fn remove_stale_tag(&self, stale: &StaleTag, host: &Host) -> Result<(), JobError> {
        let StaleTag { node, tag, former } = stale;
        let local = host.images().named(tag).map(|image| image.id.clone());
        // The order matters: the tag's image is read before the running creates. A create that starts later uses the
        // tag's new image.
        let resolved = self.find(tag);
        let resolved = resolved.as_ref().map_or(&[][..], |image| &image.ids);
        let is_pinned = self.tag_locks.pinned.contains(&(*node, tag.clone()));
        match step(former, local.as_deref(), resolved, is_pinned) {
            Step::Forget => return Ok(()),
            Step::Keep => return Err(JobError::Pending("the tag is in use")),
            Step::Untag => {}
        }
        let change = host.change_images().await;
        let untagged = host.within(TIMEOUT, untag(host, tag)).await;
        change.finish(vec![former.clone()], "delete").await;
        untagged?;
        tracing::info!(node = %host.info.name, tag, image = former, "removed a stale tag");
        // The tag has moved back in the meantime, and its engine had done so before the tag was removed here.
        let cluster = self.core.cluster();
        let tag_now = cluster.tag(tag);
        if tag_now.is_some_and(|now| now.ids().any(|id| id == former)) {
            self.core
                .log_failure(self.tag_locked(host, former, tag).await);
        }
        Ok(())
    }
}

/// Removes a tag from its image. The image stays.
async fn untag(host: &Host, tag: &str) -> Result<(), EngineError> {
    let id = import_empty_image(host, ImageRef::parse(tag).ok()).await?;
    // The removal is by ID. If a user has moved the tag in the meantime, it stays.
    host.remove_image(&id).await
}

/// Imports an empty image that is hidden from lists, and returns its ID.
pub(crate) async fn import_empty_image(
    host: &Host,
    name: Option<ImageRef>,
) -> Result<String, EngineError> {
    let mut query = Query::default();
    query.set("fromSrc", "-");
    if let Some(name) = name {
        query.set("repo", &name.familiar_name());
        query.set("tag", name.tag.as_deref().unwrap_or("latest"));
    }
    query.set("changes", &format!("LABEL {}=1", labels::PLACEHOLDER_IMAGE));
    let target = format!("{}?{}", Operation::ImageCreate.target(&[]), query.encode());
    let progress = host.import_image(target, EMPTY_TAR).await?;
    imported_id(&progress).ok_or_else(|| {
        host.client
            .invalid_response(String::from_utf8_lossy(&progress))
    })
}

/// Returns the ID at the end of an engine's response to an import.
fn imported_id(output: &[u8]) -> Option<String> {
    let lines = output.rsplit(|byte| *byte == b'\n');
    let mut ids = lines.filter_map(|line| {
        let view = View::parse(line.trim_ascii()).ok()?;
        let status = view.text_of("status").into_owned();
        status.starts_with("sha256:").then_some(status)
    });
    ids.next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outdated_images_are_untagged() {
        let check = |local: &str, resolved: &str, is_pinned: bool, wanted: Step| {
            let local = Some(local).filter(|local| !local.is_empty());
            let resolved: Vec<_> = resolved.split_whitespace().map(str::to_owned).collect();
            let step = step("old", local, &resolved, is_pinned);
            assert_eq!(step, wanted, "{local:?} {resolved:?} {is_pinned}");
        };
        check("old", "new", false, Step::Untag);
        check("old", "new twin", false, Step::Untag);
        // A create on the node is using the tag.
        check("old", "new", true, Step::Keep);
        // The tag has moved back, or no ready node has the new image.
        check("old", "old", false, Step::Keep);
        check("old", "shown old", false, Step::Keep);
        check("old", "", false, Step::Keep);
        // The node has the new image, one that a user has just built, or none.
        check("new", "new", false, Step::Forget);
        check("just-made", "new", false, Step::Forget);
        check("", "new", false, Step::Forget);
    }

    #[test]
    fn parses_imported_image_id() {
        let check = |output: &str, wanted: Option<&str>| {
            assert_eq!(
                imported_id(output.as_bytes()).as_deref(),
                wanted,
                "{output}"
            );
        };
        check(
            "{\"status\":\"Importing\"}\r\n{\"status\":\"sha256:ab\"}\r\n",
            Some("sha256:ab"),
        );
        check(
            "{\"errorDetail\":{\"message\":\"no\"},\"error\":\"no\"}\r\n",
            None,
        );
        check("", None);
    }
}
