//! Merges, filters and renders the `GET /images/json` responses of several nodes.
//!
//! Source: moby 28.5.2 `daemon/images/image_list.go` and the version gates of `getImagesJSON`. Consequences: a
//! `reference` filter also hides the names that do not match. With several values, `before` and `until` use the oldest
//! and `since` the newest. An image without any name is shown unless a filter requires one.
//!
//! **Invariant**: each image has one row, however many nodes hold it, and each tag appears on one row only.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use crate::extensions::labels;
use crate::go::glob::Glob;
use crate::go::timestamp;
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};
use crate::protocol::error::ApiError;
use crate::protocol::filters::{self, Filters};
use crate::protocol::query::Query;
use crate::protocol::version::ApiVersion;

/// A client's list request.
#[derive(Debug, Clone)]
pub struct ImageQuery {
    filters: Filters,
    dangling: Option<bool>,
    references: Vec<Glob>,
    until: Option<BuildTime>,
    live: bool,
}

/// An image's build time: Unix seconds, and nanoseconds, which lists do not contain.
pub type BuildTime = (i64, i32);

/// The combined result of the filters `before`, `until` and `since`: see [`ImageQuery::resolved`].
#[derive(Debug, Clone, Default)]
pub struct Resolved {
    /// Shows only images built before this.
    before: Option<BuildTime>,
    /// Shows only images built after this.
    since: Option<BuildTime>,
}

impl Resolved {
    /// Returns true if [`Row::nanos`] is needed to decide about images built in this second.
    pub fn depends_on_nanos(&self, created: i64) -> bool {
        let mut all = self.before.iter().chain(&self.since);
        all.any(|(seconds, _)| *seconds == created)
    }
}

/// An image of the cluster.
#[derive(Debug, Clone)]
pub struct Row<'a> {
    /// `sha256:…`
    pub id: Cow<'a, str>,
    /// Build time in Unix seconds.
    pub created: i64,
    /// Nanoseconds of the build time; 0 if no inspect has provided them.
    pub nanos: i32,
    /// The names of the nodes that have it.
    pub nodes: Vec<&'a str>,
    base: View<'a>,
    /// The tags, each with the number of healthy nodes on which it refers to this image.
    tags: BTreeMap<String, usize>,
    digests: BTreeSet<String>,
    /// Number of containers that use the image; -1 if they were not counted.
    pub containers: i64,
    size: i64,
    shared_size: i64,
    /// Number of healthy nodes that have it.
    healthy: usize,
    /// True if some nodes have it under a tag that refers to another image in the cluster.
    has_stale_tag: bool,
}

impl ImageQuery {
    /// Parses the parameters; the errors are the engine's.
    pub fn parse(query: &Query, version: ApiVersion, now: Timestamp) -> Result<Self, ApiError> {
        let mut filters = Filters::parse(query.text("filters"))?;
        if version < ApiVersion::new(1, 41) && !query.text("filter").is_empty() {
            filters.add("reference", query.text("filter"));
        }
        filters.validate(filters::IMAGES)?;
        let dangling = filters
            .contains("dangling")
            .then(|| filters.bool_or("dangling", false))
            .transpose()?;
        let mut until: Option<BuildTime> = None;
        for value in filters.get("until") {
            let time = timestamp::parse(value, now)?;
            let time = time.map(|time| (time.as_second(), time.subsec_nanosecond()));
            until = [until, time].into_iter().flatten().min();
        }
        let references = filters
            .get("reference")
            .map(|pattern| {
                Glob::new(pattern).map_err(|error| ApiError::bad_parameter(error.to_string()))
            })
            .collect::<Result<_, _>>()?;
        let live = query.bool("all")
            || (version >= ApiVersion::new(1, 42) && query.bool("shared-size"))
            || (version >= ApiVersion::new(1, 47) && query.bool("manifests"));
        Ok(Self {
            dangling,
            references,
            until,
            live,
            filters,
        })
    }

    /// Returns the filters as parsed.
    pub fn filters(&self) -> &Filters {
        &self.filters
    }

    /// Returns true if cached lists cannot serve the request: for intermediate images, shared sizes and manifests.
    pub fn needs_live_query(&self) -> bool {
        self.live
    }

    /// Returns the values of `before`.
    pub fn before(&self) -> impl Iterator<Item = &str> {
        self.filters.get("before")
    }

    /// Returns the values of `since`.
    pub fn since(&self) -> impl Iterator<Item = &str> {
        self.filters.get("since")
    }

    /// Combines the time filters. The arguments are the build times of the images that [`before`](Self::before) and
    /// [`since`](Self::since) name.
    pub fn resolved(
        &self,
        before: impl IntoIterator<Item = BuildTime>,
        since: impl IntoIterator<Item = BuildTime>,
    ) -> Resolved {
        Resolved {
            before: before.into_iter().chain(self.until).min(),
            since: since.into_iter().max(),
        }
    }

    /// Returns true if images of this node are shown.
    pub fn wants_node(&self, name: &str, id: &str) -> bool {
        self.filters.exact_match("node", name) || self.filters.exact_match("node", id)
    }

    /// Returns true if the image is shown. Also removes the names from the row that are not shown.
    pub fn select(&self, row: &mut Row<'_>, resolved: &Resolved) -> bool {
        let built = (row.created, row.nanos);
        if resolved.before.is_some_and(|before| built >= before)
            || resolved.since.is_some_and(|since| built <= since)
        {
            return false;
        }
        let labels = row.base.get("Labels");
        if !labels::all_match(&self.filters, "label", labels)
            || (self.filters.contains("label!")
                && labels::all_match(&self.filters, "label!", labels))
        {
            return false;
        }
        if self.filters.contains("reference") {
            row.tags.retain(|name, _| self.matches_reference(name));
            row.digests.retain(|name| self.matches_reference(name));
        }
        // A client that removes dangling images must not remove an image that has a name on its engine.
        if self.dangling == Some(true) && row.has_stale_tag {
            return false;
        }
        if row.tags.is_empty() && row.digests.is_empty() {
            return self.dangling != Some(false) && !self.filters.contains("reference");
        }
        self.dangling != Some(true) || row.tags.is_empty()
    }

    fn matches_reference(&self, name: &str) -> bool {
        self.references
            .iter()
            .any(|glob| glob.is_match(name) || glob.is_match(repository(name)))
    }
}

/// Strips the tag and digest from a familiar reference.
fn repository(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

/// A node's list.
#[derive(Debug, Clone)]
pub struct Source<'a> {
    /// The node name.
    pub node: &'a str,
    /// False if the node is unreachable. Its images are listed, but do not affect tag resolution.
    pub healthy: bool,
    /// The elements of its list.
    pub images: Vec<View<'a>>,
}

/// Tag assignments and ID aliases, which the engines' lists do not include.
#[derive(Debug, Clone, Default)]
pub struct TagIndex<'a> {
    /// The image that each tag was last assigned to.
    pub tags: BTreeMap<&'a str, &'a str>,
    /// Alternate IDs: an engine with another kind of image store has its own ID for an image. Maps it to the ID that is
    /// shown.
    pub twins: BTreeMap<&'a str, &'a str>,
}

/// Merges the lists into one row per image, newest first. A tag goes to the image that it was last assigned to, if a
/// healthy node has that image. Otherwise it goes to the image that most healthy nodes hold under it, then to the
/// newest, then to the one with the smallest ID. A container created now would get the same image.
pub fn merge<'a>(sources: &[Source<'a>], known: &TagIndex<'a>) -> Vec<Row<'a>> {
    let mut rows: BTreeMap<Cow<'a, str>, Row<'a>> = BTreeMap::new();
    for source in sources {
        for image in &source.images {
            let mut row = Row::of(*image, source.node, source.healthy);
            if let Some(shown) = known.twins.get(&*row.id) {
                row.id = Cow::Borrowed(shown);
            }
            match rows.entry(row.id.clone()) {
                std::collections::btree_map::Entry::Vacant(entry) => drop(entry.insert(row)),
                std::collections::btree_map::Entry::Occupied(mut entry) => {
                    entry.get_mut().join(row)
                }
            }
        }
    }
    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.created));
    assign_tags(&mut rows, known);
    rows
}

/// Assigns each tag to a single row.
fn assign_tags(rows: &mut [Row<'_>], known: &TagIndex<'_>) {
    let mut holders: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        for tag in row.tags.keys() {
            holders.entry(tag.clone()).or_default().push(index);
        }
    }
    for (tag, candidates) in holders {
        let assigned = known.tags.get(&*tag).and_then(|id| {
            let is_assigned = |row: &Row<'_>| row.id == *id && row.healthy > 0;
            rows.iter().position(is_assigned)
        });
        let is_seen = candidates
            .iter()
            .any(|index| rows[*index].tags.get(&tag) > Some(&0));
        if let Some(assigned) = assigned.filter(|_| is_seen) {
            for index in candidates.into_iter().filter(|index| *index != assigned) {
                rows[index].remove_tag(&tag);
            }
            rows[assigned].tags.entry(tag).or_default();
            continue;
        }
        // Rows are sorted by age, then by ID, so the first of several equal rows wins.
        let votes = |index: usize| rows[index].tags.get(&tag).copied().unwrap_or_default();
        let chosen = candidates
            .iter()
            .copied()
            .max_by_key(|index| (votes(*index), Reverse(*index)));
        for index in candidates
            .into_iter()
            .filter(|index| Some(*index) != chosen)
        {
            rows[index].remove_tag(&tag);
        }
    }
}

impl<'a> Row<'a> {
    fn of(image: View<'a>, node: &'a str, healthy: bool) -> Self {
        let names = |key: &str| -> Vec<String> {
            let all = image
                .get(key)
                .into_iter()
                .flat_map(|names| names.elements());
            all.filter_map(|name| name.str())
                .filter(|name| !name.starts_with("<none>"))
                .map(Cow::into_owned)
                .collect()
        };
        let number = |key: &str| image.get(key).and_then(|value| value.i64()).unwrap_or(-1);
        let votes = usize::from(healthy);
        // Containerd's image store also lists references by digest among the tags.
        let (by_digest, tags): (Vec<_>, Vec<_>) = names("RepoTags")
            .into_iter()
            .partition(|name| name.contains('@'));
        let digests = names("RepoDigests").into_iter().chain(by_digest);
        Self {
            id: image.text_of("Id"),
            created: image.int_of("Created"),
            nanos: 0,
            nodes: vec![node],
            base: image,
            tags: tags.into_iter().map(|tag| (tag, votes)).collect(),
            digests: digests.collect(),
            size: image.int_of("Size"),
            shared_size: number("SharedSize"),
            containers: number("Containers"),
            healthy: votes,
            has_stale_tag: false,
        }
    }

    /// Returns the tags and the digests.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.tags.keys().chain(&self.digests).map(String::as_str)
    }

    fn remove_tag(&mut self, tag: &str) {
        self.has_stale_tag |= self.tags.remove(tag).is_some();
    }

    fn join(&mut self, other: Self) {
        // A healthy node's data is newer.
        if self.healthy == 0 && other.healthy > 0 {
            self.base = other.base;
        }
        self.healthy += other.healthy;
        self.nodes.extend(other.nodes);
        for (tag, votes) in other.tags {
            *self.tags.entry(tag).or_default() += votes;
        }
        self.digests.extend(other.digests);
        self.size = self.size.max(other.size);
        self.shared_size = self.shared_size.max(other.shared_size);
        self.containers = match (self.containers, other.containers) {
            (-1, known) | (known, -1) => known,
            (one, two) => one.saturating_add(two),
        };
    }

    /// Appends the row for a client with this API version. `name_nodes` adds the member `Nodes`.
    pub fn render(
        &self,
        out: &mut Vec<u8>,
        version: ApiVersion,
        name_nodes: bool,
    ) -> Result<(), Malformed> {
        let mut edit = Edit::new(self.base.as_json().as_bytes())?;
        let nameless = self.tags.is_empty() && self.digests.is_empty();
        let (tags, digests) = if version < ApiVersion::new(1, 43) && nameless {
            (
                r#"["<none>:<none>"]"#.to_owned(),
                r#"["<none>@<none>"]"#.to_owned(),
            )
        } else {
            (array(self.tags.keys()), array(&self.digests))
        };
        if self.base.text_of("Id") != self.id {
            edit.set(&["Id"], &quote(&self.id));
        }
        edit.set(&["RepoTags"], &tags);
        edit.set(&["RepoDigests"], &digests);
        edit.set(&["Size"], &self.size.to_string());
        edit.set(&["SharedSize"], &self.shared_size.to_string());
        let counted = version >= ApiVersion::new(1, 51);
        edit.set(
            &["Containers"],
            &if counted { self.containers } else { -1 }.to_string(),
        );
        if version < ApiVersion::new(1, 44) {
            edit.set(&["VirtualSize"], &self.size.to_string());
        } else {
            edit.remove(&["VirtualSize"]);
        }
        if version < ApiVersion::new(1, 48) {
            edit.remove(&["Descriptor"]);
        }
        if name_nodes {
            edit.set(&["Nodes"], &array(&self.nodes));
        }
        out.extend_from_slice(&edit.finish());
        Ok(())
    }
}

/// Builds a list item from an inspect response with manifests, for an engine with containerd's image store. `listed` is
/// the previous list item; members that only a list contains are kept from it.
pub fn item(inspected: &[u8], listed: Option<&[u8]>) -> Result<String, Malformed> {
    let image = View::parse(inspected)?;
    let mut edit = Edit::new(listed.unwrap_or(b"{}"))?;
    let sizes = image.get("Manifests").into_iter();
    let sizes = sizes.flat_map(|manifests| manifests.elements());
    let size: i64 = sizes
        .filter_map(|manifest| manifest.at(&["Size", "Total"])?.i64())
        .fold(0, i64::saturating_add);
    let size = if size > 0 { size } else { image.int_of("Size") };
    let created: Option<Timestamp> = image.text_of("Created").parse().ok();
    let created = created.map(Timestamp::as_second).unwrap_or_default();
    let raw_or = |value: Option<View<'_>>, absent: &str| {
        value.map_or(absent.to_owned(), |value| value.as_json().to_owned())
    };
    edit.set(&["Id"], &quote(&image.text_of("Id")));
    edit.set(&["ParentId"], &quote(&image.text_of("Parent")));
    edit.set(&["Created"], &created.to_string());
    edit.set(&["Size"], &size.to_string());
    edit.set(&["SharedSize"], "-1");
    edit.set(&["Containers"], "-1");
    for names in ["RepoTags", "RepoDigests"] {
        edit.set(&[names], &raw_or(image.get(names), "[]"));
    }
    edit.set(
        &["Labels"],
        &raw_or(image.at(&["Config", "Labels"]), "null"),
    );
    if let Some(descriptor) = image.get("Descriptor") {
        edit.set(&["Descriptor"], descriptor.as_json());
    }
    Ok(String::from_utf8_lossy(&edit.finish()).into_owned())
}

fn array(strings: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted: Vec<_> = strings
        .into_iter()
        .map(|text| quote(text.as_ref()))
        .collect();
    format!("[{}]", quoted.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = r#"[
        {"Id":"sha256:aa","Created":30,"RepoTags":["web:1","web:latest"],"RepoDigests":["web@sha256:11"],"Size":5,
         "SharedSize":-1,"Containers":2,"Labels":{"a":"1"},"New":{"x":1}},
        {"Id":"sha256:bb","Created":20,"RepoTags":["db:1"],"RepoDigests":[],"Size":7,"SharedSize":-1,"Containers":0},
        {"Id":"sha256:cc","Created":10,"RepoTags":[],"RepoDigests":[],"Size":1,"SharedSize":-1,"Containers":-1}]"#;
    const TWO: &str = r#"[
        {"Id":"sha256:aa","Created":30,"RepoTags":["web:1"],"RepoDigests":["other/web@sha256:11"],"Size":6,
         "SharedSize":-1,"Containers":1,"Labels":{"a":"1"}},
        {"Id":"sha256:dd","Created":25,"RepoTags":["web:latest","host:5000/x:1"],"RepoDigests":[],"Size":6,"SharedSize":-1,"Containers":1}]"#;

    #[test]
    fn builds_list_item_from_inspect() {
        // Both responses are from Engine 28.5.2 with containerd's image store.
        let inspected = r#"{"Id":"sha256:aa","RepoTags":["many:7"],"RepoDigests":["many@sha256:aa"],"Parent":"","Comment":"",
            "Created":"2026-12-17T09:00:31.21077948Z","Size":2896,"Descriptor":{"digest":"sha256:aa","size":402},
            "Manifests":[{"Available":true,"Size":{"Content":2896,"Total":11088}}],"Config":{"Labels":{"a":"b"}}}"#;
        let listed = r#"{"Containers":0,"Created":1797498031,"Id":"sha256:aa","Labels":{"a":"b"},"ParentId":"",
            "Descriptor":{"digest":"sha256:aa","size":402},"RepoDigests":["many@sha256:aa"],"RepoTags":["many:7"],"SharedSize":-1,
            "Size":11088}"#;
        let read = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON");
        let built_item = item(inspected.as_bytes(), None).expect("JSON");
        let mut expected = read(listed);
        // The caller counts containers.
        expected["Containers"] = (-1).into();
        assert_eq!(read(&built_item), expected);
        let before = r#"{"Id":"sha256:aa","RepoTags":["old:1"],"New":1}"#;
        let built_item = item(inspected.as_bytes(), Some(before.as_bytes())).expect("JSON");
        expected["New"] = 1.into();
        assert_eq!(read(&built_item), expected);
    }

    fn sources(healthy: bool) -> Vec<Source<'static>> {
        let list = |text: &'static str| {
            View::parse(text.as_bytes())
                .expect("a list")
                .elements()
                .collect()
        };
        vec![
            Source {
                node: "n1",
                healthy,
                images: list(ONE),
            },
            Source {
                node: "n2",
                healthy: true,
                images: list(TWO),
            },
        ]
    }

    fn run_query(query: &str, filters: &str) -> Result<String, ApiError> {
        let mut parsed = Query::parse(query)?;
        if !filters.is_empty() {
            parsed.set("filters", filters);
        }
        let query = ImageQuery::parse(&parsed, ApiVersion::MAX, Timestamp::UNIX_EPOCH)?;
        let number = |strings: Vec<&str>| {
            strings
                .iter()
                .filter_map(|text| Some((text.parse().ok()?, 0)))
                .collect::<Vec<BuildTime>>()
        };
        let resolved = query.resolved(
            number(query.before().collect()),
            number(query.since().collect()),
        );
        let mut shown = Vec::new();
        for mut row in merge(&sources(true), &TagIndex::default()) {
            if query.select(&mut row, &resolved) {
                let tags: Vec<_> = row.tags.keys().map(String::as_str).collect();
                shown.push(format!(
                    "{}[{}]{}",
                    &row.id[7..],
                    tags.join(","),
                    row.nodes.join("+")
                ));
            }
        }
        Ok(shown.join(" "))
    }

    #[track_caller]
    fn check(filters: &str, expected: &str) {
        let actual = run_query("", filters).unwrap_or_else(|error| error.to_string());
        assert_eq!(actual, expected, "{filters}");
    }

    #[test]
    fn time_filters_compare_nanoseconds() {
        let check =
            |until: &str, before: Option<BuildTime>, since: Option<BuildTime>, expected: &[i32]| {
                let mut query = Query::default();
                if !until.is_empty() {
                    query.set("filters", &format!("{{\"until\":[\"{until}\"]}}"));
                }
                let query = ImageQuery::parse(&query, ApiVersion::MAX, Timestamp::UNIX_EPOCH);
                let query = query.expect("a time");
                let resolved = query.resolved(before, since);
                let rows = merge(&sources(true), &TagIndex::default());
                let row = rows.iter().find(|row| row.created == 20).expect("a row");
                let shown = [1, 2, 3].into_iter().filter(|nanos| {
                    let mut row = row.clone();
                    row.nanos = *nanos;
                    query.select(&mut row, &resolved)
                });
                assert_eq!(
                    shown.collect::<Vec<_>>(),
                    expected,
                    "{until} {before:?} {since:?}"
                );
                assert!(resolved.depends_on_nanos(20) && !resolved.depends_on_nanos(19));
            };
        check("", Some((20, 2)), None, &[1]);
        check("", None, Some((20, 2)), &[3]);
        check("", Some((21, 0)), Some((20, 1)), &[2, 3]);
        check("", Some((20, 3)), Some((20, 1)), &[2]);
        check("20.000000002", None, None, &[1]);
        check("1970-01-01T00:00:20.000000003Z", None, None, &[1, 2]);
        check("20.000000003", Some((20, 2)), None, &[1]);
    }

    #[test]
    fn images_and_tags_are_deduplicated() {
        check(
            "",
            "aa[web:1,web:latest]n1+n2 dd[host:5000/x:1]n2 bb[db:1]n1 cc[]n1",
        );
        let down = merge(&sources(false), &TagIndex::default());
        assert!(
            down[1].tags.contains_key("web:latest"),
            "only healthy nodes decide"
        );
    }

    #[test]
    fn tag_follows_its_assignment() {
        let check = |tags: &[(&'static str, &'static str)],
                     twins: &[(&'static str, &'static str)],
                     expected: &str| {
            let known = TagIndex {
                tags: tags.iter().copied().collect(),
                twins: twins.iter().copied().collect(),
            };
            let rows = merge(&sources(true), &known);
            let shown: Vec<_> = rows
                .iter()
                .map(|row| {
                    let tags: Vec<_> = row.tags.keys().map(String::as_str).collect();
                    format!(
                        "{}[{}]{}",
                        &row.id[7..],
                        tags.join(","),
                        row.nodes.join("+")
                    )
                })
                .collect();
            assert_eq!(shown.join(" "), expected, "{tags:?} {twins:?}");
        };
        check(
            &[("web:latest", "sha256:dd")],
            &[],
            "aa[web:1]n1+n2 dd[host:5000/x:1,web:latest]n2 bb[db:1]n1 cc[]n1",
        );
        // An assignment is ignored if no node has the image or the tag.
        check(
            &[("web:latest", "sha256:ee"), ("gone:1", "sha256:aa")],
            &[],
            "aa[web:1,web:latest]n1+n2 dd[host:5000/x:1]n2 bb[db:1]n1 cc[]n1",
        );
        check(
            &[],
            &[("sha256:dd", "sha256:bb")],
            "aa[web:1,web:latest]n1+n2 bb[db:1,host:5000/x:1]n1+n2 cc[]n1",
        );
    }

    #[test]
    fn filters_match_the_engine() {
        check(r#"{"dangling":["true"]}"#, "cc[]n1");
        check(
            r#"{"dangling":["0"]}"#,
            "aa[web:1,web:latest]n1+n2 dd[host:5000/x:1]n2 bb[db:1]n1",
        );
        check(r#"{"label":["a=1"]}"#, "aa[web:1,web:latest]n1+n2");
        check(r#"{"label":["a=2"]}"#, "");
        check(r#"{"before":["25"]}"#, "bb[db:1]n1 cc[]n1");
        check(
            r#"{"since":["20","10"]}"#,
            "aa[web:1,web:latest]n1+n2 dd[host:5000/x:1]n2",
        );
        check(r#"{"until":["20"]}"#, "cc[]n1");
        check(r#"{"reference":["web:1"]}"#, "aa[web:1]n1+n2");
        check(
            r#"{"reference":["w*","*/x"]}"#,
            "aa[web:1,web:latest]n1+n2 dd[host:5000/x:1]n2",
        );
        check(r#"{"reference":["["]}"#, "syntax error in pattern");
        check(r#"{"x":["y"]}"#, "invalid filter 'x'");
    }

    #[test]
    fn unmerged_fields_are_preserved() {
        let rows = merge(&sources(true), &TagIndex::default());
        let shown = |index: usize, version| {
            let mut out = Vec::new();
            let row: &Row<'_> = &rows[index];
            row.render(&mut out, version, true).expect("well-formed");
            String::from_utf8(out)
                .expect("text")
                .replace("\n         ", "")
        };
        assert_eq!(
            shown(0, ApiVersion::MAX),
            r#"{"Id":"sha256:aa","Created":30,"RepoTags":["web:1","web:latest"],"RepoDigests":["other/web@sha256:11","web@sha256:11"],"Size":6,"SharedSize":-1,"Containers":3,"Labels":{"a":"1"},"New":{"x":1},"Nodes":["n1","n2"]}"#,
        );
        assert_eq!(
            shown(3, ApiVersion::new(1, 41)),
            r#"{"Id":"sha256:cc","Created":10,"RepoTags":["<none>:<none>"],"RepoDigests":["<none>@<none>"],"Size":1,"SharedSize":-1,"Containers":-1,"VirtualSize":1,"Nodes":["n1"]}"#,
        );
    }
}
