//! Tests that YAML takes no virtual host and no stream away from the clients that use it.

use tonic::Code;

use super::*;
use crate::exchanges::exchange_with;
use crate::routed_dead_letters::stream;

fn claim(host: &str) -> v1::TopologyObject {
    v1::TopologyObject {
        address: format!("topic/my-app/vhost:{host}"),
        ..exchange_with(host, |_| {})
    }
}

/// The text with which the brokers refuse a resource.
async fn refusal(node: &Node, object: v1::TopologyObject) -> String {
    let (mut cluster, address) = (node.cluster().await, object.address.clone());
    let request = v1::ApplyTopologyRequest {
        base_revision: topology(&mut cluster).await.revision,
        upserts: vec![object],
        ..Default::default()
    };
    let refused = cluster.apply_topology(request).await;
    let text = format!("{refused:?}");
    let error = assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert_eq!(error.metadata["address"], address);
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_virtual_host_is_claimed_only_when_it_is_empty_and_its_clients_then_connect_again() {
    let (node, address) = node().await;
    let connect = async || {
        let wire = Wire::login(address, "PLAIN", b"\0guest\0guest").await;
        wire.open_host("my_app", 0).await
    };
    let (mut early, work) = (connect().await, short("work"));
    early
        .call((50, 10), &[&[0, 0], &work, &[2], NO_TABLE])
        .await;
    let text = refusal(&node, claim("my_app")).await;
    assert!(text.contains("queue/my-app-3fe582255b84/work"), "{text}");

    early.call((50, 40), &[&[0, 0], &work, &[0]]).await;
    node.declare(vec![claim("my_app")]).await;
    assert_eq!(early.code(CLOSE).await, 320);

    let mut late = connect().await;
    let text = refusal(&node, claim("my.app")).await;
    assert!(text.contains("has claimed this namespace"), "{text}");
    node.declare(vec![claim("my_app")]).await;
    late.call((50, 10), &[&[0, 0], &work, &[2], NO_TABLE]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_of_yaml_cannot_take_the_name_of_a_stream() {
    let (node, _) = node().await;
    node.declare(vec![stream()]).await;
    let text = refusal(&node, queue("log")).await;
    assert!(text.contains("hide the stream topic/test/log"), "{text}");
}
