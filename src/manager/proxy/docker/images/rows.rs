//! The rows of an image list: one for each image, on however many nodes it is.
//!
//! **Invariant**: counts of containers come from the inventory. The engines' own are as old as their image lists, and
//! containers come and go in between.

use std::sync::Arc;

use api_compat::extensions::internal_objects::{is_placeholder_image, is_switch_image};
use api_compat::images::list::{ImageQuery, Resolved, Row, TagIndex};
use api_compat::json::view::View as Json;
use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use api_compat::protocol::version::ApiVersion;
use flotilla_engine::EngineReply;
use flotilla_model::Tag;
use flotilla_model::inventory::Images;
use flotilla_planner::access::team_images::TeamImages;
use flotilla_planner::view::View;
use flotilla_state::ImageIds;

use crate::forward::with_query;

/// One node's images, cached or freshly fetched.
pub(super) enum Listed {
    Cached(Arc<Images>),
    Fresh(EngineReply),
}

impl Listed {
    /// Returns the items of the list, or only those of a team.
    pub(super) fn items(&self, only: Option<&TeamImages>) -> Vec<Json<'_>> {
        match self {
            Self::Cached(images) => {
                let selected: Vec<_> = match only {
                    Some(own) => own.among(images).collect(),
                    None => images.all().iter().collect(),
                };
                selected
                    .into_iter()
                    .filter_map(|image| Json::parse(image.raw.get().as_bytes()).ok())
                    .collect()
            }
            Self::Fresh(reply) => {
                let list = Json::parse(&reply.body).into_iter();
                list.flat_map(|list| list.elements())
                    .filter(|image| !is_switch_image(*image) && !is_placeholder_image(*image))
                    .filter(|image| only.is_none_or(|own| own.ids.contains(&*image.text_of("Id"))))
                    .collect()
            }
        }
    }
}

/// Returns the request for lists that have more than the inventory keeps. It has no filters, since only the cluster
/// knows which image a tag names.
pub(super) fn unfiltered(query: &Query) -> String {
    let mut query = query.clone();
    query.remove("filters");
    query.remove("filter");
    with_query(Operation::ImageList.target(&[]), &query.encode())
}

/// Indexes these tags, and the IDs that denote the same image.
pub(super) fn known<'a>(
    tags: impl Iterator<Item = &'a Arc<Tag>>,
    ids: &'a ImageIds,
) -> TagIndex<'a> {
    TagIndex {
        tags: tags
            .filter(|tag| !tag.is_restored)
            .map(|tag| (&*tag.name, ids.shown(&tag.image)))
            .collect(),
        twins: ids.pairs().collect(),
    }
}

/// Filters the rows and adds their container counts.
pub(super) fn chosen<'a>(
    view: &View<'_>,
    ids: &ImageIds,
    mut rows: Vec<Row<'a>>,
    wanted: &ImageQuery,
    resolved: &Resolved,
) -> Vec<Row<'a>> {
    rows.retain_mut(|row| wanted.select(row, resolved));
    for row in &mut rows {
        row.containers = containers(view, row, ids);
    }
    rows
}

/// Writes the list.
pub(super) fn render(rows: &[Row<'_>], version: ApiVersion) -> Result<Vec<u8>, ApiError> {
    let mut body = vec![b'['];
    for row in rows {
        if body.len() > 1 {
            body.push(b',');
        }
        row.render(&mut body, version, true)
            .map_err(|error| ApiError::internal(error.to_string()))?;
    }
    body.push(b']');
    Ok(body)
}

/// Returns the number of containers created from an image, on all its nodes.
fn containers(view: &View<'_>, row: &Row<'_>, ids: &ImageIds) -> i64 {
    let nodes = view.inventory.nodes();
    let holders = nodes.filter(|node| row.nodes.contains(&node.info.name.as_str()));
    let counts = holders.flat_map(|node| {
        let image_use_count = |id| view.inventory.image_use_count(&node.info.id, id);
        ids.all(&row.id).map(image_use_count)
    });
    i64::try_from(counts.sum::<usize>()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use api_compat::images::list::{Source, merge};
    use jiff::Timestamp;

    use super::*;
    use flotilla_planner::view::testing::World;

    /// Formats the list: each image with its tags and container count.
    fn listed(world: &World, query: &str) -> String {
        let query = Query::parse(query).expect("a query");
        let version = ApiVersion::MAX;
        let wanted = ImageQuery::parse(&query, version, Timestamp::UNIX_EPOCH).expect("parses");
        let resolved = wanted.resolved(Vec::new(), Vec::new());
        let body = world.view(|view| {
            let nodes = view.inventory.nodes_by_name();
            let before = nodes
                .iter()
                .map(|node| Listed::Cached(Arc::clone(&node.images)));
            let before: Vec<_> = before.collect();
            let sources = nodes.iter().zip(&before).map(|(node, listed)| Source {
                node: node.info.name.as_str(),
                healthy: node.is_up(),
                images: listed.items(None),
            });
            let ids = view.image_ids();
            let sources: Vec<_> = sources.collect();
            let rows = merge(&sources, &known(view.cluster.tags(), &ids));
            let rows = chosen(view, &ids, rows, &wanted, &resolved);
            render(&rows, version).expect("renders")
        });
        let body = Json::parse(&body).expect("JSON");
        let rows = body.elements().map(|row| {
            let tags = row.get("RepoTags").map_or("", |tags| tags.as_json());
            let id = row.text_of("Id").into_owned();
            format!(
                "{}{tags}{}",
                id.trim_start_matches("sha256:"),
                row.int_of("Containers")
            )
        });
        rows.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_image_is_one_row_with_all_its_containers() {
        let mut world = World::with_images(&["aa=it:1", "aa=it:1 bb=it:1,web:1"]);
        world.runs(1, 7, "aa", "exited");
        world.runs(2, 8, "aa", "running");
        world.points("it:1", "aa");
        assert_eq!(listed(&world, ""), r#"aa["it:1"]2 bb["web:1"]0"#);
        let named = "filters=%7B%22reference%22%3A%5B%22web%22%5D%7D";
        assert_eq!(listed(&world, named), r#"bb["web:1"]0"#);
    }

    #[test]
    fn engines_do_not_filter() {
        let query = Query::parse("all=1&filters=%7B%7D&filter=it&shared-size=1").expect("parses");
        assert_eq!(unfiltered(&query), "/images/json?all=1&shared-size=1");
    }
}
