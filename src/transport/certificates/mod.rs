//! Certificates: the cluster's own authority signs them, and an operator's own files may take their place.
//!
//! | file | what |
//! | --- | --- |
//! | `authority.rs` | signs the certificates of clients and managers |
//! | `machine.rs` | reads what this machine is called |
//! | `names.rs` | the names for which a manager needs a certificate, and the address that clients are told |
//! | `server.rs` | the TLS settings with which a manager meets its clients |
//! | `browsers.rs` | those with which it meets browsers, or their proxy |
//! | `signatures.rs` | the part of a verifier that is the same for clients and servers |
//! | `request.rs` | a client's key and its request for a certificate |
//! | `subject.rs` | reads serial number and name from a certificate |
//! | `files.rs` | PEM files, read again when they change |
//! | `content.rs` | their content, encrypted for machines without the files |
//!
//! **Invariant**: no private key is ever shown or logged.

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

pub use authority::{Authority, Error as AuthorityError, NewAuthority};
pub use browsers::BrowserServer;
pub use content::TlsContent;
pub use files::{BadFile, TlsFiles};
pub(crate) use files::{FromFiles, bad_key, certificates, private_key, roots};
pub use machine::outward_address;
pub use names::is_name;
pub use names::{HostNames, advertised};
pub use request::Request;
pub use server::{Admits, Error as ServerError, Server, check_files};
pub use subject::Subject;
