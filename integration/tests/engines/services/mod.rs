//! Services and stacks with the stock CLI on real engines: swarm mode commands work and print the same output.

mod acme;
mod addresses;
mod backend;
mod clients;
mod connectivity;
mod files;
mod forwarding;
mod https;
mod images;
mod import;
mod labels;
mod large_cluster;
mod leaders;
mod logs;
mod lost_node;
mod moves;
mod node_changes;
mod proxying;
mod rotation;
mod scaling;
mod shop;
mod sockets;
mod stacks;
mod supervision;
mod swarm_parity;
mod updates;
mod web;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::cluster::Cluster;
use integration::harness::{Case, Suite, case};
use integration::lab::{Lab, Spec};
use integration::wait;

/// Timeout for a service's tasks to converge to its spec.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn suite() -> Suite {
    Suite::new("services", Spec::hosts(3), cases())
}

fn cases() -> Vec<Case> {
    vec![
        case("a_service_from_its_create_to_its_end", full_lifecycle),
        case("the_cli_waits_for_jobs", jobs),
        case("swarm_mode_is_off_until_enabled", off),
        case("nodes_are_listed_and_drained", nodes),
        case("moves_follow_the_update_order", moves::order),
        case(
            "a_lost_node_keeps_exclusive_and_unreplaced_tasks",
            moves::kept,
        ),
        case("a_service_spreads_again_after_a_loss", moves::respread),
        case("ports_route_to_all_tasks", connectivity::ports),
        case("tasks_wait_for_a_free_host_port", connectivity::host_ports),
        case("names_resolve_to_all_tasks", connectivity::names),
        case("a_service_has_one_address_from_all_hosts", addresses::kept),
        case(
            "an_address_comes_and_goes_with_its_network",
            addresses::follows_the_networks,
        ),
        case(
            "tasks_find_the_manager_of_their_machine",
            sockets::lead_to_the_manager,
        ),
        case(
            "logs_and_events_cover_all_tasks",
            connectivity::logs_and_events,
        ),
        case("updates_lose_no_connection", updates::lose_no_connection),
        case("replicas_follow_the_load", scaling::follows_the_load),
        case(
            "replicas_follow_open_connections",
            scaling::follows_connections,
        ),
        case("replicas_follow_http_requests", scaling::follows_requests),
        case("http_requests_follow_their_routes", web::routes),
        case(
            "http_mode_loses_no_request_in_an_update",
            web::lose_no_request,
        ),
        case(
            "https_has_the_certificate_of_a_secret",
            https::from_a_secret,
        ),
        case("https_certificates_are_ordered_and_renewed", https::by_acme),
        case(
            "acme_failures_are_reported_and_ari_renews_early",
            acme::failures_and_early_renewal,
        ),
        case("the_proxy_protocol_names_the_client", web::proxy_protocol),
        case("ingress_copes_with_unusual_http", proxying::http1),
        case("ingress_carries_grpc_and_http2", proxying::http2),
        case("ingress_completes_a_slow_download", proxying::slow_download),
        case("ingress_serves_every_udp_client", forwarding::udp_flows),
        case(
            "ingress_replies_from_the_right_address",
            forwarding::several_addresses,
        ),
        case(
            "ingress_closes_connections_to_a_lost_node",
            forwarding::lost_node,
        ),
        case(
            "ingress_reaches_an_internal_network",
            forwarding::internal_network,
        ),
        case("a_stack_comes_changes_and_goes", stacks::full_lifecycle),
        case(
            "a_stack_outlives_a_host_and_the_leader",
            shop::outlives_faults,
        ),
        case(
            "secrets_and_configs_are_files_of_tasks",
            files::full_lifecycle,
        ),
        case(
            "files_can_be_executed_and_mixed_with_mounts",
            files::among_mounts,
        ),
        case(
            "a_quiet_replica_does_not_throttle_logs",
            logs::with_a_quiet_replica,
        ),
        case(
            "new_tasks_pull_their_tag_or_use_the_clusters_copy",
            images::unpinned,
        ),
        case("a_secret_is_replaced_by_another", files::rotation),
        case("files_rotate_by_update_or_by_signal", rotation::both_ways),
        case("host_options_follow_the_policy", labels::host_options),
        case("jobs_run_on_their_schedule", labels::schedules),
        case("a_rotation_outlives_the_leader", leaders::rotation),
        case(
            "a_scheduled_run_happens_once_across_failovers",
            leaders::schedule,
        ),
        case("a_real_swarm_is_imported", import::switches_over),
        case(
            "a_stack_is_cut_over_and_reverted",
            import::cuts_over_and_reverts,
        ),
        case("a_stack_brings_its_secrets_and_configs", files::stack),
        case("cli_output_matches_swarm_mode", swarm_parity::agrees),
        case("permanent_swarm_mode_reports_its_nodes_and_files", for_good),
        case("a_stack_starts_in_order_and_is_pruned", stacks::in_order),
        case("a_pinned_image_outlives_its_registry", images::private),
        case(
            "an_engine_restart_does_not_complete_tasks",
            node_changes::engine_restart,
        ),
        case(
            "an_old_engines_shutdown_does_not_complete_tasks",
            node_changes::old_engine_restart,
        ),
        case(
            "a_node_added_again_stops_its_former_tasks",
            node_changes::added_again,
        ),
        case(
            "a_node_keeps_its_work_at_a_new_endpoint",
            node_changes::new_endpoint,
        ),
        case("a_task_stays_with_its_volume", lost_node::volumes),
        case("logs_continue_when_a_node_is_lost", lost_node::logs),
        case(
            "tasks_are_scheduled_by_reservations_not_limits",
            supervision::room,
        ),
        case(
            "tasks_leave_a_node_that_no_longer_fits",
            supervision::constraints,
        ),
        case(
            "a_failed_update_rolls_back_automatically",
            supervision::rollback,
        ),
        case(
            "the_label_sets_the_connection_drain_period",
            supervision::drain,
        ),
        case(
            "updating_one_of_many_services_leaves_the_rest_alone",
            large_cluster::one_changes,
        ),
    ]
}

/// Starts a cluster with services enabled.
fn swarm(lab: &Lab) -> Result<Cluster> {
    let cluster = Cluster::over(lab)?;
    let output = cluster.ok("swarm init")?;
    ensure!(output.contains("is now a manager"), "{output}");
    Ok(cluster)
}

/// Waits until `docker service ls` shows this many tasks of a service as running.
fn runs(cluster: &Cluster, service: &str, tasks: &str) -> Result<()> {
    let line = format!("service ls --filter name={service} --format {{{{.Replicas}}}}");
    cluster.wait_for_output(&line, tasks, SETTLE_TIMEOUT)
}

/// Returns the sorted nodes of a service's tasks whose desired state is running.
fn nodes_of(cluster: &Cluster, service: &str) -> Result<Vec<String>> {
    let line =
        format!("service ps --filter desired-state=running --format {{{{.Node}}}} {service}");
    let mut nodes: Vec<_> = cluster.ok(&line)?.lines().map(str::to_owned).collect();
    nodes.sort();
    Ok(nodes)
}

/// Creates a service whose tasks stop and restart quickly, and does not wait for them.
fn create(cluster: &Cluster, rest: &str) -> Result<String> {
    let quick = "--stop-signal KILL --restart-delay 1s";
    cluster.ok(&format!(
        "service create -d --no-resolve-image {quick} {rest}"
    ))
}

/// Changes a service, and does not wait for its tasks.
fn update(cluster: &Cluster, rest: &str) -> Result<String> {
    cluster.ok(&format!("service update -d --no-resolve-image {rest}"))
}

/// Returns the newest running container of a service.
fn container_of(cluster: &Cluster, service: &str) -> Result<String> {
    let all = cluster.ok(&format!(
        "ps -q -f label=com.docker.swarm.service.name={service}"
    ))?;
    Ok(all.lines().next().context("no task runs")?.to_owned())
}

/// Waits until `docker service ps` shows this text as the error of a task.
fn wait_for_task_error(cluster: &Cluster, service: &str, words: &str) -> Result<()> {
    let line = format!("service ps --no-trunc --format {{{{.Error}}}} {service}");
    wait_for_mention(cluster, &line, words)
}

fn wait_for_mention(cluster: &Cluster, line: &str, words: &str) -> Result<()> {
    wait::until_true(
        &format!("`docker {line}` to mention {words:?}"),
        SETTLE_TIMEOUT,
        || {
            let output = cluster.ok(line)?;
            ensure!(output.contains(words), "it said {output:?}");
            Ok(true)
        },
    )
}

fn full_lifecycle(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    let create = "service create --no-resolve-image --name web --replicas 3 busybox sleep 600";
    let output = cluster.ok(create)?;
    ensure!(output.contains("converged"), "{output}");
    runs(&cluster, "web", "3/3")?;
    let nodes = nodes_of(&cluster, "web")?;
    ensure!(nodes.len() == 3 && nodes[0] != nodes[2], "{nodes:?}");
    cluster.assert_output(
        "service inspect -f '{{.Spec.Name}} {{.Spec.Mode.Replicated.Replicas}}' web",
        "web 3",
    )?;
    let pretty = cluster.ok("service inspect --pretty web")?;
    ensure!(pretty.contains("Replicated"), "{pretty}");
    cluster.assert_error(
        "service create --no-resolve-image --name web busybox",
        "already exists",
    )?;
    cluster.assert_error("service ps nosuch", "nosuch")?;
    cluster.ok("service scale web=5")?;
    runs(&cluster, "web", "5/5")?;
    cluster.ok("service scale web=1")?;
    runs(&cluster, "web", "1/1")?;
    cluster.ok("tag busybox other")?;
    cluster.ok("service update --no-resolve-image --image other web")?;
    cluster.wait_for_output("ps --format {{.Image}}", "other:latest", SETTLE_TIMEOUT)?;
    let state = "service inspect -f {{.UpdateStatus.State}} web";
    cluster.wait_for_output(state, "completed", SETTLE_TIMEOUT)?;
    cluster.ok("service rollback web")?;
    cluster.wait_for_output("ps --format {{.Image}}", "busybox:latest", SETTLE_TIMEOUT)?;
    let history = cluster.ok("service ps --format {{.Image}} web")?;
    ensure!(history.lines().count() >= 3, "{history}");
    cluster.assert_output("service rm web", "web")?;
    cluster.assert_output("service ls -q", "")?;
    cluster.wait_for_output("ps -aq", "", SETTLE_TIMEOUT)
}

fn jobs(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    for mode in ["replicated-job --replicas 3", "global-job"] {
        let create =
            format!("service create --no-resolve-image --name job --mode {mode} busybox true");
        let output = cluster.ok(&create)?;
        ensure!(output.contains("job complete"), "{output}");
        let output = cluster.ok("service update --no-resolve-image --force job")?;
        ensure!(output.contains("job complete"), "{output}");
        cluster.ok("service rm job")?;
    }
    Ok(())
}

fn off(lab: &Lab) -> Result<()> {
    let cluster = Cluster::over(lab)?;
    cluster.assert_error("service ls", "This node is not a swarm manager")?;
    cluster.assert_error(
        "swarm init --default-addr-pool 10.0.0.0/30",
        "must be a subnet from /8",
    )?;
    cluster.ok("swarm init --default-addr-pool 10.192.0.0/12")?;
    cluster.ok("network create -d overlay wide")?;
    cluster.assert_output(
        "network inspect -f '{{(index .IPAM.Config 0).Subnet}}' wide",
        "10.192.0.0/18",
    )?;
    cluster.ok("network rm wide")?;
    cluster.assert_output(
        "info -f '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}'",
        "active true",
    )?;
    cluster.assert_error("swarm init", "already part of a swarm")?;
    cluster.assert_output("service ls -q", "")?;
    cluster.ok("service create --no-resolve-image --detach --name web busybox sleep 600")?;
    runs(&cluster, "web", "1/1")?;
    cluster.assert_error("swarm leave", "--force")?;
    cluster.ok("swarm leave --force")?;
    cluster.assert_error("service ls", "This node is not a swarm manager")?;
    cluster.wait_for_output("ps -aq", "", SETTLE_TIMEOUT)
}

fn for_good(lab: &Lab) -> Result<()> {
    let cluster = Cluster::of(&lab.endpoints(), &["--services=on"])?;
    cluster.wait_for_output(
        "info -f {{.Swarm.LocalNodeState}}",
        "active",
        SETTLE_TIMEOUT,
    )?;
    cluster.assert_error("swarm init", "already part of a swarm")?;
    cluster.assert_error("swarm leave --force", "--services=on")?;
    let events = |kind: &str| format!("events --since 10m --until 0s -f type={kind}");
    for kind in ["secret", "config"] {
        let id = cluster
            .run_with(&format!("{kind} create it -"), b"data")?
            .ok()?;
        wait_for_mention(
            &cluster,
            &events(kind),
            &format!("{kind} create {id} (name=it)"),
        )?;
        cluster.ok(&format!("{kind} rm it"))?;
        wait_for_mention(
            &cluster,
            &events(kind),
            &format!("{kind} remove {id} (name=it)"),
        )?;
    }
    let node = lab.host(1).name();
    cluster.ok(&format!("node update --availability pause {node}"))?;
    let change = format!("availability.new=pause, availability.old=active, name={node}");
    wait_for_mention(&cluster, &events("node"), &change)
}

fn nodes(lab: &Lab) -> Result<()> {
    let cluster = swarm(lab)?;
    for host in lab.hosts() {
        let line = format!("node inspect -f {{{{.Status.State}}}} {}", host.name());
        cluster.assert_output(&line, "ready")?;
    }
    let own = cluster.ok("node inspect -f {{.ManagerStatus.Leader}} self")?;
    ensure!(own == "true", "{own}");
    cluster.ok(
        "service create --no-resolve-image --detach --name all --mode global busybox sleep 600",
    )?;
    runs(&cluster, "all", "3/3")?;
    let host = lab.host(1).name();
    cluster.ok(&format!("node update --label-add tier=one {host}"))?;
    cluster.assert_output(
        &format!("node inspect -f {{{{.Spec.Labels.tier}}}} {host}"),
        "one",
    )?;
    cluster.ok(&format!("node update --availability drain {host}"))?;
    runs(&cluster, "all", "2/2")?;
    cluster.ok(&format!("node update --availability active {host}"))?;
    runs(&cluster, "all", "3/3")?;
    let of_node = cluster.ok(&format!("node ps --format {{{{.Name}}}} {host}"))?;
    ensure!(of_node.contains("all."), "{of_node}");
    let constraint = "--constraint node.labels.tier==one";
    cluster.ok(&format!(
        "service create --no-resolve-image --detach --name one --replicas 2 {constraint} busybox sleep 600"
    ))?;
    runs(&cluster, "one", "2/2")?;
    let nodes = nodes_of(&cluster, "one")?;
    ensure!(nodes == [host, host], "{nodes:?}");
    Ok(())
}
