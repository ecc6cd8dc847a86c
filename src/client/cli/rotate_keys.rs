//! `flotilla rotate-keys`: replaces the cluster's keys.

use std::io::{self, Write};

use clap::Args;
use flotilla_model::admin_api::{KeyRotation, KeyRotationRequest, ROTATE_KEYS};

use crate::address::Target;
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
  Lock out a manager whose disk was lost:
    flotilla manager rm 10.0.0.3:2376
    flotilla rotate-keys";

impl RotateKeys {
    /// Runs the command and prints to `out`.
    pub fn run(self, out: &mut dyn Write) -> Result<(), Error> {
        let request = KeyRotationRequest {
            revoke_certificates: self.revoke_certificates,
        };
        with_client(&self.target, async |client| {
            let rotation: KeyRotation = client
                .with_long_timeout()
                .post(ROTATE_KEYS, &request)
                .await?;
            write!(out, "{}", summary(&rotation))?;
            if rotation.unconfirmed.is_empty() {
                return Ok(());
            }
            Err(io::Error::other(format!(
                "these managers may accept the old key until they reach the leader: {}",
                rotation.unconfirmed.join(", ")
            ))
            .into())
        })
    }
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
