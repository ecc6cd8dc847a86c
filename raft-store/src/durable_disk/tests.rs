//! Tests of the durable disk's validation and locking.

use std::process::{Command, Stdio};

use super::*;
use crate::sim::SimulatedFile;

const IDENTITY: Identity = Identity {
    cluster: ClusterId([5; 16]),
    member: MemberId([6; 16]),
};

fn create() -> DurableDisk<SimulatedFile> {
    let file = Arc::new(SimulatedFile::new());
    DurableDisk::create_on(file, "log".to_owned(), IDENTITY).expect("creates")
}

/// Returns the error from opening a file with this meta row.
fn opened_with(row: &[u8]) -> String {
    let disk = create();
    let file = Arc::clone(disk.file.file());
    let database = disk.database.as_ref().expect("open");
    let transaction = database.begin_write().expect("begins");
    let mut table = transaction.open_table(META).expect("opens");
    table.insert(0, row).expect("inserts");
    drop(table);
    transaction.commit().expect("commits");
    drop(disk);
    let opened = DurableDisk::open_on(file, "log".to_owned());
    opened.expect_err("refused").to_string()
}

#[test]
fn unsupported_format_is_rejected() {
    assert_eq!(
        opened_with(&with_checksum(&7u32.to_le_bytes())),
        "the log `log` has format 7 and this version supports format 3: run the version that \
         wrote it, or a newer one"
    );
    assert_eq!(
        opened_with(&with_checksum(&1u32.to_le_bytes())),
        "the log `log` has format 1, and must be migrated first"
    );
    for row in [&b""[..], b"abc", &with_checksum(&FORMAT.to_le_bytes())] {
        let error = opened_with(row);
        assert!(error.contains("metadata is corrupt"), "{error}");
    }
}

#[test]
fn the_log_of_another_cluster_is_refused() {
    let disk = create().of_cluster(IDENTITY.cluster).expect("its own");
    let error = disk
        .of_cluster(ClusterId([9; 16]))
        .expect_err("wrong owner");
    let text = error.to_string();
    assert!(
        text.starts_with("the log `log` belongs to cluster 0505") && text.contains("to 0909"),
        "{text}"
    );
}

/// Every child has the descriptor between `fork` and `exec`. This one keeps it until its input is closed.
#[test]
fn a_closed_log_is_unlocked_while_a_child_process_has_its_descriptor() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut disk = DurableDisk::create(directory.path(), IDENTITY).expect("creates");
    for log in ["created", "opened"] {
        let descriptor = disk.file.file().try_clone().expect("a copy");
        let mut cat = Command::new("cat");
        let child = cat.stdin(Stdio::piped()).stdout(descriptor).spawn();
        let mut child = child.expect("starts");
        drop(cat);
        let second = DurableDisk::open(directory.path());
        assert!(matches!(second, Err(OpenError::InUse { .. })), "{log}");
        drop(disk);
        let reopened = DurableDisk::open(directory.path());
        child.wait().expect("ends with its input");
        disk = reopened.expect(log);
    }
}
