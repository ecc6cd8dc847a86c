//! Resolves an untagged name to all images of that repository, across nodes.
//!
//! **Invariant**: no engine is queried.

use std::collections::BTreeSet;

use api_compat::images::reference::Named;
use flotilla_model::inventory::Image;

use crate::Proxy;
use crate::forward::nodes;

/// The images of a repository on all nodes that are up.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Repository {
    /// Its tags, as in `busybox:1`, `busybox:latest`.
    pub(super) tags: BTreeSet<String>,
    /// One digest for each image that has no tag in the repository.
    pub(super) digests: BTreeSet<String>,
}

/// Finds the repository that `reference` names. `None` if it names a single image, or if no node that is up has the
/// repository.
pub(super) fn named(proxy: &Proxy, reference: &str) -> Option<Repository> {
    let Ok(Named::Reference(name)) = Named::parse(reference) else {
        return None;
    };
    if name.tag.is_some() || name.digest.is_some() {
        return None;
    }
    let snapshots: Vec<_> = nodes::up(proxy).iter().map(|host| host.images()).collect();
    let images = snapshots.iter().flat_map(|images| images.all());
    let repository = Repository::of(&name.familiar_name(), images);
    (repository != Repository::default()).then_some(repository)
}

impl Repository {
    fn of<'a>(name: &str, images: impl Iterator<Item = &'a Image>) -> Self {
        let names_in_it = |names: &'a [String], mark: char| {
            let is_in_it = move |of: &&String| {
                let rest = of.strip_prefix(name);
                // A colon may also introduce a registry's port.
                rest.is_some_and(|rest| rest.starts_with(mark) && !rest.contains('/'))
            };
            names.iter().filter(is_in_it).cloned()
        };
        let mut tags = BTreeSet::new();
        let mut tagged = BTreeSet::new();
        let mut by_digest = Vec::new();
        for image in images {
            let mut in_it = names_in_it(&image.tags, ':').peekable();
            if in_it.peek().is_some() {
                tagged.insert(&image.id);
                tags.extend(in_it);
            } else if let Some(digest) = names_in_it(&image.digests, '@').next() {
                by_digest.push((&image.id, digest));
            }
        }
        by_digest.retain(|(id, _)| !tagged.contains(id));
        let digests = by_digest.into_iter().map(|(_, digest)| digest).collect();
        Self { tags, digests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::inventory::Images;

    #[test]
    fn a_repository_is_all_its_images_on_all_nodes() {
        // Each word is `id=names`, with commas between the names.
        let check = |repository: &str, nodes: &[&str], wanted: &str| {
            let list = |node: &&str| {
                let images: Vec<_> = node
                    .split_whitespace()
                    .map(|word| {
                        let (id, names) = word.split_once('=').expect("id=names");
                        let (digests, tags): (Vec<_>, Vec<_>) =
                            names.split(',').partition(|name| name.contains('@'));
                        serde_json::json!({"Id": id, "RepoTags": tags, "RepoDigests": digests})
                    })
                    .collect();
                Images::read(&serde_json::to_vec(&images).expect("JSON")).expect("parses")
            };
            let nodes: Vec<_> = nodes.iter().map(list).collect();
            let found = Repository::of(repository, nodes.iter().flat_map(Images::all));
            let all: Vec<_> = found.tags.into_iter().chain(found.digests).collect();
            assert_eq!(all.join(" "), wanted, "{repository}");
        };
        let nodes = [
            "i1=web:1,web:2 i2=web:3,webs:1",
            "i3=web:latest i1=web@d1 i4=web@d4",
        ];
        check("web", &nodes, "web:1 web:2 web:3 web:latest web@d4");
        check("webs", &nodes, "webs:1");
        check("we", &nodes, "");
        check("reg", &["i1=reg:5000/it:1"], "");
        check("reg:5000/it", &["i1=reg:5000/it:1"], "reg:5000/it:1");
    }
}
