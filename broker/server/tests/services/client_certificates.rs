//! Clients that prove their identity by certificates, and TLS at the control port.

use std::sync::Arc;

use hyper_util::rt::TokioIo;
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::cluster_client::ClusterClient;
use millrace_proto::v1::publisher_client::PublisherClient;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::Code;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use crate::access::using;
use crate::elsewhere::{QUEUE, declared, founders, leader, three};
use crate::encryption::{Authority, authority, certify};
use crate::sqs::{json_head, listening};
use crate::support::*;

type Identity = (CertificateDer<'static>, PrivateKeyDer<'static>);

/// A certificate of a user, and of a ServiceAccount if there is an id.
pub(crate) fn identity(by: &Authority, user: &str, id: Option<&str>) -> Identity {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    let ids = id.map(|id| SanType::URI(id.try_into().unwrap()));
    params.subject_alt_names.extend(ids);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, by).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    (certificate.der().clone(), key)
}

/// Connects to a port with TLS, and shows this certificate.
pub(crate) async fn open(
    address: std::net::SocketAddr,
    trusted: &Authority,
    (identity, protocol): (Option<Identity>, &[u8]),
) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let mut config = match identity {
        Some((own, key)) => config.with_client_auth_cert(vec![own], key).unwrap(),
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let socket = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let name = "localhost".try_into().unwrap();
    within(connector.connect(name, socket)).await.unwrap()
}

pub(crate) async fn encrypted(
    address: std::net::SocketAddr,
    trusted: &Authority,
    identity: Option<Identity>,
) -> Channel {
    let mut stream = Some(open(address, trusted, (identity, b"h2")).await);
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().map(TokioIo::new);
        let gone = || std::io::Error::from(std::io::ErrorKind::NotConnected);
        std::future::ready(stream.ok_or_else(gone))
    });
    let endpoint = Endpoint::from_static("http://localhost");
    endpoint.connect_with_connector(connector).await.unwrap()
}

/// Publishes one message. Returns the refusal, if there is one.
async fn publish(channel: Channel, token: Option<&str>) -> Option<v1::Error> {
    let request = publish_request(QUEUE, vec![message("a")]);
    let request = match token {
        Some(token) => by(token, request),
        None => tonic::Request::new(request),
    };
    let answer = PublisherClient::new(channel).publish(request).await;
    match &answer.unwrap().into_inner().results[0].outcome {
        Some(v1::publish_result::Outcome::Refused(error)) => Some(error.clone()),
        _ => None,
    }
}

/// Sends one message to the port for SQS. Returns the whole answer, with its status line.
async fn send_message(node: &Node, trusted: &Authority, own: Identity) -> String {
    let address = node.running().addresses().listeners["sqs"];
    let mut stream = open(address, trusted, (Some(own), b"http/1.1")).await;
    let body = json!({ "QueueUrl": "http://any/test/orders", "MessageBody": "a" }).to_string();
    let (head, length) = (json_head("SendMessage"), body.len());
    let request =
        format!("{head}\r\nhost: a\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // The server may close the connection without the last message of TLS.
    drop(within(stream.read_to_end(&mut answer)).await);
    String::from_utf8(answer).unwrap()
}

/// An access file that lists these authorities.
pub(crate) fn accepting(authorities: &[&Authority]) -> String {
    let listed = authorities.iter().enumerate().map(|(at, authority)| {
        json!({
            "authority": authority.pem(),
            "trustDomain": "cluster.local",
            "prefix": format!("tls:{at}:"),
        })
    });
    let listed: Vec<_> = listed.collect();
    let rights = "rights: [{users: ['tls:0:ann'], verbs: [publish], queues: ['test/*']}]\n";
    format!("certificates: {}\n{rights}", json!(listed))
}

const WORKER: &str = "spiffe://cluster.local/ns/test/sa/worker";

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_proves_who_a_client_is_unless_there_is_a_token() {
    let node = Node::declaring(vec![queue("orders")]).await;
    let (of_nodes, clients, stranger) = (authority(), authority(), authority());
    certify(&node, &of_nodes, &[&of_nodes]).await;
    let file = accepting(&[&clients, &of_nodes]);
    using(&node, &file);
    let address = node.running().addresses().clients;
    for (by, user, id, cause) in [
        (&clients, "any", Some(WORKER), None),
        (&clients, "ann", None, None),
        (&clients, "bob", None, Some("")),
        (
            &clients,
            "any",
            Some("spiffe://a/ns/test/sa/worker"),
            Some("trust_domain"),
        ),
        (&stranger, "ann", None, Some("authority")),
        (&of_nodes, "ann", None, Some("broker")),
    ] {
        let channel = encrypted(address, &of_nodes, Some(identity(by, user, id))).await;
        let refused = publish(channel, None).await;
        let found = refused.map(|it| it.metadata.get("cause").cloned().unwrap_or_default());
        assert_eq!(found.as_deref(), cause, "{user} {id:?}");
    }
    let nobody = publish(encrypted(address, &of_nodes, None).await, None).await;
    assert_eq!(nobody.unwrap().metadata["cause"], "missing");
    let ann = identity(&clients, "ann", None);
    let channel = encrypted(address, &of_nodes, Some(ann)).await;
    let refused = publish(channel.clone(), Some("wrong")).await.unwrap();
    assert_eq!(refused.metadata["cause"], "unknown", "the token counts");
    assert_eq!(publish(channel.clone(), None).await, None);

    using(&node, &format!("deny: ['tls:0:ann']\n{file}"));
    let refused = publish(channel, None).await.unwrap();
    assert_eq!(refused.metadata["cause"], "denied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_vouches_for_a_client_that_it_knows_by_its_certificate() {
    let mut nodes = three().await;
    let (of_nodes, clients) = (authority(), authority());
    for node in &nodes {
        certify(node, &of_nodes, &[&of_nodes]).await;
    }
    let leader = leader(&nodes, QUEUE).await;
    for node in &nodes {
        using(node, &accepting(&[&clients]));
    }
    for near in [leader, (leader + 1) % 3] {
        let address = nodes[near].running().addresses().clients;
        let worker = identity(&clients, "any", Some(WORKER));
        let channel = encrypted(address, &of_nodes, Some(worker)).await;
        assert_eq!(publish(channel, None).await, None);
    }
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_still_open_names_its_client_to_a_leader_that_enforces() {
    let mut nodes = three().await;
    let (of_nodes, clients) = (authority(), authority());
    for node in &nodes {
        certify(node, &of_nodes, &[&of_nodes]).await;
    }
    let near = (leader(&nodes, QUEUE).await + 1) % 3;
    let file = accepting(&[&clients]);
    for node in &nodes {
        using(node, &file);
    }
    using(&nodes[near], &format!("mode: Open\n{file}"));
    let address = nodes[near].running().addresses().clients;
    for (user, reason) in [("ann", None), ("bob", Some("NO_SUCH_QUEUE"))] {
        let own = identity(&clients, user, None);
        let channel = encrypted(address, &of_nodes, Some(own)).await;
        let refused = publish(channel, None).await.map(|error| error.reason);
        assert_eq!(refused.as_deref(), reason, "{user}");
    }
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sqs_client_may_have_a_certificate_in_place_of_an_access_key() {
    let node = Node::with(listening).await;
    node.declare(vec![queue("orders")]).await;
    let (of_nodes, clients) = (authority(), authority());
    certify(&node, &of_nodes, &[&of_nodes]).await;
    using(&node, &accepting(&[&clients]));
    for (user, status) in [("ann", "200"), ("bob", "400")] {
        let answer = send_message(&node, &of_nodes, identity(&clients, user, None)).await;
        let begins = format!("HTTP/1.1 {status}");
        assert!(answer.starts_with(&begins), "{user}: {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_still_open_names_its_sqs_client_to_a_leader_that_enforces() {
    let mut nodes = declared(founders(listening).await).await;
    let (of_nodes, clients) = (authority(), authority());
    for node in &nodes {
        node.has_every_feature().await;
        certify(node, &of_nodes, &[&of_nodes]).await;
    }
    let near = (leader(&nodes, QUEUE).await + 1) % 3;
    let file = accepting(&[&clients]);
    for node in &nodes {
        using(node, &file);
    }
    using(&nodes[near], &format!("mode: Open\n{file}"));
    // An election may fail a request, but never for its identity.
    eventually("the leader takes the message", || async {
        let ann = identity(&clients, "ann", None);
        let answer = send_message(&nodes[near], &of_nodes, ann).await;
        assert!(!answer.contains("AccessDenied"), "{answer}");
        answer.starts_with("HTTP/1.1 200")
    })
    .await;
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operator_reaches_the_control_port_with_tls_and_finds_the_figures_there() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, "control").unwrap();
    let node = Node::start().await;
    let of_nodes = authority();
    certify(&node, &of_nodes, &[&of_nodes]).await;
    let address = node.running().addresses().control;
    let channel = encrypted(address, &of_nodes, None).await;
    let nodes = ClusterClient::new(channel.clone())
        .nodes(v1::NodesRequest {})
        .await;
    assert_eq!(nodes.unwrap().into_inner().nodes.len(), 1);
    // Without a control token, the node cannot recognise the operator.
    let list = AdminClient::new(channel)
        .list(v1::ListRequest::default())
        .await;
    assert_eq!(list.unwrap_err().code(), Code::Unimplemented);

    let node = Node::with(|config| config.control_token_file = Some(token)).await;
    let address = node.running().addresses().control.to_string();
    let mut admin = AdminClient::new(crate::support::channel(address).await);
    let list = |token| by(token, v1::ListRequest::default());
    assert!(
        admin
            .list(list("control"))
            .await
            .unwrap()
            .into_inner()
            .items
            .is_empty()
    );
    let refused = admin.list(list("wrong")).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
    assert!(refused.message().contains("client port"), "{refused}");
}
