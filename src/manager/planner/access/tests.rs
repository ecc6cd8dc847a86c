use api_compat::protocol::error::ApiError;
use api_compat::protocol::query::Query;
use api_compat::protocol::route::Operation;
use flotilla_model::{ClientRole, Resources, Team};
use flotilla_state::{Command, Reservation, TeamStep};
use serde_json::{Value, json};

use super::container::{Source, validate, validate_update};
use super::*;
use crate::view::testing::{World, reservation};

fn team(name: &str, grants: &[&str]) -> Team {
    Team {
        grants: grants.iter().map(|it| it.parse().unwrap()).collect(),
        ..Team::new(name.parse().unwrap())
    }
}

fn shop() -> Team {
    team("shop", &[])
}

fn with_host(team: &Team, host: &str) -> Result<Value, ApiError> {
    validate(
        team,
        format!(r#"{{"Image":"a","HostConfig":{{{host}}}}}"#).as_bytes(),
        Source::Client,
    )
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ApiError>, words: &str) {
    let error = outcome.expect_err(words);
    assert!(
        error.status == 403 && error.message.contains(words),
        "{error:?} lacks {words}"
    );
}

/// Two teams with a container and a volume each, and an admin's network.
fn world() -> World {
    let mut world = World::new(1);
    world.adds_network(1, "backbone", "{}", None);
    for (number, name) in [(1, "shop"), (2, "blog")] {
        let after = Box::new(team(name, &[]));
        let team = Some(after.name.clone());
        world.apply(Command::StepTeam {
            step: TeamStep::Set {
                before: None,
                after,
            },
        });
        let reserved = reservation(
            1,
            number,
            &format!("{name}-web"),
            &[],
            &[&format!("{name}-data")],
        );
        let item = json!({"Image": format!("{name}-image"), "ImageID": "sha256:1", "Labels": {"com.docker.compose.project": name}});
        world.starts(Reservation { team, ..reserved }, item);
    }
    world
}

#[test]
fn a_grant_allows_what_its_refusal_names() {
    for (host, grant) in [
        (r#""CapAdd":["cap_net_admin"]"#, "cap:NET_ADMIN"),
        (r#""Binds":["/srv/a:/a"]"#, "bind:/srv/a"),
        (
            r#""Mounts":[{"Type":"bind","Source":"/srv/a/","Target":"/a","ReadOnly":true}]"#,
            "bind-ro:/srv/a",
        ),
        (
            r#""PortBindings":{"80/tcp":[{"HostPort":"443"}]}"#,
            "ports:443",
        ),
    ] {
        assert_refused(with_host(&shop(), host), &format!("--allow {grant}`"));
        with_host(&team("shop", &[grant]), host).unwrap();
    }
}

#[test]
fn a_writable_path_cannot_be_used_to_plant_a_link() {
    let team = team("shop", &["bind:/srv/a", "bind:/srv/b/*", "bind-ro:/srv"]);
    let granted = |path, is_read_only| binds::is_granted(&team, path, is_read_only);
    assert!(granted("/srv/a", false) && granted("/srv/b/x", false) && granted("/srv/c/d", true));
    for path in ["/srv/a/link", "/srv/b/x/link", "/srvx", "/"] {
        assert!(!granted(path, true) && !granted(path, false), "{path}");
    }
    assert!(!granted("/srv/b", false));
}

#[test]
fn zero_values_are_dropped_and_limits_are_added() {
    let host =
        r#""privileged":false,"Devices":[],"Novel":{"A":0},"MaskedPaths":null,"pidslimit":-1"#;
    let limits = json!({"CapDrop": ["NET_RAW"], "Memory": 512 << 20, "PidsLimit": 4096});
    assert_eq!(
        with_host(&shop(), host).unwrap(),
        json!({"Image": "a", "HostConfig": limits})
    );
    let with_quota = Team {
        quota: Resources::new(1, 0),
        ..shop()
    };
    assert_eq!(
        with_host(&with_quota, "").unwrap()["HostConfig"]["NanoCpus"],
        500_000_000
    );
}

#[test]
fn limits_cannot_be_removed() {
    for field in [
        r#""Memory":-1"#,
        r#""NanoCpus":1"#,
        r#""CpuQuota":-1"#,
        r#""PidsLimit":5000"#,
        r#""MemorySwap":-1"#,
    ] {
        let name = field.split('"').nth(1).unwrap();
        assert_refused(with_host(&shop(), field), name);
        assert_refused(
            validate_update(&shop(), format!("{{{field}}}").as_bytes()),
            name,
        );
    }
    assert_eq!(
        validate_update(&shop(), br#"{"PidsLimit":-1}"#).unwrap(),
        json!({"PidsLimit": 4096})
    );
}

#[test]
fn a_field_in_two_spellings_is_rejected() {
    assert_eq!(
        with_host(&shop(), r#""NetworkMode":"none","networkmode":"host""#)
            .unwrap_err()
            .status,
        400
    );
}

#[test]
fn references_are_limited_to_the_team() {
    let world = world();
    let check = |body: Value| {
        let mut body = validate(&shop(), body.to_string().as_bytes(), Source::Client)?;
        world
            .view(|view| check_references(view, &shop(), &mut body, Source::Client))
            .map(|()| body)
    };
    let own = check(
        json!({"HostConfig": {"Binds": ["shop-data:/a", "new:/b"], "PidMode": "container:shop-web"}}),
    );
    assert_eq!(
        own.unwrap()["HostConfig"]["PidMode"],
        format!("container:{}", "01".repeat(32))
    );
    assert_refused(
        check(json!({"HostConfig": {"Binds": ["blog-data:/a"]}})),
        "another owner",
    );
    assert_refused(
        check(json!({"HostConfig": {"NetworkMode": "backbone"}})),
        "--allow network:backbone",
    );
    assert_refused(
        check(json!({"Labels": {"com.docker.compose.project": "blog"}})),
        "another owner",
    );
    for host in [
        json!({"VolumesFrom": ["blog-web"]}),
        json!({"Links": ["blog-web:db"]}),
        json!({"IpcMode": "container:0202"}),
    ] {
        assert_eq!(
            check(json!({ "HostConfig": host })).unwrap_err().status,
            404
        );
    }
}

#[test]
fn labels_of_images_are_validated() {
    let check = |own: &[&str], labels: Value| {
        world().view(|view| {
            check_inherited_labels(view, &shop(), own, &json!({ "Labels": labels }).to_string())
        })
    };
    let project = "com.docker.compose.project";
    assert_refused(
        check(&[], json!({"Traefik.enable": "true"})),
        "--allow traefik",
    );
    assert_refused(check(&[], json!({project: "blog"})), "another owner");
    check(&[project], json!({project: "blog"})).unwrap();
    check(&[], json!({project: "shop"})).unwrap();
}

#[test]
fn an_image_needs_a_pull_a_grant_or_the_teams_prefix() {
    let mut world = world();
    for reference in ["nginx:1", "blog/app:latest", "host1/secret:latest"] {
        world.apply(Command::StepTeam {
            step: TeamStep::Pulled(shop().name, reference.to_owned()),
        });
    }
    let shop = team("shop", &["image:base"]);
    world.view(|view| {
        for usable in ["docker.io/library/nginx:1", "shop/app", "base", "base/go:1"] {
            assert!(images::may_use(view, &shop, usable), "{usable}");
        }
        for foreign in [
            "nginx:2",
            "shop",
            "shopping/app",
            "basement",
            "blog/app",
            "host1/secret",
            "abc123",
        ] {
            assert!(!images::may_use(view, &shop, foreign), "{foreign}");
        }
        images::check_own_tag(view, &shop, "shop/app:1").unwrap();
        assert_refused(
            images::check_own_tag(view, &shop, "nginx:1"),
            "--allow builds",
        );
        assert_refused(
            images::check_own_tag(view, &team("shop", &["builds"]), "blog-image"),
            "others use it",
        );
    });
}

#[test]
fn lists_and_shared_networks_hide_other_owners() {
    let world = world();
    let limited = |operation, mut list: Value| {
        world.view(|view| visibility::limit(view, &shop(), operation, &mut list));
        list
    };
    let volumes =
        json!({"Volumes": [{"Name": "shop-data"}, {"Name": "blog-data"}, {"Name": "unmanaged"}]});
    assert_eq!(
        limited(Operation::VolumeList, volumes),
        json!({"Volumes": [{"Name": "shop-data"}]})
    );
    let networks = json!([{"Id": "01".repeat(32), "Name": "backbone"}, {"Name": "bridge", "Containers": {"a": {}}}]);
    assert_eq!(
        limited(Operation::NetworkList, networks),
        json!([{"Name": "bridge", "Containers": {}}])
    );
    let images = json!([{"RepoTags": ["shop/a:1", "blog/a:1"]}, {"RepoTags": null}]);
    assert_eq!(
        limited(Operation::ImageList, images),
        json!([{"RepoTags": ["shop/a:1"]}])
    );
}

fn spec(replicas: u64, image: &str) -> Value {
    json!({
        "Name": "web",
        "Labels": {"com.flotilla.hostconfig": r#"{"ExtraHosts":["hunter2:10.0.0.1"]}"#},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "env": ["PASSWORD=hunter2"],
                "Mounts": [{"Type": "volume", "Target": "/a", "VolumeOptions": {"DriverConfig": {"Options": {"o": "hunter2"}}}}],
            },
            "LogDriver": {"Name": "splunk", "Options": {"token": "hunter2"}},
        },
    })
}

#[test]
fn an_operator_scales_without_seeing_or_losing_secret_values() {
    let submit = |mut spec: Value| {
        redaction::redact(&mut spec, ClientRole::Operator);
        assert!(!spec.to_string().contains("hunter2"), "{spec}");
        operator::scaled_or_restarted(&self::spec(1, "a").to_string(), spec.to_string().as_bytes())
    };
    let scaled = submit(spec(3, "a")).unwrap();
    assert!(
        scaled.contains(r#""Replicas":3"#) && scaled.matches("hunter2").count() == 4,
        "{scaled}"
    );
    assert_refused(submit(spec(3, "b")), "may only scale");
}

#[test]
fn errors_lose_the_values_that_are_hidden_in_their_objects() {
    let address = json!({"syslog-address": "tcp://ann:hunter2@logs:secret1", "mode": "a"});
    for request in [
        json!({"hostconfig": {"LogConfig": {"Config": address}}}),
        json!({"TaskTemplate": {"LogDriver": {"Options": address}}}),
    ] {
        let message =
            r#"parse "tcp://ann:hunter2@logs:secret1": invalid port ":secret1" after host"#;
        assert_eq!(
            redaction::redact_error(message, request.to_string().as_bytes()),
            r#"parse "(hidden)": invalid port ":(hidden)" after host"#
        );
    }
    let failed = "failed to mount local volume: data: secret=hunter2: no such device";
    let mut objects = json!([
        {"State": {"Error": failed}},
        {"Status": {"Err": failed}},
        {"UpdateStatus": {"Message": failed}},
        {"Mountpoint": "", "Status": {"token": "hunter2"}},
        redaction::redact_error(failed, b"not JSON"),
    ]);
    redaction::redact(&mut objects, ClientRole::Viewer);
    let shown = objects.to_string();
    assert!(!shown.contains("hunter2"), "{shown}");
    assert_eq!(shown.matches("no such device").count(), 4, "{shown}");
}

#[test]
fn no_name_of_a_team_begins_an_id() {
    let mut world = World::with_teams(1);
    world.starts_for("blog", 1, 0xab, "db", json!({}));
    let spec = json!({"Name": "feed", "TaskTemplate": {"ContainerSpec": {"Image": "it"}}});
    world.adds_service_for("blog", u128::MAX, &spec);
    let check = |name: &str| world.view(|view| super::check_name(view.cluster, &shop(), name));
    let service = flotilla_model::ServiceId::from_number(u128::MAX).to_string();
    for name in [
        &service[..6],
        &service[..12],
        &service,
        "ababab",
        "0123456789ab",
    ] {
        assert_refused(check(name), "mistaken for the ID");
    }
    for name in [
        &service[..5],
        "ab",
        "facade",
        "notification",
        "postgresql16",
    ] {
        check(name).unwrap();
    }
}

#[test]
fn unknown_parameters_are_dropped_and_harmful_ones_refused() {
    let validated =
        |query| parameters::validate(&Query::parse(query).unwrap()).map(|it| it.encode());
    assert_eq!(validated("name=a&Image=b&name=c&link=0").unwrap(), "name=a");
    for query in [
        "fromSrc=http://a",
        "checkpoint-dir=/",
        "link=1",
        "ps_args=eww",
    ] {
        assert_refused(validated(query), query.split('=').next().unwrap());
    }
}

#[test]
fn no_port_is_published_without_a_claim() {
    for (host, words) in [
        (
            r#""NetworkMode":"none","PortBindings":{"80/tcp":[{"HostPort":"8080"}]}"#,
            "NetworkMode=none",
        ),
        (
            r#""NetworkMode":"none","PublishAllPorts":true"#,
            "NetworkMode=none",
        ),
        (
            r#""PortBindings":{"80/sctp":[{"HostPort":"8080-8081"}]}"#,
            "SCTP",
        ),
    ] {
        assert_refused(with_host(&shop(), host), words);
    }
    with_host(&shop(), r#""NetworkMode":"none","PortBindings":{}"#).unwrap();
    let task = br#"{"Image":"a","HostConfig":{"PublishAllPorts":true}}"#;
    assert_refused(validate(&shop(), task, Source::Task), "--publish");
}
