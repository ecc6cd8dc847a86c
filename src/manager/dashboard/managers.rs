//! The managers, and how many of them can be lost.

use flotilla_model::admin_api::{Manager, ManagerRole};
use flotilla_model::parse::pluralize;

use crate::overview::Headline;
use crate::{Cell, Page, Search, Tone, lists};

const COLUMNS: &[&str] = &["Manager", "Role", "State", "Entries behind", "Id"];

/// Renders the managers as one of them sees them.
pub fn page(managers: &[Manager], search: &Search) -> Page {
    let mut page = lists::filtered("Managers", search, COLUMNS, managers.iter().map(row))
        .live("headline", &headline(managers));
    page.parts.rotate_right(1);
    page
}

fn headline(managers: &[Manager]) -> Headline {
    let voters = || managers.iter().filter(|it| it.role != ManagerRole::Learner);
    let all = voters().count();
    let reachable = voters().filter(|it| it.reachable).count();
    let sentence = match reachable.checked_sub(all / 2 + 1) {
        _ if voters().all(|it| it.role != ManagerRole::Leader) => {
            Cell::state("No leader: nothing can be changed", Tone::Bad)
        }
        None | Some(0) => Cell::state(
            "No manager can be lost",
            if reachable < all {
                Tone::Bad
            } else {
                Tone::Busy
            },
        ),
        Some(spare) => Cell::state(
            format!("{} can be lost", pluralize(spare, "manager")),
            Tone::Good,
        ),
    };
    let advice =
        "Containers keep running without managers. To add a manager: flotilla manager token";
    Headline {
        sentence,
        lines: vec![Cell::text(advice)],
    }
}

fn row(manager: &Manager) -> Vec<Cell> {
    let role = match manager.role {
        ManagerRole::Leader => "leader",
        ManagerRole::Voter => "voter",
        ManagerRole::Learner => "learner",
    };
    let state = match (manager.reachable, manager.older) {
        (false, _) => Cell::state("unreachable", Tone::Bad),
        (true, true) => Cell::state("reachable, older version", Tone::Busy),
        (true, false) => Cell::state("reachable", Tone::Good),
    };
    vec![
        Cell::text(manager.address.as_deref().unwrap_or("this manager")),
        Cell::text(role),
        state,
        manager
            .behind
            .map(|it| Cell::text(it).ranked(it))
            .unwrap_or_default(),
        Cell::text(format!("{:.12}", manager.id)),
    ]
}
