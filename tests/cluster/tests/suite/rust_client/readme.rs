//! Runs the examples of the Rust client's README. Its worker runs with the ten tasks.

#[path = "../../../../../docs/examples/rust/service.rs"]
mod service;

use std::fs;

use anyhow::{Result, ensure};
use millrace_cluster_tests::cache;
use millrace_proto::v1::DescribeGroupRequest;
use millrace_test_kit::broker::Node;
use millrace_test_kit::wait;

use self::service::{audit, billing, connect_securely, schedule_and_cancel, send_invoice};
use crate::given::{self, SOON};
use crate::tasks;

const ACCESS: &str = "
users: [{name: billing, tokenFile: token}]
rights:
- users: [billing]
  verbs: [publish, consume, browse, manage]
  queues: [default/*]
  topics: [default/*]
  consumerGroups: [default/*]
";

#[test]
fn the_readme_shows_the_examples_that_are_run() -> Result<()> {
    let read = |file| fs::read_to_string(cache::source(file));
    let shown = tasks::blocks(&read("broker/client/README.md")?, "rust");
    assert_eq!(shown[0], read("docs/examples/rust/worker.rs")?);
    assert_eq!(
        shown[1..].join("\n"),
        read("docs/examples/rust/service.rs")?
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_examples_work_with_tls_and_a_token() -> Result<()> {
    let mut node = Node::new(&fs::read_to_string(tasks::source("topology.yaml"))?)?;
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(node.file("token"), "0123456789abcdef".repeat(4))?;
    for (flag, name, content) in [
        ("--tls-certificate", "ca.crt", made.cert.pem()),
        ("--tls-key", "tls.key", made.signing_key.serialize_pem()),
        ("--auth", "access.yaml", ACCESS.to_owned()),
    ] {
        let file = node.file(name);
        fs::write(&file, content)?;
        node = node.with([flag, &file.to_string_lossy()]);
    }
    let broker = node.start().await?;
    let url = format!("https://{}", broker.addresses().clients);
    let client = connect_securely(&url, &node.file(""))?;

    let queue = billing(&client);
    ensure!(!send_invoice(&queue).await?, "the first is no duplicate");
    ensure!(send_invoice(&queue).await?, "the second is a duplicate");
    ensure!(schedule_and_cancel(&queue).await?, "the fee is removed");

    given::publish(&client, "topic/default/orders", "7 EUR").await?;
    let committed = wait::until("the group's commit", SOON, async || {
        let request = DescribeGroupRequest {
            namespace: "default".into(),
            name: "audit".into(),
        };
        let described = client.describe_group(request).await.ok();
        let summary = described.and_then(|group| group.summary);
        let lag = summary.and_then(|summary| summary.topics.first()?.lag);
        Ok((lag == Some(0)).then_some(()))
    });
    tokio::select! {
        ended = audit(&client, std::future::pending::<()>()) => anyhow::bail!("ended: {ended:?}"),
        committed = committed => committed,
    }
}
