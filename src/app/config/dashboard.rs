//! The settings of the dashboard for a team.

use std::net::SocketAddr;
use std::path::PathBuf;

use super::Error;
use super::settings::Sources;

/// The listener for browsers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dashboard {
    /// Its address.
    pub address: SocketAddr,
    /// The folder with its certificate; `None` has the cluster's authority sign one.
    pub tls: Option<PathBuf>,
    /// The file with the certificate of the proxy that signs people in; `None` if links do.
    pub proxy: Option<PathBuf>,
}

pub(super) fn given(sources: &Sources) -> Result<Option<Dashboard>, Error> {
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

fn address(text: &str) -> Result<SocketAddr, String> {
    text.parse()
        .map_err(|_| format!("{text} must be an IP address and a port, as in 0.0.0.0:8443"))
}
