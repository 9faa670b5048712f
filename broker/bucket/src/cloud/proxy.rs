//! Tunnels connections through the proxy in `HTTPS_PROXY`, unless `NO_PROXY` names their host.
//!
//! Plain HTTP never goes through it, nor does a loopback or link-local address. So the proxy sees
//! no request to a metadata address.

use std::error::Error;
use std::net::IpAddr;
use std::task::{Context, Poll};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::BoxFuture;
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tower::{Service, ServiceExt as _};

use super::failure::Failure;
use crate::settings::Variables;

const ALWAYS_DIRECT: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,fe80::/10,fd00:ec2::/32";

/// Has no `Debug`, because the URL may have a password.
#[derive(Clone)]
pub(crate) struct Proxy {
    url: String,
    /// Domains, addresses and networks, with commas between them.
    direct: String,
}

/// Opens TCP connections, directly or through the proxy.
#[derive(Clone)]
pub(super) struct ProxyConnector {
    pub(super) tcp: HttpConnector,
    pub(super) proxy: Option<Proxy>,
}

impl Proxy {
    pub(crate) fn from_variables(variable: Variables<'_>) -> Option<Self> {
        let either = |name: &str| variable(name).or_else(|| variable(&name.to_lowercase()));
        let direct = either("NO_PROXY").unwrap_or_default().to_lowercase();
        Some(Self {
            url: either("HTTPS_PROXY")?,
            direct: format!("{ALWAYS_DIRECT},{direct}"),
        })
    }

    pub(crate) fn is_for(&self, to: &Uri) -> bool {
        let host = to
            .host()
            .unwrap_or_default()
            .trim_matches(['[', ']', '.'])
            .to_lowercase();
        let port = format!(":{}", to.port_u16().unwrap_or(443));
        let names = |entry: &str| match (host.parse::<IpAddr>(), entry.parse::<IpNet>()) {
            _ if entry == "*" => true,
            (Ok(address), Ok(network)) => network.contains(&address),
            (Ok(address), Err(_)) => entry.trim_matches(['[', ']']).parse() == Ok(address),
            (Err(_), _) => {
                let before = host.strip_suffix(entry.trim_matches(['*', '.']));
                before.is_some_and(|it| it.is_empty() || it.ends_with('.'))
            }
        };
        let mut entries = self.direct.split(',').map(str::trim);
        to.scheme_str() == Some("https")
            && !entries.any(|it| names(it) || it.strip_suffix(&port).is_some_and(names))
    }

    /// `None` if the URL is not valid.
    fn tunnel(&self, tcp: HttpConnector) -> Option<Tunnel<HttpConnector>> {
        let url = self.url.trim();
        let ("http", rest) = url.split_once("://").unwrap_or(("http", url)) else {
            return None;
        };
        let (login, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        let tunnel = Tunnel::new(format!("http://{host}").parse().ok()?, tcp);
        if login.is_empty() {
            return Some(tunnel);
        }
        let login = BASE64_STANDARD.encode(percent_decode_str(login).collect::<Vec<u8>>());
        Some(tunnel.with_auth(format!("Basic {login}").parse().ok()?))
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Self { tcp, proxy } = self.clone();
        Box::pin(async move {
            let Some(proxy) = proxy.filter(|it| it.is_for(&to)) else {
                return Ok(tcp.oneshot(to).await?);
            };
            let invalid = || Failure::Proxy("it is not http://HOST:PORT".to_owned());
            let opened = proxy.tunnel(tcp).ok_or_else(invalid)?.oneshot(to).await;
            Ok(opened.map_err(|error| Failure::Proxy(error.to_string()))?)
        })
    }
}
