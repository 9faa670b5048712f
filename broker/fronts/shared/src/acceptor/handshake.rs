//! Finds out by its first byte whether a client uses TLS, and does the handshake if so.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use millrace_cluster::ClientCertificate;
use millrace_crds::TokenCertificate;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, rustls};
use tokio_util::either::Either;

use super::greeting::GreetingTimer;
use super::places::ConnectionPlace;
use super::proxy;
use crate::connection::Socket;
use crate::link::is_client_gone;

/// First byte of a TLS handshake (RFC 8446 §5.1). HTTP and AMQP start with a letter, MQTT with 16,
/// and Kafka with the highest byte of a length below 352 MiB.
const HANDSHAKE: u8 = 22;
/// An empty SETTINGS frame, with which an HTTP/2 server without TLS begins.
const PLAIN_HTTP2: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

/// The certificate of a listener, and the rules for those of the other side.
pub trait Encryption: fmt::Debug + Send + Sync {
    /// The configuration for a new connection; `None` if there is no certificate yet.
    fn acceptor(&self) -> Option<TlsAcceptor>;

    /// The credential in the certificates that a client has shown.
    fn client_certificate(&self, _shown: &[CertificateDer<'_>]) -> Option<ClientCertificate> {
        None
    }

    /// The end of the certificate that new connections get, if it is known.
    fn expires_at(&self) -> Option<std::time::SystemTime> {
        None
    }

    /// The text of a warning, if a failed handshake needs one.
    fn warning(&self, _error: &io::Error) -> Option<String> {
        None
    }
}

/// The certificates that a new connection can get.
pub(super) struct Certificates {
    pub(super) usual: Option<TlsAcceptor>,
    /// For callers that ask for [`TokenCertificate::NAME`].
    pub(super) of_token: Option<TlsAcceptor>,
}

impl Certificates {
    pub(super) const fn exist(&self) -> bool {
        self.usual.is_some() || self.of_token.is_some()
    }

    async fn accept(self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        if let (Some(usual), None) = (&self.usual, &self.of_token) {
            return usual.accept(socket).await;
        }
        let mut start =
            LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
        let is_named = start.client_hello().server_name() == Some(TokenCertificate::NAME);
        let Some(chosen) = self.of_token.filter(|_| is_named).or(self.usual) else {
            // Other nodes conclude from this answer that the node has no certificate yet.
            start.io.write_all(&PLAIN_HTTP2).await?;
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        start.into_stream(Arc::clone(chosen.config())).await
    }
}

/// A connection that its front has not got yet.
pub(super) struct Arriving<S> {
    pub(super) socket: S,
    pub(super) address: SocketAddr,
    pub(super) place: Arc<ConnectionPlace>,
    pub(super) greeting: GreetingTimer,
}

/// Why a connection ended before its front got it.
#[derive(Debug)]
pub(super) enum Failure {
    /// The client has gone.
    Gone,
    Evicted(SocketAddr, io::Error),
    Late(SocketAddr),
    Proxy(SocketAddr, io::Error),
    Tls(SocketAddr, io::Error),
}

impl Arriving<TcpStream> {
    pub(super) fn plain(self) -> Arriving<Socket> {
        Arriving {
            socket: Either::Left(self.socket),
            address: self.address,
            place: self.place,
            greeting: self.greeting,
        }
    }

    pub(super) async fn shake_hands(
        mut self,
        is_proxied: bool,
        tls: Certificates,
    ) -> Result<Arriving<Socket>, Failure> {
        if is_proxied {
            let reading = proxy::client_address(&mut self.socket, self.address);
            self.address = match self.greeting.wait_for(reading).await {
                Some(Ok(client)) => client,
                Some(Err(error)) if is_client_gone(&error) => return Err(Failure::Gone),
                Some(Err(error)) => return Err(Failure::Proxy(self.address, error)),
                None => return Err(Failure::Late(self.address)),
            };
        }
        if !tls.exist() {
            return Ok(self.plain());
        }
        let mut first = [0];
        let read = self.greeting.wait_for(self.socket.peek(&mut first)).await;
        if !matches!(read.ok_or(Failure::Late(self.address))?, Ok(1)) {
            return Err(Failure::Gone);
        }
        if first != [HANDSHAKE] {
            return Ok(self.plain());
        }
        // Boxed, because its future is large and each wrapper would copy it.
        let accepting = Box::pin(tls.accept(self.socket));
        let stream = self.greeting.wait_for(accepting).await;
        let stream = stream.ok_or(Failure::Late(self.address))?;
        let stream = stream.map_err(|error| Failure::Tls(self.address, error))?;
        Ok(Arriving {
            socket: Either::Right(Box::new(stream)),
            address: self.address,
            place: self.place,
            greeting: self.greeting,
        })
    }
}

/// The reason for the log when a handshake has failed.
pub(super) fn explain(error: &io::Error) -> String {
    let text = error.to_string();
    // rustls passes this error of webpki on without a variant of its own.
    let why = match text.contains("UnsupportedCertVersion") {
        true => {
            "the client's certificate is not of X.509 version 3; issue it again with an extension, \
             such as extendedKeyUsage=clientAuth"
        }
        false => &text,
    };
    format!("the TLS handshake has failed: {why}")
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::server::ParsedCertificate;

    use super::*;

    #[test]
    fn a_certificate_of_version_1_is_explained() {
        // The signed part begins with the serial number, where later versions have their number.
        let der = CertificateDer::from_slice(&[0x30, 10, 0x30, 3, 2, 1, 1, 0x30, 0, 3, 1, 0]);
        let error = ParsedCertificate::try_from(&der).err().unwrap();
        let text = explain(&io::Error::other(error));
        assert!(text.contains("X.509 version 3"), "{text}");
    }
}
