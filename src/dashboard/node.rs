//! The node page, and the preview of a node's failure or drain.

use flotilla_model::admin_api::Loss;
use flotilla_model::{Node, Resources};
use flotilla_planner::view::View;

use crate::action::Buttons;
use crate::overview::{Card, Cards, Headline};
use crate::page::pluralize;
use crate::{Action, Cell, Page, Role, Table, Tone, container, link};

/// Renders the node page. `used` is the resource usage of its containers.
pub fn page(view: &View<'_>, node: &Node, used: Option<Resources>, role: Role) -> Page {
    let containers = view.inventory.on_node(&node.id).collect();
    Page::new(format!("Node {}", node.name))
        .live("node", &Cards(vec![Card::new(view, node, used, 0)]))
        .live("buttons", &buttons(node, role))
        .live("facts", &facts(node))
        .live("containers", &container::table(view, containers))
}

/// Renders the impact of losing or draining the node.
pub fn what_if(node: &Node, lost: &Loss, drained: &Loss, role: Role) -> Page {
    let drain = Buttons::new(node.name.as_str(), &[Action::Drain], role);
    Page::new(format!("What if {} dies?", node.name))
        .live("headline", &headline(lost))
        .live("lost", &outcomes("If it dies", lost, "stops"))
        .live("drained", &outcomes("If you drain it", drained, "stays"))
        .fixed("buttons", &drain)
}

fn buttons(node: &Node, role: Role) -> Buttons<'_> {
    let activate = (!node.is_schedulable()).then_some(Action::Activate);
    let mut buttons = Buttons::new(node.name.as_str(), activate.as_slice(), role);
    buttons
        .links
        .push(Cell::text("Preview a drain").to(link("what-if", node.name.as_str())));
    buttons
}

fn facts(node: &Node) -> Table {
    let mut facts = vec![[
        "Status".to_owned(),
        format!(
            "{}, since {}",
            node.status,
            node.since.strftime("%F %T UTC")
        ),
    ]];
    facts.extend(node.engine.iter().map(|engine| {
        [
            "Engine".to_owned(),
            format!("{} on {}", engine.engine_version, engine.platform),
        ]
    }));
    facts.extend(
        node.labels
            .iter()
            .map(|(key, value)| [format!("Label {key}"), value.clone()]),
    );
    Table::of("Details", &["Name", "Value"], &facts, |fact| {
        fact.iter().map(Cell::text).collect()
    })
}

fn headline(loss: &Loss) -> Headline {
    let sentence = match (loss.movable.len(), loss.stranded.len()) {
        (0, 0) => Cell::state("Nothing would have to move", Tone::Good),
        (moved, 0) => Cell::state(
            format!(
                "It can be lost: {} would move",
                pluralize(moved, "container")
            ),
            Tone::Good,
        ),
        (moved, stranded) => Cell::state(
            format!(
                "{} would stop, {moved} would move",
                pluralize(stranded, "container")
            ),
            Tone::Bad,
        ),
    };
    Headline {
        sentence,
        lines: Vec::new(),
    }
}

/// Returns a table of outcomes per container. `verb` describes those that cannot move.
fn outcomes(caption: &str, loss: &Loss, verb: &str) -> Table {
    let stranded = loss.stranded.iter().map(|one| {
        (
            &one.container,
            Cell::state(format!("{verb}: {}", one.why), Tone::Bad),
        )
    });
    let moved = loss.movable.iter().map(|one| {
        (
            &one.container,
            Cell::state(format!("moves to {}", one.node), Tone::Good),
        )
    });
    let all: Vec<_> = stranded.chain(moved).collect();
    Table::of(
        caption,
        &["Container", "What happens"],
        &all,
        |(name, outcome)| vec![Cell::named("container", name), outcome.clone()],
    )
}
