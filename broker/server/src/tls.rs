//! The certificate of the client port: the one in the configured files, otherwise the one that the
//! node uses among nodes, if it has one. The files can change while the node runs, for example if a
//! Secret is mounted in a pod. They are checked when a connection is made, at most once a second.
//! Existing connections keep their certificate.

mod handshakes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use millrace_access::{Access, ClientCertificate};
use millrace_front::Encryption;
use millrace_peers::{CertificateRefused, NodeCertificate, NodeTls};
use parking_lot::Mutex;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tracing::{info, warn};

use self::handshakes::Handshakes;
use crate::config::TlsFiles;
use crate::file_identity::FileIdentity;

/// Interval of checks for changed files. Two calls of `stat` per second cost nothing.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Names of the protocol of a port in TLS handshakes (ALPN).
type Alpn = &'static [&'static str];

/// The certificate of a port.
#[derive(Debug)]
pub(crate) struct Tls {
    certificate: PortCertificate,
    /// Says whether clients can prove their identity by certificates; `None` if none can.
    access: Option<Access>,
    /// Has the authorities of the nodes, whose certificates are no client's.
    nodes: NodeTls,
}

#[derive(Debug)]
enum PortCertificate {
    Files(CertificateFiles),
    Node(SharedCertificate),
}

/// The files, and the certificate that was last read from them.
#[derive(Debug)]
struct CertificateFiles {
    files: TlsFiles,
    protocol: Alpn,
    seen: Mutex<LoadedCertificate>,
}

/// The certificate that the node uses among nodes, too.
#[derive(Debug)]
struct SharedCertificate {
    tls: NodeTls,
    protocol: Alpn,
    /// The last certificate, and the configurations that were made from it.
    seen: Mutex<Option<(Arc<NodeCertificate>, Handshakes)>>,
}

#[derive(Debug)]
struct LoadedCertificate {
    handshakes: Handshakes,
    identity: [FileIdentity; 2],
    looked: Instant,
}

/// The reason why a certificate and its key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// A file does not have the expected PEM content.
    #[error("{path} holds no {what} in PEM")]
    Content {
        /// Path of the file.
        path: PathBuf,
        /// Expected content: a certificate or a private key.
        what: &'static str,
        /// Error of the PEM parser.
        #[source]
        source: pem::Error,
    },
    /// The key does not belong to the certificate, or their type is not supported.
    #[error("the certificate {certificate} and the key {key} cannot be used")]
    Pair {
        /// Path of the certificate.
        certificate: PathBuf,
        /// Path of the private key.
        key: PathBuf,
        /// Error of the TLS library.
        #[source]
        source: rustls::Error,
    },
    /// Other nodes would not accept the certificate of this node.
    #[error("the certificate {certificate} of this node cannot be used")]
    Node {
        /// Path of the certificate.
        certificate: PathBuf,
        /// What is wrong.
        #[source]
        source: CertificateRefused,
    },
}

impl Tls {
    /// The certificate of a port for clients. Reads both files for the first time, if there are
    /// any.
    ///
    /// # Errors
    /// If the files cannot be used.
    pub(crate) fn open(
        files: Option<TlsFiles>,
        node: &NodeTls,
        (protocol, access): (Alpn, &Access),
    ) -> Result<Self, TlsError> {
        let own = Self::of_node(node, protocol);
        let certificate = match files {
            None => own.certificate,
            Some(files) => PortCertificate::Files(CertificateFiles {
                seen: Mutex::new(read(&files, protocol)?),
                files,
                protocol,
            }),
        };
        let access = Some(access.clone());
        Ok(Self {
            certificate,
            access,
            nodes: own.nodes,
        })
    }

    /// The certificate that the node uses among nodes. No client is asked for one.
    pub(crate) fn of_node(node: &NodeTls, protocol: Alpn) -> Self {
        let certificate = PortCertificate::Node(SharedCertificate {
            tls: node.clone(),
            protocol,
            seen: Mutex::default(),
        });
        Self {
            certificate,
            access: None,
            nodes: node.clone(),
        }
    }
}

impl Encryption for Tls {
    fn expires_at(&self) -> Option<SystemTime> {
        match &self.certificate {
            PortCertificate::Files(it) => {
                let chain = certificates(&it.files.certificate).ok()?;
                millrace_peers::expires_at(chain.first()?).ok()
            }
            PortCertificate::Node(it) => Some(it.tls.certificate()?.expires_at()),
        }
    }

    fn client_certificate(&self, shown: &[CertificateDer<'_>]) -> Option<ClientCertificate> {
        let own = self.nodes.certificate();
        let authorities = own.as_ref().map(|own| own.authorities());
        ClientCertificate::new(shown, authorities.unwrap_or_default())
    }

    fn acceptor(&self) -> Option<TlsAcceptor> {
        let handshakes = match &self.certificate {
            PortCertificate::Files(files) => files.handshakes(),
            PortCertificate::Node(shared) => shared.handshakes()?,
        };
        Some(handshakes.acceptor(self.access.as_ref()))
    }
}

impl SharedCertificate {
    fn handshakes(&self) -> Option<Handshakes> {
        let certificate = self.tls.certificate()?;
        let mut seen = self.seen.lock();
        let known = seen
            .as_ref()
            .filter(|(known, _)| Arc::ptr_eq(known, &certificate));
        if let Some((_, handshakes)) = known {
            return Some(handshakes.clone());
        }
        let handshakes = Handshakes::new(certificate.key(), self.protocol).ok()?;
        *seen = Some((certificate, handshakes.clone()));
        Some(handshakes)
    }
}

impl CertificateFiles {
    /// If the files have changed and are valid, uses the new certificate, otherwise the previous
    /// one.
    fn handshakes(&self) -> Handshakes {
        let mut seen = self.seen.lock();
        if seen.looked.elapsed() >= LOOK_EVERY {
            seen.looked = Instant::now();
            let is_same = identities(&self.files).is_ok_and(|now| now == seen.identity);
            if !is_same {
                match read(&self.files, self.protocol) {
                    Ok(fresh) => {
                        info!("the certificate has changed; new connections get the new one");
                        *seen = fresh;
                    }
                    Err(error) => warn!(
                        error = crate::report(&error),
                        "the certificate cannot be used, keeping the one before"
                    ),
                }
            }
        }
        seen.handshakes.clone()
    }
}

/// Identity of a file with a certificate or key.
pub(crate) fn identity(path: &Path) -> Result<FileIdentity, TlsError> {
    FileIdentity::of(path).map_err(|source| TlsError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Reads all certificates of a PEM file.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .and_then(|chain| match chain.is_empty() {
            true => Err(pem::Error::NoItemsFound),
            false => Ok(chain),
        })
        .map_err(content(path, "certificate"))
}

/// Reads the private key of a PEM file.
pub(crate) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(content(path, "private key"))
}

fn content(path: &Path, what: &'static str) -> impl FnOnce(pem::Error) -> TlsError {
    let path = path.to_owned();
    move |source| TlsError::Content { path, what, source }
}

fn identities(files: &TlsFiles) -> Result<[FileIdentity; 2], TlsError> {
    Ok([identity(&files.certificate)?, identity(&files.key)?])
}

fn read(files: &TlsFiles, protocol: Alpn) -> Result<LoadedCertificate, TlsError> {
    // The identity is read first, so that the next check notices a change that happens in between.
    let identity = identities(files)?;
    let TlsFiles { certificate, key } = files;
    let (chain, secret) = (certificates(certificate)?, private_key(key)?);
    let pair = |source| TlsError::Pair {
        certificate: certificate.clone(),
        key: key.clone(),
        source,
    };
    let certified = CertifiedKey::from_der(chain, secret, &aws_lc_rs::default_provider());
    let certified = Arc::new(certified.map_err(pair)?);
    Ok(LoadedCertificate {
        handshakes: Handshakes::new(&certified, protocol).map_err(pair)?,
        identity,
        looked: Instant::now(),
    })
}
