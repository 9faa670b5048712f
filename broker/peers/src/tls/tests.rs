//! Handshakes between nodes with certificates of several kinds.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    SanType,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tonic::transport::Endpoint;

use super::*;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// The certificate parameters of a node, valid from an hour ago for a day.
fn named(uri: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    if !uri.is_empty() {
        let uri = SanType::URI(uri.try_into().unwrap());
        params.subject_alt_names.push(uri);
    }
    params.not_before = (SystemTime::now() - Duration::from_secs(3_600)).into();
    params.not_after = (SystemTime::now() + Duration::from_secs(24 * 3_600)).into();
    params
}

fn node(uri: &str) -> CertificateParams {
    named(&format!("millrace://{uri}"))
}

fn signed(
    params: &CertificateParams,
    by: &Authority,
    trusted: &[&Authority],
) -> Result<NodeCertificate, CertificateRefused> {
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, by).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let trusted: Vec<CertificateDer<'static>> = trusted.iter().map(|it| it.der().clone()).collect();
    NodeCertificate::new(vec![certificate.der().clone()], key, trusted)
}

/// Connects two nodes, and returns the errors of the dialling and the accepting side.
async fn shake_hands(
    client: &NodeCertificate,
    server: &NodeCertificate,
    to: Option<u64>,
) -> (Option<String>, Option<String>) {
    let config = client.to_node(to.map(NodeId::new)).unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let acceptor = TlsAcceptor::from(Arc::clone(server.for_nodes()));
    let (near, far) = duplex(64 << 10);
    let name = ServerName::try_from("localhost").unwrap();
    let dial = async {
        let mut stream = connector.connect(name, near).await?;
        // The accepting side checks the certificate of the other one after that has finished.
        stream.read_u8().await
    };
    let accept = async {
        let mut stream = acceptor.accept(far).await?;
        stream.write_u8(1).await?;
        stream.flush().await
    };
    let (dialled, accepted) = tokio::join!(dial, accept);
    let text = |error: std::io::Error| handshake_error(&error);
    (dialled.err().map(text), accepted.err().map(text))
}

const ONE: &str = "c1/0000000000000001";
const TWO: &str = "c1/0000000000000002";

#[tokio::test]
async fn two_nodes_of_a_cluster_accept_each_other() {
    let ours = authority();
    let one = signed(&node(ONE), &ours, &[&ours]).unwrap();
    let two = signed(&node(TWO), &ours, &[&ours]).unwrap();
    assert_eq!(shake_hands(&one, &two, Some(2)).await, (None, None));
    assert_eq!(shake_hands(&one, &two, None).await, (None, None));
    let name = two.name().unwrap();
    assert_eq!((&*name.cluster_id, name.node), ("c1", NodeId::new(2)));
}

#[tokio::test]
async fn a_connection_is_outdated_if_its_node_got_a_certificate_while_it_declined_tls() {
    let (ours, two) = (authority(), NodeId::new(2));
    let tls = NodeTls::default();
    tls.install(signed(&node(ONE), &ours, &[&ours]).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let endpoint = Endpoint::from_shared(address).unwrap();
    let connector = tls.connector(Some(two));
    let declining = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        tls.met(two);
        let settings_frame = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        socket.write_all(&settings_frame).await.unwrap();
        (socket, listener.accept().await.unwrap())
    };

    let (connected, _sockets) = tokio::join!(connector.connect(&endpoint), declining);

    connected.unwrap();
    assert!(!connector.is_encrypted());
    assert!(connector.is_outdated());
}

#[tokio::test]
async fn strangers_are_refused_by_the_side_that_finds_out() {
    let (ours, other) = (authority(), authority());
    let one = signed(&node(ONE), &ours, &[&ours]).unwrap();
    let both = [&ours, &other];
    for (two, why) in [
        (signed(&node(TWO), &other, &both), "no trusted authority"),
        (
            signed(&node("c2/0000000000000002"), &ours, &both),
            "is of millrace://c2/",
        ),
        (signed(&named(""), &ours, &both), "names no node"),
    ] {
        let two = two.unwrap();
        let (dialled, _) = shake_hands(&one, &two, Some(2)).await;
        assert!(
            dialled.as_ref().is_some_and(|it| it.contains(why)),
            "{dialled:?}"
        );
        // The dialling side checks first, and the other one then gets only an alert.
        let (dialled, accepted) = shake_hands(&two, &one, Some(1)).await;
        let reasons = [dialled, accepted].map(Option::unwrap_or_default).concat();
        let is_told = [why, "is of millrace://c1/"]
            .iter()
            .any(|why| reasons.contains(why));
        assert!(is_told, "{reasons}");
    }
    let three = signed(&node("c1/0000000000000003"), &ours, &[&ours]).unwrap();
    let (dialled, _) = shake_hands(&one, &three, Some(2)).await;
    assert!(dialled.unwrap().contains("not of node 0000000000000002"));
}

#[tokio::test]
async fn dates_do_not_separate_nodes_and_a_client_does_not_pass_for_a_node() {
    let ours = authority();
    let one = signed(&node(ONE), &ours, &[&ours]).unwrap();
    let mut expired = node(TWO);
    expired.not_after = (SystemTime::now() - Duration::from_secs(60)).into();
    let mut early = node(TWO);
    early.not_before = (SystemTime::now() + Duration::from_secs(600)).into();
    for params in [expired, early] {
        let two = signed(&params, &ours, &[&ours]).unwrap();
        assert_eq!(shake_hands(&one, &two, Some(2)).await, (None, None));
        assert_eq!(shake_hands(&two, &one, Some(1)).await, (None, None));
        let ends: SystemTime = params.not_after.into();
        let difference = ends.duration_since(two.expires_at()).unwrap();
        assert!(
            difference < Duration::from_secs(1),
            "certificates have whole seconds"
        );
    }
    let mut client = node(TWO);
    client.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let refused = signed(&client, &ours, &[&ours]).unwrap_err();
    assert!(
        matches!(refused, CertificateRefused::Untrusted(_)),
        "{refused}"
    );
}

#[tokio::test]
async fn an_authority_is_replaced_in_three_steps_without_a_refusal() {
    let (old, new) = (authority(), authority());
    let of = |uri, by, trusted: &[&Authority]| signed(&node(uri), by, trusted).unwrap();
    // Each step reaches one node before the other.
    let steps = [
        (of(ONE, &old, &[&old, &new]), of(TWO, &old, &[&old])),
        (of(ONE, &new, &[&old, &new]), of(TWO, &old, &[&old, &new])),
        (of(ONE, &new, &[&new]), of(TWO, &new, &[&old, &new])),
    ];
    for (one, two) in &steps {
        assert_eq!(shake_hands(one, two, Some(2)).await, (None, None));
        assert_eq!(shake_hands(two, one, Some(1)).await, (None, None));
    }
    // A node does not give up the authority of its own certificate.
    signed(&node(ONE), &old, &[&new]).unwrap_err();
}

#[tokio::test]
async fn names_may_be_missing_if_a_person_makes_the_certificates() {
    let ours = authority();
    let one = signed(&named(""), &ours, &[&ours]).unwrap();
    let two = signed(&named(""), &ours, &[&ours]).unwrap();
    assert_eq!(shake_hands(&one, &two, Some(2)).await, (None, None));
}
