//! The address of the web page, and the one request that the command makes there.

use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::connection::Connection;
use crate::exit::Failure;

/// Time limit for a whole request. The broker may wait five seconds for the operator.
const REPLY_WITHIN: Duration = Duration::from_secs(20);
/// Upper bound for a reply, which has a code or one sentence.
const REPLY_BYTES_MAX: usize = 64 << 10;

type AnyError = Box<dyn Error + Send + Sync>;

/// The folder of the page. It is shown with its last slash.
#[derive(Clone, Debug)]
pub(super) struct PageUrl {
    is_tls: bool,
    /// `HOST[:PORT]`.
    authority: String,
    /// Without brackets.
    host: String,
    port: u16,
    /// Empty, or a prefix without its last slash.
    prefix: String,
}

impl fmt::Display for PageUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}/", self.authority, self.prefix)
    }
}

impl PageUrl {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let wrong = || "must be http://HOST:PORT or https://HOST:PORT, or have a path".to_owned();
        let uri = text.trim().parse::<Uri>().map_err(|_| wrong())?;
        let (is_tls, port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err(wrong()),
        };
        let authority = uri.authority().filter(|it| !it.as_str().contains('@'));
        let authority = authority
            .filter(|_| uri.query().is_none())
            .ok_or_else(wrong)?;
        Ok(Self {
            is_tls,
            authority: authority.to_string(),
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(port),
            prefix: uri.path().trim_end_matches('/').to_owned(),
        })
    }

    /// The page at the `HOST:PORT` that a server has told. The token crosses a network in the clear
    /// only if it has done so on its way to that server.
    pub(super) fn told(server: &str, address: &str) -> Result<Self, String> {
        let (server, page) = (
            Self::parse(server)?,
            Self::parse(&format!("http://{address}"))?,
        );
        match (page.is_loopback(), server.is_loopback()) {
            (true, true) => Ok(page),
            (true, false) => Err(format!(
                "the web UI listens at {address} on the broker's own machine: forward that port, \
                 and name it with --url"
            )),
            (false, is_local) => Ok(Self {
                is_tls: server.is_tls || is_local,
                ..page
            }),
        }
    }

    /// Sends the token with a form, and returns the broker's reply.
    pub(super) async fn post_login(
        &self,
        connection: &Connection,
        form: String,
    ) -> Result<Value, Failure> {
        let mut request = Request::post(format!("{}/login", self.prefix))
            .header("host", &self.authority)
            .header("accept", "application/json")
            .header("content-type", "application/x-www-form-urlencoded")
            .header("sec-fetch-site", "same-origin");
        let token = connection.token()?;
        if let Some(token) = &token {
            request = request.header("authorization", format!("Bearer {token}").into_bytes());
        }
        let request = request.body(Full::new(Bytes::from(form)));
        let request = request.map_err(|_| Failure::usage("the token is not one line of text"))?;
        let sent = timeout(REPLY_WITHIN, self.send(connection.authorities()?, request)).await;
        let sent = sent.unwrap_or_else(|_| Err("there is no reply".into()));
        let (status, body) = sent.map_err(|error| {
            Failure::unreachable(format_args!("cannot reach the web UI at {self}: {error}"))
        })?;
        let reply = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let why = match reply["error"].as_str() {
            None if status.is_success() && reply.is_object() => return Ok(reply),
            None => format!("the reply, {status}, is not that of a broker's web UI"),
            Some(_) if status == StatusCode::UNAUTHORIZED && token.is_none() => {
                "permissions are enforced; name a token with --token-file".to_owned()
            }
            Some(error) => error.to_owned(),
        };
        Err(Failure::failed(format_args!(
            "cannot log in at {self}: {why}"
        )))
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
    }

    async fn send(
        &self,
        authorities: Option<Vec<u8>>,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes), AnyError> {
        let socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        if !self.is_tls {
            return exchange(socket, request).await;
        }
        let name = ServerName::try_from(self.host.clone())?;
        let stream = connector(authorities)?.connect(name, socket).await;
        let stream = stream
            .map_err(|error| format!("{error}; --tls-authorities FILE names the CAs to trust"))?;
        exchange(stream, request).await
    }
}

fn connector(authorities: Option<Vec<u8>>) -> Result<TlsConnector, AnyError> {
    let certificates: Vec<CertificateDer<'static>> = match authorities {
        Some(pem) => CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>()?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), AnyError> {
    let (mut sender, driving) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The connection ends when the sender is dropped, and its errors reach the request, too.
    let asking = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, REPLY_BYTES_MAX).collect().await?;
        Ok::<_, AnyError>((head.status, body.to_bytes()))
    };
    let (reply, _closed) = tokio::join!(asking, driving);
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_crosses_a_network_in_the_clear_only_if_it_has_before() {
        for (server, address, expected) in [
            ("http://127.0.0.1:1", "[::1]:2", Some("http://[::1]:2/")),
            ("http://127.0.0.1:1", "b:2", Some("https://b:2/")),
            ("https://a:1", "b:2", Some("https://b:2/")),
            ("http://a:1", "b:2", Some("http://b:2/")),
            ("https://a:1", "127.0.0.1:2", None),
        ] {
            let url = PageUrl::told(server, address).map(|url| url.to_string());
            assert_eq!(url.ok().as_deref(), expected, "{server} {address}");
        }
    }

    #[test]
    fn a_url_gets_its_last_slash() {
        let shown = |text: &str| PageUrl::parse(text).map(|url| url.to_string());
        assert_eq!(shown("https://a/b/c").unwrap(), "https://a/b/c/");
        for wrong in ["a:1", "ftp://a", "http://u@a", "http://a/?b"] {
            assert!(shown(wrong).is_err(), "{wrong}");
        }
    }
}
