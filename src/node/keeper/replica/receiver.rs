//! Receives a generation on the standby.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use super::scrub;
use super::store::{Offer, Store, Transaction};
use crate::error::{Error, Result};
use crate::link::Link;
use crate::tree::frame;

/// After an error, input is discarded for this long. Closing at once would reset the connection, and could lose the
/// response.
const LINGER: Duration = Duration::from_millis(200);

/// Handles the rest of a request. `is_expected` returns true if the sender may update a volume under a pairing.
pub(crate) fn receive(
    store: &Store,
    link: &mut Link,
    offers: &[Offer],
    is_expected: impl Fn(&str, u64) -> bool,
) -> Result<()> {
    let check = || match offers
        .iter()
        .find(|it| !is_expected(&it.volume, it.pairing))
    {
        Some(offer) => Err(Error::UnexpectedVolume(offer.volume.clone())),
        None => Ok(()),
    };
    if offers.is_empty() {
        return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
    }
    let result = check().and_then(|()| {
        let mut transaction = store.begin(offers, link.socket.try_clone().ok())?;
        // The copy may have been promoted during the wait for the previous transaction.
        check()?;
        let age = transfer(&mut transaction, link)?;
        // A seal that has been confirmed during the transfer must find the copy as it was reported.
        transaction.announce_commit();
        check()?;
        transaction.commit(age)?;
        Ok(transaction)
    });
    match result {
        Ok(transaction) => {
            link.respond(&())?;
            transaction.apply()
        }
        Err(error) => {
            if check().is_ok() {
                // There may be no copy yet.
                offers
                    .iter()
                    .for_each(|it| drop(scrub::check_manifest(store, &it.volume)));
            }
            link.refuse(&error)?;
            link.set_timeout(LINGER)?;
            let _ = io::copy(&mut link.take(16 << 20), &mut io::sink());
            Err(error)
        }
    }
}

/// Receives the changes, and returns their age.
fn transfer(transaction: &mut Transaction<'_>, link: &mut Link) -> Result<Duration> {
    let digests = transaction.digests();
    link.respond(&digests)?;
    for number in 0..digests.len() {
        let wants_manifest: bool = frame::read(link)?;
        if wants_manifest {
            let mut manifest = File::open(transaction.manifest(number))?;
            link.respond(&manifest.metadata()?.len())?;
            io::copy(&mut manifest, link)?;
            io::Write::flush(link)?;
        }
        transaction.receive(number, link)?;
    }
    Ok(frame::read(link)?)
}
