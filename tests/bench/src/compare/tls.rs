//! The self-signed certificate of a system whose clients use TLS.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const HOST: &str = "127.0.0.1";

/// A certificate for the loopback address, and its key. Dropping it deletes both files.
pub(super) struct Certificate(TempDir);

impl Certificate {
    pub(super) fn new() -> Result<Self> {
        // All clients get the same implementation of the ciphers. A second call changes nothing.
        drop(aws_lc_rs::default_provider().install_default());
        let made = rcgen::generate_simple_self_signed(vec![HOST.to_owned()])?;
        let this = Self(TempDir::with_prefix("millrace-tls-")?);
        fs::write(this.file(), made.cert.pem())?;
        fs::write(this.key(), made.signing_key.serialize_pem())?;
        Ok(this)
    }

    pub(super) fn dir(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn file(&self) -> PathBuf {
        self.dir().join("tls.crt")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.dir().join("tls.key")
    }
}

/// Begins TLS with a server that has the certificate in this file.
pub(super) async fn connect(socket: TcpStream, file: &Path) -> Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(file)?)?;
    let provider = tokio_rustls::rustls::crypto::aws_lc_rs::default_provider();
    let config = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let connector = TlsConnector::from(std::sync::Arc::new(config.with_no_client_auth()));
    let name = ServerName::try_from(HOST)?;
    Ok(connector.connect(name, socket).await?)
}
