//! Tests what a restart with another topology file removes.

use std::fs;

use millrace_server::config::EmptyTopology;
use tempfile::NamedTempFile;
use tonic::Code;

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
