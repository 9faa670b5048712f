//! Connects to the API server as kubectl does: through the kubeconfig's `proxy-url`, or through
//! `HTTPS_PROXY` unless `NO_PROXY` names the server or it is on loopback. kube's own support for
//! proxies compares `NO_PROXY` with the proxy, not with the server.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::legacy::Client as HttpClient;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt as _};
use kube::{Client, Config};
use percent_encoding::percent_decode_str;
use tower::{BoxError, ServiceBuilder};

/// The variables about proxies; empty if they are not set.
#[derive(Debug, Default)]
pub(crate) struct ProxyVariables {
    https_proxy: String,
    no_proxy: String,
}

impl ProxyVariables {
    pub(crate) fn of_process() -> Self {
        let first = |name: &str| {
            let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
            values.into_iter().flatten().find(|it| !it.is_empty())
        };
        Self {
            https_proxy: first("HTTPS_PROXY").unwrap_or_default(),
            no_proxy: first("NO_PROXY").unwrap_or_default(),
        }
    }

    /// True if the proxy of the variables is not for this server.
    fn exempt(&self, server: &Uri) -> bool {
        let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
        let (host, port) = (host.to_lowercase(), server.port_u16().unwrap_or(443));
        let mut entries = self.no_proxy.split(',');
        server.scheme_str() != Some("https")
            || host == "localhost"
            || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback())
            || entries.any(|entry| covers(&entry.trim().to_lowercase(), &host, port))
    }
}

/// Creates the client for the API server.
///
/// # Errors
/// If the proxy is no HTTP proxy, or the credentials cannot be read.
pub(crate) fn client(mut config: Config, variables: &ProxyVariables) -> Result<Client, BoxError> {
    // kube has put the variable there if the kubeconfig names no proxy.
    let of_variable = variables.https_proxy.parse::<Uri>().ok();
    let proxy = config.proxy_url.take();
    let is_exempt = proxy == of_variable && variables.exempt(&config.cluster_url);
    let Some(proxy) = proxy.filter(|_| !is_exempt) else {
        return Ok(Client::try_from(config)?);
    };
    let connector = config.rustls_https_connector_with_connector(tunnel(&proxy)?)?;
    let http: HttpClient<_, Body> = HttpClient::builder(TokioExecutor::new()).build(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(http);
    Ok(Client::new(service, config.default_namespace))
}

/// Errors show no part of the proxy's URL but its scheme, since it may have a password.
fn tunnel(proxy: &Uri) -> Result<Tunnel<HttpConnector>, BoxError> {
    if let Some(scheme) = proxy.scheme_str().filter(|scheme| *scheme != "http") {
        return Err(
            format!("its proxy has the scheme {scheme}, and only http is supported").into(),
        );
    }
    let authority = proxy.authority().ok_or("its proxy has no host")?.as_str();
    let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let tunnel = Tunnel::new(format!("http://{address}").parse()?, HttpConnector::new());
    if login.is_empty() {
        return Ok(tunnel);
    }
    let login: Vec<u8> = percent_decode_str(login).collect();
    let basic = format!("Basic {}", STANDARD.encode(login));
    Ok(tunnel.with_auth(HeaderValue::try_from(basic)?))
}

/// True if an entry of `NO_PROXY` names a server, by the rules of Go: `*`, a range of addresses, a
/// host with its subdomains, or only the subdomains after a dot; a host may have a port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    if let Some((network, bits)) = entry.split_once('/') {
        return is_in_range(host, network, bits).unwrap_or(false);
    }
    let with_port = entry.strip_suffix(&format!(":{port}"));
    let name = with_port.unwrap_or(entry).trim_matches(['[', ']']);
    let name = name.strip_prefix('*').unwrap_or(name);
    let domain = format!(".{}", name.trim_start_matches('.'));
    entry == "*" || name == host || host.ends_with(&domain)
}

fn is_in_range(host: &str, network: &str, bits: &str) -> Option<bool> {
    let differing = match (host.parse().ok()?, network.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(differing >= bits.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn no_proxy_is_compared_with_the_server_as_kubectl_does() {
        for (server, no_proxy, is_exempt) in [
            ("https://api.corp.example:6443", "", false),
            ("https://api.corp.example:6443", "a, Corp.example", true),
            ("https://api.corp.example:6443", "*.corp.example", true),
            ("https://corp.example", ".corp.example", false),
            ("https://mycorp.example", "corp.example", false),
            ("https://corp.example", "corp.example:443", true),
            ("https://corp.example:6443", "corp.example:443", false),
            ("https://corp.example", "*", true),
            ("https://192.0.2.9", "192.0.2.0/24", true),
            ("https://192.0.2.9", "192.0.2.0/29", false),
            ("https://[2001:db8::1]:6443", "2001:db8::/32", true),
            ("https://127.0.0.1:6443", "", true),
            ("https://localhost", "", true),
        ] {
            let variables = ProxyVariables {
                no_proxy: no_proxy.to_owned(),
                ..ProxyVariables::default()
            };
            let found = variables.exempt(&server.parse().unwrap());
            assert_eq!(found, is_exempt, "{server} with {no_proxy}");
        }
    }

    #[tokio::test]
    async fn calls_go_through_a_tunnel_of_the_proxy_with_its_login() {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config = Config::new("http://api.invalid:6443".parse().unwrap());
        // `%+1` is no escape, although `+1` is a number.
        let url = format!("http://ann:p%40ss%+1@{}", proxy.local_addr().unwrap());
        config.proxy_url = Some(url.parse().unwrap());
        let client = client(config, &ProxyVariables::default()).unwrap();
        let serving = async {
            let mut socket = BufReader::new(proxy.accept().await.unwrap().0);
            let mut heads = String::new();
            for reply in ["\r\n", "content-length: 2\r\n\r\nok"] {
                while socket.read_line(&mut heads).await.unwrap() > 2 {}
                let reply = format!("HTTP/1.1 200 OK\r\n{reply}");
                socket.write_all(reply.as_bytes()).await.unwrap();
            }
            heads
        };
        let request = hyper::Request::get("/version").body(Vec::new()).unwrap();

        let (heads, text) = tokio::join!(serving, client.request_text(request));

        assert_eq!(text.unwrap(), "ok");
        let login = format!("Basic {}", STANDARD.encode("ann:p@ss%+1"));
        for part in ["CONNECT api.invalid:6443 ", &login, "GET /version "] {
            assert!(heads.contains(part), "no {part} in {heads}");
        }
    }
}
