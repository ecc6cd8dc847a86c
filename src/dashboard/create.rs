//! The form for something new, and beneath it where that would go.

use std::collections::BTreeSet;

use api_compat::query::Query;
use askama::Template;
use flotilla_model::admin_api::Plan;

use crate::container::{Ranking, left};
use crate::{NewWorkload, Page};

/// The fields that are folded away while they are empty.
const FOLDED: [&str; 6] = [
    "ports",
    "replicas",
    "cpus",
    "memory",
    "environment",
    "constraints",
];

/// The form as the visitor has filled it in.
#[derive(Debug, Template)]
#[template(path = "create.html")]
pub struct Form<'a> {
    /// The fields.
    pub fields: &'a Query,
    /// It makes a service, not a container.
    pub is_service: bool,
    /// The reason why the last attempt has failed.
    pub refusal: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "command.html")]
struct Command(Option<String>);

impl Form<'_> {
    /// The page, with what the form would make and where, or with what is wrong with it.
    pub fn page(&self, planned: &Result<(NewWorkload, Plan), String>) -> Page {
        let ranking = Ranking {
            heading: "Where it would go",
            sentences: planned
                .as_ref()
                .map_or_else(|why| vec![why.clone()], |(new, plan)| sentences(new, plan)),
            decision: planned
                .as_ref()
                .ok()
                .and_then(|(_, plan)| plan.decision.as_ref()),
        };
        let command = Command(planned.as_ref().ok().map(|(new, _)| new.command_line()));
        Page::new("Create")
            .still("form", self)
            .still("plan", &ranking)
            .still("command", &command)
    }

    fn is_unfolded(&self) -> bool {
        FOLDED
            .iter()
            .any(|field| !self.fields.text(field).is_empty())
    }
}

fn sentences(new: &NewWorkload, plan: &Plan) -> Vec<String> {
    let nodes =
        Vec::from_iter(BTreeSet::from_iter(plan.placed.iter().map(String::as_str))).join(", ");
    let decision = plan.decision.as_ref();
    let left = decision.and_then(|decision| Some(left(decision, decision.best.first()?)));
    let first = match (plan.placed.len(), new.replicas.unwrap_or(1), left) {
        (0, ..) => "No node fits".to_owned(),
        (_, 1, Some(left)) => format!("To {nodes}, which then has {left} left"),
        (placed, wanted, _) => format!("{placed} of {wanted} would fit, on {nodes}"),
    };
    // If no node fits, the reasons of the nodes say everything.
    let refusal = decision
        .filter(|decision| decision.fit > 0)
        .and_then(|decision| decision.refusal.clone());
    [first]
        .into_iter()
        .chain(refusal)
        .chain(plan.warning.clone())
        .collect()
}
