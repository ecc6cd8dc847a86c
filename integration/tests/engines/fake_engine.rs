//! Compares the fake engine with a real one: the same requests must give every member, status and event of the real
//! one.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use integration::fake_engine::{Fleet, Spec as Fake};
use integration::harness::{Suite, case};
use integration::http::{self, Reply};
use integration::lab::{Lab, Spec};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(30);
const BODY: &str = r#"{"Image":"busybox","Cmd":["sleep","1000"],"Labels":{"a":"b"}}"#;

pub(crate) fn suite() -> Suite {
    Suite::new(
        "fake_engine",
        Spec::hosts(1),
        vec![
            case("fake_engine_identity_matches_a_real_engine", identity),
            case("fake_container_lifecycle_matches_a_real_engine", life),
            case("fake_stats_have_only_real_fields", stats),
            case("fake_errors_match_a_real_engine", refusals),
            case(
                "fake_networks_volumes_ports_and_images_match_a_real_engine",
                objects,
            ),
        ],
    )
}

fn both<T>(lab: &Lab, call: impl Fn(&str) -> Result<T>) -> Result<(T, T)> {
    let fleet = Fleet::start(&Fake::default())?;
    let fake = fleet.endpoints().first().context("no engine")?;
    let real = call(&lab.host(0).unix()).context("the real engine")?;
    Ok((real, call(fake).context("the fake engine")?))
}

fn get(endpoint: &str, path: &str) -> Result<Reply> {
    http::get(endpoint, &format!("/v1.51{path}"), LIMIT)
}

/// Returns the paths of all members. Skips labels, which are the user's, and features, which depend on the engine's
/// machine.
fn members(value: &Value) -> BTreeSet<String> {
    fn walk(value: &Value, path: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(members) => {
                for (key, value) in members {
                    let path = format!("{path}.{key}");
                    walk(value, &path, found);
                    found.insert(path);
                }
            }
            Value::Array(items) => items
                .iter()
                .for_each(|item| walk(item, &format!("{path}[]"), found)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut found = BTreeSet::new();
    walk(value, "", &mut found);
    found
}

fn agree(what: &str, real: &BTreeSet<String>, fake: &BTreeSet<String>) -> Result<()> {
    let only = |one: &BTreeSet<String>, other: &BTreeSet<String>| {
        one.difference(other).cloned().collect::<Vec<_>>()
    };
    ensure!(
        real == fake,
        "{what}: only the real one has {:?}, only the fake one has {:?}",
        only(real, fake),
        only(fake, real)
    );
    Ok(())
}

fn identity(lab: &Lab) -> Result<()> {
    for path in ["/version", "/info", "/images/json", "/networks", "/volumes"] {
        let (real, fake) = both(lab, |endpoint| Ok(members(&get(endpoint, path)?.json()?)))?;
        agree(path, &real, &fake)?;
    }
    let names = |reply: &Reply| -> BTreeSet<String> {
        reply
            .head
            .lines()
            .skip(1)
            .filter_map(|line| line.split_once(':'))
            .map(|(name, _)| name.to_ascii_lowercase())
            .filter(|name| name != "connection")
            .collect()
    };
    let (real, fake) = both(lab, |endpoint| get(endpoint, "/_ping"))?;
    ensure!(real.text() == fake.text());
    agree("headers of a ping", &names(&real), &names(&fake))
}

/// The responses about one container at each stage of its life.
struct Life {
    statuses: Vec<u16>,
    items: Vec<BTreeSet<String>>,
    inspects: Vec<BTreeSet<String>>,
    events: BTreeSet<String>,
}

fn live(endpoint: &str) -> Result<Life> {
    let started = now()?;
    let mut life = Life {
        statuses: Vec::new(),
        items: Vec::new(),
        inspects: Vec::new(),
        events: BTreeSet::new(),
    };
    let call = |method: &str, path: &str, body: &str| {
        http::request(
            endpoint,
            method,
            &format!("/v1.51{path}"),
            body.as_bytes(),
            LIMIT,
        )
    };
    let created = call("POST", "/containers/create?name=held", BODY)?;
    life.statuses.push(created.status);
    let id = created.json()?["Id"].as_str().context("no id")?.to_owned();
    let steps = [
        ("", "", ""),
        ("POST", "/containers/held/start", ""),
        ("POST", "/containers/held/start", ""),
        ("POST", "/containers/held/rename?name=held", ""),
        ("POST", "/containers/held/rename?name=kept", ""),
        ("POST", "/containers/kept/rename?name=held", ""),
        (
            "POST",
            "/containers/held/update",
            r#"{"NanoCpus":500000000}"#,
        ),
        ("DELETE", "/containers/held", ""),
        ("POST", "/containers/held/stop?t=1", ""),
        ("POST", "/containers/held/stop?t=1", ""),
        ("POST", "/containers/held/wait", ""),
    ];
    for (method, path, body) in steps {
        if !method.is_empty() {
            life.statuses.push(call(method, path, body)?.status);
        }
        let listed = get(
            endpoint,
            &format!("/containers/json?all=1&filters=%7B%22id%22%3A%5B%22{id}%22%5D%7D"),
        )?;
        let listed = listed.json()?;
        ensure!(listed.as_array().is_some_and(|items| items.len() == 1));
        life.items.push(members(&listed));
        let inspected = get(endpoint, &format!("/containers/{id}/json"))?;
        life.inspects.push(members(&inspected.json()?));
    }
    life.statuses
        .push(call("DELETE", "/containers/held", "")?.status);
    let observed = get(
        endpoint,
        &format!("/events?since={started}&until={}", now()?),
    )?;
    for line in observed.text().lines() {
        let event: Value = serde_json::from_str(line)?;
        let summary = format!("{} {}", event["Type"], event["Action"]);
        life.events.extend(
            members(&event)
                .iter()
                .map(|member| summary.clone() + member),
        );
    }
    Ok(life)
}

fn life(lab: &Lab) -> Result<()> {
    let (real, fake) = both(lab, live)?;
    ensure!(
        real.statuses == fake.statuses,
        "the real one answers {:?}, the fake one {:?}",
        real.statuses,
        fake.statuses
    );
    for (stage, (real, fake)) in real.items.iter().zip(&fake.items).enumerate() {
        agree(&format!("list item at stage {stage}"), real, fake)?;
    }
    for (stage, (real, fake)) in real.inspects.iter().zip(&fake.inspects).enumerate() {
        agree(&format!("inspect at stage {stage}"), real, fake)?;
    }
    ensure!(!real.events.is_empty(), "no events were told");
    agree("events", &real.events, &fake.events)
}

/// Real stats have many more members, which depend on the kernel.
fn stats(lab: &Lab) -> Result<()> {
    let (real, fake) = both(lab, |endpoint| {
        observed(
            endpoint,
            &format!("POST /containers/create?name=used {BODY}"),
        )?;
        observed(endpoint, "POST /containers/used/start")?;
        let (_, _, members) = observed(endpoint, "GET /containers/used/stats?stream=0")?;
        observed(endpoint, "DELETE /containers/used?force=1")?;
        Ok(members)
    })?;
    ensure!(fake.contains(".memory_stats.usage"), "no stats: {fake:?}");
    agree("stats", &(&real & &fake), &fake)
}

fn refusals(lab: &Lab) -> Result<()> {
    for path in ["/containers/nope/json", "/containers/nope/logs?stdout=1"] {
        let (real, fake) = both(lab, |endpoint| get(endpoint, path))?;
        ensure!(
            (real.status, real.text().trim()) == (fake.status, fake.text().trim()),
            "{path}: {} {} and {} {}",
            real.status,
            real.text(),
            fake.status,
            fake.text()
        );
    }
    Ok(())
}

/// Requests about other objects than containers, in order.
const OBJECTS: &[&str] = &[
    r#"POST /networks/create {"Name":"held","Labels":{"a":"b"}}"#,
    r#"POST /networks/create {"Name":"held"}"#,
    "GET /networks",
    "GET /networks/held",
    "GET /networks/nope",
    r#"POST /volumes/create {"Name":"held","Labels":{"a":"b"}}"#,
    r#"POST /volumes/create {"Name":"held"}"#,
    "GET /volumes",
    "GET /volumes/nope",
    r#"POST /containers/create?name=held {"Image":"busybox","Cmd":["sleep","1000"],"ExposedPorts":{"80/tcp":{}},"Volumes":{"/any":{}},"HostConfig":{"NetworkMode":"held","Binds":["held:/held"],"PortBindings":{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"18080"}]}}}"#,
    r#"POST /containers/create?name=next {"Image":"busybox","Cmd":["sleep","1000"],"ExposedPorts":{"80/tcp":{}},"HostConfig":{"NetworkMode":"held","PortBindings":{"80/tcp":[{"HostIp":"127.0.0.1","HostPort":"18080"}]}}}"#,
    "GET /containers/json?all=1",
    "GET /containers/held/json",
    "POST /containers/held/start",
    "GET /containers/json?all=1",
    "GET /containers/held/json",
    "GET /networks/held",
    "POST /containers/next/start",
    "GET /containers/next/json",
    "DELETE /networks/held",
    "DELETE /networks/bridge",
    "DELETE /volumes/held",
    r#"POST /networks/held/connect {"Container":"held"}"#,
    r#"POST /networks/bridge/disconnect {"Container":"held"}"#,
    r#"POST /networks/bridge/disconnect {"Container":"next"}"#,
    r#"POST /networks/bridge/connect {"Container":"held"}"#,
    r#"POST /networks/bridge/connect {"Container":"next"}"#,
    r#"POST /networks/nope/connect {"Container":"held"}"#,
    r#"POST /networks/held/connect {"Container":"nope"}"#,
    r#"POST /networks/held/disconnect {"Container":"nope","Force":true}"#,
    "GET /containers/json?all=1",
    "GET /containers/held/json",
    r#"POST /networks/bridge/disconnect {"Container":"held"}"#,
    "POST /images/busybox/tag?repo=held&tag=1",
    "POST /images/nope/tag?repo=held&tag=1",
    "GET /images/json",
    "GET /images/held:1/json",
    "GET /images/nope/json",
    r#"POST /containers/create {"Image":"nope"}"#,
    "DELETE /images/held:1",
    "DELETE /images/held:1",
    "DELETE /images/busybox",
    "DELETE /containers/held?force=1&v=1",
    "DELETE /networks/held",
    r#"POST /networks/create {"Name":"held"}"#,
    "POST /containers/next/start",
    "GET /containers/next/json",
    "DELETE /containers/next",
    "DELETE /networks/held",
    "DELETE /volumes/held",
    "DELETE /volumes/held",
];

/// Returns the result of a request: the status, and the message of an error or the members of the response.
fn observed(endpoint: &str, request: &str) -> Result<(u16, String, BTreeSet<String>)> {
    let mut words = request.splitn(3, ' ');
    let method = words.next().unwrap_or_default();
    let path = words.next();
    let path = format!("/v1.51{}", path.unwrap_or_default());
    let body = words.next().unwrap_or_default();
    let reply = http::request(endpoint, method, &path, body.as_bytes(), LIMIT)?;
    let response = reply.json().unwrap_or_default();
    let error_text = response["message"].as_str().unwrap_or_default();
    let is_id = |word: &&str| word.len() >= 12 && word.bytes().all(|b| b.is_ascii_hexdigit());
    let plain = error_text.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let plain = plain.map(|word| {
        let bare = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        if is_id(&bare) {
            word.replace(bare, "ID")
        } else {
            word.to_owned()
        }
    });
    // In these objects, IDs are keys.
    let members = members(&response).into_iter();
    let members = members.map(|member| {
        let parts = member
            .split('.')
            .map(|part| if is_id(&part) { "ID" } else { part });
        parts.collect::<Vec<_>>().join(".")
    });
    Ok((reply.status, plain.collect(), members.collect()))
}

fn objects(lab: &Lab) -> Result<()> {
    let started = now()?;
    let (real, fake) = both(lab, |endpoint| {
        let observed = OBJECTS.iter().map(|request| observed(endpoint, request));
        let observed = observed.collect::<Result<Vec<_>>>()?;
        let events = get(
            endpoint,
            &format!("/events?since={started}&until={}", now()?),
        )?;
        let events = events.text();
        let events = events.lines().map(serde_json::from_str::<Value>);
        let events = events.collect::<serde_json::Result<Vec<_>>>()?;
        let output = |event: &Value| {
            let summary = format!("{} {}", event["Type"], event["Action"]);
            let members = members(event).into_iter();
            members
                .map(move |member| summary.clone() + &member)
                .collect::<Vec<_>>()
        };
        let events: BTreeSet<_> = events.iter().flat_map(output).collect();
        Ok((observed, events))
    })?;
    let mut wrong = Vec::new();
    for (request, (real, fake)) in OBJECTS.iter().zip(real.0.iter().zip(&fake.0)) {
        if (real.0, &real.1) != (fake.0, &fake.1) {
            wrong.push(format!(
                "{request}: {} {} and {} {}",
                real.0, real.1, fake.0, fake.1
            ));
        } else if let Err(error) = agree(request, &real.2, &fake.2) {
            wrong.push(error.to_string());
        }
    }
    if let Err(error) = agree("events", &real.1, &fake.1) {
        wrong.push(error.to_string());
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

/// Returns the current time in the form of `since` and `until`.
fn now() -> Result<String> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(format!("{}.{:09}", since.as_secs(), since.subsec_nanos()))
}
