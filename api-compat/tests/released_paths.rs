//! Pins the released public paths. This file stops compiling if a module or item is no longer reachable under one.

#![expect(unused_imports, reason = "resolving the imports is the test")]

macro_rules! released {
    ($($($module:ident)::+ { $($item:ident)* })*) => {$({
        use api_compat::$($module)::+::{$($item),*};
    })*};
}

#[test]
fn released_paths_resolve() {
    use api_compat::{ApiError, ApiVersion};

    released! {
        affinity { Affinity Subject BadAffinity }
        asked_names { AskedNames take take_for_node own_servers restore restored }
        claim { Claim }
        compose { ENGINE is_hook shows_engine }
        constraint { Constraint Key BadConstraint }
        container_dns { MAX_SERVERS ContainerDns NodeOptions default_options }
        container_item { Head Port Network Mount Order ShownAs Template }
        container_status { ContainerStatus Suffix Since Rendered }
        create {
            Create NetworkMode HostPort Wanted Need NeedKind Volume Joined check_name check_content_type Body needs
            exposed_ports with_network_id syntax_error
        }
        disk_usage { KINDS Usage merge }
        distribution { Described of_image digest platforms }
        duration_text { HumanDuration }
        error { ApiError JSON_CONTENT_TYPE PLAIN_CONTENT_TYPE }
        event { Event Origin about_container }
        features { Feature needed }
        filters {
            Filters CONTAINERS IMAGES IMAGE_SEARCH NETWORKS VOLUMES PLUGINS CONTAINER_PRUNE NETWORK_PRUNE IMAGE_PRUNE
            VOLUME_PRUNE BUILD_PRUNE SERVICES TASKS NODES SECRETS CONFIGS Patterns
        }
        generic { PREFIX GPU Amount Wishes resource offered stated check_stated }
        glob { BadPattern Glob }
        headers { HOP_BY_HOP is_hop_by_hop RAW_STREAM MULTIPLEXED_STREAM Identity }
        image_inspect { identity built_nanos sole_platform exposed_ports }
        image_list { ImageQuery Built Resolved Row Source Known merge item }
        image_ref { ImageRef Named Invalid is_id_prefix }
        info {
            Swarm RemoteManager Pool NodeRow NodeDetails bytes_size of_one with_warnings merge for_cli for_version
        }
        ingress { IngressPort write read }
        inspect { ShownAs Node edit with_our_ids Summary Link Published }
        internal_objects {
            SWITCH_NAME_PREFIX SWITCH_IMAGE_PREFIX is_helper may_be_helper_event is_switch is_switch_item
            is_switch_event is_switch_image is_placeholder_image is_reserved inherited clear_reserved
        }
        json_edit { Edit Change quote }
        json_view { Malformed View Member compact }
        label_warnings { reserved of_container of_service }
        labels {
            PREFIX ID CLUSTER NETWORK NETWORK_SPEC NETWORK_OVERLAY NAMES SWITCH SWITCH_IMAGE NOTHING RESTART REQUESTED
            INGRESS SOCKETS SERVICE_ID TASK_NAME HELPER GROUP NODE SUPERSEDED CONSTRAINT AFFINITY STRATEGY ENTRY
            ON_NODE_LOSS MIN_AVAILABLE EXCLUSIVE HOST_CONFIG SCHEDULE HTTP ROUTE TLS PROXY_PROTOCOL BACKEND_PROTOCOL
            TRUSTED_PROXIES LISTEN DRAIN DEPENDS_ON SCALE VOLUME SLOTS BUILDER COMPOSE_REPLACE COMPOSE_CONFIG
            COMPOSE_ONE_OFF COMPOSE_IMAGE entry_group is_service_group service_group project_in is_hidden
            check_of_container check_of_service check_of_network check_of_volume check_of_node closest
        }
        last_known { LastKnown }
        lenient { trim boolean is_keyword keyword parse range list duration }
        lines { Lines }
        list_filter { ListQuery Resolved Facts }
        network_create { Create subnets check_name knows_driver for_engine shown with_our_id }
        network_list { Network is_builtin NetworkQuery rows render merge_builtin Found find }
        network_members { Change Member with_ids with_aliases }
        network_overlay {
            DRIVER names_overlay_driver from_swarm_scope AskedAddresses has_bridge_options static_addresses
            keep_hardware_addresses shown_crossing
        }
        older_client { OlderClient }
        platform { asked }
        policies { Policies check_build_arguments }
        progress { Merger error is_of_a_layer_or_an_error failure each_once say_the_same }
        published { is_reached_at }
        query { Query }
        recreate { create_body update_body Endpoint with_one_network without_networks }
        requested { Requested }
        restart_policy { RestartPolicy shown_in kept_in take NoPolicy }
        route { Lookup BAD_REQUEST_BODY Match lookup Operation }
        stream { Stream HEADER_LENGTH Header UnknownStream Decoder Chunk }
        task_logs { Writer Form Line }
        timestamp { parse_unix parse rfc3339_nano parse_go_duration }
        version { ApiVersion Unsupported split_version_prefix }
        volume_create { ANONYMOUS_LABEL VolumeCreate check_local_name check_local_options unknown_driver }
        volume_labels { kind normalise_create normalise_mounts }
        volume_list { Volume VolumeQuery }
        swarm::container_body { TaskContext NodeFacts Rejected create_body }
        swarm::container_spec { ContainerSpec Mount FileReference }
        swarm::depends_on { Dependency Condition read }
        swarm::entry_spec { EntrySpec Route Tls ProxyProtocol BackendProtocol }
        swarm::file_spec { Kind FileSpec }
        swarm::filter { Services Service Tasks Task Nodes Node Objects Object }
        swarm::kept {
            completed for_version networks with_network_ids without_networks with_image digest_warning with_defaults
        }
        swarm::names { check_service check_file }
        swarm::normalize { service_spec service_spec_with_defaults task_spec check }
        swarm::requests { Init init update task_history NodeUpdate }
        swarm::schedule { Schedule }
        swarm::service_spec {
            ServiceSpec Mode UpdateConfig FailureAction UpdateOrder EndpointMode PortConfig PublishMode replaces_tasks
        }
        swarm::show {
            json Meta Service Endpoint VirtualIp UpdateStatus UpdateState ServiceStatus JobStatus Task TaskStatus
            TaskContainer Attachment GenericResource Node NodeSpec Role Availability NodeDescription NodeStatus
            NodeState ManagerStatus File Swarm JoinTokens TlsInfo
        }
        swarm::task_archive { END STAT changed_at Entry archive }
        swarm::task_files { SINCE TaskFile files is_within volume_of task_of with_mounts whole }
        swarm::task_payloads { Payload contents }
        swarm::task_spec {
            TaskSpec Resources RestartPolicy RestartCondition Placement Platform NetworkAttachment LogDriver
        }
        swarm::task_state { TaskState NoTaskState }
        swarm::template { TemplateError Context Facts Payloads Expanded }
    }
}
