//! Gets the client's edits to data for a create or a restart, and fails the request if one conflicts.
//!
//! **Invariant**: every path of a container is checked before any of them is written.

use api_compat::extensions::labels;
use api_compat::extensions::local_edits::LocalEdits;
use flotilla_model::files::{FileMount, Need, Report, Storage, Version, Wanted};
use flotilla_model::inventory::Container;
use flotilla_model::{Placement, TeamName};
use flotilla_planner::files::edits::{self, PushMode};
use flotilla_planner::files::sources::{BindPlan, Facts};
use flotilla_planner::files::{copies, stored};
use futures_util::future::BoxFuture;

use super::Files;
use crate::Error;

impl Files {
    /// Completes a new container's mounts with the edits that its first start applies.
    pub(crate) async fn plan_edits(
        &self,
        plan: &mut BindPlan,
        facts: &Facts<'_>,
        report: &Report,
        handling: LocalEdits,
    ) -> Result<(), Error> {
        let team = facts.team.map(|team| &team.name);
        self.expect_edits(plan.mounts.iter().filter(|it| it.is_written), report, team)?;
        let mut missing = Vec::new();
        for mount in &mut plan.mounts {
            let reported = report
                .edits
                .as_ref()
                .and_then(|all| all.get(&mount.origin.source));
            let reported =
                reported.filter(|_| mount.is_written || facts.was_found_written(mount, report));
            if let Some(found) = reported {
                mount.is_written = true;
                mount.follows_edits = true;
                if !edits::are_pending(mount, found).map_err(Error::Rejected)? {
                    mount.unedited = found.version;
                    // With it, a rollback can restore these files.
                    mount.version = found
                        .version
                        .filter(|it| self.upload_for(team, it.id).is_ok());
                } else if !facts.client_has_files(&mount.origin.source) {
                    mount.unedited = found.version;
                } else if mount.version.is_none() {
                    missing.push(self.wanted(mount, team));
                }
            }
            // A container may write to unwritten data before this one starts.
            mount.pushes_edits =
                mount.version.is_some() && (mount.is_written || mount.storage == Storage::Data);
        }
        self.expect_uploads(missing, team)?;
        for mount in &plan.mounts {
            if let Some(version) = mount.version
                && mount.unedited.is_none()
                && (mount.is_written
                    || (handling == LocalEdits::Push
                        && mount.pushes_edits
                        && self.is_written(mount).await?))
            {
                let result = self
                    .push(&mount.volume, version.id, PushMode::DryRun)
                    .await?;
                match handling {
                    LocalEdits::Push => {
                        plan.warnings.extend(edits::conflict_warning(mount, result))
                    }
                    LocalEdits::Apply | LocalEdits::Ignore => {
                        edits::check_conflicts(mount, &result).map_err(Error::Rejected)?;
                    }
                }
            }
        }
        self.check_parts(&plan.mounts, facts, report).await
    }

    /// Applies the client's edits to the data of a container that it restarts.
    pub fn before_restart<'a>(
        &'a self,
        container: &'a Container,
        placement: &'a Placement,
        report: &'a Report,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let handling = edits::handling(container.label(labels::LOCAL_EDITS).as_deref());
            let team = placement.team.as_ref();
            let mut mounts = self.mounts_of(placement).await?;
            mounts.retain(|it| {
                edits::follows(it) && (handling != LocalEdits::Ignore || !it.storage.is_writable())
            });
            if mounts.is_empty() {
                return Ok(());
            }
            let cluster = self.core.cluster();
            let checks_of = |mount: &FileMount| edits::checks(&cluster, container, mount);
            let Some(changed) = &report.changed else {
                let checks = mounts.iter().flat_map(checks_of).collect();
                return Err(self.challenge(team, Need::Changes(checks)));
            };
            mounts.retain(|mount| checks_of(mount).iter().any(|it| changed.contains(it)));
            if let Some(copy) = mounts
                .iter()
                .find(|it| self.data_nodes(&it.volume).is_err())
            {
                return Err(Error::Rejected(edits::needs_new_container(copy)));
            }
            let edited = self.uploads_of_edits(container, &mounts, report, team)?;
            let mode = match handling {
                LocalEdits::Push => PushMode::Partial,
                LocalEdits::Apply | LocalEdits::Ignore => PushMode::Whole,
            };
            self.apply(&edited, mode).await
        })
    }

    /// Pushes uploads into the volumes of their mounts. With [`PushMode::Whole`], a conflict in one fails all.
    pub(super) async fn apply(
        &self,
        edited: &[(&FileMount, Version)],
        mode: PushMode,
    ) -> Result<(), Error> {
        let is_strict = mode == PushMode::Whole;
        if is_strict && edited.len() > 1 {
            for (mount, version) in edited {
                let result = self
                    .push(&mount.volume, version.id, PushMode::DryRun)
                    .await?;
                edits::check_conflicts(mount, &result).map_err(Error::Rejected)?;
            }
        }
        for (mount, version) in edited {
            let result = self.push(&mount.volume, version.id, mode).await?;
            if is_strict {
                edits::check_conflicts(mount, &result).map_err(Error::Rejected)?;
            }
            if !mode.writes(&result) {
                tracing::warn!(volume = %mount.volume, "files were not restored, because a container has changed them");
            } else if !result.updated.is_empty() || !result.removed.is_empty() {
                self.note_push(&mount.volume, *version).await?;
            }
        }
        Ok(())
    }

    /// Returns the mounts that have edits, with their uploads, or asks the client for what is missing.
    fn uploads_of_edits<'a>(
        &self,
        container: &Container,
        mounts: &'a [FileMount],
        report: &Report,
        team: Option<&TeamName>,
    ) -> Result<Vec<(&'a FileMount, Version)>, Error> {
        self.expect_edits(mounts.iter(), report, team)?;
        let mut edited = Vec::new();
        let mut missing = Vec::new();
        for mount in mounts {
            let source = &mount.origin.source;
            let Some(found) = report.edits.as_ref().and_then(|all| all.get(source)) else {
                continue;
            };
            if !edits::are_pending(mount, found).map_err(Error::Rejected)? {
                continue;
            }
            match (&report.description, copies::project_of(container)) {
                (Some(client), _) if client.has(source) => {}
                (None, Some(project)) => {
                    let need = Need::WritablePaths {
                        directory: project.directory,
                        files: project.files,
                    };
                    return Err(self.challenge(team, need));
                }
                _ => return Err(Error::Rejected(edits::out_of_reach(mount))),
            }
            match report
                .uploads
                .get(source)
                .filter(|it| self.upload_for(team, it.id).is_ok())
            {
                Some(version) => edited.push((mount, *version)),
                None => missing.push(self.wanted(mount, team)),
            }
        }
        self.expect_uploads(missing, team)?;
        Ok(edited)
    }

    /// Fails if the client has edited a part of data, and its request does not bind the whole, so that it cannot upload that.
    async fn check_parts(
        &self,
        mounts: &[FileMount],
        facts: &Facts<'_>,
        report: &Report,
    ) -> Result<(), Error> {
        let parts = Vec::from_iter(mounts.iter().filter(|it| {
            !it.subpath().is_empty()
                && facts.client_has_files(&it.source)
                && !facts.client_has(&it.origin.source)
        }));
        let mut compare = Vec::from_iter(parts.iter().map(|it| it.source.clone()));
        compare.retain(|source| !report.contents.contains_key(source));
        if !compare.is_empty() {
            let upload = Vec::new();
            let team = facts.team.map(|team| &team.name);
            return Err(self.challenge(team, Need::Content { upload, compare }));
        }
        for mount in parts {
            if let Some(contents) = report.contents.get(&mount.source).copied().flatten()
                && self.base(&mount.volume).await?.contents_of(mount.subpath()) != contents
            {
                return Err(Error::Rejected(edits::out_of_reach(mount)));
            }
        }
        Ok(())
    }

    fn wanted(&self, mount: &FileMount, team: Option<&TeamName>) -> Wanted {
        let source = mount.origin.source.clone();
        let nodes = self.data_nodes(&mount.volume).unwrap_or_default();
        Wanted {
            base: self.core.view(|view| stored::latest(view, team, &source)),
            source,
            node: nodes.first().copied(),
            is_secret: false,
        }
    }

    fn expect_uploads(&self, upload: Vec<Wanted>, team: Option<&TeamName>) -> Result<(), Error> {
        let compare = Vec::new();
        match upload.is_empty() {
            true => Ok(()),
            false => Err(self.challenge(team, Need::Content { upload, compare })),
        }
    }
}
