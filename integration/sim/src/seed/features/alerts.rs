//! Sends alerts to a webhook that is sometimes down.
//!
//! **Invariant**: the webhook learns of the beginning of every committed alert, and then of its end.

use std::time::Duration;

use raft_store::sim::SeededRng;
use tokio::time::sleep;

use super::{Phase, Workload, set};
use crate::agents::require;
use crate::client::Client;
use crate::faults::Effect;
use crate::seed::{eventually, millis};
use crate::world::World;

/// The time within which a webhook that works gets a message.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The alerts whose causes end with the faults.
const TEMPORARY: [&str; 2] = ["NodeLost", "DiskFull"];

pub(super) struct Alerts(pub(super) Client);

impl Workload for Alerts {
    fn deploy(&self) -> Phase<'_> {
        self.0.world.monitor(false);
        Box::pin(set(&self.0, "alert-webhook", "http://hook.test"))
    }

    fn exercise(&self, mut rng: SeededRng) -> Phase<'_> {
        Box::pin(async move {
            for _ in 0..rng.below(3) {
                for is_down in [true, false] {
                    sleep(millis(&mut rng, 15_000)).await;
                    self.0.world.monitor(is_down);
                }
            }
            Ok(())
        })
    }

    fn check(&self) -> Phase<'_> {
        Box::pin(eventually(DELIVERY_TIMEOUT, || {
            check_messages(&self.0.world)
        }))
    }
}

fn check_messages(world: &World) -> Result<(), String> {
    let received = world.webhook_messages();
    let cluster = world.seen();
    for ((name, object), messages) in world.past_alerts() {
        let is_active = cluster
            .alerts()
            .any(|(_, alert)| alert.name == name && alert.object == object);
        let about = format!("{name} of {object}");
        require(
            !(is_active && TEMPORARY.contains(&&*name)),
            &format!("{about} does not end"),
        )?;
        let states: Vec<_> = received
            .iter()
            .filter_map(|body| {
                let body: serde_json::Value = serde_json::from_str(body).ok()?;
                let (state, rest) = body["text"].as_str()?.split_once(' ')?;
                let has_message = messages
                    .iter()
                    .any(|message| rest.ends_with(&escape(message)));
                (rest.starts_with(&name) && has_message).then(|| state.to_owned())
            })
            .collect();
        let last = if is_active { "[FIRING]" } else { "[RESOLVED]" };
        let is_complete = states.first().is_some_and(|state| state == "[FIRING]")
            && states.last().is_some_and(|state| state == last);
        require(
            is_complete,
            &format!("the webhook got {states:?} for {about}, and expects {last}"),
        )?;
        world.steps.faults.count(Effect::DeliveredAlert);
    }
    Ok(())
}

/// Returns a message as a chat gets it.
fn escape(message: &str) -> String {
    message
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
