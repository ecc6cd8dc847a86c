//! Parses the subject of a certificate.

use flotilla_model::Serial;
use x509_parser::parse_x509_certificate;

/// The owner of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The serial number, if it has the format that the cluster CA issues.
    pub serial: Option<Serial>,
    /// The common name; empty if there is none.
    pub name: String,
}

impl Subject {
    /// Reads the owner of a certificate in DER form. Returns `None` if it cannot be parsed.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(certificate).ok()?;
        let name = certificate.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok()).unwrap_or_default();
        Some(Self {
            serial: certificate
                .raw_serial()
                .try_into()
                .ok()
                .map(Serial::from_bytes),
            name: name.to_owned(),
        })
    }
}
