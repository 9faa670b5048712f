//! Tests that connections without credentials cannot shut others out of any port.

use std::io;
use std::net::SocketAddr;

use hyper_util::rt::TokioIo;
use millrace_proto::membership::v1::IdentifyRequest;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::{Channel, Endpoint};

use crate::access::using;
use crate::elsewhere::founders;
use crate::sqs::{call, listening};
use crate::support::*;

/// The limit of the ports for clients and for control.
const PLACES: usize = 4_096;
/// The limit of the port for metrics.
const METRICS_PLACES: usize = 256;
/// All that a client of HTTP/2 has to send in order to stay: the preface, and empty settings.
pub(crate) const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The beginning of a request of HTTP/1.1.
const HTTP_1: &[u8] = b"POST / HTTP/1.1\r\nhost: queues.example\r\n";

/// Opens one connection more than a port has places, and waits until the node closes the oldest.
async fn crowd(port: SocketAddr, places: usize, greeting: &[u8]) -> Vec<TcpStream> {
    let mut strangers = Vec::new();
    for _ in 0..=places {
        let socket = TcpSocket::new_v4().unwrap();
        // Other tests need free ports of 127.0.0.1.
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
        let mut stranger = within(socket.connect(port)).await.unwrap();
        stranger.write_all(greeting).await.unwrap();
        strangers.push(stranger);
    }
    let _closed = within(strangers[0].read_to_end(&mut Vec::new())).await;
    strangers
}

/// A channel that fails once its connection is closed.
async fn one_connection(port: SocketAddr) -> Channel {
    let mut socket = Some(TokioIo::new(TcpStream::connect(port).await.unwrap()));
    let connector = tower::service_fn(move |_| {
        std::future::ready(socket.take().ok_or_else(|| io::Error::other("closed")))
    });
    let endpoint = Endpoint::from_shared(format!("http://{port}")).unwrap();
    endpoint.connect_with_connector(connector).await.unwrap()
}

/// Fills a port with strangers. A known caller has to keep its connection, and a new one to get in.
async fn assert_served(port: SocketAddr, places: usize, call: impl AsyncFn(Channel)) {
    let known = one_connection(port).await;
    call(known.clone()).await;
    let _strangers = crowd(port, places, HTTP_2).await;
    call(known).await;
    call(one_connection(port).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_that_fill_a_port_shut_out_neither_known_nor_new_callers() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let token = &dir.path().join("token");
    std::fs::write(token, "control").unwrap();
    let nodes = founders(|config| {
        listening(config);
        config.control_token_file = Some(token.clone());
    });
    let node = &nodes.await[0];
    using(node, "users: [{name: ann, token: of-ann}]");
    let ports = node.running().addresses();

    let list = async |channel: Channel| {
        let request = by("of-ann", v1::ListRequest::default());
        let listed = within(AdminClient::new(channel).list(request)).await;
        // Only a node can add details, for example while a shard has no leader.
        assert!(listed.err().is_none_or(|it| !it.details().is_empty()));
    };
    assert_served(ports.clients, PLACES, list).await;
    let identify = async |channel: Channel| {
        let request = by("control", IdentifyRequest {});
        let mut membership = MembershipClient::new(channel);
        within(membership.identify(request)).await.unwrap();
    };
    assert_served(ports.control, PLACES, &identify).await;
    let peers = ports.peers.unwrap();
    assert_served(peers, millrace_peers::CONNECTIONS_MAX, &identify).await;

    let strangers = crowd(ports.listeners["sqs"], PLACES, HTTP_1).await;
    let answer = call(node, "ListQueues", serde_json::json!({})).await;
    assert!(answer.body.contains("AccessDenied"), "{}", answer.body);
    drop(strangers);
    let _strangers = crowd(ports.metrics, METRICS_PLACES, HTTP_1).await;
    assert_eq!(node.get("/livez").await.1, "ok\n");
}
