//! Fake node agents: containers that store their configuration, rotate keys, and take over from older generations.
//!
//! **Invariant**: as with real ones, the key passes to a successor and is lost with the last container.

use api_compat::protocol::stream::{Header, Stream};
use flotilla_protocol::agent::{Keys, Kind, Partial, Phase, PublicKey, Report, Request};
use flotilla_protocol::{ingress, keeper, tunnel};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::Engine;

/// The state of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    /// Its kind.
    pub kind: Kind,
    /// Its phase.
    pub phase: Phase,
    /// Its keys, once it has started.
    pub keys: Option<Keys>,
    /// Its generation, which each upgrade raises.
    pub generation: u32,
    revision: u64,
    /// The number of configurations that it has accepted.
    pub(super) updates: u64,
    configuration: Value,
    pub(super) keeper_status: Option<keeper::Status>,
}

impl Agent {
    /// Returns the agent that a create request describes.
    pub(super) fn of(body: &Value) -> Option<Box<Self>> {
        Some(Box::new(Self {
            kind: Kind::named(body["Labels"][api_compat::extensions::labels::SWITCH].as_str()?)?,
            phase: Phase::Starting,
            keys: None,
            generation: body["Cmd"][2].as_str()?.parse().ok()?,
            revision: 0,
            updates: 0,
            configuration: Value::Null,
            keeper_status: None,
        }))
    }

    /// Returns its configuration, if it is an ingress.
    pub fn ingress(&self) -> Option<ingress::Configuration> {
        serde_json::from_value(self.configuration.clone()).ok()
    }

    /// Returns its configuration, if it is a tunnel.
    pub fn tunnel(&self) -> Option<tunnel::Configuration> {
        serde_json::from_value(self.configuration.clone()).ok()
    }

    pub(super) fn keeper(&self) -> Option<keeper::Configuration> {
        serde_json::from_value(self.configuration.clone()).ok()
    }

    fn rotate(&mut self, new: PublicKey) {
        let (Some(wanted), Some(keys)) = (self.tunnel(), &mut self.keys) else {
            return;
        };
        if let Some(next) = keys.next.take_if(|next| wanted.accepted_key == Some(*next)) {
            keys.current = next;
        } else if wanted.expired_key == Some(keys.current) {
            keys.next.get_or_insert(new);
        }
    }

    fn status(&self) -> Option<Value> {
        let keys = self.keys.filter(|_| self.phase == Phase::Active)?;
        if self.kind == Kind::Sockets {
            return Some(json!({"listening": self.configuration["scopes"]}));
        }
        if self.kind == Kind::Keeper {
            let key = keys.current;
            let status = self.keeper_status.clone()?;
            return serde_json::to_value(keeper::Status { key, ..status }).ok();
        }
        let Some(ingress) = self.ingress() else {
            let link = |(name, peer): (String, tunnel::Peer)| {
                let endpoint = format!("{}:{}", peer.address, tunnel::PORT);
                (name, json!({"state": "established", "endpoint": endpoint}))
            };
            let peers: Value = self.tunnel()?.peers.into_iter().map(link).collect();
            return Some(json!({"keys": keys, "peers": peers}));
        };
        let open = ingress
            .ports
            .iter()
            .filter(|port| !ingress.closed.contains(&port.id));
        let backends = open.flat_map(|it| &it.services).flat_map(|it| &it.backends);
        let in_use: Vec<_> = backends
            .filter(|it| it.accepts)
            .map(|it| it.container)
            .collect();
        let linked = ingress.nodes.iter().filter(|(_, node)| node.key.is_some());
        let linked: Vec<_> = linked.map(|(id, _)| id).collect();
        Some(
            json!({"key": keys.current, "in_use": in_use, "blocked": [], "waking": [], "unreachable": [], "linked": linked, "traffic": {}}),
        )
    }
}

impl Engine {
    /// Sends one line to a switch or an agent, and returns its output.
    pub fn send_line(&self, id: &str, line: &str) -> Option<Vec<u8>> {
        let Some(report) = self.tell_agent(id, line) else {
            return Some((self.tell_switch(id, line)? + "\n").into());
        };
        let text = serde_json::to_string(&report).ok()? + "\n";
        let header = Header {
            stream: Stream::Stdout,
            length: text.len().try_into().ok()?,
        };
        Some([&header.encode(), text.as_bytes()].concat())
    }

    fn tell_agent(&self, id: &str, line: &str) -> Option<Report<Value>> {
        let mut state = self.lock();
        let container = state.containers.get(id).filter(|it| it.phase.is_up())?;
        let is_incompatible = container.is_incompatible;
        let mut agent = container.agent.clone()?;
        if let Request::<Value>::Configure(new) = serde_json::from_str(line).ok()?
            && new.revision >= agent.revision
            && !is_incompatible
        {
            agent.configuration = match agent.kind {
                Kind::Ingress => filled(new.configuration, agent.ingress())?,
                Kind::Tunnel => filled(new.configuration, agent.tunnel())?,
                Kind::Keeper | Kind::Sockets => new.configuration,
            };
            agent.revision = new.revision;
            agent.updates += 1;
            let key = [id.as_bytes().get(..24)?, &new.revision.to_be_bytes()].concat();
            let key = PublicKey(key.try_into().ok()?);
            if agent.phase == Phase::Starting {
                agent.phase = Phase::Active;
                agent.keys = Some(Keys {
                    current: key,
                    next: None,
                });
                let running = state.containers.values_mut().filter(|it| it.phase.is_up());
                let mut others = running.filter_map(|it| it.agent.as_mut());
                match others.find(|it| (it.kind, it.phase) == (agent.kind, Phase::Active)) {
                    Some(older) if older.generation < agent.generation => {
                        older.phase = Phase::Retired;
                        agent.keys = older.keys;
                    }
                    Some(_) => agent.phase = Phase::Retired,
                    None => {}
                }
            }
            agent.rotate(key);
        }
        let report = Report {
            revision: agent.revision,
            phase: agent.phase,
            error: None,
            status: match is_incompatible {
                true => Some(json!({"unknown": true})),
                false => agent.status(),
            },
        };
        state.containers.get_mut(id)?.agent = Some(agent);
        Some(report)
    }
}

fn filled<C: Partial + Serialize + DeserializeOwned>(
    new: Value,
    previous: Option<C>,
) -> Option<Value> {
    let mut new: C = serde_json::from_value(new).ok()?;
    previous.iter().for_each(|previous| new.fill_from(previous));
    serde_json::to_value(new).ok()
}
