//! Settings of the shared dashboard.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::settings::Sources;
use super::{Error, Problem};

/// The dashboard's TLS listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dashboard {
    /// The listen address.
    pub address: SocketAddr,
    /// The certificate directory; `None` uses a certificate from the cluster CA.
    pub tls: Option<PathBuf>,
    /// The client certificate of the authenticating proxy; `None` uses sign-in links.
    pub proxy: Option<PathBuf>,
}

pub(super) fn resolve(sources: &Sources) -> Result<Option<Dashboard>, Error> {
    let address = sources.one("dashboard", |from| &from.dashboard, address)?;
    let tls = sources.path("dashboard-tls", |from| &from.dashboard_tls)?;
    let proxy = sources.path("dashboard-proxy", |from| &from.dashboard_proxy)?;
    if address.is_none() && (tls.is_some() || proxy.is_some()) {
        return Err(Error::Missing(
            "--dashboard-tls and --dashboard-proxy need an address: add --dashboard 0.0.0.0:8443",
        ));
    }
    Ok(address.map(|address| Dashboard {
        address,
        tls,
        proxy,
    }))
}

fn address(text: &str) -> Result<SocketAddr, Problem> {
    text.parse()
        .map_err(|_| Problem::DashboardAddress(text.to_owned()))
}
