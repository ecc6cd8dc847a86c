//! Key rotation, with a copy of the old keys in other hands.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use flotilla_model::{Caller, ClientAccess, RequestId, Serial};
use flotilla_peers::storage::data_dir::Data;
use flotilla_peers::storage::recovery;
use flotilla_state::{Command, Envelope};
use flotilla_transport::certificates::{Authority, Request};
use integration::client::{Docker, Output};
use integration::flotilla::Flotilla;
use integration::lab::Lab;
use integration::managers::{Managers, SETTLE_TIMEOUT, address, invitation};
use integration::wait;

use crate::managers::operator::has;
use crate::managers::workload::{Numbers, Work};
use crate::managers::{ALL, MANAGERS};

/// Clients notice nothing, all data stays readable, and the old keys open nothing.
pub(crate) fn rotation(lab: &Lab) -> Result<()> {
    let mut managers = Managers::start(lab, MANAGERS)?;
    let dir = tempfile::tempdir()?;
    let at = |name: &str| dir.path().join(name);
    let flotilla = |index, line: String| managers.flotilla(index, &line)?.ok();
    let connect = |index, files: &str| info(&address(lab.host(index)), &at(files));
    let follower = (managers.leader()? + 1) % MANAGERS;
    flotilla(
        0,
        format!(
            "client-cert alice --role admin --out {}",
            at("alice").display()
        ),
    )?;
    flotilla(0, format!("backup {}", at("stolen").display()))?;
    recovery::restore(&at("stolen"), &at("stolen-data"))?;
    sign_again(&at("stolen-data"), "alice", &at("forged"))?;
    let old_invitation = invitation(&managers.unix(0))?;
    Numbers::count(&managers, "")?;
    let stream = Numbers::follow(&managers, follower)?;
    let work = Work::begin(&managers, "");

    for _ in 0..2 {
        work.wait_for_progress_at(&ALL)?;
        has(
            &flotilla(follower, "rotate-keys".to_owned())?,
            "the old ones:\n  alice\n",
        )?;
    }
    work.wait_for_progress_at(&ALL)?;
    stream.go_on()?;
    drop(stream);
    work.end(&managers)?;
    flotilla(
        0,
        format!("client-cert bob --role admin --out {}", at("bob").display()),
    )?;
    for index in ALL {
        connect(index, "alice")?.ok()?;
        wait::until_true("the new certificate", SETTLE_TIMEOUT, || {
            connect(index, "bob")?.ok().map(|_| true)
        })?;
        has(&connect(index, "forged")?.error_text()?, "revoked")?;
    }
    has(&flotilla(0, "audit".to_owned())?, "cluster.rotate_keys")?;
    let arguments: Vec<_> = old_invitation.iter().map(String::as_str).collect();
    let mut joining = Flotilla::prepared(&[], &arguments)?;
    joining.add_arguments(&["--listen", &format!("tcp://{}:0", lab.gateway())]);
    let refused = joining
        .start_again()
        .err()
        .context("an old token was accepted")?;
    has(&format!("{refused:#}"), "the keys were rotated")?;

    // With its last certificate, the first CA is retired.
    flotilla(0, "client-cert revoke alice".to_owned())?;
    wait::until_true("the new CA", SETTLE_TIMEOUT, || {
        has(&connect(0, "alice")?.error_text()?, "unknown authority").map(|()| true)
    })?;
    connect(0, "bob")?.ok()?;

    // The managers restart with the tokens with which they joined.
    managers.kill_all()?;
    managers.start_all()?;
    managers.until_settled()?;
    connect(1, "bob")?.ok()?;
    managers.kill(2)?;
    managers.leader_among(&[0, 1])?;
    has(
        &managers.flotilla(0, "rotate-keys")?.error_text()?,
        &address(lab.host(2)),
    )?;
    managers.replace(2)?;
    managers.until_settled()?;
    managers
        .flotilla(2, "rotate-keys --revoke-certificates")?
        .ok()?;
    connect(2, "bob")?.error_text().map(drop)
}

/// Secrets of all generations are read from a new backup, and the old key does not open the log.
pub(crate) fn old_data(lab: &Lab) -> Result<()> {
    let mut manager = Flotilla::start(&lab.endpoints()[..1], &[])?;
    let dir = tempfile::tempdir()?;
    let backup = dir.path().join("backup");
    let data = dir.path().join("data");
    let docker = manager.docker()?;
    docker.run(&["swarm", "init"])?.ok()?;
    let old_key = fs::read(manager.data().join("seal-key"))?;
    for name in ["before", "after"] {
        docker
            .run_with(&["secret", "create", name, "-"], name.as_bytes())?
            .ok()?;
        command(&manager, "rotate-keys")?.ok()?;
    }
    command(&manager, &format!("backup {}", backup.display()))?.ok()?;
    manager.stop()?;
    fs::write(manager.data().join("seal-key"), old_key)?;
    let refused = manager
        .start_again()
        .err()
        .context("the old key opened the log")?;
    has(&format!("{refused:#}"), "another key")?;

    recovery::restore(&backup, &data)?;
    let manager = Flotilla::start_on(&data, &lab.endpoints()[..1])?;
    let docker = manager.docker()?;
    let run = |line: &str| docker.run(&line.split(' ').collect::<Vec<_>>())?.ok();
    run(
        "service create -q --name job --mode replicated-job --no-resolve-image --secret before --secret after busybox cat /run/secrets/before /run/secrets/after",
    )?;
    has(&run("service logs --raw job")?, "beforeafter")
}

/// A certificate from an earlier version has no fingerprint on record. It survives a rotation once it has been used.
pub(crate) fn old_certificate(lab: &Lab) -> Result<()> {
    let listen = format!("--listen=tcp://{}:0", lab.gateway());
    let mut manager = Flotilla::start(&lab.endpoints()[..1], &[&listen])?;
    manager.stop()?;
    tokio::runtime::Runtime::new()?
        .block_on(record_without_fingerprint(&manager.data(), "alice"))?;
    let dir = tempfile::tempdir()?;
    let [own, forged] = ["own", "forged"].map(|name| dir.path().join(name));
    for files in [&own, &forged] {
        sign_again(&manager.data(), "alice", files)?;
    }
    manager.start_again()?;
    let [_, address, ..] = invitation(&manager.unix())?;
    has(
        &command(&manager, "rotate-keys")?.error_text()?,
        "would stop working: alice",
    )?;
    info(&address, &own)?.ok()?;
    // A later commit, after which the fingerprint is on record.
    command(&manager, "manager token --rotate")?.ok()?;
    command(&manager, "rotate-keys")?.ok()?;
    info(&address, &own)?.ok()?;
    has(&info(&address, &forged)?.error_text()?, "revoked")
}

#[expect(clippy::disallowed_methods, reason = "the manager runs in real time")]
async fn record_without_fingerprint(data: &Path, client: &str) -> Result<()> {
    let data = Data::open(data)?;
    let now = jiff::Timestamp::now();
    let command = Command::RecordCertificate {
        serial: Serial::from_random([1; 16]),
        name: client.parse()?,
        expires: now + jiff::SignedDuration::from_hours(24),
        access: ClientAccess::default(),
    };
    let entry = Envelope::new(
        RequestId::from_bytes([1; 16]),
        Caller::local(),
        now,
        command,
    )
    .encode();
    let mut status = data.store.status();
    while !status.borrow_and_update().is_leader() {
        tokio::time::timeout(SETTLE_TIMEOUT, status.changed()).await??;
    }
    let proposed = data
        .store
        .propose([1; 16], entry, std::time::Instant::now() + SETTLE_TIMEOUT)
        .await;
    data.store.shutdown().await;
    Ok(proposed.map(drop)?)
}

/// Runs `flotilla <line>`.
pub(crate) fn command(manager: &Flotilla, line: &str) -> Result<Output> {
    let mut command = integration::flotilla::command()?;
    command
        .args(line.split(' '))
        .env("FLOTILLA_HOST", manager.unix());
    manager.docker()?.finish(&mut command, b"")
}

/// Runs `docker info` with the certificate in a directory.
fn info(address: &str, files: &Path) -> Result<Output> {
    let docker = Docker::new(&format!("tcp://{address}"))?;
    let mut command = docker.command()?;
    command
        .env("DOCKER_CERT_PATH", files)
        .args(["--tlsverify", "info"]);
    docker.finish(&mut command, b"")
}

/// Uses the CA in a data directory to sign another certificate with the serial number of a client's.
fn sign_again(data: &Path, client: &str, out: &Path) -> Result<()> {
    let (cluster, seal) = tokio::runtime::Runtime::new()?.block_on(async {
        let data = Data::open(data)?;
        data.store.shutdown().await;
        anyhow::Ok((data.store.view(), data.seal))
    })?;
    let stored = cluster.authority().context("no CA")?;
    let key = seal.open(b"certificate authority", &stored.sealed_key)?;
    let authority = Authority::open(stored.certificate.clone(), &key)?;
    let record = cluster.certificates().find(|it| it.name.as_str() == client);
    let record = record.context("no such client")?;
    let request = Request::new(client)?;
    let (signed, _) = authority.sign_client(
        &request.request,
        &record.name,
        record.serial,
        record.issued,
        record.expires,
    )?;
    fs::create_dir(out)?;
    for (name, text) in [
        ("ca", &stored.certificate),
        ("cert", &signed),
        ("key", &request.key),
    ] {
        fs::write(out.join(name).with_extension("pem"), text)?;
    }
    Ok(())
}
