//! Obtains certificates through ACME (RFC 8555). `renewal` decides when to renew, and `failures` when to retry.
//!
//! Only the leader places orders. The account and certificates are stored as secrets, so all managers and backups have
//! them.
//!
//! **Invariant**: a challenge response depends only on its token and the account, so any manager or node can serve it.

mod failures;
mod renewal;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use api_compat::extensions::labels;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use api_compat::swarm::ingress_spec::Tls;
use flotilla_control::{Leader, Manager};
use flotilla_model::{Caller, FileId, Protocol, RequestId, ServiceFile};
use flotilla_planner::acme::{ACCOUNT, THUMBPRINT, prefix, secrets, short_digest};
use flotilla_runtime::clock;
use flotilla_state::Cluster;
use futures_util::FutureExt as _;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use jiff::Timestamp;

use self::failures::{FailedOrder, backoff};

pub use self::failures::certificate_failures;
pub use self::renewal::validity as certificate_validity;

/// The label of a certificate's secret with the time of its renewal.
const RENEW: &str = "com.flotilla.acme.renew";
/// The interval at which the leader checks for hosts that need a certificate.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Time for a new route or account to reach the other managers.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Timeout for one certificate.
const ORDER_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for one request for renewal information.
const RENEWAL_INFO_TIMEOUT: Duration = Duration::from_secs(15);

/// A host that needs a certificate, and the directory URL of its CA.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AcmeHost {
    directory: String,
    host: String,
}

/// The leader's timers. Losing them is harmless.
#[derive(Debug, Default)]
struct Timers {
    /// The number of consecutive orders that left no failure record, and the end of the backoff after them. This limits
    /// orders if each new certificate is due at once, or if a failure cannot be committed.
    orders: BTreeMap<AcmeHost, (usize, Instant)>,
    /// The time of the next request for a certificate's renewal information.
    renewal_info: BTreeMap<FileId, Instant>,
}

/// Orders missing and due certificates while this manager is the leader. Never returns.
pub(crate) async fn manage_certificates(manager: &Manager) {
    let mut timers = Timers::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if manager.leader() != Leader::Me {
            continue;
        }
        let mut hosts = hosts(&manager.cluster());
        timers.poll_renewal_info(manager, &hosts).await;
        hosts.retain(|wanted, _| is_due(&manager.cluster(), wanted, clock::now()));
        failures::remove_stale(manager, &hosts).await;
        timers.order_all(manager, &hosts).await;
    }
}

impl Timers {
    /// Requests the renewal information of one certificate at most, so that a slow CA does not hold up orders.
    async fn poll_renewal_info(&mut self, manager: &Manager, hosts: &BTreeMap<AcmeHost, String>) {
        let now = clock::instant();
        self.renewal_info.retain(|_, next| now < *next);
        let next = hosts.keys().find_map(|wanted| {
            let secret = certificate(&manager.cluster(), wanted)?;
            (!self.renewal_info.contains_key(&secret.id)).then_some((wanted, secret))
        });
        let Some((wanted, secret)) = next else {
            return;
        };
        let polling = Box::pin(renewal::poll(manager, &wanted.directory, &secret));
        let delay = guarded(RENEWAL_INFO_TIMEOUT, polling).await.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            tracing::warn!(host = %wanted.host, %error, "cannot get ACME renewal information; the planned renewal stays");
            renewal::POLL_AFTER_ERROR
        });
        self.renewal_info.insert(secret.id, clock::deadline(delay));
    }

    async fn order_all(&mut self, manager: &Manager, due: &BTreeMap<AcmeHost, String>) {
        let is_running = |until: Instant| clock::instant() < until;
        self.orders
            .retain(|wanted, (_, until)| is_running(*until) || due.contains_key(wanted));
        for (wanted, inputs) in due {
            let timer = self.orders.get(wanted).copied();
            let previous = FailedOrder::recorded(&manager.cluster(), wanted, inputs);
            if timer.is_some_and(|(_, until)| is_running(until))
                || previous.as_ref().is_some_and(|it| it.blocks(clock::now()))
                || manager.leader() != Leader::Me
            {
                continue;
            }
            let AcmeHost { directory, host } = wanted;
            match guarded(ORDER_TIMEOUT, Box::pin(renew(manager, wanted))).await {
                Ok(()) => tracing::info!(%host, "got a certificate"),
                Err(error) => {
                    let why = format!("{error:#}");
                    tracing::warn!(%host, %directory, %why, "certificate order failed: the host name must point to port 80 of a manager or a node");
                    let failure =
                        FailedOrder::after(previous.as_ref(), host, inputs, &why, clock::now());
                    match failure.store(manager, wanted).await {
                        Ok(()) => continue,
                        Err(error) => {
                            tracing::warn!(%host, %error, "cannot record an ACME failure")
                        }
                    }
                }
            }
            let count = timer.map_or(0, |(count, _)| count) + 1;
            self.orders
                .insert(wanted.clone(), (count, clock::deadline(backoff(count))));
        }
    }
}

/// Returns the hosts that use ACME. Each has a digest of the settings whose change is worth an immediate retry: its
/// containers and services, whether those publish port 80, and their forced updates.
fn hosts(cluster: &Cluster) -> BTreeMap<AcmeHost, String> {
    let services = cluster
        .services()
        .filter(|service| service.spec.text.contains(labels::TLS));
    let of_services = services.filter_map(|service| {
        let spec = service.spec.read().ok()?;
        let is_open = service.spec.ingress(Protocol::Tcp, 80).is_some();
        Some((
            spec.entry(),
            format!("{} {is_open} {}", service.id, spec.task.force_update),
        ))
    });
    let of_containers = cluster
        .routed_containers()
        .map(|(placement, ingress)| (ingress.spec(), placement.request.to_string()));
    let mut all: BTreeMap<AcmeHost, String> = BTreeMap::new();
    for (spec, settings) in of_services.chain(of_containers) {
        let Some(Tls::Acme(directory)) = spec.tls else {
            continue;
        };
        for route in spec.routes {
            let wanted = AcmeHost {
                directory: directory.clone(),
                host: route.host,
            };
            let inputs = all.entry(wanted).or_default();
            *inputs = format!("{:016x}", short_digest(&format!("{inputs} {settings}")));
        }
    }
    all
}

/// Returns the secret with a host's current certificate.
fn certificate(cluster: &Cluster, wanted: &AcmeHost) -> Option<Arc<ServiceFile>> {
    secrets(cluster, &wanted.directory, &wanted.host).pop()
}

fn is_due(cluster: &Cluster, wanted: &AcmeHost, now: Timestamp) -> bool {
    let secret = certificate(cluster, wanted);
    let planned = secret.and_then(|secret| secret.labels.get(RENEW)?.parse::<Timestamp>().ok());
    planned.is_none_or(|at| at <= now)
}

/// Runs an exchange with the CA under a timeout.
async fn guarded<T>(limit: Duration, exchange: impl Future<Output = Result<T>>) -> Result<T> {
    // The library panics if a directory has a malformed URL.
    let exchange = AssertUnwindSafe(exchange).catch_unwind();
    match tokio::time::timeout(limit, exchange).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(anyhow!("the CA's response is malformed")),
        Err(_) => Err(anyhow!("the CA did not respond in time")),
    }
}

async fn renew(manager: &Manager, wanted: &AcmeHost) -> Result<()> {
    let account = account(manager, &wanted.directory).await?;
    tokio::time::sleep(PROPAGATION_DELAY).await;
    manager.agents.until_updated().await;
    let mut order = new_order(manager, &account, wanted).await?;
    validate(&mut order).await?;
    let key = order.finalize().await?;
    let chain = order
        .poll_certificate(&RetryPolicy::new().timeout(ORDER_TIMEOUT))
        .await?;
    let pem = format!("{chain}\n{key}").into_bytes();
    let at = renewal::default_time(&pem).context("the issued certificate cannot be parsed")?;
    store(
        manager,
        &wanted.directory,
        &wanted.host,
        (RENEW, at.to_string()),
        pem,
    )
    .await
}

/// Starts an order. Names the certificate that it replaces, which exempts it from rate limits, if the CA accepts that.
async fn new_order(manager: &Manager, account: &Account, wanted: &AcmeHost) -> Result<Order> {
    let names = [Identifier::Dns(wanted.host.clone())];
    let current = certificate(&manager.cluster(), wanted);
    if let Some(secret) = current
        && let Ok(pem) = manager.core.file_data(&secret).await
        && let Some(replaced) = renewal::identifier(&pem)
    {
        match account
            .new_order(&NewOrder::new(&names).replaces(replaced))
            .await
        {
            Ok(order) => return Ok(order),
            // The CA has no ARI, or an earlier order has already replaced the certificate.
            Err(error) => tracing::info!(host = %wanted.host, %error, "ordering without ARI"),
        }
    }
    Ok(account.new_order(&NewOrder::new(&names)).await?)
}

/// Returns the cluster's account at a CA, creating it on first use.
async fn account(manager: &Manager, directory: &str) -> Result<Account> {
    let builder = Account::builder()?;
    let known = secrets(&manager.cluster(), directory, ACCOUNT).pop();
    if let Some(secret) = known {
        let data = manager.core.file_data(&secret).await?;
        return Ok(builder
            .from_credentials(serde_json::from_slice(&data)?)
            .await?);
    }
    let new = NewAccount {
        contact: &[],
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) = builder.create(&new, directory.to_owned(), None).await?;
    let label = (THUMBPRINT, account.key_thumbprint().to_owned());
    store(
        manager,
        directory,
        ACCOUNT,
        label,
        serde_json::to_vec(&credentials)?,
    )
    .await?;
    Ok(account)
}

/// Completes the HTTP-01 challenge for the order's only host.
async fn validate(order: &mut Order) -> Result<()> {
    let mut all = order.authorizations();
    if let Some(mut one) = all.next().await.transpose()?
        && one.status == AuthorizationStatus::Pending
    {
        let mut challenge = one
            .challenge(ChallengeType::Http01)
            .context("the CA offers no HTTP-01 challenge")?;
        challenge.set_ready().await?;
    }
    if order
        .poll_ready(&RetryPolicy::new().timeout(ORDER_TIMEOUT))
        .await?
        == OrderStatus::Ready
    {
        return Ok(());
    }
    let problem = problem_of(order).await.unwrap_or_default();
    bail!("validation failed: {problem}")
}

async fn problem_of(order: &mut Order) -> Option<String> {
    let mut all = order.authorizations();
    let mut one = all.next().await?.ok()?;
    let mut challenges = one.refresh().await.ok()?.challenges.iter();
    challenges.find_map(|challenge| challenge.error.as_ref().map(ToString::to_string))
}

/// Stores a new secret for a host or the account, and removes the previous ones.
async fn store(
    manager: &Manager,
    directory: &str,
    subject: &str,
    label: (&str, String),
    data: Vec<u8>,
) -> Result<()> {
    let before = secrets(&manager.cluster(), directory, subject);
    let name = format!("{}{}", prefix(directory, subject), clock::now().as_second());
    let labels = BTreeMap::from([(label.0.to_owned(), label.1)]);
    create_file(manager, Kind::Secret, name, labels, data).await?;
    for secret in before {
        // A secret that a service mounts stays until a later renewal.
        let _ = manager
            .services
            .remove_file(secret.id, &Caller::local())
            .await;
    }
    Ok(())
}

async fn create_file(
    manager: &Manager,
    kind: Kind,
    name: String,
    labels: BTreeMap<String, String>,
    data: Vec<u8>,
) -> Result<()> {
    let spec = FileSpec {
        name,
        labels,
        data,
        is_template: false,
    };
    let request = RequestId::from_bytes(clock::random_bytes());
    manager
        .services
        .create_file(kind, spec, request, &Caller::local())
        .await?;
    Ok(())
}
