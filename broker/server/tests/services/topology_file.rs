//! Tests what a restart or a reload with another topology file changes.

use std::fs;

use millrace_proto::v1;
use millrace_server::config::EmptyTopology;
use tempfile::NamedTempFile;
use tonic::Code;

use crate::elsewhere::{formed, founders};
use crate::support::*;

const QUEUE: &str = "queue/test/jobs";
const JOBS: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: jobs, namespace: test}
spec: {deletionPolicy: Delete}
";

/// A node that had a message in the queue of `JOBS`, and has restarted with the file `then`.
async fn restarted(then: &str, empty: EmptyTopology) -> Node {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, JOBS).unwrap();
    let mut node = Node::with(|config| {
        config.topology = Some(file.path().to_owned());
        config.empty_topology = empty;
    })
    .await;
    node.publish(QUEUE, vec![message("kept")]).await;
    fs::write(&file, then).unwrap();
    node.restart().await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_declares_nothing_removes_nothing() {
    for nothing in ["", "# no queues\n---\n"] {
        let node = restarted(nothing, EmptyTopology::Ignore).await;
        assert_eq!(payloads(&node.receive(QUEUE, 1).await), ["kept"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_removed_by_a_file_with_others_or_by_an_empty_one_that_is_allowed() {
    let other = JOBS.replace("jobs", "other");
    for (then, empty) in [(&*other, EmptyTopology::Ignore), ("", EmptyTopology::Apply)] {
        let node = restarted(then, empty).await;
        let answer = node
            .consumer()
            .await
            .receive(receive_request(QUEUE, 1))
            .await;
        assert_refused(answer, Code::NotFound, "NO_SUCH_QUEUE");
    }
}

async fn describe(node: &Node, address: &str) -> Option<v1::DescribeResponse> {
    let address = address.to_owned();
    let mut admin = node.admin().await;
    match admin.describe(v1::DescribeRequest { address }).await {
        Ok(described) => Some(described.into_inner()),
        Err(_) => None,
    }
}

fn topic_with(partitions: u32) -> String {
    format!(
        "---\napiVersion: millrace.dev/v1alpha1\nkind: Topic\n\
         metadata: {{name: events, namespace: test}}\nspec: {{partitions: {partitions}}}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_applies_the_file_unless_it_is_wrong() {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, JOBS.to_owned() + &topic_with(2)).unwrap();
    let node = Node::with(|config| config.topology = Some(file.path().to_owned())).await;
    for wrong in ["kind: [".to_owned(), topic_with(1)] {
        fs::write(&file, wrong).unwrap();
        within(node.running().reload_topology()).await;
        assert!(describe(&node, QUEUE).await.is_some());
    }

    let bound = "spec: {bindings: [{topic: {name: missing}, start: Now}]}";
    let text = JOBS.replace("spec: {deletionPolicy: Delete}", bound);
    fs::write(&file, text).unwrap();
    within(node.running().reload_topology()).await;
    let described = describe(&node, QUEUE).await.unwrap();
    assert_eq!(described.warnings[0].reason, "TopicNotFound");
    assert!(described.declared_bindings[0].start_at.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_with_an_old_file_changes_nothing() {
    let file = NamedTempFile::new().unwrap();
    let (old, new) = (topic_with(1), JOBS.to_owned() + &topic_with(1));
    fs::write(&file, &old).unwrap();
    let mut nodes = founders(|config| config.topology = Some(file.path().to_owned())).await;
    formed(&nodes).await;
    // A node has the changes of its own file in its view before it goes on.
    let is_declared = async |node: &Node| {
        let known = topology(&mut node.cluster().await).await;
        known.objects.iter().any(|object| object.address == QUEUE)
    };
    fs::write(&file, &new).unwrap();
    within(nodes[0].running().reload_topology()).await;
    assert!(is_declared(&nodes[0]).await);

    fs::write(&file, &old).unwrap();
    for has_record in [true, false] {
        nodes[2].stop().await;
        if !has_record {
            fs::remove_file(nodes[2].dir.path().join("data/topology-file.sha256")).unwrap();
        }
        nodes[2].start_again().await;
        within(nodes[2].running().ready()).await;
        assert!(is_declared(&nodes[2]).await, "with a record: {has_record}");
    }

    // The node that had the new file takes the cluster back.
    within(nodes[0].running().reload_topology()).await;
    assert!(!is_declared(&nodes[0]).await);
}
