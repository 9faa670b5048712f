//! Tests what only the broker can see of queues in memory, and other protocols as their publishers.

use millrace_cluster::{Caller, OperationCall};
use prost::Message as _;
use prost::encoding::{bytes, string, uint64};

use super::wire::*;
use super::{guest, with_amqp};
use crate::elsewhere::{declared, founders};
use crate::support::*;

/// Declares an exclusive queue without a name, consumes it, and returns its name.
async fn reply_queue(wire: &mut Wire) -> String {
    wire.send(&method((50, 10), &[&[0, 0, 0, 0b100], NO_TABLE]))
        .await;
    let reply = wire.expect((50, 11)).await;
    let name = String::from_utf8(reply[1..=usize::from(reply[0])].to_vec()).unwrap();
    wire.consume(&name).await;
    name
}

async fn body(wire: &mut Wire) -> Vec<u8> {
    wire.expect(DELIVER).await;
    wire.frame().await.unwrap();
    wire.frame().await.unwrap().1
}

async fn revision(node: &Node) -> u64 {
    topology(&mut node.cluster().await).await.revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_queue_costs_no_revision_until_another_protocol_needs_it() {
    let nodes = declared(founders(with_amqp).await).await;
    let address = |at: usize| nodes[at].running().addresses().listeners["amqp"];
    let (mut owner, mut sender) = (guest(address(0)).await, guest(address(1)).await);
    let (home, before) = (nodes[0].running().cluster(), revision(&nodes[0]).await);
    let (deleted, kept) = (reply_queue(&mut owner).await, reply_queue(&mut owner).await);
    sender.send(&publish(&deleted, b"far")).await;
    assert_eq!(body(&mut owner).await, b"far");
    owner.send(&publish(&kept, b"near")).await;
    assert_eq!(body(&mut owner).await, b"near");
    assert_eq!(home.memory_queue_count(), 2);
    assert_eq!(revision(&nodes[0]).await, before);

    let listed = format!("queue/test/{kept}");
    nodes[2].publish(&listed, vec![message("native")]).await;
    assert_eq!(body(&mut owner).await, b"native");
    sender.send(&publish(&kept, b"later")).await;
    assert_eq!(body(&mut owner).await, b"later");

    // A message without an ack could be delivered again while the connection closes.
    owner.send(&[1, 2, 3, 4].map(ack).concat()).await;
    owner.call(CLOSE, &[&[0; 7]]).await;
    assert_eq!(home.memory_queue_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queues_in_memory_end_with_a_connection_that_is_closed_on_request() {
    let (node, address) = super::node().await;
    let (cluster, mut owner) = (node.running().cluster(), guest(address).await);
    reply_queue(&mut owner).await;
    let caller = Caller::anyone();
    let request = millrace_proto::v1::ListConnectionsRequest {
        protocol: "amqp".to_owned(),
        ..Default::default()
    };
    let listed = cluster.connections(&caller, request).await.unwrap();
    let closed = cluster.close_connection(&caller, &listed.connections[0].id, "a test");
    assert!(closed.await.unwrap());

    let close = owner.expect(CLOSE).await;
    assert_eq!(close[..2], 320_u16.to_be_bytes());
    assert!(String::from_utf8_lossy(&close).contains("CONNECTION_FORCED - a test"));
    assert_eq!(cluster.memory_queue_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_queue_of_a_connection_stays_in_memory_when_others_have_used_it_up() {
    let node = Node::with(|config| {
        with_amqp(config);
        config.memory_limit = Some(32 << 20);
    })
    .await;
    node.has_every_feature().await;
    let address = node.running().addresses().listeners["amqp"];
    let (cluster, mut greedy) = (node.running().cluster(), guest(address).await);
    let mut declared = 0;
    while cluster.memory_queue_count() == declared {
        greedy.call((50, 10), &[&[0, 0, 0, 0b100], NO_TABLE]).await;
        declared += 1;
        assert!(declared < 1_000, "the queues have no limit");
    }
    let mut others = [guest(address).await, guest(address).await];
    let before = cluster.memory_queue_count();

    for other in &mut others {
        reply_queue(other).await;
    }
    assert_eq!(cluster.memory_queue_count(), before + 2);
}

/// The node in the name of a deleted queue may be gone, and all publishers wait for the round.
#[tokio::test(flavor = "multi_thread")]
async fn a_round_for_a_queue_that_has_left_the_catalogue_does_not_seek_it_in_memory() {
    let (node, address) = super::node().await;
    let (cluster, mut owner) = (node.running().cluster(), guest(address).await);
    let queue = format!("queue/test/{}", reply_queue(&mut owner).await);
    let before = revision(&node).await;
    let [mut batch, mut round, mut call]: [Vec<u8>; 3] = Default::default();
    string::encode(1, &queue, &mut batch);
    uint64::encode(2, &1, &mut batch);
    bytes::encode(2, &batch, &mut round);
    string::encode(1, &"PublishRound".to_owned(), &mut call);
    bytes::encode(2, &round, &mut call);

    let call = OperationCall::decode(&call[..]).unwrap();
    let results = within(cluster.serve_operation(&Caller::anyone(), call)).await;

    assert!(String::from_utf8_lossy(&results.unwrap()).contains("is not declared"));
    assert_eq!(revision(&node).await, before);
}
