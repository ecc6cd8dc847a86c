//! A dashboard user.

use api_compat::protocol::error::ApiError;
use flotilla_dashboard::Role;

use crate::server::internal_client::InternalClient;

/// A visitor of the dashboard.
#[derive(Debug, Clone, derive_more::Deref)]
pub(super) struct Visitor {
    /// Sends requests on their behalf.
    #[deref]
    pub(super) client: InternalClient,
    pub(super) role: Role,
}

impl Visitor {
    /// Fails unless the visitor has at least this role.
    pub(super) fn needs(&self, role: Role) -> Result<(), ApiError> {
        let refusal = || {
            format!(
                "this needs the role \"{}\", and you have \"{}\": ask for another link",
                role.name(),
                self.role.name()
            )
        };
        if self.role >= role {
            return Ok(());
        }
        let error = ApiError::forbidden(refusal());
        crate::audit::record_refusal(&self.proxy, &self.peer.caller, "dashboard.open", &error);
        Err(error)
    }
}
