//! Backups and standby copies of volumes, with stock clients on real engines. `POWER_CUTS` sets the number of power cuts.

mod backups;
mod examples;
mod replicas;

use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use integration::agents;
use integration::cluster::Cluster;
use integration::harness::{Case, Suite, case};
use integration::lab::{Host, HostSpec, Lab, Spec};
use rustix::fs::{XattrFlags, getxattr, setxattr};

/// Fills the working directory with every kind of entry.
const FILL: &str = "mkdir -p a/empty && seq 100000 >a/numbers && ln a/numbers hard && ln -s a/numbers soft && \
                    mkfifo pipe && echo x >\"two words\" && dd if=/dev/urandom of=sparse bs=4k count=1 seek=9999 && \
                    chown 12:34 . a/numbers && chown -h 56:78 soft && chmod 4751 a/numbers && chmod 2770 a && chmod 750 .";
/// Describes the working directory: everything that a copy must keep.
const DESCRIBE: &str = "find . | sort | while read -r f; do stat -c \"%n %u:%g %f\" \"$f\"; done; readlink soft; \
                        find . -type f | sort | while read -r f; do stat -c \"%h %Y\" \"$f\"; md5sum \"$f\"; done";

pub(crate) fn suite() -> Suite {
    let cases = vec![
        cluster_case("backups_go_to_s3_in_restics_format", backups::s3),
        cluster_case("bad_targets_leave_the_last_backup", backups::bad_targets),
        cluster_case(
            "a_slow_volume_offers_a_hook_or_a_stop",
            backups::consistency,
        ),
        cluster_case("a_cron_schedule_backs_up_a_service", backups::schedule),
        cluster_case("databases_survive_power_cuts", replicas::power_cuts),
        cluster_case("a_cut_off_writer_stops_first", replicas::partition),
        cluster_case("a_copy_waits_for_its_promotion", replicas::promotion),
        cluster_case(
            "a_data_directory_moves_to_its_standby",
            replicas::data_directory,
        ),
        cluster_case(
            "a_lost_volume_does_not_replace_its_copy",
            replicas::lost_volume,
        ),
        cluster_case(
            "a_keeper_that_leaves_resumes_its_writers",
            replicas::leaving_keeper,
        ),
        cluster_case("files_are_cloned_on_xfs", replicas::reflinks),
        case("owners_follow_user_namespaces", |_| {
            replicas::user_namespaces()
        }),
        cluster_case("postgresql_survives_its_host", examples::postgresql),
        case("a_ci_server_survives_its_host", examples::ci_server),
    ];
    let hosts = Spec::hosts(1).and(HostSpec::default().containerd());
    Suite::new("protection", hosts.and(HostSpec::old()), cases)
}

fn cluster_case(name: &str, work: fn(&Lab, &mut Cluster) -> Result<()>) -> Case {
    case(name, move |lab| {
        let mut cluster = Cluster::over(lab)?;
        work(lab, &mut cluster).map_err(|error| {
            let volumes = cluster.flotilla("volume ls").map(|it| it.stdout);
            anyhow!(
                "{error:#}\n{volumes:?}\n{}",
                agents::diagnostics(lab, &cluster)
            )
        })
    })
}

/// Runs a script in a volume, and returns its output.
fn in_volume(cluster: &Cluster, volume: &str, script: &str) -> Result<String> {
    cluster.ok(&format!(
        "run --rm -v {volume}:/v -w /v busybox sh -c '{script}'"
    ))
}

/// Gives a file of [`FILL`] an extended attribute, which busybox cannot.
fn set_attribute(host: &Host, volume: &str) -> Result<()> {
    Ok(setxattr(
        numbers(host, volume),
        "user.a",
        b"b",
        XattrFlags::empty(),
    )?)
}

fn has_attribute(host: &Host, volume: &str) -> Result<()> {
    let mut value = [0];
    getxattr(numbers(host, volume), "user.a", &mut value)?;
    ensure!(value == *b"b");
    Ok(())
}

fn numbers(host: &Host, volume: &str) -> PathBuf {
    host.dir()
        .join(format!("data/volumes/{volume}/_data/a/numbers"))
}

/// Fails unless `text` contains `expected`.
fn contains(text: &str, expected: &str) -> Result<()> {
    ensure!(text.contains(expected), "{expected:?} is not in {text:?}");
    Ok(())
}

/// Fails unless `flotilla <line>` fails with this message.
fn is_refused(cluster: &Cluster, line: &str, expected: &str) -> Result<()> {
    contains(&cluster.flotilla(line)?.error_text()?, expected)
}
