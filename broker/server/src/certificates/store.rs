//! Makes the node's private keys, and keeps them on the disk with the certificate and the trusted
//! authorities. A private key never leaves the node.
//!
//! Everything is in one file, which only the owner of the process can read, and which is replaced
//! as a whole. If the file cannot be used, the node reports that, starts without a certificate, and
//! gets a new one.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use millrace_peers::{CertificateRefused, NodeCertificate, NodeName, NodeTls};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tracing::{info, warn};

use crate::private_file;

/// Name of the file in the data directory.
const FILE: &str = "certificate.json";
/// Version of the file's format.
const VERSION: u32 = 1;

/// The keys and the certificate of the node.
pub(crate) struct CertificateStore {
    path: PathBuf,
    tls: NodeTls,
    /// Whether the configuration of the node requires encryption, whatever the operator says.
    is_always_required: bool,
    kept: Mutex<KeptCertificate>,
}

/// The content of the file. All values are DER in Base64.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct KeptCertificate {
    version: u32,
    /// The key for the next certificate; PKCS #8, like `key`.
    next_key: Option<String>,
    key: Option<String>,
    /// The certificate for `key`, and those between it and the authority.
    chain: Vec<String>,
    authorities: Vec<String>,
    /// Whether the node refuses other nodes that do not use TLS.
    #[serde(default)]
    requires_encryption: bool,
}

/// Why a certificate is not used or not kept.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Refused(#[from] CertificateRefused),
    #[error("the certificate does not name {own}")]
    Name { own: NodeName },
    #[error("the certificate is for no signing request of this node, or for one that is too old")]
    Key,
    #[error("no private key can be made: {0}")]
    NoKey(rcgen::Error),
    #[error("cannot write {path}")]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl CertificateStore {
    /// Reads the file, if there is one, and uses the certificate in it.
    pub(crate) fn open(data_dir: &Path, tls: &NodeTls) -> Self {
        let path = data_dir.join(FILE);
        let kept = read(&path).and_then(|kept| {
            let used = kept.certificate().map_err(|error| error.to_string())?;
            if let Some(certificate) = used {
                tls.install(certificate);
            }
            Ok(kept)
        });
        let kept = kept.unwrap_or_else(|error| {
            warn!(
                ?path,
                error, "the node's certificate cannot be used; it needs a new one"
            );
            KeptCertificate::default()
        });
        let is_always_required = tls.is_required();
        tls.require(is_always_required || kept.requires_encryption);
        Self {
            path,
            tls: tls.clone(),
            is_always_required,
            kept: Mutex::new(kept),
        }
    }

    /// Whether the operator has told the node to refuse other nodes that do not use TLS.
    pub(crate) fn requires_encryption(&self) -> bool {
        self.lock().requires_encryption
    }

    /// Sets whether the node refuses other nodes that do not use TLS, also after its next start.
    ///
    /// # Errors
    /// If that cannot be written.
    pub(crate) fn require_encryption(&self, is_required: bool) -> Result<(), StoreError> {
        let mut kept = self.lock();
        if kept.requires_encryption != is_required {
            let next = KeptCertificate {
                requires_encryption: is_required,
                ..kept.clone()
            };
            self.write(&mut kept, next)?;
            info!(is_required, "encryption between nodes");
        }
        self.tls.require(self.is_always_required || is_required);
        Ok(())
    }

    /// A signing request (PKCS #10, DER) for the next key, which is made if there is none.
    ///
    /// # Errors
    /// If the key cannot be made or written.
    pub(crate) fn request(&self) -> Result<Vec<u8>, StoreError> {
        let mut kept = self.lock();
        let known = kept.next_key.as_deref().and_then(|key| {
            let key = PrivatePkcs8KeyDer::from(decode(key)?);
            KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256).ok()
        });
        let key = match known {
            Some(key) => key,
            None => {
                let made = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
                let made = made.map_err(StoreError::NoKey)?;
                let next_key = Some(STANDARD.encode(made.serialized_der()));
                let next = KeptCertificate {
                    next_key,
                    ..kept.clone()
                };
                self.write(&mut kept, next)?;
                made
            }
        };
        let mut params = CertificateParams::default();
        // The authority chooses all names.
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key).map_err(StoreError::NoKey)?;
        Ok(request.der().to_vec())
    }

    /// Keeps a certificate and uses it from now on. Without a chain, only the authorities change.
    ///
    /// # Errors
    /// If the certificate does not fit the keys, the authorities or this node, or the disk fails.
    pub(crate) fn install(
        &self,
        chain: Vec<CertificateDer<'static>>,
        authorities: Vec<CertificateDer<'static>>,
        own: &NodeName,
    ) -> Result<(), StoreError> {
        let mut kept = self.lock();
        let mut next = kept.clone();
        next.authorities = encode(&authorities);
        if !chain.is_empty() {
            next.chain = encode(&chain);
            next.key = next.next_key.take();
        }
        let mut certificate = next.certificate();
        // The operator repeats a call whose answer it has missed. The key is in use then.
        if !chain.is_empty() && matches!(certificate, Ok(None) | Err(CertificateRefused::Key(_))) {
            next.next_key.clone_from(&kept.next_key);
            next.key.clone_from(&kept.key);
            certificate = next.certificate();
        }
        let certificate = match certificate {
            Ok(None) if chain.is_empty() => None,
            Ok(None) | Err(CertificateRefused::Key(_)) => return Err(StoreError::Key),
            certificate => certificate?,
        };
        if let Some(certificate) = &certificate
            && certificate.name() != Some(own)
        {
            return Err(StoreError::Name { own: own.clone() });
        }
        if next == *kept {
            return Ok(());
        }
        self.write(&mut kept, next)?;
        if let Some(certificate) = certificate {
            let expires_at = certificate.expires_at();
            info!(?expires_at, "new connections use a new certificate");
            self.tls.install(certificate);
        }
        Ok(())
    }

    fn write(
        &self,
        kept: &mut KeptCertificate,
        mut next: KeptCertificate,
    ) -> Result<(), StoreError> {
        next.version = VERSION;
        let written = serde_json::to_vec_pretty(&next).map_err(io::Error::from);
        let written = written.and_then(|text| private_file::replace(&self.path, &text));
        written.map_err(|source| StoreError::Write {
            path: self.path.clone(),
            source,
        })?;
        *kept = next;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, KeptCertificate> {
        self.kept.lock()
    }
}

impl KeptCertificate {
    /// The certificate with its key; `None` if there is none yet.
    fn certificate(&self) -> Result<Option<NodeCertificate>, CertificateRefused> {
        let Some(key) = self.key.as_deref().and_then(decode) else {
            return Ok(None);
        };
        let read = |texts: &[String]| -> Vec<CertificateDer<'static>> {
            let ders = texts.iter().filter_map(|text| decode(text));
            ders.map(CertificateDer::from).collect()
        };
        let key = PrivatePkcs8KeyDer::from(key).into();
        NodeCertificate::new(read(&self.chain), key, read(&self.authorities)).map(Some)
    }
}

impl fmt::Debug for CertificateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateStore")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

fn encode(certificates: &[CertificateDer<'_>]) -> Vec<String> {
    let texts = certificates.iter().map(|der| STANDARD.encode(der));
    texts.collect()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

fn read(path: &Path) -> Result<KeptCertificate, String> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(KeptCertificate::default());
        }
        Err(error) => return Err(error.to_string()),
    };
    let kept: KeptCertificate = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
    if kept.version != VERSION {
        return Err(format!("its format {} is not known", kept.version));
    }
    Ok(kept)
}
