//! `flotilla rotate-keys`: replaces the cluster's keys.

use std::io::{self, Write};

use clap::Args;
use flotilla_model::admin_api::{
    CREDENTIALS, Credentials, KeyRotation, KeyRotationRequest, ROTATE_KEYS,
};

use crate::address::Target;
use crate::client::Client;
use crate::command::{Error, with_client};

/// The arguments of `flotilla rotate-keys`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RotateKeys {
    #[command(flatten)]
    target: Target,

    /// Also revoke all client certificates, so that the old CA is retired at once
    #[arg(long)]
    revoke_certificates: bool,
}

const EXAMPLES: &str = "\
All managers must be running. Containers and clients are not interrupted. Dashboard sessions end, and the join token changes.

Examples:
  Replace the keys after a backup was lost:
    flotilla rotate-keys";

impl RotateKeys {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let request = KeyRotationRequest {
            revoke_certificates: self.revoke_certificates,
        };
        with_client(&self.target, async |client| {
            let client = client.with_long_timeout();
            report(&client.post(ROTATE_KEYS, &request).await?, out)
        })
    }
}

/// Returns the last rotation, if the cluster knows that no former manager has its keys.
pub(crate) async fn safe_rotation(client: &Client) -> Option<KeyRotation> {
    client.get::<Credentials>(CREDENTIALS).await.ok()?.rotation
}

/// Reports the rotation with which the leader has locked former managers out, after the one `before`. If that has failed,
/// tries again to get the cause.
pub(crate) async fn ensure_rotated(
    client: &Client,
    before: Option<KeyRotation>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let is_new = |it: &KeyRotation| Some(it.generation) > before.map(|it| it.generation);
    let rotation = match safe_rotation(client).await.filter(is_new) {
        Some(rotation) => rotation,
        None => {
            let request = KeyRotationRequest::default();
            let client = client.with_long_timeout();
            client.post(ROTATE_KEYS, &request).await.map_err(|error| {
                io::Error::other(format!(
                    "a former manager may still have the cluster's keys: {error}\nThen run `flotilla rotate-keys`."
                ))
            })?
        }
    };
    report(&rotation, out)
}

fn report(rotation: &KeyRotation, out: &mut dyn Write) -> Result<(), Error> {
    write!(out, "{}", summary(rotation))?;
    if rotation.unconfirmed.is_empty() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "these managers may accept the old key until they reach the leader: {}",
        rotation.unconfirmed.join(", ")
    ))
    .into())
}

fn summary(rotation: &KeyRotation) -> String {
    let section = |title: &str, items: &[String]| match items.is_empty() {
        true => String::new(),
        false => format!("\n{title}:\n  {}\n", items.join("\n  ")),
    };
    format!(
        "Replaced the encryption key, the CA, the sign-in key and the join token. Take a new backup.\n{}{}",
        section(
            "These clients keep working, but trust the old CA. Issue new certificates for them, and revoke the old ones",
            &rotation.clients_to_renew
        ),
        section(
            "After a leak, replace these and then rotate again, because they can lead to the new keys",
            &rotation.not_replaced
        ),
    )
}
