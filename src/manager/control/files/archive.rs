//! Streams tar archives to and from engines.

use std::io;

use flotilla_model::files::{Content, Entry, Manifest, Totals};
use flotilla_protocol::volume_files::MAX_DIRECTORIES;
use tar::{Builder, EntryType, Header};

use super::stream::{Reader, Writer, failed};
use crate::Error;
use crate::tar_stream::{self, BLOCK, Headers, padding};

/// An engine's archive of one path.
pub(super) struct Archive {
    reader: Reader,
    headers: Box<Headers>,
    /// The bytes before the next header.
    unread: u64,
}

impl Archive {
    pub(super) fn new(reader: Reader) -> Self {
        Self {
            reader,
            headers: Box::default(),
            unread: 0,
        }
    }

    /// Advances to a file, and returns the reader and the number of bytes that the caller must read from it.
    pub(super) async fn file(&mut self, path: &str) -> Result<(&mut Reader, u64), Error> {
        while let Some(member) = self.next().await? {
            if relative_path(&member) == path {
                self.unread -= member.size;
                return Ok((&mut self.reader, member.size));
            }
        }
        Err(failed(format!("a node's copy lacks {path}")))
    }

    /// Lists the archive. Returns `None` as soon as it exceeds `max`, or has something that no upload can have.
    pub(super) async fn manifest(mut self, max: Totals) -> Result<Option<Manifest>, Error> {
        let mut entries = Vec::new();
        let mut totals = Totals::default();
        while let Some(member) = self.next().await? {
            let fits = match member.kind {
                EntryType::Directory => entries.len() < MAX_DIRECTORIES,
                _ => totals.files < max.files && member.size <= max.bytes - totals.bytes,
            };
            if !fits {
                return Ok(None);
            }
            let Some(entry) = self.describe(&member).await? else {
                return Ok(None);
            };
            totals = totals.with(&entry);
            entries.push(entry);
        }
        Ok(entries.try_into().ok())
    }

    /// Describes the archived path itself. Returns `None` if it exceeds `max_bytes`, or is of a kind that no upload can have.
    pub(super) async fn top(mut self, max_bytes: u64) -> Result<Option<Entry>, Error> {
        match self.next().await? {
            Some(member) if member.size <= max_bytes => self.describe(&member).await,
            _ => Ok(None),
        }
    }

    /// Reads the current entry.
    async fn describe(&mut self, member: &tar_stream::Entry) -> Result<Option<Entry>, Error> {
        let content = match member.kind {
            EntryType::Directory => Content::Directory,
            EntryType::Symlink => {
                Content::Symlink(String::from_utf8_lossy(&member.link).into_owned())
            }
            EntryType::Regular => {
                self.unread -= member.size;
                Content::File(member.size, self.reader.hash(member.size, None).await?)
            }
            _ => return Ok(None),
        };
        let id = |id: u64| u32::try_from(id).unwrap_or(u32::MAX);
        Ok(Some(Entry {
            path: relative_path(member),
            mode: member.mode,
            owner: (id(member.uid), id(member.gid)),
            modified: 0,
            content,
        }))
    }

    /// Skips the rest of the current entry, and reads the headers of the next.
    async fn next(&mut self) -> Result<Option<tar_stream::Entry>, Error> {
        loop {
            self.reader.skip(self.unread).await?;
            let block = self.reader.read(BLOCK as u64).await?;
            match self.headers.read(&block).map_err(failed)? {
                tar_stream::Header::Entry(entry) => {
                    self.unread = entry.size.saturating_add(padding(entry.size));
                    return Ok(Some(entry));
                }
                tar_stream::Header::Extension(size) => {
                    let data = self.reader.read(size).await?;
                    self.headers.read_extension(&data).map_err(failed)?;
                    self.unread = padding(size);
                }
                tar_stream::Header::End => return Ok(None),
            }
        }
    }
}

/// Returns the path of an entry relative to the archived path, whose name is the first component.
fn relative_path(entry: &tar_stream::Entry) -> String {
    let path = String::from_utf8_lossy(&entry.path);
    let (_, relative) = path
        .trim_end_matches('/')
        .split_once('/')
        .unwrap_or_default();
    relative.to_owned()
}

/// Writes the header of an entry, under another path. Its data and [`write_padding`] follow.
pub(super) async fn write_header(to: &mut Writer, path: &str, entry: &Entry) -> Result<(), Error> {
    let mut builder = Builder::new(Vec::new());
    let mut header = attributes(entry);
    header.set_size(entry.size());
    header.set_entry_type(match &entry.content {
        Content::Directory => EntryType::Directory,
        Content::File(..) => EntryType::Regular,
        Content::Symlink(target) => {
            // `Builder::append_link` would normalise the target.
            builder
                .append_pax_extensions([("linkpath", target.as_bytes())])
                .map_err(failed)?;
            EntryType::Symlink
        }
    });
    builder
        .append_data(&mut header, path, io::empty())
        .map_err(failed)?;
    to.write(builder.get_ref()).await
}

/// Writes a hard link to the file `target`, which is in place and has the content of `entry`.
pub(super) async fn write_link(
    to: &mut Writer,
    path: &str,
    target: &str,
    entry: &Entry,
) -> Result<(), Error> {
    let mut builder = Builder::new(Vec::new());
    let mut header = attributes(entry);
    header.set_size(0);
    header.set_entry_type(EntryType::Link);
    builder
        .append_link(&mut header, path, target)
        .map_err(failed)?;
    to.write(builder.get_ref()).await
}

fn attributes(entry: &Entry) -> Header {
    let mut header = Header::new_gnu();
    header.set_mode(entry.mode & 0o7777);
    header.set_uid(entry.owner.0.into());
    header.set_gid(entry.owner.1.into());
    header.set_mtime(entry.modified);
    header
}

pub(super) async fn write_padding(to: &mut Writer, size: u64) -> Result<(), Error> {
    to.write(&[0; BLOCK][..padding(size) as usize]).await
}

#[cfg(test)]
mod tests {
    use flotilla_model::files::{Hasher, paths};
    use flotilla_transport::full;
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn an_archive_is_listed_as_written_unless_it_is_too_large_or_cut_off() {
        let long = "ä".repeat(100);
        let entries = [
            ("", Content::Directory),
            ("link", Content::Symlink(format!(".//{long}/"))),
            (&long, Content::File(3, Hasher::of("abc"))),
        ];
        let entries = entries.map(|(path, content)| Entry {
            path: path.to_owned(),
            mode: 0o4750,
            owner: (1 << 30, 2),
            modified: 0,
            content,
        });
        let (mut writer, body) = Writer::new();
        for entry in &entries {
            write_header(&mut writer, &paths::join("content", &entry.path), entry)
                .await
                .unwrap();
            writer
                .write(&b"abc"[..entry.size() as usize])
                .await
                .unwrap();
            write_padding(&mut writer, entry.size()).await.unwrap();
        }
        writer.write(&[0; 512]).await.unwrap();
        writer.finish().await.unwrap();
        let bytes = body.collect().await.unwrap().to_bytes();
        let list = |length, files, max| {
            Archive::new(Reader::new(full(bytes.slice(..length))))
                .manifest(Totals { files, bytes: max })
        };
        assert_eq!(
            list(bytes.len(), 2, 3).await.unwrap().unwrap().entries(),
            entries
        );
        assert_eq!(list(bytes.len(), 1, 3).await.unwrap(), None);
        assert_eq!(list(bytes.len(), 2, 2).await.unwrap(), None);
        for length in (0..bytes.len()).step_by(128) {
            assert!(list(length, 2, 3).await.is_err(), "{length}");
        }
    }
}
