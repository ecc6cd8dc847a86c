//! Rewrites the archive of an image from an engine that is not trusted.
//!
//! An engine takes the names of the images that it loads from the archive, in several ways. So only blobs are copied, under
//! new headers, and the manifest is written here.
//!
//! **Invariant**: the result names one image, by the given tag.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tar::{EntryType, Header};

use crate::tar_stream::{BLOCK, Entry, Event, Splitter, padding};

const MANIFEST: &str = "manifest.json";
const MANIFEST_MAX_BYTES: u64 = 1 << 20;
const MAX_BLOBS: usize = 4096;

/// The state of one archive.
#[derive(Debug, Default)]
pub(super) struct Rewriter {
    splitter: Splitter,
    content: Content,
    manifest: Vec<u8>,
    blobs: Vec<String>,
}

#[derive(Debug, Default)]
enum Content {
    #[default]
    Skipped,
    /// It is passed on, followed by this much padding.
    Blob {
        padding: usize,
    },
    Manifest,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: String,
    layers: Vec<String>,
    #[serde(skip_deserializing)]
    repo_tags: Vec<String>,
}

impl Rewriter {
    /// Takes the next bytes of the archive, and returns those to pass on.
    pub(super) fn push(&mut self, bytes: Bytes) -> io::Result<Vec<Bytes>> {
        let mut input = &bytes[..];
        let mut output = Vec::new();
        while let Some(event) = self.splitter.next(&mut input).map_err(invalid)? {
            match (event, &self.content) {
                (Event::Entry(entry), _) => output.extend(self.begin_entry(&entry)?),
                (Event::Content(part), Content::Blob { .. }) => output.push(bytes.slice_ref(part)),
                (Event::Content(part), Content::Manifest) => self.manifest.extend_from_slice(part),
                (Event::EntryEnd, Content::Blob { padding }) if *padding > 0 => {
                    output.push(vec![0; *padding].into())
                }
                (Event::Content(_) | Event::EntryEnd, _) => {}
            }
        }
        Ok(output)
    }

    /// Returns the end of the archive, with a manifest that gives the image this tag.
    pub(super) fn finish(self, tag: &str) -> io::Result<Bytes> {
        if self.splitter.is_within_entry() {
            return Err(invalid("it is incomplete"));
        }
        let images: Vec<Image> = serde_json::from_slice(&self.manifest)
            .map_err(|_| invalid("it has no valid manifest"))?;
        let mut image = images
            .into_iter()
            .next()
            .ok_or_else(|| invalid("it has no image"))?;
        if !image
            .layers
            .iter()
            .chain([&image.config])
            .all(|it| self.blobs.contains(it))
        {
            return Err(invalid(
                "a layer is missing, or the engine is older than version 25",
            ));
        }
        image.repo_tags = vec![tag.to_owned()];
        let manifest = serde_json::to_vec(&[image])?;
        let mut end = header_of(MANIFEST, manifest.len() as u64)?.to_vec();
        end.extend_from_slice(&manifest);
        end.resize(end.len().next_multiple_of(BLOCK) + 2 * BLOCK, 0);
        Ok(end.into())
    }

    fn begin_entry(&mut self, entry: &Entry) -> io::Result<Option<Bytes>> {
        self.content = Content::Skipped;
        // The paths of blobs and of the manifest are short, so no engine needs an extended header for them.
        let path = String::from_utf8_lossy(&entry.header_path).into_owned();
        if entry.kind != EntryType::Regular {
            return Ok(None);
        }
        if path == MANIFEST {
            if entry.size > MANIFEST_MAX_BYTES {
                return Err(invalid("its manifest is too large"));
            }
            self.manifest.clear();
            self.content = Content::Manifest;
        } else if is_blob(&path) {
            if self.blobs.len() == MAX_BLOBS {
                return Err(invalid("it has too many layers"));
            }
            let header = header_of(&path, entry.size)?;
            self.blobs.push(path);
            self.content = Content::Blob {
                padding: padding(entry.size) as usize,
            };
            return Ok(Some(header));
        }
        Ok(None)
    }
}

fn is_blob(path: &str) -> bool {
    let digest = path.strip_prefix("blobs/sha256/");
    digest.is_some_and(|it| it.len() == 64 && it.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn header_of(path: &str, size: u64) -> io::Result<Bytes> {
    let mut header = Header::new_gnu();
    header.set_path(path)?;
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_entry_type(EntryType::Regular);
    header.set_cksum();
    Ok(Bytes::copy_from_slice(header.as_bytes()))
}

fn invalid(why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the image's archive is invalid: {why}"))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    fn blob(digit: char) -> String {
        format!("blobs/sha256/{}", digit.to_string().repeat(64))
    }

    fn archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, kind, content) in entries {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_entry_type(*kind);
            builder
                .append_data(&mut header, path, content.as_bytes())
                .unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn rewritten(archive: &[u8], chunk: usize) -> io::Result<Vec<(String, String)>> {
        let mut rewriter = Rewriter::default();
        let mut output = Vec::new();
        for part in archive.chunks(chunk) {
            output.extend(rewriter.push(Bytes::copy_from_slice(part))?.concat());
        }
        output.extend(rewriter.finish("shop/web:1")?);
        let mut archive = tar::Archive::new(&output[..]);
        let entries = archive.entries()?.map(|entry| {
            let mut entry = entry?;
            let mut content = String::new();
            entry.read_to_string(&mut content)?;
            Ok((entry.path()?.display().to_string(), content))
        });
        entries.collect()
    }

    #[test]
    fn only_blobs_and_one_name_are_passed_on() {
        let config = blob('a');
        let layer = blob('b');
        let image = |tag: &str| {
            format!(r#"{{"Config":"{config}","Layers":["{layer}"],"RepoTags":["{tag}"]}}"#)
        };
        let manifest = format!("[{},{}]", image("busybox:latest"), image("redis:7"));
        let archive = archive(&[
            (&config, EntryType::Regular, "{}"),
            ("index.json", EntryType::Regular, "names"),
            (MANIFEST, EntryType::Regular, &manifest),
            ("repositories", EntryType::Regular, "names"),
            ("pax", EntryType::XHeader, "22 path=manifest.json\n"),
            (&layer, EntryType::Regular, "layer"),
            (&blob('c'), EntryType::Symlink, ""),
        ]);
        let expected = [
            (config.clone(), "{}".to_owned()),
            (layer.clone(), "layer".to_owned()),
            (MANIFEST.to_owned(), format!("[{}]", image("shop/web:1"))),
        ];
        for chunk in [1, 511, 513, usize::MAX] {
            assert_eq!(rewritten(&archive, chunk).unwrap(), expected, "{chunk}");
        }
        assert!(rewritten(&archive[..7 * BLOCK], 100).is_err());
    }

    #[test]
    fn a_manifest_refers_only_to_blobs_of_the_archive() {
        let config = blob('a');
        for layer in ["../../etc/shadow", &blob('b')] {
            let manifest = format!(r#"[{{"Config":"{config}","Layers":["{layer}"]}}]"#);
            let entries = [
                (&*config, EntryType::Regular, "{}"),
                (MANIFEST, EntryType::Regular, &*manifest),
            ];
            assert!(rewritten(&archive(&entries), 100).is_err(), "{layer}");
        }
    }
}
