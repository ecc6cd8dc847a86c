//! Stores audit entries as lines of JSON, each with the SHA-256 of the line before it.
//!
//! A file is named after the number of its first entry. Only whole files are deleted, the oldest first.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use flotilla_model::Digest;
use flotilla_model::admin_api::AuditEntry;
use flotilla_model::files::Hasher;
use flotilla_state::AuditMark;
use serde::{Deserialize, Serialize};

/// The action of the entry that says that the log was found altered.
pub(super) const ALTERED: &str = "audit.altered";
/// The size from which a new file is begun.
const FILE_BYTES: u64 = 16 << 20;
/// The number of files that are kept.
const FILES_MAX: usize = 8;
/// The number of problems that are reported for one log.
const PROBLEMS_MAX: usize = 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Line<E> {
    number: u64,
    previous: Option<Digest>,
    entry: E,
}

/// The files of one log.
#[derive(Debug)]
pub(super) struct Files {
    directory: PathBuf,
    file_bytes: u64,
    /// The end of the existing log has been found.
    is_open: bool,
    /// The newest entry that this process has written or found.
    newest: Option<AuditMark>,
    /// The newest file, and its length after the last complete write.
    end: Option<(PathBuf, u64)>,
}

impl Files {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            file_bytes: FILE_BYTES,
            is_open: false,
            newest: None,
            end: None,
        }
    }

    pub(super) const fn newest(&self) -> Option<AuditMark> {
        self.newest
    }

    /// Appends all entries durably, or none.
    pub(super) fn append(&mut self, entries: &[AuditEntry]) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        if !self.is_open {
            self.find_end()?;
            self.is_open = true;
        }
        let mut newest = self.newest;
        let mut lines = Vec::new();
        let next = |newest: Option<AuditMark>| newest.map_or(1, |it| it.number.saturating_add(1));
        let new_file = || {
            (
                self.directory
                    .join(format!("{:020}.jsonl", next(self.newest))),
                0,
            )
        };
        let (path, length) = self
            .end
            .clone()
            .filter(|end| end.1 < self.file_bytes)
            .unwrap_or_else(new_file);
        for entry in entries {
            let number = next(newest);
            let previous = newest.map(|it| it.hash);
            let line = serde_json::to_vec(&Line {
                number,
                previous,
                entry,
            })?;
            newest = Some(AuditMark {
                number,
                hash: Hasher::of(&line),
            });
            lines.extend(line);
            lines.push(b'\n');
        }
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path)?;
        // A crash or a failed write may have left a part of a line.
        if file.metadata()?.len() > length {
            file.set_len(length)?;
        }
        file.write_all(&lines)?;
        file.sync_data()?;
        if length == 0 {
            fs::File::open(&self.directory)?.sync_all()?;
            let all = self.list()?;
            all.iter()
                .rev()
                .skip(FILES_MAX)
                .try_for_each(|(_, old)| fs::remove_file(old))?;
        }
        self.newest = newest;
        self.end = Some((path, length + lines.len() as u64));
        Ok(())
    }

    /// Passes all readable entries to `visit`, oldest first. Returns the signs of tampering or damage. `mark` is an entry that
    /// the log is known to have had.
    pub(super) fn read(
        &self,
        mark: Option<AuditMark>,
        mut visit: impl FnMut(AuditEntry),
    ) -> Vec<String> {
        let mut problems = Vec::new();
        let marks: Vec<_> = mark.into_iter().chain(self.newest).collect();
        if let Err(error) = self.scan(&marks, &mut visit, &mut problems) {
            problems.push(format!("it cannot be read: {error}"));
        }
        problems.dedup();
        problems.truncate(PROBLEMS_MAX);
        problems
    }

    /// Returns a sign of tampering or damage that no entry reports yet.
    pub(super) fn check_mark(&self, mark: AuditMark) -> Option<String> {
        let without = self.read(None, drop);
        self.read(Some(mark), drop)
            .into_iter()
            .find(|problem| !without.contains(problem))
    }

    fn scan(
        &self,
        marks: &[AuditMark],
        visit: &mut dyn FnMut(AuditEntry),
        problems: &mut Vec<String>,
    ) -> io::Result<()> {
        let mut first = None;
        let mut last = None::<AuditMark>;
        let mut sizes = Vec::new();
        for (_, path) in self.list()? {
            let content = fs::read(path)?;
            sizes.push(content.len() as u64);
            for text in complete_lines(&content) {
                let expected = last.map_or(1, |it| it.number.saturating_add(1));
                let line = serde_json::from_slice::<Line<AuditEntry>>(text).ok();
                let number = line.as_ref().map_or(expected, |it| it.number);
                let here = AuditMark {
                    number,
                    hash: Hasher::of(text),
                };
                match line {
                    None => problems.push(format!("entry {number} is unreadable")),
                    Some(Line {
                        previous, entry, ..
                    }) => {
                        if last
                            .is_some_and(|last| number != expected || previous != Some(last.hash))
                        {
                            problems.push(format!(
                                "entries before number {number} were changed or removed"
                            ));
                        }
                        if entry.action == ALTERED {
                            problems.push(format!(
                                "at {:.0} it was found that {}",
                                entry.time, entry.reason
                            ));
                        }
                        visit(entry);
                    }
                }
                if marks
                    .iter()
                    .any(|mark| mark.number == number && *mark != here)
                {
                    problems.push(format!("entries up to number {number} were replaced"));
                }
                first = first.or(Some(number));
                last = Some(here);
            }
        }
        let is_full = sizes.len() >= FILES_MAX
            && sizes
                .iter()
                .rev()
                .skip(1)
                .all(|size| *size >= self.file_bytes);
        if let Some(first) = first.filter(|first| *first > 1 && !is_full) {
            problems.push(format!("entries before number {first} were removed"));
        }
        let last = last.map_or(0, |it| it.number);
        if let Some(known) = marks
            .iter()
            .map(|mark| mark.number)
            .max()
            .filter(|known| *known > last)
        {
            problems.push(format!("entries {} to {known} were removed", last + 1));
        }
        Ok(())
    }

    fn find_end(&mut self) -> io::Result<()> {
        for (first, path) in self.list()?.into_iter().rev() {
            let content = fs::read(&path)?;
            let length = content
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |at| at + 1);
            self.end.get_or_insert((path, length as u64));
            if let Some((index, text)) = complete_lines(&content).enumerate().last() {
                let line = serde_json::from_slice::<Line<serde::de::IgnoredAny>>(text);
                let number = line.map_or(first.saturating_add(index as u64), |it| it.number);
                self.newest = Some(AuditMark {
                    number,
                    hash: Hasher::of(text),
                });
                break;
            }
        }
        Ok(())
    }

    /// Returns the files with the numbers of their first entries, oldest first.
    fn list(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let path = entry?.path();
            let first = path
                .file_name()
                .and_then(|it| it.to_str()?.strip_suffix(".jsonl")?.parse().ok());
            files.extend(first.map(|first| (first, path)));
        }
        files.sort();
        Ok(files)
    }
}

fn complete_lines(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content
        .split_inclusive(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_suffix(b"\n"))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// A directory that is removed when it is dropped.
    struct Scratch(PathBuf);

    impl Scratch {
        fn new() -> Self {
            let name = Hasher::of(flotilla_runtime::clock::random_bytes::<16>());
            Self(std::env::temp_dir().join(format!("flotilla-audit-{name}")))
        }

        fn open(&self) -> Files {
            Files {
                file_bytes: 1000,
                ..Files::new(self.0.clone())
            }
        }

        fn edit_first_file(&self, edit: impl Fn(String) -> String) {
            let path = &self.open().list().unwrap()[0].1;
            fs::write(path, edit(fs::read_to_string(path).unwrap())).unwrap();
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            drop(fs::remove_dir_all(&self.0));
        }
    }

    fn append(files: &mut Files, reasons: std::ops::Range<u32>) {
        for reason in reasons {
            let entry = crate::audit::record::notice(
                "m".into(),
                Timestamp::UNIX_EPOCH,
                "test",
                format!("r{reason}"),
            );
            files.append(&[entry]).unwrap();
        }
    }

    fn read(files: &Files, mark: Option<AuditMark>) -> (Vec<String>, Vec<String>) {
        let mut reasons = Vec::new();
        let problems = files.read(mark, |entry| reasons.push(entry.reason));
        (reasons, problems)
    }

    #[test]
    fn chain_continues_after_a_torn_write() {
        let scratch = Scratch::new();
        append(&mut scratch.open(), 0..2);
        scratch.edit_first_file(|text| text + "{\"Number\":3,\0\0");
        let mut files = scratch.open();
        append(&mut files, 2..3);
        assert_eq!(
            read(&files, None),
            (vec!["r0".into(), "r1".into(), "r2".into()], vec![])
        );
    }

    #[test]
    fn old_files_are_dropped_without_a_false_alarm() {
        let scratch = Scratch::new();
        let mut files = scratch.open();
        append(&mut files, 0..1);
        let old = files.newest();
        append(&mut files, 1..100);
        let (reasons, problems) = read(&files, old);
        assert_eq!((files.list().unwrap().len(), problems), (FILES_MAX, vec![]));
        assert!(
            reasons.len() < 60 && reasons.ends_with(&["r99".to_owned()]),
            "{reasons:?}"
        );
        fs::remove_file(&files.list().unwrap()[0].1).unwrap();
        assert!(read(&files, None).1[0].ends_with("were removed"));
    }

    #[test]
    fn tampering_is_reported() {
        let without = |line: usize| {
            move |text: String| {
                text.split_inclusive('\n')
                    .enumerate()
                    .filter(|it| it.0 != line)
                    .map(|it| it.1)
                    .collect::<String>()
            }
        };
        let edits: [(&dyn Fn(String) -> String, &str); 6] = [
            (
                &|text| text.replace("r1", "rX"),
                "entries before number 3 were changed or removed",
            ),
            (
                &|text| text.replace("r2", "rX"),
                "entries up to number 3 were replaced",
            ),
            (&|text| text.replacen('{', "x", 1), "entry 1 is unreadable"),
            (&without(0), "entries before number 2 were removed"),
            (
                &without(1),
                "entries before number 3 were changed or removed",
            ),
            (&without(2), "entries 3 to 3 were removed"),
        ];
        for (edit, problem) in edits {
            let scratch = Scratch::new();
            let mut files = scratch.open();
            append(&mut files, 0..3);
            scratch.edit_first_file(edit);
            assert_eq!(read(&files, None).1[0], problem);
            assert_eq!(read(&scratch.open(), files.newest()).1[0], problem);
        }
    }

    #[test]
    fn a_stored_log_is_read_and_continued() {
        let scratch = Scratch::new();
        fs::create_dir(&scratch.0).unwrap();
        fs::write(
            scratch.0.join("00000000000000000001.jsonl"),
            include_str!("stored.jsonl"),
        )
        .unwrap();
        let mut files = scratch.open();
        append(&mut files, 0..1);
        assert_eq!(
            read(&files, None),
            (vec![String::new(), "why".into(), "r0".into()], vec![])
        );
    }

    #[test]
    fn rewritten_chain_differs_from_the_mark() {
        let original = Scratch::new();
        let forged = Scratch::new();
        let mut files = original.open();
        append(&mut files, 0..3);
        append(&mut forged.open(), 1..9);
        let mark = files.newest().unwrap();
        assert_eq!(original.open().check_mark(mark), None);
        assert_eq!(
            forged.open().check_mark(mark).unwrap(),
            "entries up to number 3 were replaced"
        );
    }
}
