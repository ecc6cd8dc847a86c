//! Fetches events from an engine's buffer, which holds the last 256 until the engine restarts.

use api_compat::protocol::query::Query;
use api_compat::system::event::Event;

use crate::call::EngineCall;
use crate::error::Error;
use crate::host::Host;
use crate::reads::with_timeout;

/// Returns a value for each buffered event between two times of the engine, both included.
pub(super) async fn past_events<T>(
    host: &Host,
    mut query: Query,
    (since, until): (i64, i64),
    read: impl Fn(&Event<'_>) -> T,
) -> Result<Vec<T>, Error> {
    query.set("since", &seconds(since));
    query.set("until", &seconds(until));
    let call = EngineCall::get(format!("/events?{}", query.encode()));
    let reply = with_timeout(host, host.client.call_checked(call)).await?;
    let lines = reply.body.split(|byte| *byte == b'\n');
    let lines = lines.map(<[u8]>::trim_ascii).filter(|it| !it.is_empty());
    let events = lines.map(|line| Event::parse(line).map(|event| read(&event)));
    let events: Result<_, _> = events.collect();
    events.map_err(|error| host.client.invalid_response(error))
}

/// Formats a time for an events query. Avoids zero, which engines treat as unset.
fn seconds(nanos: i64) -> String {
    let nanos = nanos.max(1);
    format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
}
