//! The plain lists, and what `docker inspect` says about one of their items.

use api_compat::labels;
use askama::Template;
use flotilla_model::resources::Kind;
use flotilla_planner::view::View;
use serde_json::Value;

use crate::project::Project;
use crate::table::ROWS;
use crate::{Cell, Page, Role, Search, Table, container, link, service};

#[derive(Template)]
#[template(source = "<pre>{{ self.0 }}</pre>", ext = "html")]
struct Text(String);

/// The containers, newest first. The search looks at their names and those of their nodes.
pub fn containers(view: &View<'_>, search: &Search) -> Page {
    let mut found = view.inventory.list(false);
    found.retain(|one| {
        search.finds(one.host.name.as_str()) || one.names.iter().any(|name| search.finds(name))
    });
    list("Containers", search, container::COLUMNS, &found, |one| {
        container::row(view, one)
    })
}

/// The services, by name.
pub fn services(view: &View<'_>, search: &Search) -> Page {
    let mut found: Vec<_> = view
        .cluster
        .services()
        .filter(|one| search.finds(&one.name))
        .collect();
    found.sort_by_key(|one| &one.name);
    list("Services", search, service::COLUMNS, &found, |one| {
        service::row(view, one)
    })
}

/// The compose projects and stacks, by name.
pub fn projects(view: &View<'_>, search: &Search) -> Page {
    let found: Vec<_> = Project::all(view)
        .into_iter()
        .filter(|(name, _)| search.finds(name))
        .collect();
    list(
        "Projects",
        search,
        &["Project", "State"],
        &found,
        |(name, one)| vec![Cell::named("project", name), one.state(view)],
    )
}

/// The images in an answer of Docker's API.
pub fn images(answer: &Value, search: &Search, role: Role) -> Page {
    of_answer("Images", search, &["Image", "Id", "Size"], answer, |item| {
        let tags: Vec<_> = items(&item["RepoTags"]).map(text).collect();
        let name = if tags.is_empty() {
            "<none>".to_owned()
        } else {
            tags.join(", ")
        };
        let id = text(&item["Id"]).trim_start_matches("sha256:");
        let size = Kind::Memory.amount(item["Size"].as_u64().unwrap_or(0));
        vec![
            inspected(&name, link("inspect-image", id), role),
            Cell::text(format!("{id:.12}")),
            Cell::text(size),
        ]
    })
}

/// The volumes in an answer of Docker's API.
pub fn volumes(answer: &Value, search: &Search, role: Role) -> Page {
    of_answer(
        "Volumes",
        search,
        &["Volume", "Driver", "Node"],
        &answer["Volumes"],
        |item| {
            let [name, driver, node] = [
                &item["Name"],
                &item["Driver"],
                &item["Labels"][labels::NODE],
            ]
            .map(text);
            vec![
                inspected(name, link("inspect-volume", name), role),
                Cell::text(driver),
                Cell::text(node),
            ]
        },
    )
}

/// The networks in an answer of Docker's API.
pub fn networks(answer: &Value, search: &Search, role: Role) -> Page {
    of_answer(
        "Networks",
        search,
        &["Network", "Driver", "Scope"],
        answer,
        |item| {
            let [name, id, driver, scope] =
                ["Name", "Id", "Driver", "Scope"].map(|key| text(&item[key]));
            vec![
                inspected(name, link("inspect-network", id), role),
                Cell::text(driver),
                Cell::text(scope),
            ]
        },
    )
}

/// All that Docker's API says about one object.
pub fn inspect(name: &str, answer: &Value) -> Page {
    Page::new(format!("Inspect {name}")).still("inspect", &Text(format!("{answer:#}")))
}

fn list<T>(
    title: &str,
    search: &Search,
    columns: &'static [&'static str],
    found: &[T],
    row: impl FnMut(&T) -> Vec<Cell>,
) -> Page {
    let (shown, pager) = search.page(found, ROWS);
    let table = Table::of(format!("{} found", found.len()), columns, shown, row);
    Page::new(title)
        .still("search", search)
        .live("list", &table)
        .live("pager", &pager)
}

/// A list that may have cost engines a request. So it stays as it was loaded.
fn of_answer(
    title: &str,
    search: &Search,
    columns: &'static [&'static str],
    all: &Value,
    row: impl Fn(&Value) -> Vec<Cell>,
) -> Page {
    let mut rows: Vec<_> = items(all).map(row).collect();
    rows.retain(|row| row.iter().any(|cell| search.finds(&cell.text)));
    rows.sort_by(|one, other| one[0].text.cmp(&other[0].text));
    let mut page = list(title, search, columns, &rows, Vec::clone);
    page.parts.iter_mut().for_each(|part| part.is_live = false);
    page
}

fn inspected(name: &str, link: String, role: Role) -> Cell {
    Cell {
        link: (role == Role::All).then_some(link),
        ..Cell::text(name)
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
