//! The create form and its placement preview.

use std::collections::BTreeSet;

use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use askama::Template;
use flotilla_model::admin_api::Plan;

use crate::container::{Ranking, remaining};
use crate::{NewWorkload, Page};

/// Fields that are collapsed while empty.
const COLLAPSED: [&str; 6] = [
    "ports",
    "replicas",
    "cpus",
    "memory",
    "environment",
    "constraints",
];

const SHELL_NOTICE: &str =
    "The command has shell syntax, so it runs in a shell (sh -c), which the image must have.";

/// The submitted form.
#[derive(Debug, Template)]
#[template(path = "create.html")]
pub struct Form<'a> {
    /// The fields.
    pub fields: &'a Query,
    /// True to create a service instead of a container.
    pub is_service: bool,
    /// The error of the last submission.
    pub refusal: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "command.html")]
struct Command(Option<String>);

impl Form<'_> {
    /// Renders the form with its preview or validation error.
    pub fn page(&self, planned: &Result<(NewWorkload, Plan), ApiError>) -> Page {
        let ranking = Ranking {
            heading: "Placement preview",
            sentences: planned.as_ref().map_or_else(
                |why| vec![why.to_string()],
                |(new, plan)| sentences(new, plan),
            ),
            decision: planned
                .as_ref()
                .ok()
                .and_then(|(_, plan)| plan.decision.as_ref()),
        };
        let command = Command(planned.as_ref().ok().map(|(new, _)| new.command_line()));
        Page::new("Create")
            .fixed("form", self)
            .fixed("plan", &ranking)
            .fixed("command", &command)
    }

    fn is_expanded(&self) -> bool {
        COLLAPSED
            .iter()
            .any(|field| !self.fields.text(field).is_empty())
    }
}

fn sentences(new: &NewWorkload, plan: &Plan) -> Vec<String> {
    let nodes =
        Vec::from_iter(BTreeSet::from_iter(plan.placed.iter().map(String::as_str))).join(", ");
    let decision = plan.decision.as_ref();
    let remaining = decision.and_then(|decision| Some(remaining(decision, decision.best.first()?)));
    let first = match (plan.placed.len(), new.replicas.unwrap_or(1), remaining) {
        (0, ..) => "No node fits".to_owned(),
        (_, 1, Some(remaining)) => format!("To {nodes}, which then has {remaining} left"),
        (placed, wanted, _) => format!("{placed} of {wanted} would fit, on {nodes}"),
    };
    // If no node fits, the per-node reasons are sufficient.
    let refusal = decision
        .filter(|decision| decision.fit > 0)
        .and_then(|decision| decision.refusal.clone());
    [first]
        .into_iter()
        .chain(refusal)
        .chain(plan.warning.clone())
        .chain(new.needs_shell.then(|| SHELL_NOTICE.to_owned()))
        .collect()
}
