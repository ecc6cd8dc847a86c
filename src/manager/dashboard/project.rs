//! Compose projects and stacks: the containers and services that were deployed together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_compat::extensions::labels;
use api_compat::swarm::stored_spec;
use flotilla_model::inventory::Container;
use flotilla_model::{Service, TeamName};
use flotilla_planner::access::ownership::team_of;
use flotilla_planner::history::{Entry, Kind, Subject};
use flotilla_planner::view::View;

use crate::action::Buttons;
use crate::container::{self, FailedContainer, Failures, has_failed, team_line};
use crate::logs::Source;
use crate::overview::Headline;
use crate::service::{self, Progress};
use crate::waiting::{Problem, Problems};
use crate::{Action, Cell, Page, Role, Table, Tone, revisions};

/// The members of a compose project, or of a stack.
#[derive(Debug, Default)]
pub struct Project {
    /// The containers created by Compose.
    pub containers: Vec<Arc<Container>>,
    /// The services of the stack.
    pub services: Vec<Arc<Service>>,
}

impl Project {
    /// Returns the named project, if it has members.
    pub fn find(view: &View<'_>, name: &str) -> Option<Self> {
        let services = view
            .cluster
            .services()
            .filter(|one| one.name.starts_with(name));
        let services = services.filter(|one| stack_of(one).as_deref() == Some(name));
        let mut services: Vec<_> = services.cloned().collect();
        services.sort_by(|one, other| one.name.cmp(&other.name));
        let containers = view.inventory.labelled(labels::COMPOSE_PROJECT, Some(name));
        (containers.len() + services.len() > 0).then_some(Self {
            containers,
            services,
        })
    }

    /// Returns all projects by name.
    pub(super) fn all(view: &View<'_>) -> BTreeMap<String, Self> {
        let mut all = BTreeMap::<_, Self>::new();
        for container in view.inventory.labelled(labels::COMPOSE_PROJECT, None) {
            let name = container.label(labels::COMPOSE_PROJECT).unwrap_or_default();
            all.entry(name).or_default().containers.push(container);
        }
        for (name, service) in view
            .cluster
            .services()
            .filter_map(|one| Some((stack_of(one)?, one)))
        {
            all.entry(name)
                .or_default()
                .services
                .push(Arc::clone(service));
        }
        all
    }

    /// Returns true if the entry is about one of its members.
    pub fn is_subject(&self, entry: &Entry) -> bool {
        entry.subjects.iter().any(|subject| match subject {
            Subject::Service(name) => {
                entry.kind != Kind::Container && self.services.iter().any(|it| it.name == *name)
            }
            Subject::Container(name) => self
                .containers
                .iter()
                .any(|it| it.names.iter().any(|own| **own == **name)),
            Subject::Node(_) => false,
        })
    }

    /// Returns the most recently failed container.
    pub fn last_failure(&self) -> Option<&Arc<Container>> {
        let failed = self.containers.iter().filter(|one| has_failed(one));
        failed.max_by_key(|one| one.since.finished)
    }

    /// Renders the project page. `last_lines` is the log tail of its last failure.
    pub fn page(
        &self,
        view: &View<'_>,
        name: &str,
        problems: &[Problem],
        last_lines: String,
        role: Role,
    ) -> Page {
        let services = Table::of("Services", service::COLUMNS, &self.services, |one| {
            service::row(view, one)
        });
        let failure = self
            .last_failure()
            .map(|one| FailedContainer::of(one, last_lines));
        Page::new(format!("Project {name}"))
            .live(
                "headline",
                &Headline {
                    sentence: self.state(view),
                    lines: self.lines(view, name),
                },
            )
            .fixed("buttons", &buttons(name, role))
            .live("problems", &Problems(problems))
            .live("services", &services)
            .live(
                "containers",
                &container::table(view, self.containers.iter().collect()),
            )
            .live("failure", &Failures(failure))
            .live("revisions", &revisions::table(view, name, role))
    }

    /// Returns the lines below the headline.
    fn lines(&self, view: &View<'_>, name: &str) -> Vec<Cell> {
        let of_container = |container: &Arc<Container>| {
            container
                .label(labels::COMPOSE_SERVICE)
                .zip(container.label(labels::ROUTE))
        };
        let of_service = |service: &Arc<Service>| {
            Some((
                service.name.clone(),
                stored_spec::label(&service.spec.text, labels::ROUTE)?,
            ))
        };
        let routes: BTreeSet<_> = self
            .containers
            .iter()
            .filter_map(of_container)
            .chain(self.services.iter().filter_map(of_service))
            .collect();
        let routes = routes
            .into_iter()
            .map(|(service, routes)| Cell::text(format!("Routes to {service}: {routes}")));
        self.teams(view)
            .into_iter()
            .map(team_line)
            .chain(routes)
            .chain(revisions::rollout_line(view, name))
            .collect()
    }

    /// Returns the teams of its members. Only an older project can have several.
    fn teams<'a>(&'a self, view: &View<'a>) -> BTreeSet<&'a TeamName> {
        let cluster = view.cluster;
        let of_containers = self
            .containers
            .iter()
            .filter_map(|container| team_of(cluster, container));
        let of_services = self
            .services
            .iter()
            .filter_map(|service| service.team.as_ref());
        of_containers.chain(of_services).collect()
    }

    /// Summarises how many members are healthy, ignoring containers that exited successfully.
    pub(super) fn state(&self, view: &View<'_>) -> Cell {
        let containers = self
            .containers
            .iter()
            .filter(|one| one.exit_code() != Some(0));
        let services = self
            .services
            .iter()
            .map(|one| Progress::of(view, one).tone());
        let tones: Vec<_> = containers
            .map(|one| container::tone(view, one))
            .chain(services)
            .collect();
        let done = tones.iter().filter(|tone| **tone == Tone::Good).count() as u64;
        let desired = tones.len() as u64;
        match tones.contains(&Tone::Bad) {
            true => Cell::state(format!("Degraded {done}/{desired}"), Tone::Bad),
            false => Progress {
                done,
                desired,
                ..Progress::default()
            }
            .cell(),
        }
    }
}

fn buttons(name: &str, role: Role) -> Buttons<'_> {
    let mut buttons = Buttons::new(name, &[Action::RestartProject], role);
    buttons.links.push(Source::Project(name.to_owned()).link());
    buttons
}

fn stack_of(service: &Service) -> Option<String> {
    service.spec.read().ok()?.labels.remove(labels::STACK)
}
