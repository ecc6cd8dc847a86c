//! HTTPS ingress, with certificates from a secret and from Pebble, the test CA of Let's Encrypt.

use std::fs;

use anyhow::{Result, ensure};
use integration::lab::Lab;
use integration::managers::Managers;
use integration::pebble::Pebble;
use integration::{images, install, wait};

use crate::services::connectivity::free_port;
use crate::services::web::{carries_files, curl, gets};
use crate::services::{SETTLE_TIMEOUT, swarm};

pub(crate) fn from_a_secret(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let cluster = swarm(lab)?;
    let port = free_port()?;
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let shown = dir.display();
    let certify = |host: &str| -> Result<()> {
        lab.authority().write_server(dir, &[host])?;
        let both = [
            fs::read(dir.join("cert.pem"))?,
            fs::read(dir.join("key.pem"))?,
        ];
        Ok(fs::write(dir.join("both.pem"), both.concat())?)
    };
    let created = cluster.run(&format!("service create -d --no-resolve-image --stop-signal KILL -p {port}:80 -l com.flotilla.tls=secret:site nginx"))?;
    ensure!(
        created.code == 0 && created.stderr.contains("it does not exist"),
        "{created:?}"
    );
    certify("a.test")?;
    cluster.ok(&format!("secret create site {shown}/both.pem"))?;
    let at = format!("--connect-to ::127.0.0.1:{port} --cacert {shown}/ca.pem");
    gets(
        &format!("{at} -w +%{{http_version}} -H Cookie:a=1 -H Cookie:b=2 https://a.test/seen"),
        "a.test /seen 127.0.0.1 https a=1; b=2+2",
    )?;
    gets(
        &format!("{at} --http1.1 -L http://a.test/seen?x"),
        "a.test /seen?x 127.0.0.1 https",
    )?;
    carries_files(&at, &at, "https://a.test")?;
    // A certificate without its key does not replace one that works.
    certify("b.test")?;
    for (file, host) in [("cert.pem", "a.test"), ("both.pem", "b.test")] {
        cluster
            .flotilla(&format!("secret rotate site {shown}/{file}"))?
            .ok()?;
        gets(&format!("{at} https://{host}"), "here")?;
    }
    cluster.assert_error("secret rm site", "is in use by the following service")
}

pub(crate) fn by_acme(lab: &Lab) -> Result<()> {
    lab.each(images::nginx)?;
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    lab.authority().write_server(dir, &[&lab.gateway()])?;
    let mut managers = Managers::start_with(lab, 3, |_, manager| {
        manager.trust(dir.join("ca.pem"));
        Ok(())
    })?;
    let leader = managers.leader()?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let address = lab.host(others[0]).address();
    let ca = Pebble::start(lab, dir, address, &install::pebble()?, 60)?;
    let directory = &ca.directory;
    managers.run(0, "swarm init")?.ok()?;
    managers
        .run(
            0,
            &format!(
                "service create -d --no-resolve-image --stop-signal KILL -p 80:80 -p 443:80 \
         -l com.flotilla.route=a.test/seen -l com.flotilla.tls=acme:{directory} nginx"
            ),
        )?
        .ok()?;
    let at = |index: usize| {
        format!(
            "--connect-to ::{}: --cacert {}/root.pem -L a.test/seen",
            lab.host(index).address(),
            dir.display()
        )
    };
    (0..3).try_for_each(|index| gets(&at(index), "https"))?;
    let closed = format!(
        "service create -d --no-resolve-image --replicas 0 -p 443:80 -l com.flotilla.route=b.test -l com.flotilla.tls=acme:{directory} nginx"
    );
    let closed = managers.run(0, &closed)?;
    ensure!(closed.stderr.contains("on port 80"), "{closed:?}");
    wait::until_true("the authority's reason in a log", SETTLE_TIMEOUT, || {
        Ok((0..3).any(|index| managers.manager(index).log().contains("returned 404")))
    })?;
    managers.kill(leader)?;
    let shown = |index: usize| curl(&format!("{} -v --stderr -", at(index)));
    let expiry = |index: usize| {
        shown(index).map(|all| {
            all.lines()
                .filter(|line| line.contains("expire date"))
                .collect::<String>()
        })
    };
    let first = expiry(others[0])?;
    wait::until_true(
        "the next leader to renew the certificate",
        3 * SETTLE_TIMEOUT,
        || {
            let secrets = managers.run(others[0], "secret ls -q")?.ok()?;
            let now = expiry(others[0])?;
            Ok(now != first && now == expiry(others[1])? && secrets.lines().count() == 2)
        },
    )
}
