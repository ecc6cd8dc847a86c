//! Replaces files in a directory that running containers may use.
//!
//! The archive API writes in place, and cannot rename. So the files go to `staging` first, and a second, short archive links them into
//! the content.
//!
//! **Invariant**: no container sees a part of a file, and a transfer that fails leaves the content as it was.

use flotilla_model::files::{Content, Entry, paths};

use super::archive::{write_header, write_link};
use super::helper::{Helper, record, root_owned, write_entry, write_file};
use super::store::Source;
use super::stream::Writer;
use crate::Error;

const STAGING: &str = "staging";

impl Helper {
    /// Writes entries of the content, and then `records`: the names and texts of the files that describe it.
    pub(super) async fn write_staged(
        &self,
        entries: &[&Entry],
        source: &mut Source,
        records: &[(&str, Vec<u8>)],
    ) -> Result<(), Error> {
        if let Err(error) = self.stage(entries, source, records).await {
            // The disk may be full. If this fails too, the next write removes the files.
            if self.is_node_up() {
                drop(self.put(STAGING, "").await);
            }
            return Err(error);
        }
        self.link(entries, records).await
    }

    async fn stage(
        &self,
        entries: &[&Entry],
        source: &mut Source,
        records: &[(&str, Vec<u8>)],
    ) -> Result<(), Error> {
        let (mut writer, body) = Writer::new();
        let staging = self.path(STAGING);
        let writing = async move {
            let to = &mut writer;
            // An engine removes a directory to put a file in its place.
            write_file(to, &staging, "").await?;
            write_header(to, &staging, &root_owned(0o700, Content::Directory)).await?;
            for (number, entry) in entries.iter().enumerate() {
                if matches!(entry.content, Content::File(..)) {
                    write_entry(to, &format!("{staging}/{number}"), entry, source).await?;
                }
            }
            for (name, text) in records {
                write_file(to, &paths::join(&staging, name), text).await?;
            }
            Ok(writer)
        };
        self.extract(body, writing).await
    }

    async fn link(&self, entries: &[&Entry], records: &[(&str, Vec<u8>)]) -> Result<(), Error> {
        let (mut writer, body) = Writer::new();
        let [staging, content] = [STAGING, "content"].map(|name| self.path(name));
        let writing = async move {
            let to = &mut writer;
            for (number, entry) in entries.iter().enumerate() {
                let path = paths::join(&content, &entry.path);
                match entry.content {
                    Content::File(..) => {
                        write_link(to, &path, &format!("{staging}/{number}"), entry).await?
                    }
                    Content::Directory | Content::Symlink(_) => {
                        write_header(to, &path, entry).await?
                    }
                }
            }
            for (name, text) in records {
                write_link(
                    to,
                    &self.path(name),
                    &paths::join(&staging, name),
                    &record(text),
                )
                .await?;
            }
            write_file(to, &staging, "").await?;
            Ok(writer)
        };
        self.extract(body, writing).await
    }
}
