//! Finds out whether the host of an ssh endpoint is running, without its engine.
//!
//! A TCP connection to sshd is enough, and does not stall with the shared login when packets are lost. Behind a jump
//! host or a proxy command only `ssh` itself reaches the host, so a command is run there. Hosts count connections to sshd, so
//! none is opened if there is other evidence.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_model::SshTarget;
use flotilla_runtime::clock;
use flotilla_runtime::spawn::spawn_detached;
use raft_store::watch;
use tokio::sync::{Mutex, Semaphore};

use crate::plain::TcpDial;
use crate::ssh::master::{CONNECTIONS, Master};
use crate::ssh::process::{Destination, Process, Purpose};
use crate::ssh::throttle::Throttle;
use crate::{Dial as _, HostProbe, advice};

/// The time after which `ssh_config` and the host's name are read again.
const ROUTE_LIFETIME: Duration = Duration::from_secs(60);
/// Data of this age shows that the host runs. A probe that has timed out was sent earlier.
const RECENT: Duration = Duration::from_millis(900);
/// How long an attempt holds back the others, which can then share its result. A lost packet must not delay them for long.
const TURN: Duration = Duration::from_millis(50);

/// What `ssh_config` says about the way to sshd.
#[derive(Debug, Clone, Default)]
struct Route {
    is_known: bool,
    /// `None` if only `ssh` reaches the host.
    direct: Option<TcpDial>,
    read_at: Option<Instant>,
}

/// The host of an ssh endpoint.
#[derive(Debug)]
pub(super) struct SshHost {
    target: SshTarget,
    route: watch::Sender<Route>,
    /// The last prompt reply of its sshd, with its time. The lock is an attempt's turn.
    reply: Mutex<Option<(HostProbe, Instant)>>,
    /// Limits the `ssh` processes of checks to one.
    process: Semaphore,
}

impl SshHost {
    pub(super) fn new(target: SshTarget) -> Self {
        Self {
            target,
            route: watch::Sender::new(Route::default()),
            reply: Mutex::default(),
            process: Semaphore::new(1),
        }
    }

    /// Connects to the host, and closes the connection.
    pub(super) async fn probe_host(self: Arc<Self>) -> HostProbe {
        if Master::check_logins(&self.target, RECENT) {
            return HostProbe::Accepted;
        }
        match self.direct_route().await {
            Some(tcp) => self.connect(&tcp).await,
            None if self.runs_a_command().await.is_some() => HostProbe::Accepted,
            None => HostProbe::Silent,
        }
    }

    async fn connect(&self, tcp: &TcpDial) -> HostProbe {
        let throttle = Throttle::of(&self.target);
        if throttle.pauses_checks() {
            return HostProbe::Refused;
        }
        // The attempts of a check arrive together if they have waited for the route, or for a busy manager.
        let mut last = self.reply.lock().await;
        if let Some((reply, at)) = *last
            && clock::instant() < at + RECENT
        {
            return reply;
        }
        let mut attempt = tcp.probe_host();
        let prompt = tokio::time::timeout(TURN, &mut attempt).await.ok();
        let reply = prompt.filter(|reply| *reply != HostProbe::Silent);
        *last = reply.map(|reply| (reply, clock::instant()));
        drop(last);
        let result = match prompt {
            Some(result) => result,
            None => attempt.await,
        };
        if result == HostProbe::Refused {
            let error = advice::of_ssh("connection refused", None, &self.target);
            throttle.rejected(error);
        }
        result
    }

    /// On a busy manager, `ssh -G` can take longer than a check, which would then count the host as silent. So it runs in a
    /// task of its own, and the old route serves meanwhile.
    async fn direct_route(self: &Arc<Self>) -> Option<TcpDial> {
        let now = clock::instant();
        let is_due = self.route.send_if_modified(|route| {
            let is_due = route.read_at.is_none_or(|at| at + ROUTE_LIFETIME <= now);
            if is_due {
                route.read_at = Some(now);
            }
            is_due
        });
        if is_due {
            spawn_detached(tracing::Span::none(), Arc::clone(self).read_route());
        }
        let mut route = self.route.subscribe();
        let known = route.wait_for(|route| route.is_known).await.ok()?;
        known.direct.clone()
    }

    async fn read_route(self: Arc<Self>) {
        let reading = tokio::time::timeout(ROUTE_LIFETIME, Destination::of(&self.target));
        let direct = reading.await.ok().flatten().filter(|it| !it.is_proxied);
        let direct = direct.map(|it| TcpDial::new(it.host, it.port));
        self.route
            .send_modify(|route| (route.is_known, route.direct) = (true, direct));
    }

    async fn runs_a_command(&self) -> Option<()> {
        let _permit = self.process.acquire().await.ok()?;
        let master = Master::to(&self.target, CONNECTIONS);
        let login = master.socket(None).await.ok()?;
        let purpose = Purpose::Check(login.as_deref());
        let (mut process, stdin, _stdout) = Process::start(&self.target, &purpose).ok()?;
        drop(stdin);
        // The host is up even if it forces another command.
        process
            .end()
            .await
            .had_logged_in()
            .then(|| master.received())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use flotilla_model::Endpoint;

    use super::*;

    // With paused time, a turn cannot end before the reply.
    #[tokio::test(start_paused = true)]
    async fn attempts_share_a_recent_reply() {
        let sshd = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = sshd.local_addr().expect("an address").port();
        let Ok(Endpoint::Ssh { target, .. }) = format!("ssh://127.0.0.1:{port}").parse() else {
            panic!("no ssh endpoint");
        };
        let host = SshHost::new(target);
        let tcp = TcpDial::new("127.0.0.1".into(), port);
        // A blocking task keeps the paused clock from advancing.
        let (_release, released) = std::sync::mpsc::sync_channel::<()>(0);
        let _hold = tokio::task::spawn_blocking(move || released.recv());
        let attempt = || host.connect(&tcp);
        let replies: [_; 3] = tokio::join!(attempt(), attempt(), attempt()).into();
        assert_eq!(replies, [HostProbe::Accepted; 3]);
        sshd.set_nonblocking(true).expect("a socket");
        assert_eq!(sshd.incoming().take_while(Result::is_ok).count(), 1);
    }
}
