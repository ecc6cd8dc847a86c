//! Services keep serving the right thing through reboots, upgrades, prunes and bad releases.

mod addresses;
mod causes;
mod clocks;
mod load;
mod moves;
mod prunes;
mod releases;
mod routes;
mod second_cluster;
mod two_tiers;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Suite, case};
use integration::lab::{HostSpec, Lab, Spec};
use integration::wait;

const TIMEOUT: Duration = Duration::from_secs(90);
/// Creates a service whose tasks stop and restart quickly.
const CREATE: &str = "service create -d --no-resolve-image --stop-signal KILL --restart-delay 1s";

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case("two_tiers_lose_no_request", two_tiers::everyday_operations),
        case(
            "a_survivor_avoids_dead_hosts_without_a_leader",
            two_tiers::survivor,
        ),
        case(
            "a_late_response_follows_a_half_close",
            addresses::half_close,
        ),
        case(
            "the_overlay_answers_for_its_own_addresses",
            addresses::lookups,
        ),
        case("a_stale_route_reaches_no_other_service", |lab| {
            routes::stale(lab, true)
        }),
        case("a_stale_plain_route_reaches_no_other_service", |lab| {
            routes::stale(lab, false)
        }),
        case("a_task_avoids_a_port_that_its_host_uses", routes::occupied),
        case(
            "a_repeated_bad_release_rolls_back_to_the_good_one",
            releases::repeated,
        ),
        case("restarts_continue_after_a_clock_jump", clocks::jump),
        case("a_bad_secret_leaves_a_replica_running", releases::secret),
        case(
            "a_prune_or_a_kill_does_not_pause_an_update",
            releases::interrupted,
        ),
        case("replicas_that_share_a_port_are_drained", moves::shared_port),
        case("a_loss_plan_counts_the_managers", moves::only_manager),
        case(
            "pruned_images_do_not_pause_an_update",
            releases::pruned_images,
        ),
        case(
            "a_task_runs_from_an_image_that_its_node_hides",
            releases::hidden_image,
        ),
        case("prunes_keep_what_a_service_needs", prunes::of_services),
        case("waiting_and_failed_tasks_are_explained", causes::tasks),
        case(
            "ignored_volume_options_get_a_warning",
            causes::volume_options,
        ),
        case(
            "a_second_cluster_gets_no_managed_host",
            second_cluster::refused,
        ),
        case("a_burst_of_inspects_starves_nothing", load::inspects).alone(),
        case("a_stale_switch_reaches_no_other_service", addresses::reused),
    ];
    let host = || HostSpec::default().flag("--live-restore=true");
    Suite::new(
        "operations",
        Spec::default().and(host()).and(host()).and(host()),
        cases,
    )
}

/// Starts a cluster with services enabled.
fn swarm(lab: &Lab) -> Result<Cluster> {
    let cluster = Cluster::over(lab)?;
    cluster.ok("swarm init")?;
    Ok(cluster)
}

/// Waits until `docker service ls` shows this many tasks of a service as running.
fn runs(cluster: &Cluster, service: &str, tasks: &str) -> Result<()> {
    let line = format!("service ls -f name={service} --format {{{{.Replicas}}}}");
    cluster.wait_for_output(&line, tasks, TIMEOUT)
}

/// Waits until a service's update has this state.
fn update_is(cluster: &Cluster, service: &str, state: &str) -> Result<()> {
    let line = format!("service inspect -f {{{{.UpdateStatus.State}}}} {service}");
    let tasks = || cluster.ok(&format!("service ps --no-trunc {service}"));
    cluster
        .wait_for_output(&line, state, TIMEOUT)
        .with_context(|| tasks().unwrap_or_default())
}

/// Waits until `read` returns a text with these words.
fn mentions(words: &str, read: impl Fn() -> Result<String>) -> Result<()> {
    wait::until_true(words, TIMEOUT, || {
        let text = read()?;
        ensure!(text.contains(words), "it says {text:?}");
        Ok(true)
    })
}
