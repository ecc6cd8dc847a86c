//! The revisions of a project or stack, and the pages that show the target of a rollback before it begins.

use api_compat::swarm::normalize;
use askama::Template;
use flotilla_model::admin_api::{ProjectRevision, RolloutPlan};
use flotilla_model::revision::{ProjectKey, Revision};
use flotilla_model::{Service, Task};
use flotilla_planner::view::View;

use crate::{Cell, Page, Role, Table, Tone, link, versions};

#[derive(Template)]
#[template(path = "rollback.html")]
struct Confirmation<'a> {
    changes: Table,
    action: &'static str,
    name: &'a str,
    /// Identifies what the visitor has seen.
    target: String,
}

/// Renders what restoring a revision would change.
pub fn project_rollback(name: &str, plan: &RolloutPlan) -> Page {
    let target = plan.restores.unwrap_or_default().to_string();
    let changes = Table::of(
        "What will change",
        &["Object", "Action", "Changes", "Problem"],
        &plan.changes,
        |change| {
            let problem = change
                .obstacle
                .as_ref()
                .map(|why| Cell::state(why, Tone::Bad));
            vec![
                Cell::text(&change.object),
                Cell::text(&change.action),
                Cell::text(&change.detail),
                problem.unwrap_or_default(),
            ]
        },
    );
    Page::new(format!(
        "Roll {} back to revision {target}",
        name.replacen('/', " ", 1)
    ))
    .fixed(
        "rollback",
        &Confirmation {
            changes,
            action: "restore-revision",
            name,
            target,
        },
    )
}

/// Renders what the rollback of a service would change.
pub fn service_rollback(service: &Service, role: Role) -> Page {
    let Some(previous) = &service.previous else {
        return Page::refusal("this service has no previous version");
    };
    let [now, then] = [&service.spec, previous].map(|spec| normalize::service_spec(&spec.text));
    let changes = versions::table(
        "What will change",
        &["Setting", "Now", "After the rollback"],
        &versions::changes(&now, &then, role),
    );
    Page::new(format!("Roll service {} back", service.name)).fixed(
        "rollback",
        &Confirmation {
            changes,
            action: "roll-back",
            name: &service.name,
            target: rollback_target(service),
        },
    )
}

/// Identifies the version of the tasks that a service's rollback restores.
pub fn rollback_target(service: &Service) -> String {
    service
        .previous
        .as_ref()
        .map(|previous| previous.version.to_string())
        .unwrap_or_default()
}

/// Lists the revisions of the project or stack with this name, newest first.
pub(super) fn table(view: &View<'_>, name: &str, role: Role) -> Table {
    let deployed = view
        .cluster
        .histories_named(name)
        .filter(|(project, _)| view.cluster.is_deployed(project));
    let all = deployed.flat_map(|(project, history)| {
        history
            .revisions
            .iter()
            .rev()
            .map(move |revision| (project, revision))
    });
    let row = |(project, revision): (&ProjectKey, &Revision)| {
        let shown = ProjectRevision::from(revision);
        let address = format!(
            "{}&target={}",
            link("restore-revision", &format!("{}/{name}", project.kind())),
            shown.number
        );
        let action = (role >= Role::Operator)
            .then(|| Cell::text(format!("Roll back to {}", shown.number)).to(address));
        vec![
            Cell::text(shown.number),
            Cell::ago(shown.created_at, view.now),
            Cell::text(&shown.created_by),
            Cell::text(shown.summary()),
            action.unwrap_or_default(),
        ]
    };
    Table::whole(
        "Revisions",
        &["Revision", "Deployed", "By", "Changes", "Action"],
        all.map(row).collect(),
    )
}

/// Returns a line about the rollout in progress, or about the last one if it has failed.
pub(super) fn rollout_line(view: &View<'_>, name: &str) -> Option<Cell> {
    if let Some((_, rollout)) = view
        .cluster
        .rollouts()
        .find(|(project, _)| project.name == name)
    {
        let text = rollout.restores.map_or_else(
            || "Deploying".to_owned(),
            |number| format!("Rolling back to revision {number}"),
        );
        return Some(Cell::state(text, Tone::Busy));
    }
    let failure = view
        .cluster
        .histories_named(name)
        .find_map(|(_, history)| history.outcomes.last()?.1.as_ref())?;
    Some(Cell::text(format!(
        "Last deploy or rollback: {}",
        failure.lines().next()?
    )))
}

/// Returns the newest of a stack's revisions that has a task's spec.
pub(super) fn of_task(revisions: &[Revision], service: &Service, task: &Task) -> Cell {
    let has_spec = |revision: &&Revision| {
        revision
            .services
            .get(&service.name)
            .is_some_and(|known| known.spec_version == Some(task.spec_version))
    };
    let other = if service.is_current(task) {
        "current"
    } else {
        "earlier"
    };
    revisions
        .iter()
        .rfind(has_spec)
        .map_or_else(|| Cell::text(other), |revision| Cell::text(revision.number))
}
