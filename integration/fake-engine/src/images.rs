//! The classic image store: tags, save and load. There is no registry. Layers have no contents, but a load
//! fails if one is neither in the archive nor on the engine.
//!
//! **Invariant**: a tag refers to one image.

use std::io;

use api_compat::images::reference::Named;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{ApiError, Engine, State, render};

/// An image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Its ID: `sha256:` and 64 hexadecimal digits.
    pub id: String,
    /// Its tags, such as `busybox:latest`.
    pub tags: Vec<String>,
    pub(super) labels: Vec<(String, String)>,
    /// In seconds since 1970.
    pub(super) created: i64,
}

/// The lowest layer of every image.
const BASE_LAYER: &str = "sha256:8477212eb4daec815c229474081f70a7ba09f335be6ef1e67e37bc1cae22d317";
/// The file of an archive that lists its images.
const IMAGES_FILE: &str = "images.json";

impl Image {
    /// Returns the digests of its layers. A built image adds one to busybox.
    pub(super) fn layers(&self) -> Vec<&str> {
        let own = (self.id != render::IMAGE_ID).then_some(&*self.id);
        [BASE_LAYER].into_iter().chain(own).collect()
    }

    /// Returns the image that every engine has initially.
    pub(super) fn busybox() -> Self {
        Self {
            id: render::IMAGE_ID.to_owned(),
            tags: vec!["busybox:latest".to_owned()],
            labels: Vec::new(),
            created: 1_704_067_200,
        }
    }
}

impl Engine {
    /// Returns all images.
    #[must_use]
    pub fn images(&self) -> Vec<Image> {
        self.lock().images.values().cloned().collect()
    }

    /// Adds a tagged image, as a build would, and returns its ID. The same `number` gives the same ID on every engine.
    pub fn build(&self, number: u64, tag: &str) -> String {
        let mut state = self.lock();
        let id = format!("sha256:{}", render::id(u64::MAX, number));
        let image = Image {
            id: id.clone(),
            tags: Vec::new(),
            labels: Vec::new(),
            created: Image::busybox().created + i64::try_from(number).unwrap_or_default(),
        };
        state.images.insert(id.clone(), image);
        state.tag(&id, tag);
        id
    }

    pub(super) fn list_images(&self) -> String {
        let state = self.lock();
        let items: Vec<_> = state.images.values().map(render::image_item).collect();
        format!("[{}]\n", items.join(","))
    }

    pub(super) fn inspect_image(&self, reference: &str) -> Result<String, ApiError> {
        let state = self.lock();
        Ok(render::image(state.resolve_image(reference)?))
    }

    pub(super) fn tag_image(&self, reference: &str, repo: &str, tag: &str) -> Result<(), ApiError> {
        let mut state = self.lock();
        let id = state.resolve_image(reference)?.id.clone();
        let tag = if tag.is_empty() { "latest" } else { tag };
        state.tag(&id, &normalize(&format!("{repo}:{tag}")));
        Ok(())
    }

    /// Removes a tag, or an image by ID. Removing the last tag also removes the image.
    pub(super) fn remove_image(&self, reference: &str, force: bool) -> Result<String, ApiError> {
        let mut state = self.lock();
        let image = state.resolve_image(reference)?.clone();
        let id = &image.id;
        let short = &image.id[7..19];
        let is_by_id = id.starts_with(reference) || id[7..].starts_with(reference);
        let mut users = state
            .containers
            .values()
            .filter(|container| container.image_id == *id);
        let by_need = |is_up: bool| {
            users
                .clone()
                .find(|container| container.phase.is_up() == is_up)
        };
        let running = by_need(true);
        let stopped = by_need(false);
        let conflict = |how: &str, reason: &str| {
            let reason = format!("conflict: unable to delete {short} ({how}) - {reason}");
            Err((409, reason))
        };
        let mut output = Vec::new();
        if is_by_id {
            if let Some(container) = running {
                let reason = format!(
                    "image is being used by running container {}",
                    &container.id[..12]
                );
                return conflict("cannot be forced", &reason);
            }
            if image.tags.len() > 1 && !force {
                let reason = "image is referenced in multiple repositories";
                return conflict("must be forced", reason);
            }
            if let Some(container) = stopped.filter(|_| !force) {
                let reason = format!(
                    "image is being used by stopped container {}",
                    &container.id[..12]
                );
                return conflict("must be forced", &reason);
            }
        } else {
            if let Some(container) = users.next()
                && !force
                && image.tags.len() == 1
            {
                let container = &container.id[..12];
                let reason = format!(
                    "conflict: unable to remove repository reference \"{reference}\" (must force) - container {container} is using its referenced image {short}"
                );
                return Err((409, reason));
            }
            let is_used = running.is_some() || (stopped.is_some() && !force);
            let tag = normalize(reference);
            state.untag(&tag);
            state.image_event(&image, "untag", id);
            output.push(json!({ "Untagged": tag }));
            if image.tags.len() > 1 || is_used {
                return Ok(lines(&output));
            }
        }
        for tag in image.tags.iter().filter(|_| is_by_id) {
            state.untag(tag);
            state.image_event(&image, "untag", id);
            output.push(json!({ "Untagged": tag }));
        }
        state.images.remove(id);
        state.image_event(&image, "delete", id);
        output.push(json!({ "Deleted": id }));
        Ok(lines(&output))
    }

    /// Returns an archive of images. Those referenced by tag keep that tag; those referenced by ID have none.
    pub(super) fn save_images(&self, references: &[&str]) -> Result<Bytes, ApiError> {
        let mut state = self.lock();
        let mut saved = Vec::new();
        for reference in references {
            let image = state.resolve_image(reference)?.clone();
            state.image_event(&image, "save", &image.id);
            let named = normalize(reference);
            let tags = image.tags.iter().filter(|tag| **tag == named);
            let tags = tags.cloned().collect();
            saved.push(Image { tags, ..image });
        }
        let archive = pack(&saved).map_err(|error| (500, error.to_string()))?;
        Ok(archive.into())
    }

    /// Loads an archive and returns the progress messages.
    pub(super) fn load_images(&self, archive: &[u8]) -> Result<String, ApiError> {
        let (loaded, files) = unpack(archive).map_err(|error| (500, error.to_string()))?;
        let mut state = self.lock();
        let is_present = |layer: &&str| {
            files.contains(&path_of(layer))
                || state.images.values().any(|it| it.layers().contains(layer))
        };
        if let Some(layer) = loaded
            .iter()
            .flat_map(Image::layers)
            .find(|it| !is_present(it))
        {
            let error = format!("open {}: no such file or directory", path_of(layer));
            return Ok(line(&json!({"error": error})));
        }
        let mut output = String::new();
        for image in loaded {
            let id = image.id.clone();
            let tags = image.tags.clone();
            let tags_before = Vec::new();
            let fresh = Image {
                tags: tags_before,
                ..image
            };
            let known = state.images.entry(id.clone()).or_insert(fresh).clone();
            for tag in &tags {
                state.tag(&id, tag);
                output += &line(&json!({"stream": format!("Loaded image: {tag}\n")}));
            }
            if tags.is_empty() {
                output += &line(&json!({"stream": format!("Loaded image ID: {id}\n")}));
            }
            state.image_event(&known, "load", &id);
        }
        Ok(output)
    }

    /// Creates an empty image with a tag and the labels that `changes` set.
    pub(super) fn import_image(&self, repo: &str, tag: &str, changes: &[String]) -> String {
        let mut state = self.lock();
        let id = format!("sha256:{}", state.fresh_id());
        let set = changes
            .iter()
            .flat_map(|change| change.lines())
            .filter_map(|change| change.strip_prefix("LABEL "));
        let labels = set.filter_map(|label| label.split_once('='));
        let image = Image {
            id: id.clone(),
            tags: Vec::new(),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
            created: state.tick().div_euclid(1_000_000_000),
        };
        state.images.insert(id.clone(), image.clone());
        if !repo.is_empty() {
            let tag = if tag.is_empty() { "latest" } else { tag };
            state.tag(&id, &normalize(&format!("{repo}:{tag}")));
        }
        state.image_event(&image, "import", &id);
        line(&json!({ "status": id }))
    }
}

impl State {
    /// Resolves a name, ID or ID prefix.
    pub(super) fn resolve_image(&self, reference: &str) -> Result<&Image, ApiError> {
        let name = normalize(reference);
        let by_name = |image: &&Image| image.tags.contains(&name);
        let digits = reference.strip_prefix("sha256:").unwrap_or(reference);
        let by_id = |image: &&Image| !digits.is_empty() && image.id[7..].starts_with(digits);
        let named = self.images.values().find(by_name);
        let found = named.or_else(|| self.images.values().find(by_id));
        found.ok_or_else(|| (404, format!("No such image: {name}")))
    }

    fn tag(&mut self, id: &str, tag: &str) {
        self.untag(tag);
        if let Some(image) = self.images.get_mut(id) {
            image.tags.push(tag.to_owned());
            let image = image.clone();
            self.image_event(&image, "tag", tag);
        }
    }

    /// Removes a tag but keeps its image.
    fn untag(&mut self, tag: &str) {
        for image in self.images.values_mut() {
            image.tags.retain(|known| known != tag);
        }
    }

    fn image_event(&mut self, image: &Image, action: &str, name: &str) {
        let labels = image.labels.iter();
        let labels = labels.map(|(key, value)| (&**key, &**value));
        let attributes: Vec<_> = labels.chain([("name", name)]).collect();
        self.event("image", action, &image.id, &attributes);
    }
}

fn path_of(layer: &str) -> String {
    format!("blobs/{}", layer.replace(':', "/"))
}

fn pack(images: &[Image]) -> io::Result<Vec<u8>> {
    let paths = |image: &Image| Vec::from_iter(image.layers().into_iter().map(path_of));
    let manifest = Vec::from_iter(images.iter().map(|it| json!({"Layers": paths(it)})));
    let layers = images
        .iter()
        .flat_map(paths)
        .map(|path| (path, Value::Null));
    let lists = [
        (IMAGES_FILE, json!(images)),
        ("manifest.json", json!(manifest)),
    ];
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in layers.chain(lists.map(|(path, it)| (path.to_owned(), it))) {
        let mut header = tar::Header::new_gnu();
        let content = content.to_string();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, content.as_bytes())?;
    }
    archive.into_inner()
}

/// Returns the images of an archive, and the paths of its files.
fn unpack(archive: &[u8]) -> io::Result<(Vec<Image>, Vec<String>)> {
    let mut images = None;
    let mut files = Vec::new();
    for entry in tar::Archive::new(archive).entries()? {
        let entry = entry?;
        let path = entry.path()?.display().to_string();
        if path == IMAGES_FILE {
            images = Some(serde_json::from_reader(entry)?);
        }
        files.push(path);
    }
    Ok((images.ok_or(io::ErrorKind::UnexpectedEof)?, files))
}

/// Normalizes an image name to the stored form, with a tag. Other references are unchanged.
fn normalize(reference: &str) -> String {
    match Named::parse(reference) {
        Ok(Named::Reference(name)) => name.looked_up(),
        _ => reference.to_owned(),
    }
}

/// Formats a progress message.
fn line(output: &Value) -> String {
    format!("{output}\r\n")
}

fn lines(output: &[Value]) -> String {
    format!("{}\n", Value::from(output.to_vec()))
}
