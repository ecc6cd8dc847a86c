//! Creates a client's container that binds paths, or whose Compose project may.
//!
//! What the manager lacks, it requests from the client with a challenge, which has status 428. So a create usually runs three
//! times: it requests a description of the files, then their content, and then creates the container.
//!
//! **Invariant**: nothing is reserved until the client has supplied everything, so a challenged create can be repeated.

use std::collections::BTreeSet;
use std::time::Instant;

use api_compat::containers::create::{Body, Create};
use api_compat::extensions::labels;
use api_compat::extensions::local_edits::LocalEdits;
use api_compat::json::view::View as Json;
use flotilla_model::files::paths::{below, is_everywhere};
use flotilla_model::files::{
    Bind, Description, FileMount, Need, Project, Report, Storage, Wanted, without_client_binds,
};
use flotilla_model::{MissingBind, NodeId, TeamName};
use flotilla_planner::deploys::keys;
use flotilla_planner::files::placement::{self, Position};
use flotilla_planner::files::sources::{BindPlan, Facts, Survey};
use flotilla_planner::files::{edits, stored};
use flotilla_planner::scheduler::{CreateInput, Unplaceable};
use flotilla_planner::sockets;
use flotilla_runtime::clock;
use futures_util::future::BoxFuture;

use super::Containers;
use super::bind_paths::survey;
use crate::{Created, Error};

impl Containers {
    /// Like [`Self::create`], after finding or uploading the sources of the container's binds.
    pub(super) fn create_with_binds<'a>(
        &'a self,
        input: CreateInput<'a>,
        report: Option<&'a Report>,
        warnings: &'a mut Vec<String>,
    ) -> BoxFuture<'a, Result<Created, Error>> {
        let has_paths = input
            .wanted
            .host_paths
            .iter()
            .any(|path| !is_everywhere(path));
        let has_directory = input.wanted.label(labels::COMPOSE_DIRECTORY).is_some();
        if !has_paths && !has_directory {
            return self.create(input);
        }
        Box::pin(async move {
            let began = clock::instant();
            self.until_a_node_is_synced().await;
            if input.is_repeated {
                self.until_log_is_applied().await?;
                if let Ok(created) = self.resume_create(&input).await {
                    return Ok(created);
                }
            }
            let body =
                Json::parse(input.body).map_err(|error| Error::Conflict(error.to_string()))?;
            let mut binds = Bind::all(body);
            let project = Project::of(body);
            if sockets::role_of(input.wanted, input.caller.team.is_some()).is_some() {
                binds.retain(|bind| !sockets::is_socket(&bind.source));
            }
            let is_single_node = self.core.fleet.only().is_some();
            let position = match project.is_some() && !is_single_node {
                true => self
                    .core
                    .view(|view| placement::position(view, input.wanted)),
                false => Position::Fixed,
            };
            if !has_paths && position == Position::Fixed {
                return self.create(input).await;
            }
            let team = self.team_of(&input.caller)?;
            let owner = input.caller.team.clone();
            if project.is_some() {
                self.expect_description(report, owner.as_ref())?;
            }
            let unknown = Description::default();
            let client = report
                .and_then(|it| it.description.as_ref())
                .unwrap_or(&unknown);
            let stored_data = || {
                self.core.view(|view| {
                    stored::data_in_checkouts(
                        view,
                        owner.as_ref(),
                        project.as_ref(),
                        &client.checkouts,
                    )
                })
            };
            let mut facts = Facts {
                detached: BTreeSet::new(),
                binds: if has_paths { &binds } else { &[] },
                project: project.as_ref(),
                client,
                data: &stored_data(),
                setting: self.core.cluster().policy().missing_bind,
                cluster: self.core.cluster_id(),
                is_single_node,
                team: team.as_deref(),
            };
            // The tests for writes take longest, so they run before this create's turn, which reuses their results.
            if let Some(report) = report.filter(|_| edit_handling(&input) != LocalEdits::Push) {
                let mounts = facts.to_test_for_writes(report);
                self.files
                    .written_among(&Vec::from_iter(&mounts), began)
                    .await?;
            }

            // Compose creates containers concurrently, and each must see where the earlier ones have gone.
            let _lock = match project
                .as_ref()
                .filter(|_| has_paths || placement::uses_engine_socket(&client.layout))
            {
                Some(project) => Some(self.bind_locks.lock(project.name.clone()).await),
                None => None,
            };
            let data = stored_data();
            facts.data = &data;
            for mount in facts.inside_stored_data() {
                if self.files.lacks_subpath(&mount).await?
                    && (!facts.client_has(&mount.origin.source)
                        || (edit_handling(&input) == LocalEdits::Ignore
                            && self.files.is_written(&mount).await?))
                {
                    facts.detached.insert(mount.source);
                }
            }
            let input = self.near_project_files(input, &facts, position).await;
            self.resolve_and_create(input, &facts, report, warnings, began)
                .await
        })
    }

    async fn near_project_files<'a>(
        &self,
        mut input: CreateInput<'a>,
        facts: &Facts<'_>,
        position: Position,
    ) -> CreateInput<'a> {
        let Some(project) = facts.project else {
            return input;
        };
        if let (Position::First, Some(section)) = (position, &facts.client.deploy) {
            input.preferences = self
                .core
                .view(|view| keys::preferences(view, input.wanted, section));
        }
        input.preferred = self
            .core
            .view(|view| placement::shared_path_pin(view, project, facts.binds));
        let stays_together =
            position == Position::Spread && placement::uses_engine_socket(&facts.client.layout);
        if input.preferred.is_none() && stays_together {
            input.preferred = self.core.view(|view| placement::member_pin(view, project));
        }
        if input.preferred.is_none() && (position == Position::First || stays_together) {
            match placement::data_pin(project, &facts.client.layout, facts.data) {
                Some((pin, true)) if !stays_together => input.pins.push(pin),
                Some((pin, _)) => input.preferred = Some(pin),
                None => {
                    let paths =
                        facts.on_nodes(placement::project_paths(project, &facts.client.layout));
                    input.preferred = placement::best_nodes(
                        project,
                        &survey(self.core.fleet.by_name(), &paths).await,
                    );
                }
            }
        }
        input
    }

    async fn resolve_and_create(
        &self,
        mut input: CreateInput<'_>,
        facts: &Facts<'_>,
        report: Option<&Report>,
        warnings: &mut Vec<String>,
        began: Instant,
    ) -> Result<Created, Error> {
        let likely = match self.place(&input, &BTreeSet::new()) {
            // The client pulls the image and tries again.
            Err(Error::Unplaceable(Unplaceable::NoImage { .. })) => {
                return self.create(input).await;
            }
            choice => choice.ok().map(|choice| choice.node),
        };
        // Asks all nodes only if the likely one lacks a path.
        let sources = facts.on_nodes(facts.open_sources());
        let mut found: Survey = survey(self.core.fleet.hosts_of(likely.as_slice()), &sources).await;
        let has_all = facts
            .binds
            .iter()
            .all(|bind| found.holders.contains_key(&bind.source));
        let mut locks = Vec::new();
        if !has_all {
            if facts.setting == MissingBind::Auto {
                self.expect_description(report, input.caller.team.as_ref())?;
            }
            // Concurrent creates must not create a path on two nodes.
            for source in sources
                .iter()
                .filter(|it| !found.holders.contains_key(*it) && !facts.client_has(it))
            {
                locks.push(self.bind_locks.lock(source.clone()).await);
            }
            found = survey(
                self.core.fleet.by_name(),
                &facts.on_nodes(facts.paths_to_survey()),
            )
            .await;
            found.are_unrelated = facts.project.is_some_and(|project| {
                self.core.view(|view| {
                    let nodes = view.cluster.nodes();
                    nodes
                        .filter(|node| found.unreachable.contains(node.name.as_str()))
                        .all(|node| placement::is_unrelated(view, project, node.id))
                })
            });
        }
        let mut plan = facts.plan(&found).map_err(Error::Rejected)?;
        let handling = edit_handling(&input);
        for mount in &mut plan.mounts {
            mount.pushes_edits = handling == LocalEdits::Push && mount.storage == Storage::Data;
        }
        self.attach_or_request_uploads(&mut plan, facts, report, likely, began)
            .await?;
        if let Some(report) = report.filter(|_| handling != LocalEdits::Ignore) {
            let files = &self.files;
            files.plan_edits(&mut plan, facts, report, handling).await?;
        }
        if let Some(project) = facts.project {
            // Each node would have its own copy of a writable file.
            let is_file = |bind: &&Bind| {
                plan.mounts.iter().any(|it| {
                    it.storage == Storage::File && below(&it.source, &bind.source).is_some()
                })
            };
            let files: Vec<_> = facts.binds.iter().filter(is_file).cloned().collect();
            input.pins.extend(
                self.core
                    .view(|view| placement::shared_path_pin(view, project, &files)),
            );
        }
        match has_all {
            // Any node creates what it lacks.
            _ if facts.setting == MissingBind::Create && plan.mounts.is_empty() => {}
            // Other nodes may have the paths too, so the create checks whichever it chooses.
            true => {}
            false => input.pins.append(&mut plan.pins),
        }
        input.paths_must_exist &= plan.created.is_empty();
        let created = self.create_as_planned(input, &plan).await?;
        if created.reply.status.is_success() {
            self.finish_plan(&mut plan, facts, report, &created).await;
            warnings.append(&mut plan.warnings);
        }
        Ok(created)
    }

    pub(super) fn expect_description(
        &self,
        report: Option<&Report>,
        team: Option<&TeamName>,
    ) -> Result<(), Error> {
        match report.is_some_and(|report| report.description.is_none()) {
            true => Err(self.files.challenge(team, Need::Description)),
            false => Ok(()),
        }
    }

    /// Completes the mounts with their uploads, or asks the client for those that are missing.
    async fn attach_or_request_uploads(
        &self,
        plan: &mut BindPlan,
        facts: &Facts<'_>,
        report: Option<&Report>,
        node: Option<NodeId>,
        began: Instant,
    ) -> Result<(), Error> {
        let Some(report) = report else { return Ok(()) };
        let team = facts.team.map(|team| &team.name);
        let mut upload = Vec::new();
        let is_on_client = |mount: &FileMount| facts.client_has(&mount.origin.source);
        for mount in plan.mounts.iter_mut().filter(|it| is_on_client(it)) {
            let reported = report.uploads.get(&mount.origin.source).copied();
            mount.version = reported.filter(|it| self.files.upload_for(team, it.id).is_ok());
        }
        let may_be_written =
            |it: &&FileMount| is_on_client(it) && it.version.is_none() && !it.pushes_edits;
        let (known, undecided): (Vec<_>, Vec<_>) = plan
            .mounts
            .iter()
            .filter(may_be_written)
            .partition(|it| facts.was_found_written(it, report));
        let mut written = self.files.written_among(&undecided, began).await?;
        written.extend(known.iter().map(|it| it.volume.clone()));
        for mount in plan.mounts.iter_mut().filter(|it| is_on_client(it)) {
            let source = mount.origin.source.clone();
            match mount.version {
                Some(_) if mount.storage.is_writable() => {}
                Some(version) => mount.volume = mount.storage.volume(version.id),
                None if !mount.pushes_edits && written.contains(&mount.volume) => {
                    mount.is_written = true;
                    let data = self.core.view(stored::all_data);
                    plan.pins.extend(
                        data.iter()
                            .find(|it| it.volume == mount.volume)
                            .and_then(stored::Data::pin),
                    );
                }
                None => upload.push(Wanted {
                    base: self.core.view(|view| stored::latest(view, team, &source)),
                    source,
                    node,
                    is_secret: mount.storage == Storage::Secret,
                }),
            }
        }
        for mount in &mut plan.mounts {
            mount.follows_edits =
                !mount.is_written && facts.client.sources.contains_key(&mount.origin.source);
        }
        let compare: Vec<_> = plan
            .compared
            .iter()
            .filter(|it| !report.contents.contains_key(*it))
            .cloned()
            .collect();
        match upload.is_empty() && compare.is_empty() {
            true => Ok(()),
            false => Err(self
                .files
                .challenge(team, Need::Content { upload, compare })),
        }
    }

    async fn create_as_planned(
        &self,
        input: CreateInput<'_>,
        plan: &BindPlan,
    ) -> Result<Created, Error> {
        if plan.mounts.is_empty() {
            return self.create(input).await;
        }
        let body = without_client_binds(input.body, &plan.mounts).map_err(Error::Rejected)?;
        let read = Body::parse(&body)
            .and_then(|body| body.read())
            .map_err(Error::Rejected)?;
        let wanted = Create {
            labels: read.labels,
            volumes: read.volumes,
            host_paths: read.host_paths,
            ..input.wanted.clone()
        };
        self.create(CreateInput {
            wanted: &wanted,
            body: &body,
            ..input
        })
        .await
    }

    /// Creates the missing paths, and tells the client where its files are. A failure does not undo the create.
    async fn finish_plan(
        &self,
        plan: &mut BindPlan,
        facts: &Facts<'_>,
        report: Option<&Report>,
        created: &Created,
    ) {
        let node = &created.node;
        plan.warnings
            .extend(facts.notices(&plan.mounts, node.as_str()));
        let Some(host) = self.core.fleet.named(node.as_str()) else {
            return;
        };
        for bind in plan
            .created
            .iter()
            .filter(|_| facts.setting == MissingBind::Auto && !facts.is_single_node)
        {
            plan.warnings.push(match self.files.create_directory(&host, &bind.source).await {
                Ok(()) => format!("no node had {}, so it was created on {node}; containers that bind it run there", bind.source),
                Err(error) => format!("{} could not be created: {error}", bind.source),
            });
        }
        for path in &plan.compared {
            let Some(contents) = report.and_then(|report| *report.contents.get(path)?) else {
                continue;
            };
            match self.files.differs_on(&host, path, contents).await {
                Ok(true) => plan.warnings.push(format!(
                    "{path} on node {node} differs from the client's copy; the node's is mounted"
                )),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, path, "failed to compare a node's path"),
            }
        }
    }
}

fn edit_handling(input: &CreateInput<'_>) -> LocalEdits {
    edits::handling(input.wanted.label(labels::LOCAL_EDITS))
}
