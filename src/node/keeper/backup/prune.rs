//! Deletes the data that no snapshot needs. It is only marked at first, and deleted by a later prune.
//!
//! The leader runs no backup beside a prune, but a node that it cannot reach may still be running either. So each of the
//! two finally looks for traces of the other, and then [recovers](recover) the marked data that is needed after all.

use rustic_core::jiff::Span;
use rustic_core::{LimitOption, PruneOptions};

use super::error::{Cause, Result};
use super::repository::{Access, Repository};
use super::{empty_tree, integrity};

/// Recent data may belong to a backup that the leader does not know about.
const RECENT_HOURS: i64 = 24;
/// Longer than any repository has existed.
const FOR_EVER_DAYS: i64 = 36_500;

/// Prunes a repository. Without `may_rewrite`, only packs that are wholly unused go, which needs no free space.
pub(super) fn run(access: &Access<'_>, may_rewrite: bool) -> Result<()> {
    // Backups report the loss. The data of incomplete and damaged snapshots may still be wanted.
    if integrity::is_marked(access)? || !access.step(|it| it.damaged_snapshots())?.is_empty() {
        return Ok(());
    }
    empty_tree::before_prune(access)?;
    let before = access.storage.list("snapshots")?;
    access.step(|it| it.prune(may_rewrite, Span::new().hours(RECENT_HOURS)))?;
    let after = access.storage.list("snapshots")?;
    match after.iter().all(|it| before.contains(it)) {
        true => Ok(()),
        false => recover(access),
    }
}

/// Runs a backup. A prune has run meanwhile if it has replaced any file of the index.
pub(super) fn guard<T>(access: &Access<'_>, backup: impl FnOnce() -> Result<T>) -> Result<T> {
    let before = access.storage.list("index")?;
    let result = backup()?;
    let mut after = access.storage.list("index")?;
    after.sort_unstable();
    if before.iter().any(|it| after.binary_search(it).is_err()) {
        recover(access)?;
    }
    Ok(result)
}

/// Removes the marks from the packs that a snapshot needs. Does nothing if any needed data is really lost.
pub(super) fn recover(access: &Access<'_>) -> Result<()> {
    let for_ever = Span::new().days(FOR_EVER_DAYS);
    let mut options = PruneOptions::default()
        .keep_pack(for_ever)
        .keep_delete(for_ever);
    options.max_repack = LimitOption::Percentage(0);
    access.step(|repository| {
        let Repository { inner, backend, .. } = &repository;
        match inner.prune_plan(&options) {
            Ok(plan) if plan.stats.packs_to_delete.recover > 0 => inner
                .prune(&options, plan)
                .map_err(|it| backend.explain(it)),
            _ => match backend.failure() {
                Some(failure) if failure.cause != Cause::LostData => Err(failure.into()),
                _ => Ok(()),
            },
        }
    })
}

impl Repository {
    /// Prunes all packs but the `recent` ones.
    pub(super) fn prune(&self, may_rewrite: bool, recent: Span) -> Result<()> {
        let mut options = PruneOptions::default().keep_pack(recent);
        if !may_rewrite {
            options.max_repack = LimitOption::Percentage(0);
        }
        let plan = self.inner.prune_plan(&options);
        let pruned = plan.and_then(|plan| self.inner.prune(&options, plan));
        pruned.map_err(|it| self.backend.explain(it))
    }
}
