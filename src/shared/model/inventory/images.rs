//! The images that one engine last listed, found by ID, tag and digest.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use api_compat::extensions::internal_objects::{is_placeholder_image, is_switch_image};
use api_compat::extensions::labels;
use api_compat::images::list as image_list;
use api_compat::images::reference::{ImageRef, Named};
use api_compat::json::view::View;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;

/// One image of one engine.
#[derive(Debug)]
pub struct Image {
    /// The ID: `sha256:` and 64 hexadecimal digits.
    pub id: String,
    /// The tags, as in `busybox:latest`.
    pub tags: Vec<String>,
    /// The digests, as in `busybox@sha256:…`.
    pub digests: Vec<String>,
    /// The build time, in seconds since the Unix epoch.
    pub created: i64,
    /// The raw list item.
    pub raw: Box<RawValue>,
}

impl Image {
    /// Returns its digests without their repositories. In containerd's image store, the image has one of them as its ID.
    pub fn bare_digests(&self) -> impl Iterator<Item = &str> {
        let digests = self.digests.iter();
        digests.filter_map(|digest| Some(digest.split_once('@')?.1))
    }

    /// Returns its size in bytes, including the layers that it shares with other images.
    pub fn size(&self) -> u64 {
        let item = View::parse(self.raw.get().as_bytes());
        item.map_or(0, |item| item.int_of("Size").try_into().unwrap_or(0))
    }

    /// Returns the list item if it may contain cluster labels. Few images do, so most creates skip parsing it.
    pub fn with_cluster_labels(&self) -> Option<&[u8]> {
        let item = self.raw.get();
        (item.contains(labels::PREFIX) || item.contains(labels::SERVICE_ID))
            .then_some(item.as_bytes())
    }

    /// Returns the list item without these tags. With `digests_follow`, a repository's digest is removed with its last
    /// tag.
    fn without_tags(
        &self,
        taken: &BTreeSet<String>,
        digests_follow: bool,
    ) -> serde_json::Result<Box<RawValue>> {
        let is_taken = |tag: &String| taken.contains(tag);
        if !self.tags.iter().any(is_taken) {
            return Ok(self.raw.clone());
        }
        let mut item: serde_json::Value = serde_json::from_str(self.raw.get())?;
        let names = item["RepoTags"].as_array().into_iter().flatten();
        let names = names.filter_map(|name| name.as_str());
        let left: Vec<_> = names
            .filter(|name| !taken.contains(*name))
            .map(str::to_owned)
            .collect();
        if digests_follow {
            let stays = |digest: &&String| {
                let repository = digest.split('@').next().unwrap_or_default();
                let mut names = left.iter().filter_map(|name| name.strip_prefix(repository));
                names.any(|rest| rest.starts_with([':', '@']) && !rest.contains('/'))
            };
            item["RepoDigests"] = self.digests.iter().filter(stays).cloned().collect();
        }
        item["RepoTags"] = left.into();
        RawValue::from_string(item.to_string())
    }
}

/// All images of one engine, except empty ones that only hold a tag.
#[derive(Debug, Default)]
pub struct Images {
    images: Vec<Image>,
    /// The number of listed images at the start of `images`. The others are known only by ID.
    listed: usize,
    names: BTreeMap<String, usize>,
    /// The listed images by each of their digests, without its repository.
    by_digest: BTreeSet<(String, usize)>,
    /// The tags of the images of node programs, by ID. Only a full list removes one, because the images are not stored.
    switch_images: BTreeMap<String, String>,
}

/// The result of inspecting images.
#[derive(Debug, Default)]
pub struct Found {
    /// The IDs of the images that the engine has.
    pub present: BTreeSet<String>,
    /// The IDs of other images that have lost their last name to these. They may be gone: a build may delete the image
    /// that it replaces, and sends no event for it.
    pub nameless: BTreeSet<String>,
}

/// One inspect of an image.
#[derive(Debug)]
pub struct ImageInspect {
    /// The name or ID that was looked up.
    pub reference: String,
    /// The engine's response. `None` if it has no such image.
    pub inspected: Option<Bytes>,
}

/// Returns the tag that a reference names, as clients see it: `busybox` is `busybox:latest`. `None` for a digest or an
/// ID.
pub fn tag_name(reference: &str) -> Option<String> {
    let Ok(Named::Reference(name)) = Named::parse(reference) else {
        return None;
    };
    name.digest.is_none().then(|| name.looked_up())
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Item {
    id: String,
    #[serde(default)]
    parent_id: Option<String>,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    repo_digests: Option<Vec<String>>,
    #[serde(default)]
    created: i64,
    #[serde(default)]
    labels: Option<HashMap<String, String>>,
}

impl Images {
    /// Returns true if both have the same items in the same order.
    pub fn is_same(&self, other: &Self) -> bool {
        let these = self.images.iter();
        let those = other.images.iter();
        (self.listed, &self.switch_images) == (other.listed, &other.switch_images)
            && self.names == other.names
            && these
                .map(|it| it.raw.get())
                .eq(those.map(|it| it.raw.get()))
    }

    /// Parses the engine's response to `GET /images/json`.
    pub fn read(body: &[u8]) -> serde_json::Result<Self> {
        let raw: Vec<Box<RawValue>> = serde_json::from_slice(body)?;
        let items = raw.iter().map(|raw| serde_json::from_str(raw.get()));
        let items = items.collect::<serde_json::Result<Vec<Item>>>()?;
        let parents: BTreeSet<_> = items
            .iter()
            .filter_map(|item| item.parent_id.clone())
            .collect();
        let mut switch_images = BTreeMap::new();
        let mut images = Vec::new();
        let mut hidden = Vec::new();
        for (raw, item) in raw.into_iter().zip(items) {
            let is_marked = |labels: &HashMap<_, _>| {
                labels.contains_key(labels::PLACEHOLDER_IMAGE)
                    || labels.contains_key(labels::SWITCH)
            };
            if item.labels.as_ref().is_some_and(is_marked)
                && let Ok(image) = View::parse(raw.get().as_bytes())
                && (is_switch_image(image) || is_placeholder_image(image))
            {
                // The label of such an image is its tag.
                let tag = item.labels.and_then(|mut all| all.remove(labels::SWITCH));
                switch_images.extend(tag.map(|tag| (item.id, tag)));
                continue;
            }
            let named = |names: Option<Vec<String>>| {
                let names = names.unwrap_or_default().into_iter();
                names.filter(|name| !name.starts_with("<none>"))
            };
            // Containerd's image store also lists references by digest among the tags.
            let (by_digest, tags): (Vec<_>, Vec<_>) =
                named(item.repo_tags).partition(|name| name.contains('@'));
            let digests = named(item.repo_digests).chain(by_digest);
            let digests: Vec<_> = digests.collect::<BTreeSet<_>>().into_iter().collect();
            // Engines do not list an unnamed image that others are based on.
            let is_nameless = tags.is_empty() && digests.is_empty();
            let kept = match is_nameless && parents.contains(&item.id) {
                true => &mut hidden,
                false => &mut images,
            };
            kept.push(Image {
                id: item.id,
                tags,
                digests,
                created: item.created,
                raw,
            });
        }
        let listed = images.len();
        images.append(&mut hidden);
        let mut names = BTreeMap::new();
        let mut by_digest = BTreeSet::new();
        for (at, image) in images.iter().enumerate() {
            by_digest.extend(image.bare_digests().map(|digest| (digest.to_owned(), at)));
            for name in image.tags.iter().chain(&image.digests).chain([&image.id]) {
                names.insert(name.clone(), at);
            }
        }
        Ok(Self {
            images,
            listed,
            names,
            by_digest,
            switch_images,
        })
    }

    /// Returns true if the engine may have the switch image, which is hidden from clients.
    pub fn has_switch_image(&self) -> bool {
        !self.switch_images.is_empty()
    }

    /// Returns the tags of such images. There is one for each node program and version.
    pub fn switch_image_tags(&self) -> impl ExactSizeIterator<Item = &str> {
        self.switch_images.values().map(String::as_str)
    }

    /// Returns the IDs of such images, with their tags.
    pub fn switch_images(&self) -> impl Iterator<Item = (&str, &str)> {
        self.switch_images.iter().map(|(id, tag)| (&**id, &**tag))
    }

    /// Returns these items in place of the present ones.
    fn replaced(&self, items: &[Box<RawValue>]) -> serde_json::Result<Self> {
        let mut images = Self::read(&serde_json::to_vec(items)?)?;
        images.switch_images.extend(self.switch_images.clone());
        Ok(images)
    }

    /// Returns the images without this image, or without this tag. An image without its last tag is gone.
    pub fn without(&self, name: &str) -> serde_json::Result<Self> {
        let taken = BTreeSet::from([name.to_owned()]);
        let mut left = Vec::new();
        for image in self.items().filter(|image| image.id != name) {
            if image.tags.len() != 1 || image.tags[0] != name {
                left.push(image.without_tags(&taken, false)?);
            }
        }
        self.replaced(&left)
    }

    /// Returns the images after some were inspected again.
    pub fn with(&self, inspects: &[ImageInspect]) -> serde_json::Result<(Self, Found)> {
        let malformed = serde_json::Error::custom::<api_compat::json::view::Malformed>;
        let mut found = Found::default();
        let mut left = Vec::new();
        // The names and IDs that the inspects have shown to belong to no other image.
        let mut taken = BTreeSet::new();
        for inspect in inspects {
            let Some(inspected) = &inspect.inspected else {
                taken.insert(inspect.reference.clone());
                continue;
            };
            let image = View::parse(inspected).map_err(malformed)?;
            let id = image.text_of("Id").into_owned();
            let tags = image.get("RepoTags");
            let tags = tags.into_iter().flat_map(|tags| tags.elements());
            taken.extend(tags.filter_map(|tag| Some(tag.str()?.into_owned())));
            let before = self.items().find(|image| image.id == id);
            let before = before.map(|image| image.raw.get().as_bytes());
            if found.present.insert(id) {
                let item = image_list::item(inspected, before).map_err(malformed)?;
                left.push(RawValue::from_string(item)?);
            }
        }
        for image in self.items() {
            if found.present.contains(&image.id) || taken.contains(&image.id) {
                continue;
            }
            left.push(image.without_tags(&taken, true)?);
            if !image.tags.is_empty() && image.tags.iter().all(|tag| taken.contains(tag)) {
                found.nameless.insert(image.id.clone());
            }
        }
        self.replaced(&left).map(|images| (images, found))
    }

    /// Adds an image that the engine has but does not list: an intermediate one of the classic builder.
    pub fn beside(mut self, id: &str, created: i64) -> Self {
        if !self.names.contains_key(id) {
            self.names.insert(id.to_owned(), self.images.len());
            self.images.push(Image {
                id: id.to_owned(),
                tags: Vec::new(),
                digests: Vec::new(),
                created,
                raw: RawValue::NULL.to_owned(),
            });
        }
        self
    }

    /// Returns the images of which more than the ID is known.
    fn items(&self) -> impl Iterator<Item = &Image> {
        let all = self.images.iter();
        all.filter(|image| image.raw.get() != RawValue::NULL.get())
    }

    /// Returns all listed images, in the engine's order.
    pub fn all(&self) -> &[Image] {
        self.images.get(..self.listed).unwrap_or_default()
    }

    /// Returns the image with exactly this name: `busybox:latest` or `busybox@sha256:…`.
    pub fn named(&self, name: &str) -> Option<&Image> {
        self.names.get(name).and_then(|&at| self.images.get(at))
    }

    /// Returns the tags, digests and IDs that start with `prefix`, each with its image.
    pub fn with_prefix<'a>(&'a self, prefix: &str) -> impl Iterator<Item = (&'a str, &'a Image)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.names
            .range::<str, _>(from)
            .take_while(move |(name, _)| name.starts_with(prefix))
            .filter_map(|(name, &at)| Some((name.as_str(), self.images.get(at)?)))
    }

    /// Like [`Self::with_id`], but only for an image that the engine lists.
    pub fn listed_with_id(&self, id: &str) -> Option<&Image> {
        self.all().get(*self.names.get(id)?)
    }

    /// Returns the listed images with these IDs, in the engine's order.
    pub fn listed_with_ids<'a>(&'a self, ids: &BTreeSet<&str>) -> Vec<&'a Image> {
        let positions: BTreeSet<_> = ids.iter().filter_map(|id| self.names.get(*id)).collect();
        let listed = positions.into_iter().filter_map(|&at| self.all().get(at));
        listed.collect()
    }

    /// Returns the images that have this digest, `sha256:…`, in any repository.
    pub fn with_digest<'a>(&'a self, digest: &str) -> impl Iterator<Item = &'a Image> {
        let range = (digest.to_owned(), 0)..=(digest.to_owned(), usize::MAX);
        let found = self.by_digest.range(range);
        found.filter_map(|(_, at)| self.images.get(*at))
    }

    /// Returns the image with this full ID.
    pub fn with_id(&self, id: &str) -> Option<&Image> {
        self.named(id)
    }

    /// Returns the image that the engine would use for `reference`: a name, a digest, an ID or an ID prefix. `None`
    /// also if several IDs match.
    pub fn find(&self, reference: &str) -> Option<&Image> {
        if let Ok(name) = ImageRef::parse(reference)
            && let Some(&at) = self.names.get(&name.looked_up())
        {
            return self.images.get(at);
        }
        let digits = reference.strip_prefix("sha256:").unwrap_or(reference);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        let mut hits = self.images.iter().filter(|i| {
            i.id.strip_prefix("sha256:")
                .is_some_and(|id| id.starts_with(digits))
        });
        match (hits.next(), hits.next()) {
            (Some(one), None) => Some(one),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_lookup_matches_the_engine() {
        let digest = |digit: &str| format!("sha256:{}", digit.repeat(64));
        let one = digest("a");
        let other = digest("b");
        let unknown = digest("c");
        let images = serde_json::json!([
            {"Id": "sha256:11", "RepoTags": ["reg:5000/it:1"], "RepoDigests": [format!("reg:5000/it@{one}")]},
            {"Id": "sha256:12", "RepoTags": ["it:latest"], "RepoDigests": [format!("reg:5000/it@{other}")]},
        ]);
        let images = Images::read(images.to_string().as_bytes()).expect("parses");
        let check = |reference: &str, id: &str| {
            let found = images.find(reference).map(|image| image.id.as_str());
            assert_eq!(found.unwrap_or_default(), id, "{reference}");
        };
        check("reg:5000/it:1", "sha256:11");
        check("docker.io/library/it", "sha256:12");
        check(&format!("reg:5000/it@{one}"), "sha256:11");
        // With a digest the tag is ignored, even if it belongs to another image.
        check(&format!("reg:5000/it:1@{one}"), "sha256:11");
        check(&format!("reg:5000/it:1@{other}"), "sha256:12");
        check(&format!("reg:5000/it:1@{unknown}"), "");
        check("11", "sha256:11");
        check("sha256:12", "sha256:12");
        check("1", "");
    }

    #[test]
    fn unlisted_images_are_found_by_id() {
        let images = r#"[{"Id":"sha256:aa11","RepoTags":["a:1"]}]"#;
        let images = Images::read(images.as_bytes()).expect("parses");
        let images = images.beside("sha256:bb22", 7).beside("sha256:aa11", 7);
        let found = |reference: &str| images.find(reference).map(|image| image.id.as_str());
        assert_eq!(found("bb2"), Some("sha256:bb22"));
        assert_eq!(found("sha256:bb22"), Some("sha256:bb22"));
        assert_eq!(found("aa"), Some("sha256:aa11"));
        assert_eq!(images.all().len(), 1);
        assert!(
            images
                .with_id("sha256:bb22")
                .is_some_and(|image| image.created == 7)
        );
    }

    #[test]
    fn inspects_move_tags_between_images() {
        // Each word is `id=names`, with commas between names. `reference!` was not found.
        let check = |before: &str, inspects: &str, expected: &str| {
            let item = |word: &str| {
                let (id, names) = word.split_once('=').expect("id=names");
                let names: Vec<_> = names.split(',').filter(|name| !name.is_empty()).collect();
                serde_json::json!({"Id": format!("sha256:{id}"), "RepoTags": names, "RepoDigests": []})
            };
            let before: Vec<_> = before.split_whitespace().map(item).collect();
            let before = Images::read(&serde_json::to_vec(&before).expect("JSON")).expect("parses");
            let inspects = inspects
                .split_whitespace()
                .map(|word| match word.strip_suffix('!') {
                    Some(reference) => ImageInspect {
                        reference: reference.to_owned(),
                        inspected: None,
                    },
                    None => ImageInspect {
                        reference: String::new(),
                        inspected: Some(item(word).to_string().into()),
                    },
                });
            let (now, found) = before.with(&inspects.collect::<Vec<_>>()).expect("parses");
            let mut shown: Vec<_> = now
                .all()
                .iter()
                .map(|image| format!("{}={}", &image.id["sha256:".len()..], image.tags.join(",")))
                .collect();
            shown.sort_unstable();
            assert_eq!(
                shown.join(" "),
                expected,
                "{inspects:?}",
                inspects = before.all()
            );
            // An image that lost its last name may be gone.
            let nameless = shown.iter().filter(|word| word.ends_with('='));
            let nameless = nameless.map(|word| format!("sha256:{}", word.trim_end_matches('=')));
            let others = nameless.filter(|id| !found.present.contains(id));
            assert_eq!(others.collect::<BTreeSet<_>>(), found.nameless);
        };
        // A tag was moved. The image that had it is dangling.
        check("aa=a:1 bb=b:1,b:2", "aa=a:1,b:1", "aa=a:1,b:1 bb=b:2");
        check("aa=a:1 bb=b:1", "cc=b:1", "aa=a:1 bb= cc=b:1");
        // The image was removed, or only its tag.
        check("aa=a:1 bb=b:1", "sha256:bb!", "aa=a:1");
        check("aa=a:1,a:2 bb=b:1", "a:1!", "aa=a:2 bb=b:1");
        check("aa=a:1", "aa=", "aa=");
        // Two names of one image were looked up.
        check("aa=a:1", "bb=a:1,b:1 bb=a:1,b:1", "aa= bb=a:1,b:1");
        check("aa=a:1", "cc!", "aa=a:1");
    }

    #[test]
    fn untagged_parents_are_hidden() {
        let images = r#"[{"Id":"sha256:aa","RepoTags":["a:1"],"ParentId":"sha256:bb"},{"Id":"sha256:bb","ParentId":"sha256:cc"},
            {"Id":"sha256:cc","RepoTags":["c:1"],"ParentId":""},{"Id":"sha256:dd"}]"#;
        let images = Images::read(images.as_bytes()).expect("parses");
        let listed = |images: &Images| {
            let ids = images.all().iter().map(|image| image.id.clone());
            ids.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(listed(&images), "sha256:aa sha256:cc sha256:dd");
        assert!(images.with_id("sha256:bb").is_some());
        // The image that it is based on is hidden while it exists.
        let images = images.without("c:1").expect("parses");
        assert_eq!(listed(&images), "sha256:aa sha256:dd");
        let gone = |id: &str| ImageInspect {
            reference: id.to_owned(),
            inspected: None,
        };
        let (images, _) = images.with(&[gone("sha256:aa")]).expect("parses");
        assert_eq!(listed(&images), "sha256:dd sha256:bb");
    }

    #[test]
    fn removed_images_and_tags_are_dropped() {
        let images = r#"[{"Id":"sha256:aa","RepoTags":["a:1","b:1"],"Size":7},{"Id":"sha256:bb","RepoTags":["c:1"]}]"#;
        let images = Images::read(images.as_bytes()).expect("parses");
        let check = |name: &str, expected: &str| {
            let left = images.without(name).expect("parses");
            let shown: Vec<_> = left
                .all()
                .iter()
                .map(|image| format!("{}={}", image.id, image.tags.join("+")))
                .collect();
            assert_eq!(shown.join(" "), expected, "{name}");
        };
        check("a:1", "sha256:aa=b:1 sha256:bb=c:1");
        check("c:1", "sha256:aa=a:1+b:1");
        check("sha256:aa", "sha256:bb=c:1");
        check("d:1", "sha256:aa=a:1+b:1 sha256:bb=c:1");
        let left = images.without("a:1").expect("parses");
        assert!(left.all()[0].raw.get().contains("\"Size\":7"));
    }
}
