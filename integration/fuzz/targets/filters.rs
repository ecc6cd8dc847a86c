//! List and event filters, and the other selector syntaxes that clients send.

#![cfg_attr(not(test), no_main)]

use api_compat::ApiVersion;
use api_compat::containers::list_filter::{Facts, ListQuery, Resolved};
use api_compat::containers::list_item::ItemFields;
use api_compat::extensions::affinity::Affinity;
use api_compat::extensions::constraint::Constraint;
use api_compat::go::glob::Glob;
use api_compat::go::timestamp;
use api_compat::images::list::ImageQuery;
use api_compat::images::reference::ImageRef;
use api_compat::networks::list::NetworkQuery;
use api_compat::protocol::filters::Filters;
use api_compat::protocol::query::Query;
use api_compat::swarm::filter::{Nodes, Services, Tasks};
use api_compat::system::event::{Event, Origin};
use api_compat::volumes::list::VolumeQuery;
use jiff::Timestamp;

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

const CONTAINER: &[u8] = br#"{"Id":"ab12","Names":["/web"],"State":"running","Status":"Up 1 second","Labels":{"a":"b"},
    "Ports":[{"PrivatePort":80,"PublicPort":8080,"Type":"tcp"}],"Mounts":[{"Name":"data","Destination":"/data"}]}"#;
const EVENT: &[u8] =
    br#"{"Type":"container","Action":"start","Actor":{"ID":"ab12","Attributes":{"name":"web","image":"busybox"}}}"#;

/// The first byte chooses the language.
pub(crate) fn check(input: &[u8]) {
    let Some((language, Ok(text))) = input
        .split_first()
        .map(|(language, text)| (language, str::from_utf8(text)))
    else {
        return;
    };
    match language {
        b'a' => drop(Affinity::parse(text).map(|it| (it.names("web"), it.to_string()))),
        b'c' => {
            drop(Constraint::parse(text).map(|it| (it.allows(&["10.0.0.1", "4"]), it.to_string())))
        }
        b'g' => drop(Glob::new(text).map(|it| it.is_match("library/busybox:latest"))),
        b'i' => drop(ImageRef::parse(text).map(|it| (it.familiar(), it.looked_up()))),
        b't' => drop(timestamp::parse(text, Timestamp::UNIX_EPOCH)),
        _ => check_filters(text),
    }
}

fn check_filters(json: &str) {
    let Ok(filters) = Filters::parse(json) else {
        return;
    };
    Filters::parse(&filters.to_json()).expect("our own filters");
    let _ = (
        Services::parse(&filters),
        Tasks::parse(&filters),
        Nodes::parse(&filters),
    );
    let event = Event::parse(EVENT).expect("an event");
    let _ = event.is_wanted(&filters, &Origin::default());
    let mut query = Query::default();
    query.set("filters", json);
    check_lists(&query);
}

fn check_lists(query: &Query) {
    let _ = ImageQuery::parse(query, ApiVersion::MAX, Timestamp::UNIX_EPOCH);
    let _ = (NetworkQuery::parse(query), VolumeQuery::parse(query));
    if let Ok(list) = ListQuery::parse(query) {
        let head = ItemFields::parse(CONTAINER).expect("a container");
        let _ = list.matches(&head, &Facts::default(), &Resolved::default());
    }
}
