//! TLS to an engine that runs with `--tlsverify`. A directory laid out like `DOCKER_CERT_PATH` holds the engine's CA
//! and the manager's client certificate.
//!
//! Renewed files take effect with the next connection. A manager without the directory uses the files that a peer has
//! shared.
//!
//! **Invariant**: an engine's certificate must be signed by the CA in `ca.pem` and match the dialled name.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificates::{
    BadFile, Reloading, TlsContent, TlsFiles, bad_key, certificates, private_key, roots,
};
use crate::plain::{TcpDial, connect};
use crate::{Connection, Dial, DialFuture, HostProbeFuture, advice, with_timeout};

/// Checks that a directory has valid files for TLS to an engine.
pub fn check_files(dir: &Path) -> Result<(), BadFile> {
    read_config(&TlsFiles::within(dir)).map(drop)
}

/// Connects over TLS.
#[derive(derive_more::Debug)]
#[debug("TlsDial({}:{})", tcp.host, tcp.port)]
pub(super) struct TlsDial<S> {
    tcp: TcpDial,
    dir: PathBuf,
    files: Reloading<ClientConfig>,
    /// Finds shared files.
    shared: S,
}

impl<S: Fn() -> Option<TlsContent>> TlsDial<S> {
    pub(super) fn new(host: String, port: u16, dir: PathBuf, shared: S) -> Self {
        // Sessions are resumed as long as the files do not change.
        let files = Reloading::new(TlsFiles::within(&dir), read_config);
        Self {
            tcp: TcpDial::new(host, port),
            dir,
            files,
            shared,
        }
    }

    fn config(&self) -> Result<Arc<ClientConfig>, BadFile> {
        self.files.current().or_else(|missing| {
            let shared = (self.shared)().ok_or(missing)?;
            config(&TlsFiles::within(&self.dir), &shared).map(Arc::new)
        })
    }
}

impl<S: Fn() -> Option<TlsContent> + Send + Sync + 'static> Dial for TlsDial<S> {
    fn probe_host(&self) -> HostProbeFuture {
        self.tcp.probe_host()
    }

    fn dial(&self) -> DialFuture {
        let tcp = self.tcp.clone();
        let dir = self.dir.clone();
        let host = tcp.host.clone();
        let port = tcp.port;
        let config = self.config();
        Box::pin(async move {
            let connecting = async {
                let config = config.map_err(io::Error::other)?;
                let name = ServerName::try_from(host.clone()).map_err(|_| {
                    io::Error::other(format!(
                        "invalid TLS server name `{host}`: give a host name or an IP address"
                    ))
                })?;
                let stream = connect(&tcp).await?;
                let context = ErrorContext {
                    host: host.clone(),
                    dir,
                };
                let stream = TlsConnector::from(config)
                    .connect(name, stream)
                    .await
                    .map_err(|error| context.of_handshake(error))?;
                Ok(Box::new(TlsConnection { stream, context }) as Connection)
            };
            with_timeout(&advice::address(&host, port), connecting).await
        })
    }
}

fn read_config(files: &TlsFiles) -> Result<ClientConfig, BadFile> {
    config(files, &files.read()?)
}

/// Builds the client configuration from `content`. `files` is for error messages.
fn config(files: &TlsFiles, content: &TlsContent) -> Result<ClientConfig, BadFile> {
    let roots = roots(&files.ca, &content.ca)?;
    let certificates = certificates(&files.certificate, &content.cert)?;
    let key = private_key(&files.key, &content.key)?;
    let provider = crypto_provider();
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| BadFile::new(&files.ca, error))?
        .with_root_certificates(roots)
        .with_client_auth_cert(certificates, key)
        .map_err(|error| bad_key(files, &error))
}

/// The host and directory for a connection's error messages.
struct ErrorContext {
    host: String,
    dir: PathBuf,
}

impl ErrorContext {
    fn of_handshake(&self, error: io::Error) -> io::Error {
        let explained = self.of(error);
        match explained.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                io::Error::new(explained.kind(), advice::of_broken_handshake(&explained))
            }
            _ => explained,
        }
    }

    /// Explains a TLS error. Other errors stay as they are.
    fn of(&self, error: io::Error) -> io::Error {
        let tls = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match tls {
            Some(tls) => advice::of_tls(error.kind(), tls, &self.host, &self.dir),
            None => error,
        }
    }
}

/// A connection by TLS. With TLS 1.3 an engine rejects a client certificate only after the handshake, so errors are
/// explained here as well.
struct TlsConnection {
    stream: TlsStream<TcpStream>,
    context: ErrorContext,
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        Poll::Ready(match read {
            // A killed engine sends no TLS close. Over plain TCP that would be an ordinary end as well.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            Err(error) => Err(self.context.of(error)),
            Ok(()) => Ok(()),
        })
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        Poll::Ready(written.map_err(|error| self.context.of(error)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = std::task::ready!(Pin::new(&mut self.stream).poll_flush(cx));
        Poll::Ready(flushed.map_err(|error| self.context.of(error)))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        Poll::Ready(written.map_err(|error| self.context.of(error)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Returns the cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, but aws-lc-rs is much larger and harder to cross-compile"
)]
pub fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CA: &str = "ca.pem";
    const CERTIFICATE: &str = "cert.pem";
    const KEY: &str = "key.pem";

    /// A directory with a CA and a certificate of its own.
    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        let generated =
            rcgen::generate_simple_self_signed(vec!["x".to_owned()]).expect("a certificate");
        let pem = generated.cert.pem();
        for (name, content) in [
            (CA, &pem),
            (CERTIFICATE, &pem),
            (KEY, &generated.signing_key.serialize_pem()),
        ] {
            std::fs::write(directory.path().join(name), content).expect("written");
        }
        directory
    }

    #[test]
    fn errors_name_the_invalid_file() {
        let whole = directory();
        check_files(whole.path()).expect("usable");
        let other = directory();
        let key = std::fs::read_to_string(other.path().join(KEY)).expect("read");
        let locked = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        let broken = "-----BEGIN CERTIFICATE-----\n%\n-----END CERTIFICATE-----\n";
        let hollow = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (name, content, why) in [
            (CA, Some(""), "it has no certificate"),
            (CA, Some(broken), "it is not in PEM form"),
            (CA, Some(hollow), "it has a certificate that cannot be read"),
            (CA, None, "No such file"),
            (CERTIFICATE, Some("text"), "it has no certificate"),
            (CERTIFICATE, None, "No such file"),
            (KEY, Some(""), "it has no private key"),
            (KEY, Some(&locked), "one with a pass phrase cannot be used"),
            (KEY, Some(&key), "it is not the key of cert.pem"),
            (KEY, None, "No such file"),
        ] {
            let directory = directory();
            let path = directory.path().join(name);
            match content {
                Some(content) => std::fs::write(&path, content).expect("written"),
                None => std::fs::remove_file(&path).expect("removed"),
            }
            let error = check_files(directory.path()).expect_err(why).to_string();
            assert!(error.starts_with(&*path.to_string_lossy()), "{error}");
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn renewed_files_are_reloaded() {
        let before = directory();
        let after = directory();
        let files = Reloading::new(TlsFiles::within(before.path()), read_config);
        let first = files.current().expect("usable");
        assert!(Arc::ptr_eq(&first, &files.current().expect("usable")));
        for name in [CA, CERTIFICATE, KEY] {
            std::fs::rename(after.path().join(name), before.path().join(name)).expect("renewed");
        }
        assert!(!Arc::ptr_eq(&first, &files.current().expect("usable")));
        std::fs::remove_file(before.path().join(KEY)).expect("removed");
        files.current().expect_err("a file is gone");
    }
}
