//! Table tests of the fake engine's responses.

use bytes::Bytes;
use http::Method;

use crate::{Engine, EngineRequest, Identity, ResponseBody};

fn engine() -> Engine {
    let identity = Identity {
        number: 1,
        name: "n1".to_owned(),
        cpus: 4,
        memory_bytes: 1 << 30,
        gpus: 0,
    };
    Engine::new(identity, 0, false)
}

/// Sends a request such as `POST /networks/create {"Name":"front"}`. Returns the status and the body.
fn send(engine: &Engine, request: &str) -> (u16, String) {
    let mut words = request.splitn(3, ' ');
    let method = Method::from_bytes(words.next().unwrap_or_default().as_bytes());
    let target = words.next().unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let parsed = EngineRequest {
        method: method.expect("a method"),
        path: path.to_owned(),
        query: query.to_owned(),
        body: Bytes::from(words.next().unwrap_or_default().to_owned()),
    };
    let response = engine.answer(&parsed);
    let status = response.status().as_u16();
    match response.into_body() {
        ResponseBody::Whole(body) => (status, String::from_utf8_lossy(&body).into_owned()),
        ResponseBody::Stream(_) => (status, String::new()),
    }
}

/// Checks lines of the form `REQUEST -> STATUS BODY_FRAGMENT`, in which `ID` stands for any ID.
#[track_caller]
fn check(engine: &Engine, table: &str) {
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (request, expected) = line.split_once(" -> ").expect("an arrow");
        let (status, body) = send(engine, request);
        let body = without_ids(&body);
        let (wanted, words) = expected.split_once(' ').unwrap_or((expected, ""));
        assert!(
            status.to_string() == wanted && body.contains(words),
            "{request}: {status} {body}"
        );
    }
}

/// Replaces each run of at least 12 hexadecimal digits with `ID`.
fn without_ids(text: &str) -> String {
    let mut shown = String::new();
    let mut digits = String::new();
    for character in text.chars().chain(['\n']) {
        if character.is_ascii_digit() || matches!(character, 'a'..='f') {
            digits.push(character);
            continue;
        }
        shown += if digits.len() >= 12 { "ID" } else { &digits };
        digits.clear();
        shown.push(character);
    }
    shown
}

/// Returns the kinds and actions of all events.
fn events(engine: &Engine) -> String {
    let output = engine.buffered_events(None);
    let output = String::from_utf8_lossy(&output).into_owned();
    let lines = output.lines().map(|line| {
        let event: serde_json::Value = serde_json::from_str(line).expect("an event");
        let text = |name: &str| event[name].as_str().unwrap_or_default().to_owned();
        format!("{} {}", text("Type"), text("Action"))
    });
    lines.collect::<Vec<_>>().join(", ")
}

#[test]
fn network_with_active_endpoints_cannot_be_removed() {
    let engine = engine();
    check(
        &engine,
        r#"
        POST /networks/create {"Name":"front"} -> 201
        POST /networks/create {"Name":"front"} -> 409 network with name front already exists
        POST /containers/create?name=web {"Image":"busybox","HostConfig":{"NetworkMode":"front"}} -> 201
        GET /containers/json?all=1 -> 200 "Networks":{"front":{"IPAMConfig":null
        POST /containers/web/start -> 204
        GET /networks/front -> 200 {"Name":"web","EndpointID":"ID"
        DELETE /networks/front -> 403 error while removing network: network front has active endpoints (name:\"web\" id:\"ID\")
        POST /containers/web/stop -> 204
        DELETE /networks/front -> 204
        DELETE /networks/front -> 404 network front not found
        DELETE /networks/bridge -> 403 bridge is a pre-defined network and cannot be removed
        "#,
    );
    // A network that the container joined before is resolved by ID.
    check(
        &engine,
        r#"
        POST /networks/create {"Name":"front"} -> 201
        POST /containers/web/start -> 404 failed to set up container networking: network ID not found
        GET /containers/web/json -> 200 "ExitCode":128,"Error":"failed to set up
        "#,
    );
    assert_eq!(
        events(&engine),
        "network create, container create, network connect, container start, container kill, network disconnect, \
         container die, container stop, network destroy, network create"
    );
}

#[test]
fn containers_connect_and_disconnect() {
    check(
        &engine(),
        r#"
        POST /networks/create {"Name":"front"} -> 201
        POST /containers/create?name=web {"Image":"busybox"} -> 201
        POST /networks/front/disconnect {"Container":"web"} -> 500 container ID is not connected to the network front
        POST /networks/front/connect {"Container":"web"} -> 200
        POST /networks/front/connect {"Container":"web"} -> 200
        POST /containers/web/start -> 204
        POST /networks/front/connect {"Container":"web"} -> 403 endpoint with name web already exists in network front
        POST /networks/front/disconnect {"Container":"web"} -> 200
        POST /networks/front/disconnect {"Container":"web"} -> 500 container ID is not connected to network front
        POST /networks/front/connect {"Container":"db"} -> 404 No such container: db
        POST /networks/back/connect {"Container":"web"} -> 404 network back not found
        POST /networks/front/disconnect {"Container":"db","Force":true} -> 404 endpoint db not found
        "#,
    );
}

#[test]
fn subnets_are_allocated_once() {
    let engine = engine();
    check(
        &engine,
        r#"
        POST /networks/create {"Name":"a","IPAM":{"Config":[{"Subnet":"10.1.0.0/16"}]}} -> 201
        POST /networks/create {"Name":"b","IPAM":{"Config":[{"Subnet":"10.1.0.0/16"}]}} -> 403 Pool overlaps with other one
        "#,
    );
    let mut created = 0;
    while send(
        &engine,
        &format!("POST /networks/create {{\"Name\":\"n{created}\"}}"),
    )
    .0 == 201
    {
        created += 1;
    }
    assert_eq!(created, 30);
}

#[test]
fn volume_in_use_cannot_be_removed() {
    let engine = engine();
    check(
        &engine,
        r#"
        POST /containers/create?name=db {"Image":"busybox","Volumes":{"/tmp":{}},"HostConfig":{"Binds":["data:/d"]}} -> 201
        GET /containers/json?all=1 -> 200 "Mounts":[{"Type":"volume","Name":"data"
        GET /volumes/data -> 200 "Name":"data"
        POST /volumes/create {"Name":"data"} -> 201 "Name":"data"
        DELETE /volumes/data -> 409 remove data: volume is in use - [ID]
        DELETE /containers/db?v=1 -> 204
        DELETE /volumes/data -> 204
        DELETE /volumes/data -> 404 get data: no such volume
        DELETE /volumes/data?force=1 -> 204
        GET /volumes -> 200 {"Volumes":[],"Warnings":null}
        "#,
    );
    assert_eq!(
        events(&engine),
        "volume create, volume create, container create, container destroy, volume destroy, volume destroy"
    );
}

#[test]
fn a_port_has_one_container_at_a_time() {
    let engine = engine();
    let body = |port: &str| {
        format!(
            r#"{{"Image":"busybox","HostConfig":{{"PortBindings":{{"80/tcp":[{{"HostPort":"{port}"}}]}}}}}}"#
        )
    };
    for (name, port) in [("web", "8080"), ("site", "8080"), ("any", "")] {
        let request = format!("POST /containers/create?name={name} {}", body(port));
        assert_eq!(send(&engine, &request).0, 201);
    }
    check(
        &engine,
        r#"
        POST /containers/web/start -> 204
        GET /containers/json -> 200 "Ports":[{"IP":"0.0.0.0","PrivatePort":80,"PublicPort":8080,"Type":"tcp"}]
        POST /containers/site/start -> 500 on endpoint site (ID): Bind for 0.0.0.0:8080 failed: port is already allocated
        POST /containers/any/start -> 204
        GET /containers/any/json -> 200 "Ports":{"80/tcp":[{"HostIp":"0.0.0.0","HostPort":"32768"}]}
        POST /containers/web/stop -> 204
        POST /containers/site/start -> 204
        "#,
    );
}

#[test]
fn image_is_removed_with_its_last_tag() {
    let engine = engine();
    check(
        &engine,
        r#"
        POST /images/busybox/tag?repo=some/it&tag=1 -> 201
        GET /images/some/it:1/json -> 200 "RepoTags":["busybox:latest","some/it:1"]
        POST /containers/create?name=web {"Image":"some/it:1"} -> 201
        DELETE /images/some/it:1 -> 200 [{"Untagged":"some/it:1"}]
        DELETE /images/busybox -> 409 unable to remove repository reference \"busybox\" (must force) - container ID is using
        DELETE /images/1fc43d1e8b43 -> 409 conflict: unable to delete ID (must be forced) - image is being used by stopped
        POST /containers/web/start -> 204
        DELETE /images/busybox?force=1 -> 200 [{"Untagged":"busybox:latest"}]
        DELETE /images/1fc43d1e8b43?force=1 -> 409 (cannot be forced) - image is being used by running container ID
        DELETE /containers/web?force=1 -> 204
        DELETE /images/1fc43d1e8b43 -> 200 {"Deleted":"sha256:ID"}
        POST /containers/create?name=web {"Image":"busybox"} -> 404 No such image: busybox:latest
        "#,
    );
}

#[test]
fn saved_images_load_on_another_engine() {
    let one = engine();
    let other = engine();
    check(
        &one,
        "POST /images/create?fromSrc=-&repo=it&tag=1&changes=LABEL%20a%3Db -> 200 {\"status\":\"sha256:ID\"}",
    );
    let id = one
        .images()
        .into_iter()
        .find(|image| image.tags == ["it:1"]);
    let id = id.expect("the image").id;
    let (_, archive) = send(&one, &format!("GET /images/{id}/get"));
    check(
        &other,
        &format!("POST /images/load {archive} -> 200 Loaded image ID: sha256:ID"),
    );
    assert!(
        other
            .images()
            .iter()
            .any(|image| image.id == id && image.tags.is_empty())
    );
    let (_, archive) = send(&one, "GET /images/it:1/get");
    check(
        &other,
        &format!("POST /images/load {archive} -> 200 Loaded image: it:1"),
    );
    check(
        &other,
        "GET /images/it:1/json -> 200 \"Labels\":{\"a\":\"b\"}",
    );
}
