//! Merges the network lists of several nodes, and resolves network references.
//!
//! Source: moby 28.5.2 `daemon/network/filter.go` and `getNetwork`: a full ID, then a name, then an ID prefix.
//!
//! **Invariant**: a built-in network is listed once. If several networks share a name, each is listed with its node,
//! except the cluster's own network, which the bare name refers to.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::extensions::labels;
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::error::ApiError;
use crate::protocol::filters::{self, Filters, Patterns};
use crate::protocol::query::Query;

/// A network of one node.
#[derive(Debug, Clone)]
pub struct Network<'a> {
    /// `Id`
    pub id: Cow<'a, str>,
    /// For a row of [`rows`]: the IDs of the same built-in network on other nodes.
    pub other_ids: Vec<Cow<'a, str>>,
    /// `Name`
    pub name: Cow<'a, str>,
    /// `Scope`
    pub scope: Cow<'a, str>,
    /// The index of its node in the caller's order; past the end if it is on no node.
    pub node: usize,
    /// True for a network that the cluster manages. A bare name refers to it first.
    pub of_cluster: bool,
    view: View<'a>,
}

/// Returns true for the predefined networks of every engine.
pub fn is_builtin(name: &str) -> bool {
    matches!(name, "bridge" | "host" | "none" | "default")
}

impl<'a> Network<'a> {
    /// Reads a list item from `node`.
    pub fn of(view: View<'a>, node: usize) -> Self {
        Self {
            id: view.text_of("Id"),
            other_ids: Vec::new(),
            name: view.text_of("Name"),
            scope: view.text_of("Scope"),
            node,
            of_cluster: false,
            view,
        }
    }

    /// Reads a network of the cluster, in the form that clients see.
    pub fn of_cluster(view: View<'a>, node: usize) -> Self {
        Self {
            of_cluster: true,
            ..Self::of(view, node)
        }
    }

    /// Returns the labels.
    pub fn labels(&self) -> Option<View<'a>> {
        self.view.get("Labels")
    }
}

/// A client's list request.
#[derive(Debug, Clone)]
pub struct NetworkQuery {
    filters: Filters,
    names: Patterns,
    ids: Patterns,
}

impl NetworkQuery {
    /// Parses the parameters. The errors are the engine's, except that a bad type is 400 instead of 500.
    pub fn parse(query: &Query) -> Result<Self, ApiError> {
        let filters = Filters::parse(query.text("filters"))?;
        filters.validate(filters::NETWORKS)?;
        let dangling: Vec<_> = filters.get("dangling").collect();
        match dangling.as_slice() {
            [] | ["0" | "false" | "1" | "true"] => {}
            [_] => {
                return Err(ApiError::bad_parameter(
                    "invalid value for filter 'dangling', must be \"true\" (or \"1\"), or \"false\" (or \"0\")",
                ));
            }
            _ => {
                return Err(ApiError::bad_parameter(
                    "got more than one value for filter key \"dangling\"",
                ));
            }
        }
        if let Some(unknown) = filters
            .get("type")
            .find(|kind| !matches!(*kind, "builtin" | "custom"))
        {
            return Err(ApiError::bad_parameter(format!(
                "invalid filter: 'type'='{unknown}'"
            )));
        }
        Ok(Self {
            names: filters.patterns("name"),
            ids: filters.patterns("id"),
            filters,
        })
    }

    /// Returns the filters as parsed.
    pub fn filters(&self) -> &Filters {
        &self.filters
    }

    /// Returns true if the engines must be queried, because their lists do not report which networks are in use.
    pub fn needs_live_query(&self) -> bool {
        self.filters.get("dangling").next().is_some()
    }

    /// Returns true for unused networks only, false for used ones only, and `None` for both.
    pub fn dangling(&self) -> Option<bool> {
        let selector = self.filters.get("dangling").next()?;
        Some(matches!(selector, "1" | "true"))
    }

    /// Returns true if there is no filter by node. Then networks on no node are shown too.
    pub fn wants_any_node(&self) -> bool {
        !self.filters.contains("node")
    }

    /// Returns true if networks of this node are shown.
    pub fn wants_node(&self, name: &str, id: &str) -> bool {
        self.filters.exact_match("node", name) || self.filters.exact_match("node", id)
    }

    /// Returns true if the network matches. Ignores the `dangling` and `node` filters.
    pub fn matches(&self, network: &Network<'_>, display_name: &str) -> bool {
        let builtin = is_builtin(&network.name);
        let mut kinds = self.filters.get("type").peekable();
        self.filters
            .exact_match("driver", &network.view.text_of("Driver"))
            && (self.names.is_match(&network.name) || self.names.is_match(display_name))
            && std::iter::once(&network.id)
                .chain(&network.other_ids)
                .any(|id| self.ids.is_match(id))
            && labels::all_match(&self.filters, "label", network.view.get("Labels"))
            && self.filters.exact_match("scope", &network.scope)
            && (kinds.peek().is_none() || kinds.any(|kind| (kind == "builtin") == builtin))
    }
}

/// Merges the networks into rows, each with its displayed name. Builtin networks get one row, from the first node that
/// has them. An ID that several nodes know (an overlay) gets one row. If several networks share a name, their nodes'
/// names precede it. `nodes` are the names in the order of [`Network::node`].
pub fn rows<'a>(networks: &[Network<'a>], nodes: &[&str]) -> Vec<(Network<'a>, String)> {
    let mut distinct: Vec<Network<'a>> = Vec::new();
    let mut seen = BTreeMap::new();
    for network in networks {
        let key = if is_builtin(&network.name) {
            &network.name
        } else {
            &network.id
        };
        match seen.get(key.as_ref()) {
            Some(at) => {
                let first: &mut Network<'_> = &mut distinct[*at];
                if first.id != network.id {
                    first.other_ids.push(network.id.clone());
                }
            }
            None => {
                seen.insert(key.as_ref(), distinct.len());
                distinct.push(network.clone());
            }
        }
    }
    let mut counts: BTreeMap<Cow<'a, str>, usize> = BTreeMap::new();
    for network in &distinct {
        *counts.entry(network.name.clone()).or_default() += 1;
    }
    let display_name = |network: &Network<'_>| match (
        counts.get(network.name.as_ref()),
        nodes.get(network.node),
    ) {
        (Some(2..), Some(node)) if !network.of_cluster => format!("{node}/{}", network.name),
        _ => network.name.clone().into_owned(),
    };
    let named = distinct.into_iter().map(|network| {
        let name = display_name(&network);
        (network, name)
    });
    named.collect()
}

/// Appends a row.
pub fn render(
    out: &mut Vec<u8>,
    network: &Network<'_>,
    display_name: &str,
) -> Result<(), Malformed> {
    if display_name == network.name {
        out.extend_from_slice(network.view.as_json().as_bytes());
        return Ok(());
    }
    let mut edit = Edit::new(network.view.as_json().as_bytes())?;
    edit.set(&["Name"], &quote(display_name));
    out.extend_from_slice(&edit.finish());
    Ok(())
}

/// Merges several engines' descriptions of a built-in network: the first one, with the containers of all.
pub fn merge_builtin(descriptions: &[&[u8]]) -> Result<Vec<u8>, Malformed> {
    let Some(first) = descriptions.first() else {
        return Ok(b"{}".to_vec());
    };
    let mut edit = Edit::new(first)?;
    let mut members = Vec::new();
    for description in descriptions {
        let containers = View::parse(description)?.get("Containers");
        let containers = containers.into_iter().flat_map(|all| all.members());
        members.extend(
            containers.map(|member| format!("{}:{}", quote(&member.key), member.value.as_json())),
        );
    }
    edit.set(&["Containers"], &format!("{{{}}}", members.join(",")));
    Ok(edit.finish())
}

/// The result of looking up a network.
#[derive(Debug, Clone)]
pub enum Found<'n, 'a> {
    /// No such network.
    None,
    /// The same network on each of these nodes. A built-in network, or an ID that several nodes know, has several. If a
    /// built-in network was given by ID, the node with this ID comes first.
    One(Vec<&'n Network<'a>>),
    /// Several networks have that name.
    SameName(Vec<&'n Network<'a>>),
    /// The reference is a prefix of this many IDs.
    SamePrefix(usize),
}

/// Finds the network for a full ID, a name, `node/name`, or an ID prefix. `is_node` returns true if a string names the
/// node at an index of the caller's order.
pub fn find<'n, 'a>(
    networks: &'n [Network<'a>],
    reference: &str,
    is_node: impl Fn(&str, usize) -> bool,
) -> Found<'n, 'a> {
    let all = |selector: &dyn Fn(&Network<'a>) -> bool| -> Vec<&'n Network<'a>> {
        networks
            .iter()
            .filter(|network| selector(network))
            .collect()
    };
    let same_id = all(&|network| network.id == reference);
    if !same_id.is_empty() {
        return Found::One(on_all_nodes(same_id, networks.iter()));
    }
    let same_name = all(&|network| network.name == reference);
    if let Some(managed) = same_name.iter().find(|network| network.of_cluster) {
        return Found::One(vec![*managed]);
    }
    if !same_name.is_empty() {
        let one = is_builtin(reference)
            || same_name
                .iter()
                .all(|network| network.id == same_name[0].id);
        return if one {
            Found::One(same_name)
        } else {
            Found::SameName(same_name)
        };
    }
    if let Some((node, rest)) = reference.split_once('/') {
        let on_node: Vec<_> = networks
            .iter()
            .filter(|network| is_node(node, network.node))
            .collect();
        let named: Vec<_> = on_node
            .iter()
            .copied()
            .filter(|network| network.name == rest)
            .collect();
        if !named.is_empty() {
            return Found::One(named);
        }
        return match find_by_prefix(&on_node, rest) {
            Found::SamePrefix(_) => Found::None,
            found => found,
        };
    }
    find_by_prefix(&networks.iter().collect::<Vec<_>>(), reference)
}

/// Adds the other nodes' instances of a built-in network.
fn on_all_nodes<'n, 'a: 'n>(
    mut found: Vec<&'n Network<'a>>,
    networks: impl Iterator<Item = &'n Network<'a>>,
) -> Vec<&'n Network<'a>> {
    if let Some(first) = found.first().filter(|first| is_builtin(&first.name)) {
        let id = &first.id;
        let name = &first.name;
        found.extend(networks.filter(|network| network.name == *name && network.id != *id));
    }
    found
}

fn find_by_prefix<'n, 'a>(networks: &[&'n Network<'a>], prefix: &str) -> Found<'n, 'a> {
    if prefix.is_empty() {
        return Found::None;
    }
    let hits: Vec<_> = networks
        .iter()
        .copied()
        .filter(|network| network.id.starts_with(prefix))
        .collect();
    let ids: std::collections::BTreeSet<_> =
        hits.iter().map(|network| network.id.as_ref()).collect();
    match ids.len() {
        0 => Found::None,
        1 => Found::One(on_all_nodes(hits, networks.iter().copied())),
        several => Found::SamePrefix(several),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTS: [&str; 2] = [
        r#"[{"Name":"bridge","Id":"b1","Scope":"local","Driver":"bridge","Labels":{}},
            {"Name":"front","Id":"f1","Scope":"local","Driver":"bridge","Labels":{"a":"1"}},
            {"Name":"back","Id":"aa1","Scope":"local","Driver":"macvlan"}]"#,
        r#"[{"Name":"bridge","Id":"b2","Scope":"local","Driver":"bridge"},
            {"Name":"front","Id":"f2","Scope":"local","Driver":"bridge"},
            {"Name":"mesh","Id":"aa2","Scope":"swarm","Driver":"overlay"}]"#,
    ];
    const CLUSTER_NETWORKS: &str = r#"[{"Name":"front","Id":"c1","Scope":"local","Driver":"bridge"},
        {"Name":"late","Id":"c2","Scope":"local","Driver":"bridge"}]"#;

    fn networks() -> Vec<Network<'static>> {
        let list = |node: usize| {
            let views: Vec<_> = View::parse(LISTS[node].as_bytes())
                .expect("a list")
                .elements()
                .collect();
            views.into_iter().map(move |view| Network::of(view, node))
        };
        list(0).chain(list(1)).collect()
    }

    #[track_caller]
    fn check(filters: &str, expected: &str) {
        let mut query = Query::default();
        query.set("filters", filters);
        let output = NetworkQuery::parse(&query).map_or_else(
            |error| error.to_string(),
            |query| {
                let all = networks();
                let rows = rows(&all, &["n1", "n2"]);
                let shown = rows
                    .iter()
                    .filter(|(network, name)| query.matches(network, name));
                shown
                    .map(|(_, name)| name.as_str())
                    .collect::<Vec<_>>()
                    .join(" ")
            },
        );
        assert_eq!(output, expected, "{filters}");
    }

    #[test]
    fn filters_match_the_engine() {
        check("", "bridge n1/front back n2/front mesh");
        check(r#"{"driver":["macvlan","overlay"]}"#, "back mesh");
        check(r#"{"name":["^front$"]}"#, "n1/front n2/front");
        check(r#"{"name":["n1/"]}"#, "n1/front");
        check(r#"{"id":["aa"]}"#, "back mesh");
        check(r#"{"id":["b2"]}"#, "bridge");
        check(r#"{"label":["a"]}"#, "n1/front");
        check(r#"{"label":["a=2"]}"#, "");
        check(r#"{"scope":["swarm"]}"#, "mesh");
        check(r#"{"type":["builtin"]}"#, "bridge");
        check(r#"{"type":["custom"]}"#, "n1/front back n2/front mesh");
        check(r#"{"type":["x"]}"#, "invalid filter: 'type'='x'");
        check(r#"{"x":["x"]}"#, "invalid filter 'x'");
        check(
            r#"{"dangling":["1","0"]}"#,
            "got more than one value for filter key \"dangling\"",
        );
    }

    #[test]
    fn resolves_id_name_and_prefix() {
        let all = networks();
        for (reference, expected) in [
            ("f1", "f1"),
            ("bridge", "b1 b2"),
            ("b1", "b1 b2"),
            ("b2", "b2 b1"),
            ("n2/b", "b2"),
            ("back", "aa1"),
            ("front", "several: f1 f2"),
            ("n2/front", "f2"),
            ("n2/aa", "aa2"),
            ("n2/back", "none"),
            ("aa", "2 begin so"),
            ("aa2", "aa2"),
            ("", "none"),
            ("zz", "none"),
        ] {
            let ids = |found: &[&Network<'_>]| {
                found
                    .iter()
                    .map(|n| n.id.to_string())
                    .collect::<Vec<_>>()
                    .join(" ")
            };
            let output = match find(&all, reference, |node, at| node == ["n1", "n2"][at]) {
                Found::None => "none".to_owned(),
                Found::One(found) => ids(&found),
                Found::SameName(found) => format!("several: {}", ids(&found)),
                Found::SamePrefix(count) => format!("{count} begin so"),
            };
            assert_eq!(output, expected, "{reference}");
        }
    }

    #[test]
    fn bare_name_resolves_to_the_cluster_network() {
        let mut all = networks();
        let managed: Vec<_> = View::parse(CLUSTER_NETWORKS.as_bytes())
            .expect("a list")
            .elements()
            .collect();
        all.push(Network::of_cluster(managed[0], 1));
        all.push(Network::of_cluster(managed[1], usize::MAX));
        let rows = rows(&all, &["n1", "n2"]);
        let shown: Vec<_> = rows.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!(
            shown.join(" "),
            "bridge n1/front back n2/front mesh front late"
        );
        let nodes = ["n1", "n2"];
        let found = |reference: &str| {
            let is_node = |node: &str, at: usize| nodes.get(at).is_some_and(|name| *name == node);
            match find(&all, reference, is_node) {
                Found::One(found) => found.iter().map(|n| n.id.to_string()).collect(),
                Found::None | Found::SameName(_) | Found::SamePrefix(_) => Vec::new(),
            }
        };
        assert_eq!(found("front"), ["c1"]);
        assert_eq!(found("n1/front"), ["f1"]);
        assert_eq!(found("late"), ["c2"]);
        assert_eq!(found("c2"), ["c2"]);
        assert!(found("n1/late").is_empty());
    }

    #[test]
    fn builtin_network_merges_containers_of_all_nodes() {
        let check = |output: &[&str], expected: &str| {
            let output: Vec<&[u8]> = output.iter().map(|output| output.as_bytes()).collect();
            let merged = merge_builtin(&output).expect("well-formed");
            assert_eq!(String::from_utf8(merged).expect("text"), expected);
        };
        let all = [
            r#"{"Id":"b1","Containers":{"c1":{"Name":"a"}},"New":1}"#,
            r#"{"Id":"b2"}"#,
            r#"{"Id":"b3","Containers":{"c2":{},"c3":{}}}"#,
        ];
        let merged = r#"{"Id":"b1","Containers":{"c1":{"Name":"a"},"c2":{},"c3":{}},"New":1}"#;
        check(&all, merged);
        check(&all[1..2], r#"{"Id":"b2","Containers":{}}"#);
    }

    #[test]
    fn render_changes_only_the_name() {
        let all = networks();
        let mut out = Vec::new();
        render(&mut out, &all[2], "n1/back").expect("well-formed");
        assert_eq!(
            String::from_utf8(out).expect("text"),
            r#"{"Name":"n1/back","Id":"aa1","Scope":"local","Driver":"macvlan"}"#
        );
    }
}
