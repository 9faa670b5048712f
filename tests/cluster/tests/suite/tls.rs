//! Tests clients with and without TLS on the same port, and a certificate that is renewed while the
//! broker runs.

use std::fs;
use std::path::Path;

use anyhow::Result;
use millrace_client::{Client, ClientOptions, Error};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::wait;

use crate::given::{self, SOON, assert_has};

const QUEUE: &str = "queue/default/orders";
/// Exit code for an invalid command line or configuration.
const USAGE: Option<i32> = Some(2);

/// Writes a new certificate for loopback with its key, and returns the certificate.
fn renew(certificate: &Path, key: &Path) -> Result<Vec<u8>> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let pem = made.cert.pem();
    fs::write(key, made.signing_key.serialize_pem())?;
    fs::write(certificate, &pem)?;
    Ok(pem.into_bytes())
}

fn with_files(node: Node, certificate: &Path, key: &Path) -> Node {
    let (certificate, key) = (certificate.display(), key.display());
    node.with(["--tls-certificate", &certificate.to_string()])
        .with(["--tls-key", &key.to_string()])
}

/// A client that only trusts certificates of this authority.
fn client(broker: &Broker, authority: &[u8]) -> Result<Client> {
    let options = ClientOptions {
        tls_authorities: Some(authority.to_owned()),
        ..ClientOptions::new(format!("https://{}", broker.addresses().clients))
    };
    Ok(Client::connect(options)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_may_use_tls_and_a_new_certificate_needs_no_restart() -> Result<()> {
    let node = Node::new(given::TOPOLOGY)?;
    let (certificate, key) = (node.file("tls.crt"), node.file("tls.key"));
    let first = renew(&certificate, &key)?;
    let mut node = with_files(node, &certificate, &key);
    let broker = node.start().await?;

    given::publish(&client(&broker, &first)?, QUEUE, "with").await?;
    given::publish(&broker.client()?, QUEUE, "without").await?;
    let own = client(&broker, &first)?;
    for payload in ["with", "without"] {
        let received = given::take(&own, QUEUE).await?;
        assert_eq!(received.message.payload, payload);
    }

    let stranger = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let stranger = client(&broker, stranger.cert.pem().as_bytes())?;
    let error = stranger.admin().describe(QUEUE).await.expect_err("trust");
    assert_eq!(error.reason, Error::UNREACHABLE, "{error}");
    assert_has(
        &error.message,
        "self-signed or from an authority that is not trusted",
    );

    let second = renew(&certificate, &key)?;
    wait::until("the new certificate to be shown", SOON, async || {
        let client = client(&broker, &second)?;
        Ok(client.admin().describe(QUEUE).await.ok())
    })
    .await?;
    // Existing connections are not interrupted.
    given::publish(&own, QUEUE, "still").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_cannot_be_used_is_named() -> Result<()> {
    let node = Node::new(given::TOPOLOGY)?;
    let (certificate, key) = (node.file("tls.crt"), node.file("tls.key"));
    renew(&certificate, &key)?;
    fs::write(&key, "no key\n")?;
    let mut node = with_files(node, &certificate, &key);
    let ended = node.must_not_start().await?;
    assert_eq!(ended.code, USAGE, "{}", ended.log);
    assert_has(&ended.log, &key.display().to_string());
    assert_has(&ended.log, "holds no private key");
    Ok(())
}
