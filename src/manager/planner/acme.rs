//! Finds ACME accounts and certificates among the secrets.

use std::sync::Arc;

use api_compat::swarm::file_spec::Kind;
use flotilla_model::ServiceFile;
use flotilla_state::Cluster;
use ring::digest::{SHA256, digest};

/// Identifies the account in secret names. It is not a valid host name.
pub const ACCOUNT: &str = "account_key";
/// The label of an account's secret with the digest of its public key.
pub const THUMBPRINT: &str = "com.flotilla.acme.thumbprint";

/// Returns the secrets of a host or the account at one CA, oldest first.
pub fn secrets(cluster: &Cluster, directory: &str, subject: &str) -> Vec<Arc<ServiceFile>> {
    let mut all = cluster.files_by_prefix(Kind::Secret, &prefix(directory, subject));
    all.sort_by_key(|secret| secret.created_at);
    all
}

/// Returns the thumbprint of the account at a CA, from which challenge responses are derived.
pub fn thumbprint(cluster: &Cluster, directory: &str) -> Option<String> {
    secrets(cluster, directory, ACCOUNT)
        .pop()?
        .labels
        .get(THUMBPRINT)
        .cloned()
}

/// Returns the prefix of secret names, which are limited to 64 characters.
pub fn prefix(directory: &str, subject: &str) -> String {
    let short = short_digest(&format!("{directory} {subject}"));
    format!("acme-{subject:.30}-{short:016x}-")
}

/// Returns the first 64 bits of a text's SHA-256.
pub fn short_digest(text: &str) -> u64 {
    let digest = digest(&SHA256, text.as_bytes());
    let first = digest.as_ref().first_chunk().copied();
    first.map_or(0, u64::from_be_bytes)
}
