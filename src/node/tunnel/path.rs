//! Selects the route to a peer, and decides when to send pings and handshakes.
//!
//! When pings stop returning, the path is *searching*: it tries the configured address, the address last seen and
//! relays at once. A direct route always replaces a relay.
//!
//! **Invariant**: the route changes only after an authenticated round trip.

use std::net::SocketAddrV4;
use std::time::Duration;

use flotilla_protocol::tunnel::{DEFAULT_MTU, LinkState};

use crate::message::Probe;
use crate::mtu::Discovery;
use crate::policy::NodeId;

/// The ping interval while there is traffic or doubt.
const FAST_INTERVAL: Duration = Duration::from_millis(200);
/// The ping interval of an idle path. It keeps NAT mappings open.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The minimum interval between checks of a known MTU.
const MTU_INTERVAL: Duration = Duration::from_secs(1);
/// A search starts after this time without a pong.
const PING_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a search retries at the fast interval.
const FAST_SEARCH_PERIOD: Duration = Duration::from_secs(3);
/// The retry interval after that.
const SEARCH_INTERVAL: Duration = Duration::from_millis(600);
/// The same for a peer that shares no network.
const SLOW_SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The period that the reported state covers.
const STATE_WINDOW: Duration = Duration::from_secs(3);
const RELAYS_PER_ATTEMPT: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Direct(SocketAddrV4),
    Relay(NodeId),
}

/// What to send to a peer.
#[derive(Debug, Default)]
pub(crate) struct SendPlan {
    pub(crate) pings: Vec<(Route, Probe)>,
    /// The routes for a handshake initiation.
    pub(crate) handshake: Vec<Route>,
}

#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) configured: SocketAddrV4,
    pub(crate) shares_network: bool,
    pub(crate) mtu: Discovery,
    route: Route,
    /// The source of the last authentic packet that arrived directly.
    seen: Option<SocketAddrV4>,
    was_confirmed: bool,
    has_traffic: bool,
    /// Whether the peer reaches this node through NAT or a relay. After a restart, it would not know how.
    is_hidden: bool,
    next_relay: usize,
    unanswered_since: Option<Duration>,
    last_ping: Option<Duration>,
    last_mtu_probe: Option<Duration>,
    last_challenge: Option<Duration>,
    last_heard: Option<Duration>,
    last_rejected: Option<Duration>,
}

impl Path {
    pub(crate) fn new(configured: SocketAddrV4) -> Self {
        Self {
            configured,
            shares_network: false,
            mtu: Discovery::new(DEFAULT_MTU as u16),
            route: Route::Direct(configured),
            seen: None,
            was_confirmed: false,
            has_traffic: false,
            is_hidden: false,
            next_relay: 0,
            unanswered_since: None,
            last_ping: None,
            last_mtu_probe: None,
            last_challenge: None,
            last_heard: None,
            last_rejected: None,
        }
    }

    pub(crate) fn route(&self) -> Route {
        self.route
    }

    /// Returns the peer's address, if the route is direct.
    pub(crate) fn endpoint(&self) -> Option<SocketAddrV4> {
        match self.route {
            Route::Direct(address) => Some(address),
            Route::Relay(_) => None,
        }
    }

    pub(crate) fn is_searching(&self, now: Duration) -> bool {
        !self.was_confirmed || self.silence(now) >= PING_TIMEOUT
    }

    pub(crate) fn state(&self, now: Duration) -> LinkState {
        let is_recent = |time| !has_elapsed(time, STATE_WINDOW, now);
        if self.was_confirmed && self.silence(now) < STATE_WINDOW {
            LinkState::Established
        } else if is_recent(self.last_heard) {
            LinkState::OneWay
        } else if is_recent(self.last_rejected) {
            LinkState::Rejected
        } else {
            LinkState::Silent
        }
    }

    /// Returns what is due. `relays` are the peers with a working direct route.
    pub(crate) fn plan(
        &mut self,
        needs_session: bool,
        relays: &[NodeId],
        now: Duration,
    ) -> SendPlan {
        let mut plan = SendPlan::default();
        if !has_elapsed(self.last_ping, self.interval(needs_session, now), now) {
            return plan;
        }
        let is_searching = self.is_searching(now);
        let mut routes = vec![self.route];
        if is_searching || self.endpoint().is_none() {
            routes.extend(
                self.seen
                    .into_iter()
                    .chain([self.configured])
                    .map(Route::Direct),
            );
        }
        if is_searching && self.shares_network && self.last_ping.is_some() {
            self.next_relay = (self.next_relay + RELAYS_PER_ATTEMPT) % relays.len().max(1);
            let next = relays.iter().cycle().skip(self.next_relay);
            routes.extend(next.take(RELAYS_PER_ATTEMPT).copied().map(Route::Relay));
        }
        if !is_searching
            && (!self.mtu.is_settled() || has_elapsed(self.last_mtu_probe, MTU_INTERVAL, now))
        {
            self.last_mtu_probe = Some(now);
            let sizes = self.mtu.next_probes().into_iter();
            plan.pings
                .extend(sizes.map(|size| (self.route, self.probe(self.route, size))));
        }
        for (index, route) in routes.iter().enumerate() {
            if !routes[..index].contains(route) {
                plan.pings.push((*route, self.probe(*route, 0)));
                plan.handshake
                    .extend((is_searching || needs_session).then_some(*route));
            }
        }
        self.last_ping = Some(now);
        self.has_traffic = false;
        self.unanswered_since.get_or_insert(now);
        plan
    }

    pub(crate) fn probe(&self, route: Route, size: u16) -> Probe {
        Probe {
            to_configured: route == Route::Direct(self.configured),
            round: self.mtu.round(),
            size,
        }
    }

    /// Adds an address to the next search.
    pub(crate) fn suggest(&mut self, address: SocketAddrV4) {
        self.seen = Some(address);
    }

    /// Rate-limits the pings and handshakes that incoming packets trigger.
    pub(crate) fn may_challenge(&mut self, now: Duration) -> bool {
        let is_due = has_elapsed(self.last_challenge, FAST_INTERVAL, now);
        if is_due {
            self.last_challenge = Some(now);
        }
        is_due
    }

    /// Makes the next ping or handshake due at once.
    pub(crate) fn expedite(&mut self) {
        self.last_ping = None;
    }

    pub(crate) fn on_traffic(&mut self) {
        self.has_traffic = true;
    }

    pub(crate) fn on_rejected(&mut self, now: Duration) {
        self.last_rejected = Some(now);
    }

    pub(crate) fn on_authentic(&mut self, from: Route, now: Duration) {
        self.last_heard = Some(now);
        if let Route::Direct(address) = from {
            self.seen = Some(address);
        }
    }

    pub(crate) fn on_handshake(&mut self, from: Route, now: Duration) {
        if self.is_searching(now) {
            self.confirm(from);
            self.expedite();
        }
    }

    pub(crate) fn on_ping(&mut self, probe: Probe) {
        self.is_hidden = !probe.to_configured;
    }

    pub(crate) fn on_pong(&mut self, from: Route, probe: Probe, now: Duration) {
        // A host with several addresses may respond from one that is not reachable.
        let route = match probe.to_configured {
            true => Route::Direct(self.configured),
            false => from,
        };
        if route == self.route || matches!(route, Route::Direct(_)) || self.is_searching(now) {
            self.confirm(route);
            self.mtu.acknowledge(probe.round, probe.size);
        }
    }

    fn confirm(&mut self, route: Route) {
        if self.route != route {
            self.mtu.restart();
        }
        self.route = route;
        self.was_confirmed = true;
        self.unanswered_since = None;
    }

    fn interval(&self, needs_session: bool, now: Duration) -> Duration {
        let is_in_doubt =
            needs_session || self.unanswered_since.is_some() || !self.mtu.is_settled();
        match (self.silence(now) >= FAST_SEARCH_PERIOD, self.shares_network) {
            (true, true) => SEARCH_INTERVAL,
            (true, false) => SLOW_SEARCH_INTERVAL,
            (false, true) if self.is_hidden => FAST_INTERVAL,
            (false, _) if self.has_traffic || is_in_doubt => FAST_INTERVAL,
            (false, _) => KEEPALIVE_INTERVAL,
        }
    }

    fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.unanswered_since.unwrap_or(now))
    }
}

fn has_elapsed(since: Option<Duration>, period: Duration, now: Duration) -> bool {
    since.is_none_or(|since| now >= since + period)
}
