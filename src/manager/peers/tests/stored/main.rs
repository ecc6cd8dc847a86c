//! Checks that data written by earlier releases loads completely. `write.sh` generated the fixtures and shows their
//! contents.
//!
//! No manager is started and no command committed, so no address in a fixture is dialled and the date does not matter.

mod encrypted;
mod format1;
mod projects;
mod three_managers;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use flotilla_model::{Node, Placement};
use flotilla_peers::storage::data_dir::Data;
use flotilla_runtime::clock;
use flotilla_state::{Cluster, View, audit};
use raft_store::{BlobId, Status};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Unpacks the fixture of a release.
fn unpack(release: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = format!(
        "{}/tests/stored/{release}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &archive, "--no-same-owner", "-C"]);
    assert!(
        tar.arg(directory.path())
            .status()
            .expect("tar runs")
            .success()
    );
    directory
}

/// Opens the data directory of a cluster's only manager, and waits until its whole log is applied.
async fn open(path: &Path) -> (Data, View) {
    let data = Data::open(path).expect("opens");
    let mut status = data.store.status();
    status.wait_for(Status::is_leader).await.expect("leads");
    let deadline = clock::deadline(TIMEOUT);
    let index = data.store.read_index(deadline).await.expect("leads");
    let cluster = data.store.at_least(index, deadline).await.expect("applied");
    assert_eq!(cluster.id(), Some(data.cluster));
    assert_eq!(audit(&cluster), []);
    (data, cluster)
}

/// Reads and decrypts a blob of text.
async fn decrypt(data: &Data, id: flotilla_model::BlobId, context: &[u8]) -> String {
    String::from_utf8(read_sealed(data, id, context).await).expect("text")
}

/// Reads and decrypts a blob.
async fn read_sealed(data: &Data, id: flotilla_model::BlobId, context: &[u8]) -> Vec<u8> {
    let blob = data
        .store
        .blob(BlobId(*id.as_bytes()), clock::deadline(TIMEOUT));
    let sealed = blob.await.expect("readable").expect("stored");
    data.seal.open(context, &sealed).expect("decrypts")
}

/// Returns the stored create spec of a container.
async fn create_spec(data: &Data, placement: &Placement) -> String {
    let id = placement.create_spec_id.expect("a create spec");
    decrypt(data, id, placement.request.as_bytes()).await
}

/// Checks that the cluster has exactly the containers that the release listed, with their nodes and IDs.
fn assert_containers(cluster: &Cluster, fixture: &Path) {
    let listed = fs::read_to_string(fixture.join("containers.txt")).expect("reads");
    let mut listed: Vec<_> = listed.lines().collect();
    let placed = cluster.placements().map(|placement| {
        let node = cluster.node(placement.node).expect("its node");
        let id = placement.container.expect("its container");
        format!("{} {} {id}", placement.name, node.name)
    });
    let mut placed: Vec<_> = placed.collect();
    listed.sort_unstable();
    placed.sort_unstable();
    assert_eq!(placed, listed);
}

/// Returns the name, availability and labels of each node.
fn nodes(cluster: &Cluster) -> Vec<String> {
    sorted(
        cluster
            .nodes()
            .map(|node| format!("{} {:?} {:?}", node.name, node.availability, node.labels)),
    )
}

fn node<'a>(cluster: &'a Cluster, name: &str) -> &'a Node {
    cluster
        .node_named(&name.parse().expect("a name"))
        .expect(name)
}

fn placement<'a>(cluster: &'a Cluster, name: &str) -> &'a Placement {
    cluster.placement_named(name).expect(name)
}

fn sorted(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut texts: Vec<_> = texts.collect();
    texts.sort_unstable();
    texts
}
