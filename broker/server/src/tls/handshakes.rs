//! The two ways in which a port does TLS handshakes with clients: with and without asking for their
//! certificates. It asks only while the access file lists authorities for them.

use std::sync::Arc;

use millrace_access::Access;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};

/// The configurations for one certificate of the port.
#[derive(Clone, Debug)]
pub(super) struct Handshakes {
    asking: Arc<ServerConfig>,
    silent: Arc<ServerConfig>,
}

impl Handshakes {
    /// Uses this certificate. `protocol` has the names of the port's protocol.
    ///
    /// # Errors
    /// Never, because the provider supports all default versions.
    pub(super) fn new(key: &Arc<CertifiedKey>, protocol: &[&str]) -> Result<Self, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let config =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let certificate = Arc::new(SingleCertAndKey::from(Arc::clone(key)));
        let mut silent = config
            .clone()
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&certificate) as Arc<_>);
        silent.alpn_protocols = protocol.iter().map(|name| name.as_bytes().into()).collect();
        let mut asking = config
            .with_client_cert_verifier(Arc::new(AnyCertificate(algorithms)))
            .with_cert_resolver(certificate);
        asking.alpn_protocols.clone_from(&silent.alpn_protocols);
        // A client that resumes a session would keep the certificate of the first one for ever.
        asking.send_tls13_tickets = 0;
        asking.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self {
            asking: Arc::new(asking),
            silent: Arc::new(silent),
        })
    }

    /// The configuration for a new connection. Without `access`, no client is asked.
    pub(super) fn acceptor(&self, access: Option<&Access>) -> TlsAcceptor {
        let config = match access.is_some_and(Access::accepts_certificates) {
            true => &self.asking,
            false => &self.silent,
        };
        TlsAcceptor::from(Arc::clone(config))
    }
}

/// Accepts every certificate whose private key the client has. The calls of the client find out
/// what it proves, so that a refusal can tell the reason, and a token still counts.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyCertificate {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Clients show whatever certificate they have.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
