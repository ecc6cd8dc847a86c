//! Key rotations among managers with real connections.

use flotilla_model::keyring::{Key, Keyring};
use flotilla_state::{Authority, NewKeys};

use super::*;
use crate::storage::recovery::restore;

async fn three() -> [Machine; 3] {
    let first = Machine::start(directory(), None).await;
    found(&first).await;
    let second = Machine::start(directory(), Some(first.invitation())).await;
    let third = Machine::start(directory(), Some(first.invitation())).await;
    until("three voters", || {
        [&first, &second, &third].map(votes) == [3; 3]
    })
    .await;
    [first, second, third]
}

fn keyring(machine: &Machine) -> Keyring {
    machine.managers.links.keys().seal().keyring()
}

fn switch_to(pending: &PendingKey<'_>) -> Command {
    Command::RotateKeys(NewKeys {
        generation: pending.generation,
        key: Keyring::id_of(&pending.key),
        authority: Authority {
            certificate: String::new(),
            sealed_key: Vec::new(),
        },
        revoke_certificates: false,
    })
}

/// Runs an operation on whichever manager leads, as a forwarded request would be.
async fn on_leader<'a, T>(
    all: &[&'a Machine],
    operation: impl AsyncFn(&'a Managers) -> Result<T, MemberError>,
) -> Result<T, MemberError> {
    let deadline = clock::deadline(TIMEOUT);
    for machine in all.iter().cycle() {
        match operation(&machine.managers).await {
            Err(MemberError::NotLeader(_) | MemberError::Behind(_))
                if clock::instant() < deadline =>
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            outcome => return outcome,
        }
    }
    panic!("no managers")
}

async fn distribute<'a>(all: &[&'a Machine]) -> Result<PendingKey<'a>, MemberError> {
    on_leader(all, async |leader: &'a Managers| {
        leader.distribute_key().await
    })
    .await
}

async fn rotate(all: &[&Machine]) -> Key {
    let pending = distribute(all).await.expect("distributed");
    commit(all, switch_to(&pending)).await;
    assert_eq!(all[0].managers.confirm_key(&pending).await, [""; 0]);
    pending.key
}

/// Returns true if a member with this key can keep a connection of any kind.
async fn accepts(machine: &Machine, key: Key) -> bool {
    let cluster = machine.managers.trust().cluster();
    let member = machine.managers.me();
    let trust = Trust::new(cluster, key, member);
    let connect = |purpose| stream::connect(&trust, member, &machine.address, purpose);
    if connect(Purpose::Keys).await.is_ok() {
        return true;
    }
    // This handshake succeeds, for the sake of removed managers.
    let mut log = connect(Purpose::Log).await.expect("connected");
    let closed = tokio::time::timeout(TIMEOUT, log.read(&mut [0])).await;
    !matches!(closed, Ok(Err(_) | Ok(0)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_keys_and_tokens_open_no_manager() {
    let all = three().await;
    let first_key = *keyring(&all[0]).current();
    let invitation = all[0].invitation();
    let second_key = rotate(&all.each_ref()).await;
    let third_key = rotate(&all.each_ref()).await;
    for machine in &all {
        assert!(!accepts(machine, first_key).await && !accepts(machine, second_key).await);
        assert!(accepts(machine, third_key).await);
        let stored = std::fs::read(machine.directory.path().join("seal-key")).expect("reads");
        assert_eq!(Keyring::decode(&stored), Some(keyring(&all[0])));
    }
    let empty = directory();
    let (_listener, own) = listen().await;
    let locked = DataDir::lock(empty.path()).expect("locked");
    let refused = prepare(&locked, &invitation, &own)
        .await
        .expect_err("an old token");
    assert!(refused.to_string().contains("rotated"), "{refused}");
    let fourth = Machine::start(directory(), Some(all[0].invitation())).await;
    assert_eq!(keyring(&fourth), keyring(&all[0]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_misses_the_commit_returns_at_another_address() {
    let [first, second, third] = three().await;
    let invitation = first.invitation();
    // The key borrows the leader, so it must not be the manager that stops.
    let others = [&first, &second];
    let pending = on_leader(&others, async |manager| {
        let _ = third.managers.step_down().await;
        manager.distribute_key().await
    })
    .await
    .expect("distributed");
    let stopped = third.stop().await;
    commit(&others, switch_to(&pending)).await;
    assert_eq!(first.managers.confirm_key(&pending).await.len(), 1);
    drop(pending);
    let third = Machine::start(stopped, Some(invitation)).await;
    until("it switches", || keyring(&third) == keyring(&second)).await;
    until("its address is known", || {
        first.managers.address_of(third.managers.me()).as_ref() == Some(&third.address)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotation_needs_every_manager() {
    let [first, second, third] = three().await;
    let address = third.address.clone();
    let stopped = third.stop().await;
    let all = [&first, &second];
    let refused = distribute(&all).await.err().expect("refused");
    assert!(refused.to_string().contains(&address), "{refused}");
    assert!(keyring(&first).is_single() && keyring(&second).is_single());
    on_leader(&all, async |it| it.remove(&address, true).await)
        .await
        .expect("removed");
    // The key of an interrupted attempt is dropped.
    let abandoned = distribute(&all).await.expect("distributed").key;
    rotate(&all).await;
    assert!(keyring(&second).all().all(|key| *key != abandoned));
    // The removed manager returns with the retired key.
    let data = Data::open(stopped.path()).expect("opened");
    let removed = Managers::start(data.links, data.store, Some(address), Build::at(""));
    let ended = tokio::time::timeout(TIMEOUT, removed.ended()).await;
    assert!(matches!(ended, Ok(ReadyError::Removed)), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_spans_a_rotation_can_be_restored() {
    let [first, second, third] = three().await;
    // The first chunk has the keys, and the second the state.
    for chunks_before in [1, 2] {
        let mut source = first.managers.backup(None).await.expect("begun");
        let mut bytes = Vec::new();
        let mut chunks = 0;
        while let Some(more) = source.next().await.expect("read") {
            bytes.extend_from_slice(&more);
            chunks += 1;
            if chunks == chunks_before {
                rotate(&[&first, &second, &third]).await;
            }
        }
        let target = directory();
        let file = target.path().join("backup");
        let data = target.path().join("data");
        std::fs::write(&file, bytes).expect("written");
        restore(&file, &data).expect("restored");
        let restored = Data::open(&data).expect("opened");
        assert_eq!(restored.store.view().key_rotations().len(), 1);
        assert_eq!(Some(restored.seal.keyring()), keyring(&first).until(1));
        restored.store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_old_token_reveals_no_pending_key() {
    let [first, second, third] = three().await;
    let _pending = distribute(&[&first, &second, &third])
        .await
        .expect("distributed");
    let empty = directory();
    let (_listener, own) = listen().await;
    let locked = DataDir::lock(empty.path()).expect("locked");
    prepare(&locked, &second.invitation(), &own)
        .await
        .expect("prepared");
    let (_, received) = locked.belongs_to().expect("read").expect("initialised");
    assert!(received.is_single());
}
