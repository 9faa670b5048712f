//! Tests redrives as tasks of a broker, and with them the private call between nodes.

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::queues_client::QueuesClient;
use millrace_proto::v1::redrive::State;
use millrace_proto::v1::settlement::Outcome;
use millrace_types::OPERATIONS_LEVEL;
use serde_json::json;
use tonic::{Code, Status};

use crate::access::using;
use crate::elsewhere::{QUEUE, declared, founders, routing};
use crate::sqs::{call, done, listening};
use crate::support::*;

const OTHER: &str = "queue/test/other";
const ARN: &str = "arn:aws:sqs:any:test:orders";
/// At one message a second, a task for this many outlasts every test.
const MANY: usize = 300;

fn order(address: &str, to: &str, messages_per_second: u64) -> v1::StartRedriveRequest {
    v1::StartRedriveRequest {
        address: address.to_owned(),
        to: to.to_owned(),
        messages_per_second,
        ..Default::default()
    }
}

async fn start(node: &Node, order: v1::StartRedriveRequest) -> Result<v1::Redrive, Status> {
    let mut queues = QueuesClient::new(node.clients().await);
    Ok(queues
        .start_redrive(by("of-ops", order))
        .await?
        .into_inner())
}

async fn listed(node: &Node, address: &str) -> v1::ListRedrivesResponse {
    let (address, id) = (address.to_owned(), String::new());
    let request = by("of-admin", v1::ListRedrivesRequest { address, id });
    let mut queues = QueuesClient::new(node.clients().await);
    queues.list_redrives(request).await.unwrap().into_inner()
}

/// Waits until the newest task of a queue meets a condition, and returns the task.
async fn newest(node: &Node, address: &str, holds: impl Fn(&v1::Redrive) -> bool) -> v1::Redrive {
    eventually("the task gets that far", || async {
        listed(node, address)
            .await
            .redrives
            .first()
            .is_some_and(&holds)
    })
    .await;
    listed(node, address).await.redrives.remove(0)
}

fn has_ended(task: &v1::Redrive) -> bool {
    !matches!(task.state(), State::Running | State::Cancelling)
}

/// A node with two queues, of which the first has many messages.
async fn filled() -> Node {
    let node = Node::declaring(vec![queue("orders"), queue("other")]).await;
    node.has_every_feature().await;
    node.publish(QUEUE, vec![message("a"); MANY]).await;
    node
}

/// An access file in which `ops` has this token, and may manage these queues.
fn access(ops: &str, queues: &str) -> String {
    format!(
        "users: [{{name: admin, token: of-admin}}, {{name: ops, token: {ops}}}]\n\
         managers: [admin]\n\
         rights: [{{users: [ops], verbs: [manage], queues: [{queues}]}}]\n"
    )
}

async fn cluster(feature_level_max: u32) -> Vec<Node> {
    let nodes = founders(|config| {
        listening(config);
        config.feature_level_max = feature_level_max;
    });
    let nodes = declared(nodes.await).await;
    nodes[0].declare(vec![queue("other")]).await;
    nodes[0].publish(QUEUE, vec![message("a"); MANY]).await;
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_starts_reports_and_cancels_a_task_in_any_protocol() {
    let mut nodes = cluster(OPERATIONS_LEVEL).await;
    for (at, node) in nodes.iter().enumerate() {
        let (second, third) = (&nodes[(at + 1) % 3], &nodes[(at + 2) % 3]);
        let mut task = None;
        while task.is_none() {
            // The leaders of a new cluster still move.
            match start(node, order(QUEUE, OTHER, 1)).await {
                Err(status) => assert_eq!(status.code(), Code::Unavailable),
                Ok(started) => task = Some(started),
            }
        }
        let id = task.unwrap().id;
        newest(second, QUEUE, |it| it.id == id && it.examined > 0).await;
        let again = call(second, "StartMessageMoveTask", json!({"SourceArn": ARN})).await;
        assert!(again.body.contains("already a task"), "{}", again.body);
        let tasks = done(third, "ListMessageMoveTasks", json!({"SourceArn": ARN})).await;
        assert_eq!(tasks["Results"][0]["TaskHandle"], id);

        done(third, "CancelMessageMoveTask", json!({"TaskHandle": id})).await;

        let ended = newest(second, QUEUE, has_ended).await;
        assert_eq!((ended.state(), ended.id), (State::Cancelled, id));
    }

    let gone = routing(&nodes[2]).await.node_id;
    nodes[2].stop().await;
    let known = listed(&nodes[0], QUEUE).await;
    assert_eq!((known.redrives.len(), known.silent_nodes), (2, vec![gone]));
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_level_of_operations_each_node_runs_and_reports_its_own_tasks() {
    let mut nodes = cluster(OPERATIONS_LEVEL - 1).await;
    let arns = [ARN, "arn:aws:sqs:any:test:other"];
    for (at, node) in nodes.iter().enumerate() {
        let (from, to) = (arns[at % 2], arns[(at + 1) % 2]);
        eventually("all messages have arrived", || async {
            let url = format!("http://any/test/{}", ["orders", "other"][at % 2]);
            let names = json!({"QueueUrl": url, "AttributeNames": ["All"]});
            let known = done(node, "GetQueueAttributes", names).await;
            known["Attributes"]["ApproximateNumberOfMessages"] == "300"
        })
        .await;
        let order = json!({"SourceArn": from, "DestinationArn": to});
        done(node, "StartMessageMoveTask", order).await;
        let source = [QUEUE, OTHER][at % 2];
        let ended = newest(node, source, has_ended).await;
        assert_eq!(ended.state(), State::Completed, "{ended:?}");
        let known = listed(node, source).await;
        assert_eq!((known.redrives.len(), known.silent_nodes.len()), (1, 0));
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_needs_the_right_to_manage_its_queues_for_as_long_as_it_runs() {
    let node = filled().await;
    using(&node, &access("of-ops", "test/orders"));
    let refused = start(&node, order(QUEUE, OTHER, 1)).await;
    assert_refused(refused, Code::NotFound, "NO_SUCH_QUEUE");

    let all = access("of-ops", "'test/*'");
    for (file, reason) in [
        (format!("{all}deny: [ops]"), "UNAUTHENTICATED"),
        (access("another", "'test/*'"), "UNAUTHENTICATED"),
        (access("of-ops", "test/orders"), "NO_SUCH_QUEUE"),
        (access("of-ops", "test/other"), "NO_SUCH_QUEUE"),
    ] {
        using(&node, &all);
        start(&node, order(QUEUE, OTHER, 1)).await.unwrap();
        newest(&node, QUEUE, |it| it.examined > 0).await;
        using(&node, &file);
        let ended = newest(&node, QUEUE, has_ended).await;
        assert_eq!(ended.state(), State::Failed, "{file}");
        assert_eq!(ended.error.unwrap().reason, reason, "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_overtakes_one_of_its_key_that_a_consumer_holds() {
    keeps_the_order_of_keys("orders", "other").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_without_an_order_keeps_that_of_an_ordered_target() {
    keeps_the_order_of_keys("other", "orders").await;
}

async fn keeps_the_order_of_keys(ordered: &str, unordered: &str) {
    let ordered = queue_with(ordered, |spec| {
        let rules = spec.rules.get_or_insert_default();
        rules.set_ordering(v1::queue_rules::Ordering::Key);
    });
    let node = Node::declaring(vec![ordered, queue(unordered)]).await;
    node.has_every_feature().await;
    let keyed = |body: &str| v1::Message {
        key: body[..1].to_owned(),
        ..message(body)
    };
    node.publish(QUEUE, ["a1", "b1", "a2", "b2"].map(keyed).to_vec())
        .await;
    let held = node.receive(QUEUE, 1).await;

    start(&node, order(QUEUE, OTHER, 0)).await.unwrap();

    let ended = newest(&node, QUEUE, has_ended).await;
    assert_eq!((ended.state(), ended.targets[0].sent), (State::Failed, 2));
    assert_eq!(ended.error.unwrap().reason, "IN_USE");

    let request = v1::SettleRequest {
        address: QUEUE.to_owned(),
        settlements: vec![settlement(Outcome::Release, &held)],
    };
    node.consumer().await.settle(request).await.unwrap();
    start(&node, order(QUEUE, OTHER, 0)).await.unwrap();
    let ended = newest(&node, QUEUE, has_ended).await;
    assert_eq!(ended.state(), State::Completed);
    let mut bodies = Vec::new();
    while bodies.len() < 4 {
        let arrived = node.receive(OTHER, 1).await;
        let request = v1::SettleRequest {
            address: OTHER.to_owned(),
            settlements: vec![settlement(Outcome::Accept, &arrived)],
        };
        node.consumer().await.settle(request).await.unwrap();
        bodies.extend(arrived.into_iter().map(|it| it.message.unwrap().payload));
    }
    bodies.sort_by_key(|it| it[0]);
    assert_eq!(bodies, ["a1", "a2", "b1", "b2"]);
}

/// Removes the declaration of a queue.
pub(crate) async fn remove(node: &Node, address: &str) {
    let mut cluster = node.cluster().await;
    let request = v1::ApplyTopologyRequest {
        base_revision: topology(&mut cluster).await.revision,
        removals: vec![v1::Removal {
            address: address.to_owned(),
            uid: format!("uid-{address}"),
        }],
        ..Default::default()
    };
    cluster.apply_topology(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_ends_with_its_target() {
    let node = filled().await;
    let deleted = queue_with("deleted", |spec| {
        spec.set_deletion_policy(v1::DeletionPolicy::Delete);
    });
    node.declare(vec![deleted]).await;
    for (to, reason) in [(OTHER, "ORPHANED"), ("queue/test/deleted", "NO_SUCH_QUEUE")] {
        start(&node, order(QUEUE, to, 1)).await.unwrap();
        newest(&node, QUEUE, |it| it.examined > 0).await;
        remove(&node, to).await;
        let ended = newest(&node, QUEUE, has_ended).await;
        assert_eq!(ended.state(), State::Failed);
        assert_eq!(ended.error.unwrap().reason, reason);
        let refused = start(&node, order(QUEUE, to, 1)).await.unwrap_err();
        assert_eq!(detail(&refused).reason, reason);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_of_a_queue_that_is_gone_stay_and_hold_back_no_others() {
    const SHARED: &str = "queue/test/failed";
    let sharing = |name| {
        queue_with(name, |spec| {
            spec.dead_letter.get_or_insert_default().queue = SHARED.to_owned();
        })
    };
    let node = Node::declaring(vec![queue("failed"), sharing("orders"), sharing("other")]).await;
    node.has_every_feature().await;
    for address in [QUEUE, OTHER] {
        node.publish(address, vec![message("a")]).await;
        let request = v1::SettleRequest {
            address: address.to_owned(),
            settlements: vec![settlement(Outcome::Reject, &node.receive(address, 1).await)],
        };
        node.consumer().await.settle(request).await.unwrap();
    }
    eventually("both letters have arrived", || async {
        let request = v1::PeekRequest {
            address: SHARED.to_owned(),
            ..Default::default()
        };
        let peeked = node.consumer().await.peek(request).await.unwrap();
        peeked.into_inner().messages.len() == 2
    })
    .await;
    remove(&node, QUEUE).await;

    start(&node, order(SHARED, "", 0)).await.unwrap();

    let ended = newest(&node, SHARED, has_ended).await;
    assert_eq!((ended.state(), ended.examined), (State::Failed, 2));
    let targets = ended.targets.iter().map(|it| (it.sent, it.error.is_some()));
    assert_eq!(targets.collect::<Vec<_>>(), [(0, true), (1, false)]);
    assert_eq!(payloads(&node.receive(OTHER, 1).await), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_nodes_make_the_private_call() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    std::fs::write(&path, "secret").unwrap();
    let mut nodes = founders(|config| config.control_token_file = Some(path.clone())).await;
    let addresses = nodes[0].running().addresses();
    let (clients, peers) = (addresses.clients, addresses.peers.unwrap());
    let code = async |port: std::net::SocketAddr, token: &str| {
        let mut grpc = tonic::client::Grpc::new(channel(port.to_string()).await);
        grpc.ready().await.unwrap();
        let path = millrace_cluster::OPERATION_PATH.parse().unwrap();
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let called = grpc.unary(by(token, ()), path, codec).await;
        called.unwrap_err().code()
    };
    within(nodes[0].running().ready()).await;
    assert_eq!(code(clients, "secret").await, Code::Unimplemented);
    assert_eq!(code(peers, "other").await, Code::Unauthenticated);
    // The call names no operation.
    assert_eq!(code(peers, "secret").await, Code::InvalidArgument);
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
