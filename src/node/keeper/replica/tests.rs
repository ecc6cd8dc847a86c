//! Sends random trees to a store, with broken streams and crashes.

use std::cell::Cell;
use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use flotilla_keeper_decisions::directories::{Found, Record};
use flotilla_keeper_decisions::leases::{Epochs, Holders};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::scrub::{check_manifest, scrub};
use super::store::{INODE, Offer, Store, TREE};
use crate::backup::checksum::Checksum;
use crate::error::Error;
use crate::host::watchdog::Writers;
use crate::host::{clock, files};
use crate::tree::manifest::Reader;
use crate::tree::tests::{Fixture, content, describe, rounds};
use crate::tree::{BLOCK_BYTES, IdMap, Tree, TreeWriter, delta};

fn offer(identity: &str) -> [Offer; 1] {
    [Offer {
        volume: "data".to_owned(),
        pairing: 1,
        identity: identity.to_owned(),
    }]
}

fn open(directory: &Path) -> Store {
    let store = Store::open(directory.to_owned(), IdMap::default()).unwrap();
    store.complete_commits().unwrap();
    store
}

/// Returns the changes from the copy in `standby` to the volume.
fn changes(fixture: &mut Fixture, standby: &Path) -> Vec<u8> {
    fixture.capture();
    let base = Reader::open(&standby.join("copies/data/manifest")).unwrap_or_default();
    let stage = &fixture.stage;
    let mut bytes = Vec::new();
    let manifests = (base, Reader::open(&stage.manifest()).unwrap());
    let content = (Tree::open(&stage.tree()).unwrap(), stage.digest());
    delta::send(manifests, content, &mut bytes).unwrap();
    bytes
}

fn deliver(store: &Store, mut bytes: &[u8]) -> crate::error::Result<()> {
    let mut transaction = store.begin(&offer("first"), None)?;
    transaction.receive(0, &mut bytes)?;
    transaction.commit(Duration::ZERO)?;
    transaction.apply()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_generation_arrives_whole_or_not_at_all(rounds in rounds(), cut: prop::sample::Index) {
        let mut fixture = Fixture::new();
        let standby = fixture.directory.path().join("standby");
        let copy = standby.join("copies/data").join(TREE);
        deliver(&open(&standby), &changes(&mut fixture, &standby)).unwrap();
        for edits in rounds {
            let before = describe(&copy);
            edits.iter().for_each(|it| it.apply(&fixture.volume));
            let bytes = changes(&mut fixture, &standby);
            let cut = cut.index(bytes.len());
            let mut flipped = bytes.clone();
            flipped[cut] ^= 0x10;
            for broken in [&bytes[..cut], &flipped] {
                prop_assert!(deliver(&open(&standby), broken).is_err());
                prop_assert_eq!(&describe(&copy), &before);
            }

            // The standby crashes after the commit, in the middle of applying the journal.
            let store = open(&standby);
            let mut transaction = store.begin(&offer("first"), None).unwrap();
            transaction.receive(0, &mut &bytes[..]).unwrap();
            transaction.commit(Duration::ZERO).unwrap();
            drop(transaction);
            let mut tree = TreeWriter::open(&copy, IdMap::default()).unwrap();
            prop_assert!(delta::replay(&mut &bytes[..cut], &mut tree).is_err());
            open(&standby);
            prop_assert_eq!(describe(&copy), describe(&fixture.volume));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_scrub_finds_any_damage_and_a_round_repairs_it(rounds in rounds(), damage in rounds()) {
        let mut fixture = Fixture::new();
        let standby = fixture.directory.path().canonicalize().unwrap().join("standby");
        let store = open(&standby);
        let copy = standby.join("copies/data").join(TREE);
        for edits in &rounds {
            edits.iter().for_each(|it| it.apply(&fixture.volume));
            deliver(&store, &changes(&mut fixture, &standby)).unwrap();
            scrub(&store, "data", &|| true).unwrap();
        }
        damage[0].iter().for_each(|it| it.apply(&copy));
        let is_intact = content(&copy) == content(&fixture.volume);
        prop_assert_eq!(scrub(&store, "data", &|| true).is_ok(), is_intact);
        prop_assert_eq!(damage_of(&open(&standby)).is_none(), is_intact);
        deliver(&store, &changes(&mut fixture, &standby)).unwrap();
        prop_assert_eq!(content(&copy), content(&fixture.volume));
        scrub(&store, "data", &|| true).unwrap();
        prop_assert_eq!(damage_of(&store), None);
    }
}

fn damage_of(store: &Store) -> Option<String> {
    store.generations()["data"].clone().unwrap().health.damage
}

#[test]
fn damaged_records_are_reported_and_repaired() {
    let faults: [fn(&Path, &Store); 4] = [
        |copy, store| {
            fs::write(copy.join("manifest"), "garbage").unwrap();
            check_manifest(store, "data").unwrap();
        },
        |copy, _| fs::write(copy.join("../../commits/data.json"), "{").unwrap(),
        |copy, _| fs::remove_dir_all(copy.join(TREE)).unwrap(),
        |copy, _| fs::remove_file(copy.join("tree/file")).unwrap(),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        let standby = fixture.directory.path().join("standby");
        let file = fixture.volume.join("file");
        fs::write(&file, "old").unwrap();
        deliver(&open(&standby), &changes(&mut fixture, &standby)).unwrap();
        fs::write(&file, "new").unwrap();
        let update = changes(&mut fixture, &standby);
        let copy = standby.join("copies/data");
        fault(&copy, &open(&standby));
        let store = open(&standby);
        // It fails with a damaged manifest, and cannot be applied without the file.
        let _ = deliver(&store, &update);
        assert!(damage_of(&store).is_some(), "fault {number}");
        let _ = scrub(&store, "data", &|| true);
        deliver(&store, &changes(&mut fixture, &standby)).unwrap();
        scrub(&store, "data", &|| true).unwrap();
        assert_eq!(
            content(&copy.join(TREE)),
            content(&fixture.volume),
            "fault {number}"
        );
    }
}

#[test]
fn a_copy_is_not_trusted_while_its_update_fails() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let store = open(&standby);
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    let obstacle = standby.join("copies/data/generation.json.new");
    fs::create_dir(&obstacle).unwrap();
    deliver(&store, &changes(&mut fixture, &standby)).unwrap_err();
    assert!(damage_of(&store).is_some());
    fs::remove_dir(obstacle).unwrap();
    store.complete_commits().unwrap();
    assert_eq!(damage_of(&store), None);
}

#[test]
fn a_scrub_does_not_clear_the_damage_that_another_one_has_just_found() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    for name in ["a", "b"] {
        fs::write(fixture.volume.join(name), "content").unwrap();
    }
    let store = open(&standby);
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    let checks = Cell::new(0);
    let is_wanted = || {
        // The first file has been read by then.
        if checks.replace(checks.get() + 1) == 4 {
            fs::write(standby.join("copies/data/tree/a"), "damaged").unwrap();
            scrub(&store, "data", &|| true).unwrap_err();
        }
        true
    };
    scrub(&store, "data", &is_wanted).unwrap_err();
    assert!(damage_of(&store).is_some());
}

#[test]
fn two_scrubs_of_a_repaired_copy_both_pass() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    fs::write(fixture.volume.join("a"), "content").unwrap();
    let store = open(&standby);
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    fs::write(standby.join("copies/data/tree/a"), "damaged").unwrap();
    scrub(&store, "data", &|| true).unwrap_err();
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    let has_overlapped = Cell::new(false);
    let is_wanted = || {
        if !has_overlapped.replace(true) {
            scrub(&store, "data", &|| true).unwrap();
        }
        true
    };
    scrub(&store, "data", &is_wanted).unwrap();
    assert!(has_overlapped.get());
    assert_eq!(damage_of(&store), None);
}

#[test]
fn a_copy_is_unapplied_from_the_start_of_a_commit() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let store = open(&standby);
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    let is_unapplied = || store.generations()["data"].as_ref().unwrap().is_unapplied;
    let transaction = store.begin(&offer("first"), None).unwrap();
    assert!(!is_unapplied());
    transaction.announce_commit();
    assert!(is_unapplied());
    drop(transaction);
    assert!(!is_unapplied());
}

#[test]
fn a_slow_transfer_does_not_make_a_copy_seem_newer() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let store = open(&standby);
    let bytes = changes(&mut fixture, &standby);
    let mut transaction = store.begin(&offer("first"), None).unwrap();
    let offered = clock::monotonic();
    transaction.receive(0, &mut &bytes[..]).unwrap();
    // The age was zero when it was sent, before the data.
    let delay = clock::since(offered);
    transaction.commit(Duration::ZERO).unwrap();
    let mut copy = store.generations()["data"].clone().unwrap();
    assert!(super::grants::age_of(&copy) >= delay);
    // The clock was a day ahead then.
    let day = Duration::from_hours(24);
    copy.taken += day;
    assert!(super::grants::age_of(&copy) < day / 2);
    // After a reboot, that is no different from a clock that is behind now.
    copy.moment = None;
    assert!(super::grants::age_of(&copy) > day / 2);
}

#[test]
fn a_copy_that_an_interrupted_promotion_has_used_is_made_again() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    fs::write(fixture.volume.join("file"), "content").unwrap();
    let whole = changes(&mut fixture, &standby);
    deliver(&open(&standby), &whole).unwrap();
    let interrupted = open(&standby).consume("data", 1, |copy| {
        files::save(&copy.join(INODE), &fs::metadata(copy.join(TREE))?.ino())?;
        fs::rename(copy.join(TREE), standby.join("promoted"))?;
        Err::<(), _>(Error::Cancelled)
    });
    interrupted.unwrap_err();
    let store = open(&standby);
    assert_eq!(
        store.begin(&offer("first"), None).unwrap().digests(),
        [None]
    );
    deliver(&store, &whole).unwrap();
    assert!(!standby.join("copies/data").join(INODE).exists());
}

#[test]
fn a_failing_update_does_not_hold_up_that_of_another_volume() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let store = open(&standby);
    let whole = changes(&mut fixture, &standby);
    for volume in ["a", "b"] {
        let mut offers = offer("first");
        volume.clone_into(&mut offers[0].volume);
        let mut transaction = store.begin(&offers, None).unwrap();
        transaction.receive(0, &mut &whole[..]).unwrap();
        transaction.commit(Duration::ZERO).unwrap();
    }
    fs::create_dir(standby.join("copies/a/generation.json.new")).unwrap();
    let restarted = Store::open(standby.clone(), IdMap::default()).unwrap();
    let unapplied = |store: &Store| {
        store
            .generations()
            .into_values()
            .flatten()
            .filter(|it| it.is_unapplied)
            .count()
    };
    assert_eq!([&store, &restarted].map(unapplied), [2, 2]);
    store.complete_commits().unwrap_err();
    assert!(!standby.join("commits/b.json").exists());
    assert_eq!(unapplied(&store), 0);
}

#[test]
fn a_stage_that_cannot_be_read_counts_as_damaged() {
    let mut fixture = Fixture::new();
    fs::write(fixture.volume.join("file"), "content").unwrap();
    fixture.capture();
    let stage = &fixture.stage;
    fs::write(stage.tree().join("file"), "").unwrap();
    let manifests = (Reader::default(), Reader::open(&stage.manifest()).unwrap());
    let content = (Tree::open(&stage.tree()).unwrap(), stage.digest());
    let error = delta::send(manifests, content, &mut Vec::new()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
}

#[test]
fn only_changed_blocks_are_sent() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let file = fixture.volume.join("table");
    let random = |number: usize| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()).to_le_bytes();
    let mut content: Vec<_> = (0..5 * BLOCK_BYTES).flat_map(random).collect();
    fs::write(&file, &content).unwrap();
    deliver(&open(&standby), &changes(&mut fixture, &standby)).unwrap();
    assert!(changes(&mut fixture, &standby).len() < 32);
    content[7 * BLOCK_BYTES] ^= 1;
    fs::write(&file, &content).unwrap();
    let sent = changes(&mut fixture, &standby).len();
    assert!((BLOCK_BYTES..BLOCK_BYTES + 200).contains(&sent), "{sent}");
    fs::write(&file, vec![1; content.len()]).unwrap();
    let compressed = changes(&mut fixture, &standby).len();
    assert!(compressed < content.len() / 10, "{compressed}");
}

#[test]
fn a_recreated_volume_does_not_replace_the_copy() {
    let mut fixture = Fixture::new();
    let standby = fixture.directory.path().join("standby");
    let store = open(&standby);
    deliver(&store, &changes(&mut fixture, &standby)).unwrap();
    let refused = store.begin(&offer("second"), None).err().unwrap();
    assert!(
        refused.to_string().contains("was created again"),
        "{refused}"
    );
    assert!(store.consume("data", 2, |_| Ok(())).unwrap().is_none());
    assert!(store.consume("data", 1, |_| Ok(())).unwrap().is_some());
    assert!(open(&standby).generations().is_empty());
}

#[test]
fn a_promotion_does_not_wait_for_a_silent_sender() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let transaction = store
        .begin(&offer("first"), socket.try_clone().ok())
        .unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| store.consume("data", 1, |_| Ok(())).unwrap());
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
        drop(transaction);
    });
}

/// `fixtures/standby` is a store that crashed after a commit. The journal fills an empty copy.
#[test]
fn a_stored_journal_is_applied() {
    let directory = tempfile::tempdir().unwrap();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/standby");
    let standby = directory.path();
    let copy = directory.path().join("copies/data");
    fs::create_dir_all(copy.join(TREE)).unwrap();
    fs::create_dir(standby.join("commits")).unwrap();
    for file in [
        "commits/data.json",
        "copies/data/journal",
        "copies/data/manifest.next",
    ] {
        fs::copy(fixture.join(file), standby.join(file)).unwrap();
    }
    let own = fs::metadata(standby).unwrap();
    let user = own.uid();
    let group = own.gid();
    let store = Store::open(standby.to_owned(), IdMap { user, group }).unwrap();
    store.complete_commits().unwrap();
    assert_eq!(store.generations()["data"].as_ref().unwrap().pairing, 1);
    let read = |name| fs::read_to_string(copy.join(TREE).join(name)).unwrap();
    assert_eq!(
        ["a/large", "hard", "soft"].map(read),
        ["x".repeat(70_000), "short".into(), "short".into()]
    );
    let checksum = Checksum::of(Reader::open(&copy.join("manifest")).unwrap()).unwrap();
    assert_eq!(checksum.text(), "3afa760278c47a30deab5938580475ec");
}

/// Version 0.3.0 did not verify its copies.
#[test]
fn a_copy_of_0_3_0_is_complete_and_can_be_promoted() {
    assert_released_copy("b0b89726", false);
}

#[test]
fn a_copy_of_0_4_0_is_complete_and_can_be_promoted() {
    assert_released_copy("5583b248", true);
}

/// With these records, a new keeper knows its volume's directory, continues its lease, and can freeze its writers.
#[test]
fn the_records_of_0_4_0_are_read() {
    fn load<T: DeserializeOwned>(directory: &TempDir, name: &str) -> T {
        files::load(&directory.path().join(name)).unwrap().unwrap()
    }
    let standby = unpack("5583b248", "standby.tar");
    let store = Store::open(standby.path().to_owned(), IdMap::default()).unwrap();
    let copy = store.generations().remove("data").unwrap().unwrap();

    let primary = unpack("5583b248", "primary.tar");
    let found = Found {
        outer: copy.identity.clone(),
        inner: "1540708 1799165354591927322".to_owned(),
    };
    let record: Record = load(&primary, "directories/data.json");
    assert!(!record.is_replaced(&found));
    assert_eq!(record.identity(&found), copy.identity);

    let epochs: Epochs = load(&primary, "epochs.json");
    assert_eq!(epochs["data"], copy.pairing);
    assert_eq!(load::<Epochs>(&standby, "grants.json"), epochs);
    let (_boot, holders): (String, Holders) = load(&primary, "renewals.json");
    assert!(holders.contains_key("data"));
    let (_boot, writers): (String, Writers) = load(&primary, "writers.json");
    assert_eq!(writers["data"][0].name, "db");
}

/// Unpacks a keeper's volume from the fixture of a release.
fn unpack(release: &str, volume: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let fixture = format!(
        "{}/../../manager/peers/tests/stored/{release}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    for archive in [&fixture, volume] {
        let mut tar = std::process::Command::new("tar");
        tar.args(["--numeric-owner", "-xpf", archive]);
        assert!(tar.current_dir(&directory).status().unwrap().success());
    }
    directory
}

/// The fixture of a release has the copy of a running cluster's volume.
fn assert_released_copy(release: &str, is_verified: bool) {
    let directory = unpack(release, "standby.tar");
    let store = Store::open(directory.path().to_owned(), IdMap::default()).unwrap();
    store.complete_commits().unwrap();
    let generation = store.generations().remove("data").unwrap().unwrap();
    assert_eq!(generation.health.verified.is_some(), is_verified);
    // Only root can unpack the owners, which a scrub compares.
    let is_root = rustix::process::geteuid().is_root();
    assert_eq!(scrub(&store, "data", &|| true).is_ok(), is_root);
    let numbers = String::from_iter((1..=20_000).map(|number| format!("{number}\n")));
    let promoted = store.consume("data", generation.pairing, |copy| {
        for name in ["a/numbers", "hard", "soft"] {
            assert!(fs::read_to_string(copy.join(TREE).join(name))? == numbers);
        }
        Ok(Checksum::of(Reader::open(&copy.join("manifest"))?)?.text())
    });
    assert_eq!(
        promoted.unwrap().as_deref(),
        Some("311a44b838b1cf4f0f73fa06a7c519ac")
    );
}
