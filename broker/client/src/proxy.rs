//! The forward proxy that `MILLRACE_PROXY` names, unless `MILLRACE_IGNORE_PROXY` is set. The client
//! asks it for tunnels with HTTP's `CONNECT`, and leaves the names of servers for it to resolve.

use std::time::Duration;
use std::{env, io, iter};

use futures::FutureExt as _;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use millrace_http2::Coalescing;
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::ServiceExt as _;

use crate::error::{Applied, Error};

/// Hosts that a proxy would take for its own machine.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// Returns a channel that connects at its first use, through the proxy if there is one. `within` is
/// the time limit for that.
///
/// # Errors
/// When `MILLRACE_PROXY` is malformed.
pub(crate) fn channel(endpoint: Endpoint, within: Duration) -> Result<Channel, Error> {
    let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    let named = variable("MILLRACE_PROXY").filter(|_| variable("MILLRACE_IGNORE_PROXY").is_none());
    let proxy = named.map(|url| parse(&url.to_string_lossy())).transpose()?;
    let is_local = LOCAL.contains(&endpoint.uri().host().unwrap_or_default());
    Ok(match proxy {
        Some(proxy) if !is_local => through(proxy, &endpoint.connect_timeout(within)),
        _ => {
            let mut tcp = tcp(&endpoint);
            tcp.enforce_http(false);
            tcp.set_connect_timeout(Some(within));
            endpoint.connect_with_connector_lazy(tcp.map_response(coalescing))
        }
    })
}

fn tcp(endpoint: &Endpoint) -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_keepalive(endpoint.get_tcp_keepalive());
    tcp
}

fn coalescing(socket: TokioIo<TcpStream>) -> TokioIo<Coalescing<TcpStream>> {
    TokioIo::new(Coalescing::new(socket.into_inner()))
}

fn parse(url: &str) -> Result<Uri, Error> {
    let is_plain = |proxy: &Uri| {
        let is_http = proxy.scheme_str() == Some("http") && proxy.port().is_some();
        is_http && proxy.path() == "/" && !url.contains(['@', '?', '#'])
    };
    url.parse::<Uri>().ok().filter(is_plain).ok_or_else(|| {
        // The value may have a password.
        let text = "MILLRACE_PROXY: write http://HOST:PORT, without a login".to_owned();
        Error::local(
            Error::INVALID_OPTION,
            Code::InvalidArgument,
            Applied::No,
            text,
        )
    })
}

fn through(proxy: Uri, endpoint: &Endpoint) -> Channel {
    let name = format!("proxy {proxy}");
    let tunnel = Tunnel::new(proxy, tcp(endpoint)).map_response(coalescing);
    endpoint.connect_with_connector_lazy(tower::service_fn(move |server: Uri| {
        let (name, opening) = (name.clone(), tunnel.clone().oneshot(with_port(server)));
        opening.map(move |opened| opened.map_err(|error| failure(&name, &error)))
    }))
}

/// The tunnel takes a missing port for 443, whatever the scheme is.
fn with_port(server: Uri) -> Uri {
    match (server.scheme_str(), server.host(), server.port_u16()) {
        (Some("http"), Some(host), None) => format!("http://{host}:80").parse().unwrap_or(server),
        _ => server,
    }
}

/// An error that names the proxy, with the deepest cause.
fn failure(name: &str, error: &(dyn std::error::Error + 'static)) -> io::Error {
    let causes = iter::successors(Some(error), |error| (**error).source());
    io::Error::other(format!("{name}: {}", causes.last().unwrap_or(error)))
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::RoutingRequest;
    use millrace_proto::v1::routing_client::RoutingClient;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_malformed_proxy_is_refused_without_its_password() {
        for url in ["http://proxy:3128", "http://[2001:db8::1]:3128/"] {
            assert!(parse(url).is_ok(), "{url}");
        }
        for url in [
            "proxy:3128",
            "http://proxy",
            "https://proxy:3128",
            "http://proxy:3128/path",
            "http://ann:secret@proxy:3128",
        ] {
            let error = parse(url).expect_err(url);
            assert_eq!(error.reason, Error::INVALID_OPTION);
            assert!(!error.message.contains("secret"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_refused_tunnel_is_an_unreachable_server_and_names_the_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = Endpoint::from_static("http://broker.invalid");
        let mut routing = RoutingClient::new(through(parse(&url).unwrap(), &server));
        let refusing = async {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while socket.read_line(&mut head).await.unwrap() > 2 {}
            let reply = b"HTTP/1.1 403 Forbidden\r\n\r\n";
            socket.write_all(reply).await.unwrap();
            head
        };

        let (head, called) = tokio::join!(refusing, routing.metadata(RoutingRequest {}));

        assert!(head.starts_with("CONNECT broker.invalid:80 "), "{head}");
        let error = Error::from(called.unwrap_err());
        assert_eq!(error.reason, Error::UNREACHABLE, "{error}");
        assert!(error.message.contains(&url), "{error}");
    }
}
