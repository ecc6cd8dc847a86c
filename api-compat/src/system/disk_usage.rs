//! Merges the `GET /system/df` responses of several nodes.
//!
//! Disk space is counted per node: an image on two nodes is two entries, because it takes the space twice. A name that
//! would be ambiguous gets its node as a prefix.
//!
//! **Invariant**: an object type that was not requested stays `null`.

use std::collections::BTreeMap;

use crate::extensions::internal_objects::{is_switch_image, without_switch_images};
use crate::json::edit::{Edit, quote};
use crate::json::view::{Malformed, View};

/// The values of the query parameter `type`.
pub const KINDS: [&str; 4] = ["container", "image", "volume", "build-cache"];

/// A node's response.
#[derive(Debug, Clone)]
pub struct Usage<'a> {
    /// The node name.
    pub node: &'a str,
    /// The engine's response.
    pub body: View<'a>,
    /// The node's containers as clients see them; `None` if they were not requested.
    pub containers: Option<Vec<String>>,
}

/// Merges the responses. `pending` holds list items for volumes that do not exist on any node yet. A single response is
/// unchanged except for its containers, any pending volumes, and the images of node programs.
pub fn merge(usages: &[Usage<'_>], pending: &[View<'_>]) -> Result<Vec<u8>, Malformed> {
    let [first, rest @ ..] = usages else {
        return Ok(b"{}".to_vec());
    };
    let text = first.body.as_json().as_bytes();
    let mut edit = Edit::new(text)?;
    let containers: Vec<&str> = usages
        .iter()
        .flat_map(|usage| usage.containers.iter().flatten())
        .map(String::as_str)
        .collect();
    if usages.iter().any(|usage| usage.containers.is_some()) {
        edit.set(&["Containers"], &format!("[{}]", containers.join(",")));
    }
    if !rest.is_empty() || !pending.is_empty() {
        set_list(
            &mut edit,
            "Volumes",
            concatenated(usages, "Volumes", "Name", pending)?,
        );
    }
    let hidden = usages.iter().map(hidden_image_bytes);
    let hidden = hidden.fold(0, i64::saturating_add);
    for (sum, hidden) in [("LayersSize", hidden), ("BuilderSize", 0)] {
        let sizes = usages.iter().map(|usage| usage.body.int_of(sum));
        let total = sizes.fold(0, i64::saturating_add).saturating_sub(hidden);
        if total != first.body.int_of(sum) {
            edit.set(&[sum], &total.to_string());
        }
    }
    if rest.is_empty() {
        let images = first.body.get("Images");
        set_list(
            &mut edit,
            "Images",
            images.and_then(|it| without_switch_images(it.as_json().as_bytes())),
        );
        return Ok(edit.finish());
    }
    for (list, key) in [("Images", ""), ("BuildCache", "ID")] {
        set_list(&mut edit, list, concatenated(usages, list, key, &[])?);
    }
    Ok(edit.finish())
}

/// Returns the part of a node's `LayersSize` that the images of node programs take. They share no layer with others.
fn hidden_image_bytes(usage: &Usage<'_>) -> i64 {
    let images = usage.body.get("Images");
    let images = images.iter().flat_map(View::elements);
    let sizes = images
        .filter(|image| is_switch_image(*image))
        .map(|image| image.int_of("Size").max(0));
    let total = usage.body.int_of("LayersSize").max(0);
    sizes.fold(0, i64::saturating_add).min(total)
}

fn set_list(edit: &mut Edit<'_>, list: &str, items: Option<String>) {
    if let Some(items) = items {
        edit.set(&[list], &items);
    }
}

/// Concatenates the `list` arrays of all nodes. Items whose `key` is ambiguous are prefixed with their node. Items of
/// `extra` are appended unless their key is already present.
fn concatenated(
    usages: &[Usage<'_>],
    list: &str,
    key: &str,
    extra: &[View<'_>],
) -> Result<Option<String>, Malformed> {
    let mut is_present = !extra.is_empty();
    let mut items: Vec<(&str, View<'_>)> = Vec::new();
    for usage in usages {
        let Some(array) = usage.body.get(list) else {
            continue;
        };
        is_present = true;
        let listed = array.elements().filter(|item| !is_switch_image(*item));
        items.extend(listed.map(|item| (usage.node, item)));
    }
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for (_, item) in items.iter().filter(|_| !key.is_empty()) {
        *counts.entry(item.text_of(key)).or_default() += 1;
    }
    let mut listed = Vec::with_capacity(items.len());
    for (node, item) in items {
        let json = item.as_json();
        let name = item.text_of(key);
        if counts.get(&name).is_none_or(|count| *count < 2) {
            listed.push(json.to_owned());
            continue;
        }
        let mut edit = Edit::new(json.as_bytes())?;
        edit.set(&[key], &quote(&format!("{node}/{name}")));
        listed.push(String::from_utf8_lossy(&edit.finish()).into_owned());
    }
    let extra = extra.iter();
    let extra = extra.filter(|item| !counts.contains_key(&item.text_of(key)));
    listed.extend(extra.map(|item| item.as_json().to_owned()));
    Ok(is_present.then(|| format!("[{}]", listed.join(","))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(bodies: &[(&str, Option<&str>)], expected: &str) {
        check_with(bodies, &[], expected);
    }

    #[track_caller]
    fn check_with(bodies: &[(&str, Option<&str>)], pending: &[&str], expected: &str) {
        let names = ["n1", "n2", "n3"];
        let usages: Vec<_> = bodies
            .iter()
            .zip(names)
            .map(|((body, containers), node)| Usage {
                node,
                body: View::parse(body.as_bytes()).expect("an answer"),
                containers: containers.map(|item| vec![item.to_owned()]),
            })
            .collect();
        let pending = pending.iter().map(|item| View::parse(item.as_bytes()));
        let pending: Vec<_> = pending.map(|item| item.expect("a volume")).collect();
        let merged = merge(&usages, &pending).expect("well-formed");
        assert_eq!(String::from_utf8(merged).expect("text"), expected);
    }

    #[test]
    fn sums_sizes_and_qualifies_duplicate_names() {
        check(
            &[
                (
                    r#"{"LayersSize":5,"Images":[{"Id":"a"}],"Containers":[{"Id":"x"}],"Volumes":[{"Name":"v"},{"Name":"w"}],"BuildCache":[{"ID":"c"}]}"#,
                    Some("{1}"),
                ),
                (
                    r#"{"LayersSize":7,"Images":[{"Id":"a"}],"Containers":[],"Volumes":[{"Name":"v"}],"BuildCache":[{"ID":"d"}]}"#,
                    Some("{2}"),
                ),
            ],
            r#"{"LayersSize":12,"Images":[{"Id":"a"},{"Id":"a"}],"Containers":[{1},{2}],"Volumes":[{"Name":"n1/v"},{"Name":"w"},{"Name":"n2/v"}],"BuildCache":[{"ID":"c"},{"ID":"d"}]}"#,
        );
    }

    #[test]
    fn single_response_and_null_lists_are_preserved() {
        let one = r#"{"LayersSize":5, "Images":null,"Containers":null}"#;
        check(&[(one, None)], one);
        check(
            &[(one, None), (one, None)],
            r#"{"LayersSize":10, "Images":null,"Containers":null}"#,
        );
        check(&[], "{}");
    }

    #[test]
    fn images_of_node_programs_are_neither_listed_nor_counted() {
        let own = r#"{"Size":30,"RepoTags":["flotilla-switch:0123456789abcdef"],"Labels":{"com.flotilla.switch":"0123456789abcdef"}}"#;
        let one = format!(r#"{{"LayersSize":35,"Images":[{own},{{"Size":5}}]}}"#);
        check(&[(&one, None)], r#"{"LayersSize":5,"Images":[{"Size":5}]}"#);
        check(
            &[(&one, None), (&one, None)],
            r#"{"LayersSize":10,"Images":[{"Size":5},{"Size":5}]}"#,
        );
    }

    #[test]
    fn pending_volumes_are_listed() {
        let one = r#"{"LayersSize":5, "Images":[{"Id": "a"}],"Volumes":[{"Name":"v"}]}"#;
        let new = r#"{"Name":"new"}"#;
        check_with(
            &[(one, None)],
            &[new],
            r#"{"LayersSize":5, "Images":[{"Id": "a"}],"Volumes":[{"Name":"v"},{"Name":"new"}]}"#,
        );
        // The volume was created between the two requests.
        check_with(
            &[(one, None)],
            &[r#"{"Name":"v"}"#],
            r#"{"LayersSize":5, "Images":[{"Id": "a"}],"Volumes":[{"Name":"v"}]}"#,
        );
        check_with(
            &[
                (r#"{"Volumes":null}"#, None),
                (r#"{"Volumes":[{"Name":"v"}]}"#, None),
            ],
            &[new],
            r#"{"Volumes":[{"Name":"v"},{"Name":"new"}]}"#,
        );
    }
}
