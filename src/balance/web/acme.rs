//! Gets certificates from an authority by ACME (RFC 8555), and renews them after two thirds of their time.
//!
//! The leader orders. The account and the certificates are secrets, so all managers and backups have them.
//!
//! **Invariant**: the answer to a challenge follows from its token and the account, so any manager can give it.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use api_compat::labels;
use api_compat::swarm::entry_spec::Tls;
use api_compat::swarm::file_spec::{FileSpec, Kind};
use futures_util::FutureExt as _;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::clock;
use crate::control::{Leader, Manager};
use crate::model::{Caller, RequestId, ServiceFile};
use crate::state::Cluster;

/// The path below which an authority asks for the answer to a challenge.
pub(super) const CHALLENGES: &str = "/.well-known/acme-challenge/";
/// Stands for the account in the names of secrets. No host has such a name.
const ACCOUNT: &str = "account_key";
/// The label of an account's secret with the digest of its public key.
const THUMBPRINT: &str = "com.flotilla.acme.thumbprint";
/// The label of a certificate's secret with the time of its renewal.
const RENEW: &str = "com.flotilla.acme.renew";
/// Pause between two looks for hosts that need a certificate.
const LOOK_AGAIN: Duration = Duration::from_secs(3);
/// The time that other managers get to learn of a new route or account.
const SPREAD: Duration = Duration::from_secs(1);
/// Time limit for one certificate.
const PATIENCE: Duration = Duration::from_secs(120);
/// Seconds until a host that is still due is tried again. The last one repeats. Authorities allow few failures in an hour.
const PAUSES: [u64; 5] = [15, 60, 300, 1200, 3600];

/// A host that needs a certificate from the authority with this directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    directory: String,
    host: String,
}

/// Orders the certificates that are missing or old, whenever this manager leads. Never returns.
pub(in crate::balance) async fn keep_certificates(manager: &Manager) {
    let mut tried: BTreeMap<Wanted, (usize, Instant)> = BTreeMap::new();
    loop {
        tokio::time::sleep(LOOK_AGAIN).await;
        if manager.leader() != Leader::Me {
            continue;
        }
        let due = due(&manager.cluster(), clock::now());
        tried.retain(|wanted, _| due.contains(wanted));
        for wanted in due {
            let (step, next) = tried.entry(wanted.clone()).or_insert((0, clock::instant()));
            if *next <= clock::instant() && manager.leader() == Leader::Me {
                try_renewal(manager, &wanted).await;
                *next = clock::deadline(Duration::from_secs(PAUSES[*step]));
                *step = (*step + 1).min(PAUSES.len() - 1);
            }
        }
    }
}

/// The secrets for a host or the account at one authority. The newest is last.
pub(super) fn secrets(cluster: &Cluster, directory: &str, subject: &str) -> Vec<Arc<ServiceFile>> {
    let mut all = cluster.files_beginning(Kind::Secret, &prefix(directory, subject));
    all.sort_by_key(|secret| secret.created_at);
    all
}

/// The answer to an authority's challenge.
pub(super) fn answer(cluster: &Cluster, directory: &str, token: &str) -> Option<String> {
    let is_token = token
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    let account = secrets(cluster, directory, ACCOUNT)
        .pop()
        .filter(|_| is_token)?;
    let thumbprint = account.labels.get(THUMBPRINT)?;
    Some(format!("{token}.{thumbprint}"))
}

/// The beginning of the names of secrets. A name has 64 letters at most.
fn prefix(directory: &str, subject: &str) -> String {
    let digest = digest(&SHA256, format!("{directory} {subject}").as_bytes());
    let short = digest
        .as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes);
    format!("acme-{subject:.30}-{short:016x}-")
}

fn due(cluster: &Cluster, now: Timestamp) -> BTreeSet<Wanted> {
    let mut all = BTreeSet::new();
    for service in cluster
        .services()
        .filter(|one| one.spec.text.contains(labels::TLS))
    {
        let spec = service.spec.entry();
        if let Some(Tls::Acme(directory)) = spec.tls {
            all.extend(spec.routes.into_iter().map(|route| Wanted {
                directory: directory.clone(),
                host: route.host,
            }));
        }
    }
    all.retain(|wanted| planned_renewal(cluster, wanted).is_none_or(|at| at <= now));
    all
}

fn planned_renewal(cluster: &Cluster, wanted: &Wanted) -> Option<Timestamp> {
    let secret = secrets(cluster, &wanted.directory, &wanted.host).pop()?;
    secret.labels.get(RENEW)?.parse().ok()
}

async fn try_renewal(manager: &Manager, wanted: &Wanted) {
    // The library panics if a directory has a malformed URL.
    let renewal = AssertUnwindSafe(Box::pin(renew(manager, wanted))).catch_unwind();
    let outcome = match tokio::time::timeout(PATIENCE, renewal).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(anyhow!("the authority's answer is malformed")),
        Err(_) => Err(anyhow!("the authority took too long")),
    };
    let Wanted { directory, host } = wanted;
    match outcome.map_err(|error| format!("{error:#}")) {
        Ok(()) => tracing::info!(%host, "got a certificate"),
        Err(why) => {
            tracing::warn!(%host, %directory, %why, "got no certificate: the host's name must lead to port 80 of a manager")
        }
    }
}

async fn renew(manager: &Manager, wanted: &Wanted) -> Result<()> {
    let account = account(manager, &wanted.directory).await?;
    tokio::time::sleep(SPREAD).await;
    let names = [Identifier::Dns(wanted.host.clone())];
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    prove(&mut order).await?;
    let key = order.finalize().await?;
    let chain = order
        .poll_certificate(&RetryPolicy::new().timeout(PATIENCE))
        .await?;
    let at = renewal_of(&chain).context("the authority's certificate cannot be read")?;
    let pem = format!("{chain}\n{key}").into_bytes();
    store(
        manager,
        &wanted.directory,
        &wanted.host,
        (RENEW, at.to_string()),
        pem,
    )
    .await
}

/// The cluster's account with an authority. The first use creates it.
async fn account(manager: &Manager, directory: &str) -> Result<Account> {
    let builder = Account::builder()?;
    let known = secrets(&manager.cluster(), directory, ACCOUNT).pop();
    if let Some(secret) = known {
        let data = manager.file_data(&secret).await?;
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

/// Has the authority check that the order's one host leads to us.
async fn prove(order: &mut Order) -> Result<()> {
    let mut all = order.authorizations();
    if let Some(mut one) = all.next().await.transpose()?
        && one.status == AuthorizationStatus::Pending
    {
        let mut challenge = one
            .challenge(ChallengeType::Http01)
            .context("the authority offers no check by HTTP")?;
        challenge.set_ready().await?;
    }
    if order
        .poll_ready(&RetryPolicy::new().timeout(PATIENCE))
        .await?
        == OrderStatus::Ready
    {
        return Ok(());
    }
    let problem = problem_of(order).await.unwrap_or_default();
    bail!("the authority's check has failed: {problem}")
}

async fn problem_of(order: &mut Order) -> Option<String> {
    let mut all = order.authorizations();
    let mut one = all.next().await?.ok()?;
    let mut challenges = one.refresh().await.ok()?.challenges.iter();
    challenges.find_map(|challenge| challenge.error.as_ref().map(ToString::to_string))
}

fn renewal_of(chain: &str) -> Option<Timestamp> {
    let first = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (_, first) = x509_parser::parse_x509_certificate(&first).ok()?;
    let valid = first.validity();
    let (from, until) = (valid.not_before.timestamp(), valid.not_after.timestamp());
    Timestamp::from_second(until - (until - from) / 3).ok()
}

/// Creates the next secret for a host or the account, and removes those before it.
async fn store(
    manager: &Manager,
    directory: &str,
    subject: &str,
    label: (&str, String),
    data: Vec<u8>,
) -> Result<()> {
    let before = secrets(&manager.cluster(), directory, subject);
    let spec = FileSpec {
        name: format!("{}{}", prefix(directory, subject), clock::now().as_second()),
        labels: BTreeMap::from([(label.0.to_owned(), label.1)]),
        data,
        is_template: false,
    };
    let (request, caller) = (
        RequestId::from_bytes(clock::random_bytes()),
        Caller::local(),
    );
    manager
        .create_file(Kind::Secret, spec, request, &caller)
        .await?;
    for secret in before {
        // One that a service mounts stays until a later renewal.
        let _ = manager.remove_file(secret.id, &caller).await;
    }
    Ok(())
}
