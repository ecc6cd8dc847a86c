//! The target of a request: its route, version and query.

#![cfg_attr(not(test), no_main)]

use api_compat::protocol::query::Query;
use api_compat::protocol::route::{self, Lookup};
use api_compat::protocol::version::ApiVersion;
use http::Method;

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| check(input));

/// The first byte chooses the method.
pub(crate) fn check(input: &[u8]) {
    let Some((method, Ok(target))) = input
        .split_first()
        .map(|(method, target)| (method, str::from_utf8(target)))
    else {
        return;
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    if let Lookup::Found(found) = route::lookup(&method_of(*method), path, Some(query)) {
        let _ = ApiVersion::negotiate(found.version.as_deref(), ApiVersion::MAX);
    }
    check_query(query);
}

fn method_of(letter: u8) -> Method {
    match letter {
        b'D' => Method::DELETE,
        b'H' => Method::HEAD,
        b'O' => Method::OPTIONS,
        b'P' => Method::POST,
        b'U' => Method::PUT,
        _ => Method::GET,
    }
}

/// A forwarded query must parse to the same values that the client sent.
fn check_query(raw: &str) {
    let query = Query::parse_lossy(raw);
    let passed_on = Query::parse(&query.encode()).expect("our own query");
    for (key, _) in query.pairs() {
        assert!(query.all(key).eq(passed_on.all(key)));
        let _ = (query.int(key), query.bool(key));
    }
}
