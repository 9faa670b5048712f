//! Tests when the nodes of a cluster report that they are ready, and what they answer before and
//! after.

use std::time::Duration;

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_types::FEATURE_LEVEL;

use crate::elsewhere::{formed, founders, routing, routing_at};
use crate::support::*;

const QUEUE: &str = "queue/default/q";
const TOPOLOGY: &str = "\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: q}
spec: {}
";

async fn is_ready(node: &Node) -> bool {
    node.get("/readyz").await.0 == "HTTP/1.1 200 OK"
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_is_ready_once_it_leads_and_has_registered() {
    // A node that says so too early may still be in time for the first call.
    for _ in 0..5 {
        let mut node = Node::start().await;
        assert!(is_ready(&node).await);
        let known = node.cluster().await.nodes(v1::NodesRequest {}).await;
        let known = known.unwrap().into_inner();
        assert_eq!(known.feature_level, FEATURE_LEVEL);
        assert_eq!(known.nodes[0].leads, 3);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_ready_once_its_topology_file_is_applied_and_refuses_nothing_for_good_before() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("topology.yaml");
    std::fs::write(&file, TOPOLOGY).unwrap();
    let mut nodes = founders(|config| config.topology = Some(file.clone())).await;

    let publish = async |node: &Node| {
        let request = publish_request(QUEUE, vec![message("a")]);
        let answer = within(node.publisher().await.publish(request)).await;
        answer.unwrap().into_inner().results.remove(0)
    };
    for node in &nodes {
        while !is_ready(node).await {
            let early = publish(node).await;
            if let Some(v1::publish_result::Outcome::Refused(error)) = &early.outcome {
                assert!(error.retry_after.is_some(), "{error:?}");
            }
        }
        acknowledged(&publish(node).await);
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

/// The value of the first metric on `/metrics` whose line begins with `series`.
async fn figure(node: &Node, series: &str) -> Option<f64> {
    let metrics = node.get("/metrics").await.1;
    let line = metrics.lines().find(|line| line.starts_with(series))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_knows_no_leader_is_not_ready_and_its_metrics_say_so() {
    let mut others = founders(|_| {}).await;
    let last = others.pop().unwrap();
    within(last.running().ready()).await;
    eventually("all shards are led", || async {
        routing(&last).await.leaders.len() == 3
    })
    .await;
    for series in ["millrace_node_serving", "millrace_shard_serving"] {
        assert_eq!(figure(&last, series).await, Some(1.0), "{series}");
    }

    join_all(others.iter_mut().map(Node::stop)).await;

    for series in ["millrace_node_serving", "millrace_shard_serving"] {
        eventually("the metrics say that nothing is served", || async {
            figure(&last, series).await == Some(0.0)
        })
        .await;
    }
    eventually("it is not ready", || async { !is_ready(&last).await }).await;
    let why = last.get("/readyz").await.1;
    assert!(why.contains("no shard has a leader"), "{why}");
    assert_eq!(last.get("/livez").await.0, "HTTP/1.1 200 OK");

    join_all(others.iter_mut().map(Node::start_again)).await;
    eventually("it is ready again", || is_ready(&last)).await;
    others.push(last);
    join_all(others.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_serves_new_connections_until_services_have_heard_of_it() {
    let delay = Duration::from_secs(3);
    let mut nodes = founders(|config| config.deregistration_delay = delay).await;
    formed(&nodes).await;
    nodes[0].declare(vec![queue("q")]).await;
    let address = nodes[0].running().addresses().clients.to_string();
    eventually("every node knows all others", || async {
        routing(&nodes[0]).await.nodes.len() == 3
    })
    .await;

    let stopping = tokio::spawn(nodes[0].take().stop());
    eventually("it hands over what it leads", || async {
        let own = routing_at(&address).await;
        own.leaders
            .iter()
            .all(|leader| leader.node_id != own.node_id)
    })
    .await;
    let mut publisher = PublisherClient::new(channel(address.clone()).await);
    let request = publish_request("queue/test/q", vec![message("late")]);
    let answer = within(publisher.publish(request)).await.unwrap();
    acknowledged(&answer.into_inner().results[0]);

    within(stopping).await.unwrap();
    assert!(tokio::net::TcpStream::connect(&address).await.is_err());
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
