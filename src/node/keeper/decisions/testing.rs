//! Configurations for tests: the volume `data` is on node `a`, and its standby is node `b`.

use std::time::Duration;

use flotilla_protocol::keeper::{Configuration, Consistency, Primary, Standby};

pub(crate) const PAIRING: u64 = 5;
pub(crate) const EPOCH: u64 = 7;

pub(crate) const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Returns the configuration of node `a`. It copies the volume every ten seconds.
pub(crate) fn primary() -> Configuration {
    let primary = Primary {
        standby: "b".to_owned(),
        pairing: PAIRING,
        epoch: Some(EPOCH),
        identity: None,
        has_just_arrived: false,
        group: "data".to_owned(),
        interval: at(10),
        consistency: Consistency::Stop,
        check_interval: at(100),
    };
    Configuration {
        primaries: [("data".to_owned(), primary)].into(),
        ..Configuration::default()
    }
}

/// Returns the configuration of node `a` after a promotion.
pub(crate) fn superseded() -> Configuration {
    Configuration {
        superseded: ["data".to_owned()].into(),
        ..Configuration::default()
    }
}

/// Returns the configuration of node `b`.
pub(crate) fn standby(seal: Option<u64>) -> Configuration {
    let standby = Standby {
        primary: "a".to_owned(),
        pairing: PAIRING,
        epoch: EPOCH,
        seal,
        check_interval: at(100),
    };
    Configuration {
        standbys: [("data".to_owned(), standby)].into(),
        ..Configuration::default()
    }
}
