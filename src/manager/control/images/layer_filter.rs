//! Removes the layers that a node has from an image's archive. [`Selection`] decides.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use flotilla_planner::layers::{Selection, Treatment};
use serde::Deserialize;
use tar::{Builder, EntryType, Header};

use crate::tar_stream::{BLOCK, Entry, Event, Splitter, padding};

const MANIFEST: &str = "manifest.json";
const MANIFEST_MAX_BYTES: usize = 1 << 20;
/// An image has at most 128 layers for each platform.
const MAX_ENTRIES: usize = 16_384;

/// Turns one or two reads of an archive into the archive for a node.
#[derive(Debug)]
pub(super) struct Filter {
    selection: Selection,
    splitter: Splitter,
    entries: usize,
    current: Option<Current>,
    manifest: Vec<u8>,
    /// The files that wait for the manifest, each with its header and padding.
    held: Vec<(String, Vec<u8>)>,
    /// In the second read, the files that are still to come.
    missing: Option<BTreeSet<String>>,
}

#[derive(Debug)]
struct Current {
    path: String,
    size: u64,
    treatment: Treatment,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ManifestItem {
    layers: Vec<String>,
}

impl Filter {
    pub(super) fn new(selection: Selection) -> Self {
        Self {
            selection,
            splitter: Splitter::default(),
            entries: 0,
            current: None,
            manifest: Vec::new(),
            held: Vec::new(),
            missing: None,
        }
    }

    /// Takes the next bytes of a read, and returns those to pass on.
    pub(super) fn push(&mut self, bytes: &Bytes) -> io::Result<Vec<Bytes>> {
        let mut input = &bytes[..];
        let mut output = Vec::new();
        while !self.is_complete()
            && let Some(event) = self.splitter.next(&mut input).map_err(io::Error::other)?
        {
            match event {
                Event::Entry(entry) => {
                    self.begin_entry(&entry)?;
                    self.pass(header_of(&entry)?, &mut output);
                }
                Event::Content(part) => {
                    self.note_manifest(part)?;
                    self.pass(bytes.slice_ref(part), &mut output);
                }
                Event::EntryEnd => self.end_entry(&mut output),
            }
        }
        Ok(output)
    }

    /// Ends a read, and returns the files that were held back. Another read must follow unless [`Self::is_complete`].
    pub(super) fn end_read(&mut self) -> io::Result<Vec<Bytes>> {
        if !self.splitter.has_ended() || self.missing.is_some() {
            return Err(io::Error::other("the image's archive is incomplete"));
        }
        let images: Vec<ManifestItem> = serde_json::from_slice(&self.manifest).unwrap_or_default();
        let layers = images.into_iter().next().map(|image| image.layers);
        self.missing = Some(self.selection.resolve(layers.unwrap_or_default()));
        self.splitter = Splitter::default();
        self.entries = 0;
        let held = std::mem::take(&mut self.held).into_iter();
        let needed = held.filter(|(path, _)| !self.selection.is_shared(path));
        let mut output: Vec<_> = needed.map(|(_, bytes)| bytes.into()).collect();
        output.extend(self.end_marker());
        Ok(output)
    }

    /// Returns true once the node has been sent all that it needs.
    pub(super) fn is_complete(&self) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty)
    }

    pub(super) fn selection(&self) -> &Selection {
        &self.selection
    }

    fn begin_entry(&mut self, entry: &Entry) -> io::Result<()> {
        self.entries += 1;
        if self.entries > MAX_ENTRIES {
            return Err(io::Error::other("the image's archive has too many files"));
        }
        let path = String::from_utf8_lossy(&entry.path).into_owned();
        let size = entry.size;
        let treatment = match &self.missing {
            Some(missing) if missing.contains(&path) => Treatment::Send,
            Some(_) => Treatment::Omit,
            None if entry.kind != EntryType::Regular => Treatment::Send,
            None => self.selection.treat(&path, size),
        };
        if treatment == Treatment::Hold {
            self.held.push((path.clone(), Vec::new()));
        }
        self.current = Some(Current {
            path,
            size,
            treatment,
        });
        Ok(())
    }

    fn note_manifest(&mut self, part: &[u8]) -> io::Result<()> {
        if self.missing.is_none() && self.current.as_ref().is_some_and(|it| it.path == MANIFEST) {
            self.manifest.extend_from_slice(part);
        }
        match self.manifest.len() > MANIFEST_MAX_BYTES {
            true => Err(io::Error::other("the image's manifest is too large")),
            false => Ok(()),
        }
    }

    fn end_entry(&mut self, output: &mut Vec<Bytes>) {
        let size = self.current.as_ref().map_or(0, |it| it.size);
        self.pass(vec![0; padding(size) as usize].into(), output);
        if let (Some(current), Some(missing)) = (self.current.take(), &mut self.missing) {
            missing.remove(&current.path);
            output.extend(self.end_marker());
        }
    }

    fn end_marker(&self) -> Option<Bytes> {
        self.is_complete().then(|| vec![0; 2 * BLOCK].into())
    }

    /// Sends, holds or drops bytes of the current entry.
    fn pass(&mut self, bytes: Bytes, output: &mut Vec<Bytes>) {
        let treatment = self.current.as_ref().map(|it| it.treatment);
        match (treatment, self.held.last_mut()) {
            (Some(Treatment::Send), _) if !bytes.is_empty() => output.push(bytes),
            (Some(Treatment::Hold), Some((_, held))) => held.extend_from_slice(&bytes),
            _ => {}
        }
    }
}

fn header_of(entry: &Entry) -> io::Result<Bytes> {
    let mut builder = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_entry_type(entry.kind);
    header.set_mode(entry.mode);
    header.set_size(entry.size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_link_name_literal(&entry.link)?;
    builder.append_data(
        &mut header,
        &*String::from_utf8_lossy(&entry.path),
        io::empty(),
    )?;
    Ok(Bytes::copy_from_slice(builder.get_ref()))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flotilla_planner::layers::Base;

    use super::*;

    const LARGE: usize = 5 << 20;

    /// Returns an archive whose layers are `base`, `small-base`, `small` and `top`.
    fn archive(top: usize) -> Vec<u8> {
        let manifest = br#"[{"Layers":["base","small-base","small","top"]}]"#;
        let mut builder = Builder::new(Vec::new());
        let files = [
            ("base", LARGE),
            ("config", 9),
            ("small", 600),
            ("top", top),
            ("small-base", 7),
        ];
        let files = files.map(|(path, size)| (path, vec![path.as_bytes()[0]; size]));
        for (path, content) in files.into_iter().chain([(MANIFEST, manifest.to_vec())]) {
            let mut header = Header::new_gnu();
            header.set_size(content.len() as u64);
            builder
                .append_data(&mut header, path, &content[..])
                .unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn files(archive: &[u8]) -> Vec<(String, Vec<u8>)> {
        let mut archive = tar::Archive::new(archive);
        let read = |entry: io::Result<tar::Entry<'_, _>>| {
            let mut entry = entry.unwrap();
            let mut content = Vec::new();
            entry.read_to_end(&mut content).unwrap();
            (entry.path().unwrap().display().to_string(), content)
        };
        let mut files: Vec<_> = archive.entries().unwrap().map(read).collect();
        files.sort();
        files
    }

    /// Returns the archive for a node that has the two lowest layers, and the number of reads.
    fn filtered(reads: [&[u8]; 2], chunk: usize) -> io::Result<(Vec<u8>, usize)> {
        let layers = ["1", "2", "3", "4"].map(str::to_owned).to_vec();
        let base = Base {
            layers: 2,
            bytes: LARGE as u64,
        };
        let selection = Selection::new(layers, LARGE as u64, base, [].into()).unwrap();
        let mut filter = Filter::new(selection);
        let mut output = Vec::new();
        let mut count = 0;
        while !filter.is_complete() {
            for part in reads[count].chunks(chunk) {
                output.extend(filter.push(&Bytes::copy_from_slice(part))?.concat());
            }
            if !filter.is_complete() {
                output.extend(filter.end_read()?.concat());
            }
            count += 1;
        }
        Ok((output, count))
    }

    #[test]
    fn exactly_the_shared_layers_are_removed() {
        for (top, reads) in [(1000, 1), (LARGE, 2)] {
            let archive = archive(top);
            let mut expected = files(&archive);
            expected.retain(|(path, _)| !path.ends_with("base"));
            for chunk in [511, 513, usize::MAX] {
                let (output, count) = filtered([&archive, &archive], chunk).unwrap();
                assert!(files(&output) == expected, "{top} in parts of {chunk}");
                assert!(output.ends_with(&[0; 2 * BLOCK]));
                assert_eq!(count, reads);
            }
        }
    }

    #[test]
    fn a_truncated_read_fails() {
        let archive = archive(LARGE);
        let whole = &archive[..];
        let cut = &archive[..LARGE + 100 * BLOCK];
        for reads in [[cut, whole], [whole, cut], [whole, &[0; 2 * BLOCK]]] {
            assert!(filtered(reads, usize::MAX).is_err());
        }
    }
}
