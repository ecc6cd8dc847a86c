//! Workloads that cannot run, with per-node reasons and remedies.

use std::collections::BTreeMap;

use askama::Template;
use flotilla_model::parse::pluralize;
use flotilla_model::{Node, Service, Task};
use flotilla_planner::scheduler::{Incompatible, Obstacle};
use flotilla_planner::view::{View, services, volumes};

use crate::service::{Progress, last_failure};
use crate::{Cell, Page, Search, Table, Tone, link};

/// Maximum problems per page.
const PAGE_SIZE: usize = 10;

/// A problem that needs an operator's attention.
#[derive(Debug, Clone)]
pub struct Problem {
    pub(super) title: Cell,
    advice: String,
    details: Option<Table>,
}

#[derive(Template)]
#[template(path = "problems.html")]
pub(super) struct Problems<'a>(pub(super) &'a [Problem]);

/// Renders the list of problems.
pub fn page(problems: &[Problem], search: &Search) -> Page {
    let (shown, pager) = search.page(problems, PAGE_SIZE);
    Page::new("Waiting")
        .live("problems", &Problems(shown))
        .live("pager", &pager)
}

impl Problem {
    /// Creates a problem without details.
    pub fn new(title: &str, advice: &str) -> Self {
        Self {
            title: Cell::text(title),
            advice: advice.to_owned(),
            details: None,
        }
    }

    /// Describes a down node. `held` explains why each container waits for it, and `delay` why rescheduling is
    /// postponed.
    pub fn of_node(node: &Node, delay: Option<&str>, held: &BTreeMap<String, String>) -> Self {
        let delay = delay.map_or_else(String::new, |why| format!("; {why}"));
        let held: Vec<_> = held.iter().collect();
        let row = |(name, why): &(&String, &String)| {
            vec![Cell::named("container", name), Cell::text(why)]
        };
        Self {
            title: Cell::text(format!("{} is {}{delay}", node.name, node.status))
                .to(link("node", node.name.as_str())),
            advice: format!(
                "Bring the host back. If it is permanently lost: flotilla node rm --force {}",
                node.name
            ),
            details: Some(Table::of(
                "Waiting for it",
                &["Container", "Why it does not move"],
                &held,
                row,
            )),
        }
    }

    /// Returns a service's problem, if any. `obstacle` is the reason why its tasks cannot be scheduled.
    pub fn of_service(
        view: &View<'_>,
        service: &Service,
        obstacle: Option<&Obstacle>,
    ) -> Option<Self> {
        let problem = obstacle.map(|obstacle| Self::without_node(view, service, obstacle));
        let mut problem = problem
            .or_else(|| Self::paused(service))
            .or_else(|| Self::held(view, service))
            .or_else(|| Self::failing(view, service))?;
        let title = format!("{}: {}", service.name, problem.title.text);
        problem.title = Cell::text(title).to(link("service", &service.name));
        Some(problem)
    }

    fn without_node(view: &View<'_>, service: &Service, obstacle: &Obstacle) -> Self {
        let waiting = view
            .cluster
            .tasks_of(service.id)
            .filter(|task| task.is_waiting());
        let title = format!("no node for {}", pluralize(waiting.count(), "task"));
        let advice = match obstacle.nodes.is_empty() {
            true => &obstacle.why,
            false => "Tasks start automatically as soon as a node fits.",
        };
        let columns = &["Node", "Reason", "Remedy"];
        let details = Some(Table::of(
            "Node by node",
            columns,
            &obstacle.nodes,
            unfit_row,
        ));
        Self {
            details,
            ..Self::new(&title, advice)
        }
    }

    fn paused(service: &Service) -> Option<Self> {
        let update = service
            .update
            .as_ref()
            .filter(|update| update.state.is_paused())?;
        Some(Self::new(
            &update.message,
            "Roll it back, or update it to a version that works.",
        ))
    }

    fn held(view: &View<'_>, service: &Service) -> Option<Self> {
        let is_held = |task: &Task| {
            let is_node_down = task
                .node
                .and_then(|node| view.cluster.node(node))
                .is_some_and(|node| node.is_down());
            is_node_down && task.is_live() && !services::is_global_on_down_node(view, task)
        };
        let task = view
            .cluster
            .tasks_of(service.id)
            .find(|task| is_held(task))?;
        if let Some(why) = services::waits_for_confirmed_loss(view, task) {
            let title = format!("a task waits for {}", view.node_name(task.node?));
            return Some(Self::new(&title, &why));
        }
        let placement = view
            .placement_of_task(task)
            .filter(|one| services::is_pinned_to_node(view, one))?;
        let title = format!("a task waits for {}", view.node_name(placement.node));
        Some(Self::new(
            &title,
            &format!(
                "That node has {}. Bring it back.",
                volumes::pinned_by(view, placement)?
            ),
        ))
    }

    fn failing(view: &View<'_>, service: &Service) -> Option<Self> {
        if let Some(why) = view.why_failing(service) {
            return Some(Self::new("it is failing", &why));
        }
        let task =
            last_failure(view, service).filter(|task| task.spec_version == service.spec.version)?;
        let successors = view
            .cluster
            .tasks_of(service.id)
            .filter(|next| next.slot == task.slot && next.number > task.number);
        let has_recovered = successors.into_iter().any(|next| next.ran_at.is_some());
        let is_degraded = || Progress::of(view, service).tone() != Tone::Good;
        (!has_recovered && is_degraded()).then(|| {
            Self::new(
                "a task has failed",
                &view.error_of(task).unwrap_or_default(),
            )
        })
    }
}

fn unfit_row(unfit: &Incompatible) -> Vec<Cell> {
    vec![
        Cell::named("node", unfit.node.as_str()),
        Cell::text(unfit),
        Cell::text(unfit.remedy()),
    ]
}
