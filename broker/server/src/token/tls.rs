//! Both sides of TLS with the certificate of the control token. They follow the token's file.

use std::sync::Arc;

use millrace_crds::TokenCertificate;
use millrace_front::Encryption;
use millrace_peers::TokenTls;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{Guard, TokenFile};

#[derive(Debug)]
pub(super) struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Configs {
    /// `None` if the token is too short for a certificate.
    pub(super) fn of(token: &[u8]) -> Option<Self> {
        let configs = Self::new(TokenCertificate::of(token)?);
        Some(configs.expect("the provider supports TLS 1.3 and Ed25519"))
    }

    fn new(derived: TokenCertificate) -> Result<Self, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certificate = derived.certificate.der().clone();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], PrivateKeyDer::Pkcs8(derived.key.into()))?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }
}

impl TokenTls for TokenFile {
    fn connector(&self) -> Option<(TlsConnector, ServerName<'static>)> {
        let config = Arc::clone(&self.current().tls.as_ref()?.client);
        let name = ServerName::try_from(TokenCertificate::NAME).expect("it is a DNS name");
        Some((config.into(), name))
    }
}

impl Encryption for Guard {
    fn acceptor(&self) -> Option<TlsAcceptor> {
        let current = self.token.as_ref()?.current();
        Some(Arc::clone(&current.tls.as_ref()?.server).into())
    }
}
