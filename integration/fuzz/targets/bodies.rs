//! The bodies of requests that a manager reads or edits, and the templates in them.

#![cfg_attr(not(test), no_main)]

use std::collections::BTreeMap;

use api_compat::ApiVersion;
use api_compat::containers::create::Body;
use api_compat::containers::features;
use api_compat::extensions::policies::Policies;
use api_compat::json::view::View;
use api_compat::networks::create as network_create;
use api_compat::networks::members::Change;
use api_compat::networks::overlay::RequestedAddresses;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use api_compat::swarm::schedule::Schedule;
use api_compat::swarm::service_spec::ServiceSpec;
use api_compat::swarm::template::{Context, Facts, Payloads};
use api_compat::swarm::{normalize, requests, stored_spec};
use api_compat::volumes::create::VolumeCreate;
use jiff::{SignedDuration, Timestamp};

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The first byte chooses the kind of body.
pub(crate) fn check(input: &[u8]) {
    let Some((kind, body)) = input.split_first() else {
        return;
    };
    let text = String::from_utf8_lossy(body);
    match kind {
        b'f' => drop(FileSpec::parse(Kind::Secret, &text).map(|file| file.shown())),
        b'j' => drop(Change::Connect.read(body)),
        b'n' => check_network(body),
        b's' => check_service(&text),
        b't' => check_template(&text),
        b'u' => drop((
            requests::init(&text),
            requests::NodeUpdate::parse(&text, ""),
        )),
        b'v' => drop(VolumeCreate::parse(body)),
        _ => check_container(body),
    }
}

/// The body forwarded to an engine must still be valid JSON.
fn check_container(bytes: &[u8]) {
    let Ok(mut body) = Body::parse(bytes) else {
        return;
    };
    let _ = features::needed(body.edit().root(), ApiVersion::MAX);
    if body.read().is_err() || Policies::take(&mut body).is_err() {
        return;
    }
    body.add_labels(&[("com.flotilla.id", "1")]);
    body.set_image("busybox");
    body.never_restart();
    View::parse(&body.finish()).expect("an edited body");
}

fn check_network(body: &[u8]) {
    if network_create::Create::read(body).is_err() {
        return;
    }
    let _ = (
        RequestedAddresses::read(body),
        network_create::subnets(body),
    );
    if let Ok(edited) = network_create::for_engine(body, "front", &[("a", "b")]) {
        View::parse(&edited).expect("an edited body");
    }
}

fn check_service(text: &str) {
    let Ok(spec) = ServiceSpec::parse(text) else {
        return;
    };
    let _ = (spec.dependencies(), spec.entry(), spec.drain());
    let _ = (
        stored_spec::completed(text, &spec, "web"),
        stored_spec::with_defaults(text),
    );
    let normalized = normalize::service_spec(text);
    View::parse(normalized.as_bytes()).expect("a normalized spec");
    let since = Timestamp::UNIX_EPOCH;
    let _ = Schedule::of(&spec).map(|it| it.due(since, since + SignedDuration::from_hours(1)));
}

fn check_template(text: &str) {
    let context = Context::new(&Facts {
        service_id: "s",
        service_name: "web",
        service_labels: &BTreeMap::from([("a".to_owned(), "ä".to_owned())]),
        node_id: "n",
        node_hostname: "alpha",
        architecture: "x86_64",
        os: "linux",
        task_id: "t",
        task_name: "web.1.t",
        task_slot: "1",
    });
    let _ = context.expand_payload(text, &Payloads::default());
}
