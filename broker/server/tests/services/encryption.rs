//! Nodes get certificates from an authority, as the operator signs them, and encrypt their
//! connections.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::certificates_client::CertificatesClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::config::{NodeTlsFiles, TlsFiles};
use millrace_server::{Config, Server, exit};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, SanType, SignatureAlgorithm,
};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::Code;
use tonic::transport::Channel;

use crate::elsewhere::{QUEUE, declared, founders, routing, three};
use crate::support::*;

pub(crate) type Authority = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn authority() -> Authority {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// The public key in a signing request.
struct RequestedKey(Vec<u8>);

impl RequestedKey {
    fn of(request: &[u8]) -> Self {
        // The key of P-256 is a bit string of 65 bytes, and the only one of this size.
        let header = [3, 66, 0, 4];
        let at = request.windows(4).position(|bytes| bytes == header);
        let begin = at.expect("there is a key") + 3;
        Self(request[begin..begin + 65].to_vec())
    }
}

impl PublicKeyData for RequestedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

async fn certificates(node: &Node) -> CertificatesClient<Channel> {
    let address = node.running().addresses().control;
    CertificatesClient::new(channel(address.to_string()).await)
}

async fn described(node: &Node) -> v1::CertificateState {
    let request = v1::DescribeCertificateRequest {};
    let answer = certificates(node).await.describe(request).await;
    answer.unwrap().into_inner()
}

/// Signs what a node asks for, for the node of this name.
async fn signed(node: &Node, name: &str, by: &Authority) -> Vec<u8> {
    let key = RequestedKey::of(&described(node).await.signing_request);
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params
        .subject_alt_names
        .push(SanType::URI(name.try_into().unwrap()));
    params.signed_by(&key, by).unwrap().der().to_vec()
}

async fn name(node: &Node) -> String {
    let known = routing(node).await;
    format!("millrace://{}/{}", known.cluster_id, known.node_id)
}

async fn install(
    node: &Node,
    chain: Option<Vec<u8>>,
    trusted: &[&Authority],
) -> Result<v1::CertificateState, tonic::Status> {
    let request = v1::InstallCertificateRequest {
        chain: chain.into_iter().map(Into::into).collect(),
        authorities: trusted.iter().map(|it| it.der().to_vec().into()).collect(),
    };
    let answer = certificates(node).await.install(request).await;
    answer.map(tonic::Response::into_inner)
}

/// Gives a node a new certificate.
pub(crate) async fn certify(node: &Node, by: &Authority, trusted: &[&Authority]) {
    let chain = signed(node, &name(node).await, by).await;
    let state = install(node, Some(chain.clone()), trusted).await.unwrap();
    assert_eq!(state.certificate, chain);
    assert_eq!(state.authorities.len(), trusted.len());
}

/// Waits until all connections between three nodes are encrypted.
async fn encrypted(nodes: &[Node]) {
    for node in nodes {
        eventually("all connections are encrypted", || async {
            let state = described(node).await;
            (state.encrypted_peers, state.plain_peers) == (2, 0)
        })
        .await;
    }
}

/// Publishes through all nodes in turn until it is told to stop. Returns the number of messages.
async fn load(nodes: &[Node], stop: watch::Receiver<bool>) -> usize {
    let mut count = 0;
    while !*stop.borrow() {
        let node = &nodes[count % nodes.len()];
        node.publish(QUEUE, vec![message(&count.to_string())]).await;
        count += 1;
    }
    count
}

/// Takes and accepts at least this many messages, and returns their payloads.
async fn consume(node: &Node, count: usize) -> Vec<String> {
    let mut consumed = Vec::new();
    while consumed.len() < count {
        let deliveries = node.receive(QUEUE, 500).await;
        assert!(!deliveries.is_empty(), "{} of {count}", consumed.len());
        consumed.extend(payloads(&deliveries));
        let request = v1::SettleRequest {
            address: QUEUE.to_owned(),
            settlements: vec![settlement(Outcome::Accept, &deliveries)],
        };
        node.consumer().await.settle(request).await.unwrap();
    }
    consumed
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_encrypt_one_by_one_under_load_and_change_their_authority() {
    let mut nodes = three().await;
    let (old, new) = (authority(), authority());
    eventually("the nodes are connected without TLS", || async {
        let state = described(&nodes[0]).await;
        (state.encrypted_peers, state.plain_peers) == (0, 2)
    })
    .await;
    let (stop, stopped) = watch::channel(false);
    let steps = async {
        for node in &nodes {
            certify(node, &old, &[&old]).await;
        }
        encrypted(&nodes).await;
        for node in &nodes {
            install(node, None, &[&old, &new]).await.unwrap();
        }
        for node in &nodes {
            certify(node, &new, &[&old, &new]).await;
        }
        for node in &nodes {
            install(node, None, &[&new]).await.unwrap();
        }
        encrypted(&nodes).await;
        stop.send_replace(true);
    };
    let (count, ()) = tokio::join!(load(&nodes, stopped), steps);
    assert!(count > 0);
    let published: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    assert_eq!(consume(&nodes[0], count).await, published);

    // The certificate survives a restart, and only its owner can read the key.
    let before = described(&nodes[1]).await;
    nodes[1].restart().await;
    assert_eq!(described(&nodes[1]).await.certificate, before.certificate);
    encrypted(&nodes).await;
    let file = nodes[1].dir.path().join("data/certificate.json");
    let mode = std::fs::metadata(file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let (_, metrics) = nodes[1].get("/metrics").await;
    assert!(metrics.contains("millrace_certificate_expires_seconds "));
    assert!(metrics.contains("millrace_peer_encrypted{"));
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_require_tls_send_no_messages_before_they_have_certificates() {
    let nodes = founders(|config| config.node_tls.is_required = true).await;
    let ours = authority();
    for node in &nodes {
        let state = described(node).await;
        assert_eq!((state.encrypted_peers, state.plain_peers), (0, 0));
        assert!(node.get("/readyz").await.0.contains("503"));
        certify(node, &ours, &[&ours]).await;
    }
    let mut nodes = declared(nodes).await;
    for node in &nodes {
        node.publish(QUEUE, vec![message(&name(node).await)]).await;
    }
    encrypted(&nodes).await;
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_told_to_require_encryption_does_so_after_a_restart() {
    let mut node = Node::start().await;
    let ours = authority();
    let require = async |node: &Node, required| {
        let request = v1::RequireEncryptionRequest { required };
        let answer = certificates(node).await.require_encryption(request).await;
        answer.map(|state| state.into_inner().encryption_required)
    };
    let early = require(&node, true).await;
    assert_refused(early, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert!(!require(&node, false).await.unwrap());
    certify(&node, &ours, &[&ours]).await;
    assert!(require(&node, true).await.unwrap());
    node.restart().await;
    assert!(described(&node).await.encryption_required);
    assert!(!require(&node, false).await.unwrap());
    node.restart().await;
    assert!(!described(&node).await.encryption_required);
}

#[tokio::test]
async fn a_certificate_has_to_fit_the_node_its_key_and_an_authority() {
    let node = Node::start().await;
    let (ours, other) = (authority(), authority());
    let own = name(&node).await;
    let fits = signed(&node, &own, &ours).await;
    let (cluster, id) = own.rsplit_once('/').unwrap();
    for wrong in [
        format!("{cluster}/0000000000000001"),
        format!("millrace://other/{id}"),
        "https://localhost".to_owned(),
    ] {
        let chain = signed(&node, &wrong, &ours).await;
        let refused = install(&node, Some(chain), &[&ours]).await;
        assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
    let foreign = install(&node, Some(fits.clone()), &[&other]).await;
    assert_refused(foreign, Code::InvalidArgument, "INVALID_ARGUMENT");
    let nobody = install(&node, Some(fits.clone()), &[]).await;
    assert_refused(nobody, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert!(described(&node).await.certificate.is_empty());

    install(&node, Some(fits.clone()), &[&ours]).await.unwrap();
    // The operator may not have heard of it, and says it again.
    install(&node, Some(fits.clone()), &[&ours]).await.unwrap();
    let forgotten = install(&node, None, &[&other]).await;
    assert_refused(forgotten, Code::InvalidArgument, "INVALID_ARGUMENT");
    certify(&node, &ours, &[&ours]).await;
    let outdated = install(&node, Some(fits), &[&ours]).await;
    assert_refused(outdated, Code::InvalidArgument, "INVALID_ARGUMENT");
}

#[tokio::test]
async fn the_certificate_of_a_node_serves_clients_beside_plain_connections() {
    let node = Node::declaring(vec![queue("orders")]).await;
    let ours = authority();
    certify(&node, &ours, &[&ours]).await;

    let mut roots = RootCertStore::empty();
    roots.add(ours.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(
        tokio_rustls::rustls::crypto::aws_lc_rs::default_provider(),
    ));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let address = node.running().addresses().clients;
    let socket = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let name = "localhost".try_into().unwrap();
    let stream = within(connector.connect(name, socket)).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));

    node.publish(QUEUE, vec![message("plain")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_certificates_in_files_found_their_cluster_encrypted() {
    let (ours, other) = (authority(), authority());
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["broker".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, &ours).unwrap();
    let files = NodeTlsFiles {
        own: TlsFiles {
            certificate: write("node.pem", certificate.pem()),
            key: write("node.key", key.serialize_pem()),
        },
        authorities: write("ca.pem", ours.pem()),
    };
    let nodes = founders(|config| {
        config.node_tls.is_required = true;
        config.node_tls.files = Some(files.clone());
    });
    let mut nodes = declared(nodes.await).await;
    encrypted(&nodes).await;
    let refused = install(&nodes[0], None, &[&ours]).await;
    assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
    join_all(nodes.iter_mut().map(Node::stop)).await;

    let mut config = Config::local(dir.path().join("data"));
    let authorities = write("other.pem", other.pem());
    config.node_tls.files = Some(NodeTlsFiles {
        authorities,
        ..files
    });
    let error = Server::start(config).await.unwrap_err();
    assert_eq!(error.exit_code(), exit::USAGE, "{error}");
}
