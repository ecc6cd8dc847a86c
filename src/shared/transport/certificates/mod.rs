//! TLS certificates, issued by the cluster CA or supplied by the operator.
//!
//! | module | purpose |
//! | --- | --- |
//! | `authority` | issues client and server certificates |
//! | `machine` | discovers the local host names |
//! | `names` | subject alternative names and the advertised address |
//! | `server` | the API's TLS configuration |
//! | `browsers` | the dashboard's TLS configuration |
//! | `signatures` | signature checks shared by custom verifiers |
//! | `request` | certificate signing requests |
//! | `subject` | parses a certificate's serial number and name |
//! | `files` | loads and reloads PEM files |
//! | `content` | encrypts TLS files for other managers |
//!
//! **Invariant**: private keys are never displayed or logged.

mod authority;
mod browsers;
mod content;
mod files;
mod machine;
mod names;
mod request;
mod server;
mod signatures;
mod subject;

pub use authority::{Authorities, Authority, Error as AuthorityError, NewAuthority, Records};
pub use browsers::BrowserServer;
pub use content::TlsContent;
pub use files::{BadFile, TlsFiles};
pub(crate) use files::{Reloading, bad_key, certificates, private_key, roots};
pub(crate) use machine::address_towards;
pub use machine::outward_address;
pub use names::is_name;
pub use names::{HostNames, advertised};
pub use request::Request;
pub use server::{Error as ServerError, Server, check_files};
pub use subject::Subject;
