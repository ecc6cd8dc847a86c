//! Ingress on the nodes and encryption between hosts, with stock clients on real engines.

mod availability;
mod controls;
mod diagnosis;
mod encrypted_ingress;
mod encrypted_overlay;
mod ingress;
pub(crate) mod traffic;
pub(crate) mod workloads;

use std::time::Duration;

use anyhow::{Result, anyhow};
use integration::cluster::Cluster;
use integration::harness::{Case, Suite, case};
use integration::lab::{HostSpec, Lab, Spec};
use integration::{agents, images};

const TIMEOUT: Duration = Duration::from_secs(60);

type Work = fn(&Lab, &mut Cluster) -> Result<()>;

pub(crate) fn suite() -> Suite {
    let cases = vec![
        case(
            "lab_nat_capture_and_mtu_limit_take_effect",
            controls::lab_faults,
        ),
        cluster_case("nodes_serve_every_protocol", ingress::protocols),
        cluster_case("node_ports_follow_settings_and_drains", ingress::lifecycle),
        cluster_case(
            "node_requests_wake_and_scale_a_service",
            ingress::autoscaling,
        ),
        case("a_manager_hands_its_ports_to_its_node", ingress::handover),
        cluster_case(
            "updates_and_upgrades_lose_no_request",
            availability::upgrades,
        ),
        cluster_case(
            "encrypted_overlays_work_like_plain_ones",
            encrypted_overlay::features,
        ),
        cluster_case(
            "tunnels_restart_rotate_and_withdraw_keys",
            encrypted_overlay::keys,
        ),
        cluster_case(
            "tunnels_fail_closed_and_find_the_path_mtu",
            encrypted_overlay::bad_paths,
        ),
        cluster_case("problems_of_encryption_are_explained", diagnosis::problems),
        case(
            "nodes_serve_after_three_managers_die",
            availability::three_managers,
        ),
        case(
            "traffic_is_encrypted_by_default",
            encrypted_ingress::by_default,
        ),
        case(
            "a_plain_network_becomes_encrypted_under_load",
            encrypted_ingress::switch,
        ),
        case(
            "a_key_rotation_drops_no_relayed_connection",
            encrypted_ingress::key_rotation,
        ),
        case(
            "an_encrypted_stack_with_nat_needs_no_manager",
            encrypted_ingress::stack,
        ),
    ];
    let strict = HostSpec::default()
        .flag("--userland-proxy=false")
        .user_namespaces();
    let hosts = Spec::default().and(HostSpec::default().containerd());
    Suite::new("data_plane", hosts.and(strict).and(HostSpec::old()), cases)
}

fn cluster_case(name: &str, work: Work) -> Case {
    case(name, move |lab| {
        with_cluster(lab, Cluster::over(lab)?, |cluster| work(lab, cluster))
    })
}

/// Runs `work` in swarm mode, and adds the agents' diagnostics to its failure.
fn with_cluster(
    lab: &Lab,
    mut cluster: Cluster,
    work: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    lab.each(images::nginx)?;
    cluster.ok("swarm init")?;
    work(&mut cluster).map_err(|error| anyhow!("{error:#}\n{}", agents::diagnostics(lab, &cluster)))
}
