//! The three databases: how each runs, and the SQL that writes and checks its rows.

use anyhow::{Context, Result, bail, ensure};
use integration::install;
use integration::lab::{Host, Lab};
use integration::ledger::Run;

use super::workload::TIMEOUT;

/// A kind of database. Its name is also that of its container and of its volume.
pub(crate) struct Database {
    pub(super) name: &'static str,
    pub(super) image: &'static str,
    /// The mount point of its volume.
    pub(super) directory: &'static str,
    /// A script that runs as long as the database does.
    pub(super) server: &'static str,
    /// A command that runs the SQL of its input, prints bare rows, and exits at the first error.
    pub(super) client: &'static str,
    /// What each session runs first.
    pub(super) settings: &'static str,
    /// Its own integrity check, and the output for an intact database.
    pub(super) check: (&'static str, &'static str),
    /// An expression that derives a row's payload from its number `n`.
    pub(super) payload: &'static str,
    /// The file with the table `archive`, which is created first.
    pub(super) archive: &'static str,
}

pub(super) static ALL: [Database; 3] = [POSTGRESQL, MARIADB, SQLITE];

pub(crate) const POSTGRESQL: Database = Database {
    name: "postgresql",
    image: "postgres:15",
    directory: "/var/lib/postgresql/data",
    // After a crash, another process of the container may have the ID in the lock files.
    server: "cd /var/lib/postgresql/data; rm -f postmaster.pid /var/run/postgresql/.s.*; \
             [ -e PG_VERSION ] || initdb --data-checksums --auth trust --wal-segsize 1 .; \
             exec database -c checkpoint_timeout=30s -c min_wal_size=2MB -c shared_buffers=16MB",
    client: "env PGOPTIONS=--client-min-messages=error psql -qAt -v ON_ERROR_STOP=1",
    settings: "",
    check: (
        "\\! pg_amcheck --install-missing --heapallindexed 2>&1 && echo ok",
        "ok",
    ),
    payload: "repeat(md5(n::text), 4)",
    archive: "base/5/16384",
};

const MARIADB: Database = Database {
    name: "mariadb",
    image: "mariadb:10",
    directory: "/var/lib/mysql",
    // The low watermark makes it write pages all the time, and not only its log.
    server: "exec mariadbd --no-defaults --datadir=/var/lib/mysql --skip-grant-tables --skip-networking \
             --innodb-flush-method=O_DIRECT --innodb-flush-log-at-trx-commit=1 --innodb-max-dirty-pages-pct-lwm=0.001 \
             --innodb-log-file-size=4M --innodb-buffer-pool-size=16M --innodb-autoextend-increment=1 \
             --innodb-temp-data-file-path=../../../tmp/ibtmp1:12M:autoextend",
    client: "mariadb --no-defaults --unbuffered --skip-column-names",
    settings: "create database if not exists test; use test;",
    check: (
        "check table archive, entries, total extended; select @@innodb_flush_method;",
        "test.archive\tcheck\tstatus\tOK\ntest.entries\tcheck\tstatus\tOK\ntest.total\tcheck\tstatus\tOK\nO_DIRECT",
    ),
    payload: "repeat(md5(n), 4)",
    archive: "test/archive.ibd",
};

pub(super) const SQLITE: Database = Database {
    name: "sqlite",
    image: "postgres:15",
    directory: "/sqlite",
    server: "exec sleep 1000d",
    client: "sqlite3 -bail -batch /sqlite/db",
    settings: "pragma journal_mode = wal; pragma synchronous = full; pragma wal_autocheckpoint = 100;",
    check: ("pragma integrity_check;", "ok"),
    payload: "hex(sha3(n, 512))",
    archive: "db",
};

/// The table `archive` has 2 to the power of this many rows, which take more than 512 KiB.
const ARCHIVE_DOUBLINGS: u32 = 12;
/// The middle of that table, in its file.
pub(super) const ARCHIVE_OFFSET: u64 = 300 << 10;
/// The line between the two parts of the output of [`Database::inspection`].
const SEPARATOR: &str = "rows:";

impl Database {
    /// Returns the statements that create the tables. The archive never changes, so no later write repairs damage to a copy
    /// of it. The index spreads the writes over many pages, and the total shows whether transactions are whole.
    pub(super) fn schema(&self) -> String {
        let append = |numbers: &str| {
            format!(
                "insert into archive select n, {} from ({numbers}) as more;",
                self.payload
            )
        };
        let doublings = (0..ARCHIVE_DOUBLINGS)
            .map(|it| append(&format!("select n + {} as n from archive", 1 << it)));
        format!(
            "create table archive(n integer primary key, payload varchar(128)); {} {} \
             create table entries(n integer primary key, writer integer, payload varchar(128)); \
             create index payloads on entries(payload); create table total(amount bigint); insert into total values(0);",
            append("select 1 as n"),
            String::from_iter(doublings)
        )
    }

    /// Returns the transaction that writes a row.
    pub(super) fn insertion(&self, number: u64, session: usize) -> String {
        format!(
            "begin; insert into entries select n, {session}, {} from (select {number} as n) as one; \
             update total set amount = amount + {number}; commit;",
            self.payload
        )
    }

    /// Returns the statements whose output [`Self::rows`] reads.
    pub(super) fn inspection(&self) -> String {
        format!(
            "{0}\nselect '{SEPARATOR}'; select count(*) from archive where payload = {1}; select amount from total; \
             select writer, min(n), max(n), count(case when payload = {1} then 1 end) from entries group by writer order by 2;",
            self.check.0, self.payload
        )
    }

    /// Returns the rows that an inspection has found. Fails if the database or a row is damaged.
    pub(super) fn rows(&self, output: &str) -> Result<Vec<Run>> {
        let (check, rest) = output.split_once(SEPARATOR).context("no rows")?;
        ensure!(
            check.trim() == self.check.1,
            "the integrity check has failed: {check}"
        );
        let mut lines = rest.trim().lines();
        let archived: u64 = lines.next().context("no archive")?.parse()?;
        ensure!(
            archived == 1 << ARCHIVE_DOUBLINGS,
            "only {archived} rows of the archive are intact"
        );
        let total: u64 = lines.next().context("no total")?.parse()?;
        let mut runs = Vec::new();
        let mut sum = 0;
        for line in lines {
            let numbers = line.split(['|', '\t']).map(str::parse);
            let [session, first, last, intact] = numbers.collect::<Result<Vec<u64>, _>>()?[..]
            else {
                bail!("invalid summary of rows: {line}");
            };
            ensure!(
                first + intact == last + 1,
                "only {intact} of the rows {first} to {last} are intact"
            );
            sum += (first..=last).sum::<u64>();
            let session = session.try_into()?;
            runs.push(Run {
                session,
                first,
                last,
            });
        }
        ensure!(
            sum == total,
            "a transaction is torn: the rows add up to {sum}, not {total}"
        );
        Ok(runs)
    }
}

/// Creates the images on the host `outside`, and copies them to those of a lab. With equal IDs, the cluster copies none.
pub(super) fn install_images(outside: &Host, lab: &Lab) -> Result<()> {
    let run = |host: &Host, arguments: &[&str]| {
        host.client().clone().timeout(TIMEOUT).run(arguments)?.ok()
    };
    for (files, user, image) in [
        (
            install::stateful_images()?.join("postgres.tar"),
            "postgres",
            POSTGRESQL.image,
        ),
        (install::mariadb_image()?, "mysql", MARIADB.image),
    ] {
        let user = format!("--change=USER {user}");
        run(outside, &["import", &user, &files.to_string_lossy(), image])?;
    }
    let archive = lab.dir().join("images.tar").display().to_string();
    run(
        outside,
        &["save", "-o", &archive, POSTGRESQL.image, MARIADB.image],
    )?;
    lab.each(|host| run(host, &["load", "-qi", &archive]).map(drop))
}
