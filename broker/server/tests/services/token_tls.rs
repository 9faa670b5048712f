//! Nodes without a certificate of their own protect the control token with the one derived from it.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::join_all;
use millrace_crds::TokenCertificate;
use millrace_server::config::{Meeting, Peering};
use millrace_server::{Config, Server};
use millrace_test_kit::ports;
use tempfile::NamedTempFile;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::elsewhere::founders;
use crate::support::{Node, within};

const TOKEN: &str = "a token that has at least 32 bytes";

fn token_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, TOKEN).unwrap();
    file
}

async fn proves(port: SocketAddr, token: &str) -> bool {
    let derived = TokenCertificate::of(token.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(derived.certificate.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let socket = TcpStream::connect(port).await.unwrap();
    let name = TokenCertificate::NAME.try_into().unwrap();
    within(TlsConnector::from(Arc::new(config)).connect(name, socket))
        .await
        .is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_bootstrap_without_plaintext_and_prove_their_present_token() {
    let file = token_file();
    let mut nodes = founders(|config| {
        config.control_token_file = Some(file.path().to_owned());
        config.node_tls.is_token_tls_required = true;
    })
    .await;
    for node in &nodes {
        within(node.running().ready()).await;
    }
    let (control, next) = (nodes[0].running().addresses().control, TOKEN.repeat(2));
    assert!(proves(control, TOKEN).await && !proves(control, &next).await);

    fs::write(&file, &next).unwrap();
    assert!(proves(control, &next).await && !proves(control, TOKEN).await);
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test]
async fn a_failed_handshake_leads_to_plaintext_only_where_old_nodes_are_allowed() {
    const TLS: u8 = 22;
    for (is_required, expected) in [(true, [TLS, TLS]), (false, [TLS, b'P'])] {
        let (file, dir) = (token_file(), tempfile::tempdir().unwrap());
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut config = Config::local(dir.path().join("data"));
        config.control_token_file = Some(file.path().to_owned());
        config.node_tls.is_token_tls_required = is_required;
        config.peering = Some(Peering {
            listen: ports::free().unwrap(),
            advertise: None,
            client_advertise: None,
            networks: Vec::new(),
            meeting: Meeting::Join(vec![other.local_addr().unwrap().to_string()]),
            zone: String::new(),
            replication: 3,
        });
        let first_byte = async || other.accept().await.unwrap().0.read_u8().await.unwrap();
        let seen = within(async { [first_byte().await, first_byte().await] });
        tokio::select! {
            seen = seen => assert_eq!(seen, expected),
            _ = Box::pin(Server::start(config)) => panic!("the node does not wait"),
        }
    }
}
