//! Loads certificates and keys from PEM files.
//!
//! **Invariant**: a changed file is reloaded before its next use.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::content::TlsContent;

/// A TLS file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct BadFile {
    path: PathBuf,
    why: String,
}

impl BadFile {
    /// Creates an error for `path`.
    pub fn new(path: &Path, why: impl fmt::Display) -> Self {
        Self {
            path: path.to_owned(),
            why: why.to_string(),
        }
    }
}

/// The three files of one side of a TLS connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CAs trusted for the peer's certificate.
    pub ca: PathBuf,
    /// The local certificate.
    pub certificate: PathBuf,
    /// The local private key.
    pub key: PathBuf,
}

impl TlsFiles {
    /// Returns the paths in `dir`, using Docker's file names.
    pub fn within(dir: &Path) -> Self {
        Self {
            ca: dir.join("ca.pem"),
            certificate: dir.join("cert.pem"),
            key: dir.join("key.pem"),
        }
    }

    /// Reads the files without validating them.
    pub fn read(&self) -> Result<TlsContent, BadFile> {
        Ok(TlsContent {
            ca: read(&self.ca)?,
            cert: read(&self.certificate)?,
            key: read(&self.key)?,
        })
    }

    fn stamp(&self) -> Stamp {
        [&self.ca, &self.certificate, &self.key].map(|path| {
            let metadata = std::fs::metadata(path).ok()?;
            #[cfg(unix)]
            let inode = std::os::unix::fs::MetadataExt::ino(&metadata);
            #[cfg(windows)]
            let inode = 0;
            Some((metadata.modified().ok()?, metadata.len(), inode))
        })
    }
}

pub(super) fn read(path: &Path) -> Result<String, BadFile> {
    let bytes = std::fs::read(path).map_err(|error| BadFile::new(path, error))?;
    // Text between PEM blocks is ignored, so it need not be UTF-8.
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The files' modification times, lengths and inode numbers. A rewritten file changes at least one of them.
type Stamp = [Option<(SystemTime, u64, u64)>; 3];

/// A value loaded from files, and reloaded when they change.
#[derive(derive_more::Debug)]
#[debug("FromFiles({files:?})")]
pub struct Reloading<T> {
    files: TlsFiles,
    load: fn(&TlsFiles) -> Result<T, BadFile>,
    last: Mutex<Option<(Stamp, Arc<T>)>>,
}

impl<T> Reloading<T> {
    /// Creates a value that is loaded on first use.
    pub fn new(files: TlsFiles, load: fn(&TlsFiles) -> Result<T, BadFile>) -> Self {
        Self {
            files,
            load,
            last: Mutex::default(),
        }
    }

    /// Returns the value, reloading it if the files have changed.
    pub fn current(&self) -> Result<Arc<T>, BadFile> {
        // The stamp is taken before the files are read. A file that changes in between is read again next time.
        let stamp = self.files.stamp();
        let mut last = self.last.lock();
        if let Some((of, value)) = &*last
            && *of == stamp
        {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new((self.load)(&self.files)?);
        *last = Some((stamp, Arc::clone(&value)));
        Ok(value)
    }

    /// Like [`Self::current`], but falls back to the last valid value.
    pub fn current_or_last(&self) -> Result<Arc<T>, BadFile> {
        self.current().or_else(|error| match self.last() {
            Some(last) => {
                tracing::warn!(%error, "changed TLS files cannot be used: keeping the previous ones");
                Ok(last)
            }
            None => Err(error),
        })
    }

    /// Returns the last valid value without checking the files.
    pub fn last(&self) -> Option<Arc<T>> {
        let last = self.last.lock();
        last.as_ref().map(|(_, value)| Arc::clone(value))
    }
}

/// Parses CA certificates. `path` is for error messages.
pub(crate) fn roots(path: &Path, pem: &str) -> Result<RootCertStore, BadFile> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, pem)? {
        roots.add(certificate).map_err(|error| {
            let why = format_args!("it has a certificate that cannot be read: {error}");
            BadFile::new(path, why)
        })?;
    }
    Ok(roots)
}

/// Parses one or more certificates. `path` is for error messages.
pub(crate) fn certificates(
    path: &Path,
    pem: &str,
) -> Result<Vec<CertificateDer<'static>>, BadFile> {
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if certificates.is_empty() => {
            Err(BadFile::new(path, "it has no certificate in PEM form"))
        }
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(BadFile::new(
            path,
            format_args!("it is not in PEM form: {error}"),
        )),
    }
}

/// Parses a private key. `path` is for error messages.
pub(crate) fn private_key(path: &Path, pem: &str) -> Result<PrivateKeyDer<'static>, BadFile> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
        let why = "it has no private key in PEM form (one with a pass phrase cannot be used)";
        BadFile::new(path, why)
    })
}

/// Explains why a private key does not fit its certificate.
pub(crate) fn bad_key(files: &TlsFiles, error: &rustls::Error) -> BadFile {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            let certificate = files.certificate.file_name().unwrap_or_default();
            let certificate = certificate.to_string_lossy();
            BadFile::new(
                &files.key,
                format_args!("it is not the key of {certificate}"),
            )
        }
        error => BadFile::new(&files.key, format_args!("it cannot be used: {error}")),
    }
}
