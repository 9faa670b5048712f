//! Tests three nodes of one cluster: each accepts every call, whichever node leads, and continues
//! when the leader is gone.

use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_node::LEADER_WAIT;
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::Config;
use millrace_server::config::{Meeting, Peering};
use millrace_test_kit::ports;
use millrace_types::PEER_CALLS_LEVEL;
use tokio::time::{interval, sleep};
use tonic::{Code, Request};

use crate::support::*;

pub(crate) const QUEUE: &str = "queue/test/orders";
pub(crate) const TOPIC: &str = "topic/test/events";

/// Starts nodes that have founded a cluster, each with this change of its configuration. They may
/// have no leaders yet. They do not spread their leaders, which would disturb only slow runs.
pub(crate) async fn founders(change: impl Fn(&mut Config) + Copy) -> Vec<Node> {
    let peers: Vec<_> = (0..3).map(|_| ports::free().unwrap()).collect();
    let names: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let starting = peers.iter().map(|listen| {
        let meeting = Meeting::Found(names.clone());
        Node::with(move |config| {
            config.peering = Some(Peering {
                listen: *listen,
                advertise: None,
                client_advertise: None,
                networks: Vec::new(),
                meeting,
                zone: String::new(),
                replication: 3,
            });
            config.lead_at_least = Some(Duration::from_hours(1));
            change(config);
        })
    });
    join_all(starting).await
}

/// Starts three nodes with a queue and a topic.
pub(crate) async fn three() -> Vec<Node> {
    declared(founders(|_| {}).await).await
}

/// Waits until the nodes are ready and all have registered, which gives their cluster a feature
/// level. Their control token is `control`, if they have one.
pub(crate) async fn formed(nodes: &[Node]) {
    for node in nodes {
        within(node.running().ready()).await;
        eventually("the cluster has a feature level", || async {
            let mut cluster = node.cluster().await;
            let known = cluster.nodes(by("control", v1::NodesRequest {})).await;
            known.is_ok_and(|known| known.into_inner().feature_level > 0)
        })
        .await;
    }
}

/// Declares a queue and a topic on these nodes, and returns the nodes.
pub(crate) async fn declared(nodes: Vec<Node>) -> Vec<Node> {
    formed(&nodes).await;
    let objects = vec![queue("orders"), topic("events", 2)];
    eventually("it is declared", || async {
        let mut cluster = nodes[0].cluster().await;
        let request = v1::ApplyTopologyRequest {
            base_revision: topology(&mut cluster).await.revision,
            upserts: objects.clone(),
            ..Default::default()
        };
        cluster.apply_topology(request).await.is_ok()
    })
    .await;
    for node in &nodes {
        eventually("every node knows it", || async {
            let state = topology(&mut node.cluster().await).await;
            let known = routing(node).await;
            state.applied_revision > 0 && known.leaders.len() == 3 && known.nodes.len() == 3
        })
        .await;
    }
    nodes
}

pub(crate) async fn routing(node: &Node) -> v1::RoutingState {
    routing_at(&node.running().addresses().clients.to_string()).await
}

pub(crate) async fn routing_at(address: &str) -> v1::RoutingState {
    let mut routing = RoutingClient::new(channel(address.to_owned()).await);
    let state = routing.metadata(v1::RoutingRequest {}).await;
    state.unwrap().into_inner()
}

/// The index of the node that leads the shard of a queue, or of a topic's first partition. Waits
/// for one, because an election may be under way.
pub(crate) async fn leader(nodes: &[Node], address: &str) -> usize {
    leader_of(nodes, address, "").await
}

/// Like `leader`, with a token for the call.
pub(crate) async fn leader_of(nodes: &[Node], address: &str, token: &str) -> usize {
    let shard = shard_of(&nodes[0], address, token).await;
    let mut look = interval(Duration::from_millis(10));
    let search = async {
        loop {
            for (at, node) in nodes.iter().enumerate() {
                let mut client = RoutingClient::new(node.clients().await);
                let state = client.metadata(by(token, v1::RoutingRequest {})).await;
                let state = state.unwrap().into_inner();
                let mut leaders = state.leaders.iter();
                if leaders.any(|it| it.shard == shard && it.node_id == state.node_id) {
                    return at;
                }
            }
            look.tick().await;
        }
    };
    within(search).await
}

async fn shard_of(node: &Node, address: &str, token: &str) -> u32 {
    let mut client = RoutingClient::new(node.clients().await);
    let addresses = vec![address.to_owned()];
    let located = client.locate(by(token, v1::LocateRequest { addresses }));
    located.await.unwrap().into_inner().located[0].shards[0]
}

/// Makes a node the leader of the queue, and its preferred one, so that it stays the leader.
pub(crate) async fn lead(nodes: &[Node], by: usize) {
    let node_id = routing(&nodes[by]).await.node_id;
    let shard = shard_of(&nodes[0], QUEUE, "").await;
    eventually("the leader is another one", || async {
        let request = v1::TransferLeaderRequest {
            shard,
            node_id: node_id.clone(),
        };
        // The call is refused while another transfer is in progress, so it is repeated.
        let ordered = nodes[0].cluster().await.transfer_leader(request).await;
        let leaders = routing(&nodes[0]).await.leaders;
        let mut leaders = leaders.iter();
        ordered.is_ok() && leaders.any(|it| (it.shard, &it.node_id) == (shard, &node_id))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_takes_any_call() {
    check_calls(three().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_an_earlier_level_take_calls_that_are_passed_on_at_their_client_port() {
    let nodes = founders(|config| config.feature_level_max = PEER_CALLS_LEVEL - 1).await;
    check_calls(declared(nodes).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_learn_numbers_addresses_and_terms() {
    let nodes = founders(|config| {
        let peering = config.peering.as_mut().unwrap();
        peering.networks = vec!["outside=broker.example.com:7070".to_owned()];
    })
    .await;
    for node in &nodes {
        eventually("every node knows all of it", || async {
            let known = routing(node).await;
            let mut numbers: Vec<u32> = known.nodes.iter().map(|it| it.number).collect();
            numbers.sort_unstable();
            let is_outside = |it: &v1::RoutingNode| {
                let first = it.addresses.first();
                first.is_some_and(|it| it.protocol == "grpc" && it.network == "outside")
            };
            numbers == [1, 2, 3]
                && known.nodes.iter().all(is_outside)
                && known.leaders.len() == 3
                && known.leaders.iter().all(|leader| leader.term > 0)
        })
        .await;
    }
}

async fn check_calls(mut nodes: Vec<Node>) {
    for (at, node) in nodes.iter().enumerate() {
        node.publish(QUEUE, vec![message(&format!("one {at}"))])
            .await;
        let (frames, sent) = frames();
        let mut publisher = node.publisher().await;
        let opened = within(publisher.publish_stream(sent)).await.unwrap();
        let mut replies = opened.into_inner();
        let frame = v1::PublishFrame {
            sequence: 1,
            address: TOPIC.to_owned(),
            messages: vec![keyed("a", "x"), keyed("b", "y"), keyed("c", "z")],
            ..Default::default()
        };
        frames.send(frame).await.unwrap();
        let decision = loop {
            let reply: v1::PublishReply = next(&mut replies).await;
            if let Some(v1::publish_reply::Reply::Decision(decision)) = reply.reply {
                break decision;
            }
        };
        for result in &decision.results {
            acknowledged(result);
        }
    }
    for at in 0..3 {
        let taken = nodes[at].receive(QUEUE, 1).await;
        assert_eq!(payloads(&taken), [format!("one {at}")]);
        let settle = v1::SettleRequest {
            address: QUEUE.to_owned(),
            settlements: vec![settlement(Outcome::Accept, &taken)],
        };
        let other = &nodes[(at + 1) % 3];
        let settled = other
            .consumer()
            .await
            .settle(settle)
            .await
            .unwrap()
            .into_inner();
        assert_eq!((settled.settled, settled.refused.len()), (1, 0));
        let mut read = 0;
        for partition in 0..2 {
            let request = v1::ReadRequest {
                address: TOPIC.to_owned(),
                partition,
                ..Default::default()
            };
            let answer = nodes[at].reader().await.read(request).await.unwrap();
            read += answer.into_inner().messages.len();
        }
        assert_eq!(read, 9, "what was acknowledged is read through any node");
        let request = v1::DescribeRequest {
            address: QUEUE.to_owned(),
        };
        nodes[at].admin().await.describe(request).await.unwrap();
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_one_node_goes_on_when_the_leader_is_gone() {
    let mut nodes = three().await;
    let gone = leader(&nodes, QUEUE).await;
    let own = (gone + 1) % 3;
    nodes[own].publish(QUEUE, vec![message("before")]).await;
    let (frames, sent) = frames();
    let open = v1::ConsumeOpen {
        address: QUEUE.to_owned(),
        credit: Some(v1::ConsumeCredit {
            messages: 10,
            bytes: 1 << 20,
        }),
        ..Default::default()
    };
    let frame = |frame| v1::ConsumeFrame {
        frame: Some(frame),
        ..Default::default()
    };
    frames
        .send(frame(v1::consume_frame::Frame::Open(open)))
        .await
        .unwrap();
    let mut consumer = nodes[own].consumer().await;
    let mut replies = within(consumer.consume(sent)).await.unwrap().into_inner();
    let delivered = loop {
        let reply: v1::ConsumeReply = next(&mut replies).await;
        if let Some(v1::consume_reply::Reply::Deliveries(delivered)) = reply.reply {
            break delivered.deliveries;
        }
    };
    assert_eq!(payloads(&delivered), ["before"]);

    nodes[gone].stop().await;

    // The stream ends with a status that tells the client to connect again.
    let ended = ending(&mut replies).await;
    assert_eq!(ended.code(), tonic::Code::Unavailable, "{ended:?}");
    let settle = v1::SettleRequest {
        address: QUEUE.to_owned(),
        settlements: vec![settlement(Outcome::Accept, &delivered)],
    };
    eventually("the lease from before is settled", || async {
        let answer = nodes[own].consumer().await.settle(settle.clone()).await;
        answer.is_ok_and(|answer| answer.into_inner().settled == 1)
    })
    .await;
    eventually("it publishes again", || async {
        let request = publish_request(QUEUE, vec![message("after")]);
        let answer = nodes[own].publisher().await.publish(request).await;
        let results = answer.map(|answer| answer.into_inner().results);
        let stored = |result: &v1::PublishResult| {
            matches!(
                &result.outcome,
                Some(v1::publish_result::Outcome::Acknowledged(_))
            )
        };
        results.is_ok_and(|results| results.iter().all(stored))
    })
    .await;
    assert_eq!(payloads(&nodes[own].receive(QUEUE, 10).await), ["after"]);
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_that_waits_at_any_node_goes_on_after_a_handover() {
    let mut nodes = three().await;
    lead(&nodes, 0).await;
    let receive = async |node: &Node| {
        let request = v1::ReceiveRequest {
            wait: Some(seconds(60)),
            ..receive_request(QUEUE, 1)
        };
        let answer = node.consumer().await.receive(request).await;
        answer.unwrap().into_inner().deliveries.len()
    };
    let all_wait_at = async |node: &Node| {
        eventually("the calls wait at the leader", || async {
            let (_, metrics) = node.get("/metrics").await;
            metrics.contains("millrace_waiting_receives 3.0")
        })
        .await;
    };
    let handover = async {
        all_wait_at(&nodes[0]).await;
        // The calls have to be older than the time for which they wait for a leader.
        sleep(LEADER_WAIT).await;
        lead(&nodes, 1).await;
        all_wait_at(&nodes[1]).await;
        nodes[1].publish(QUEUE, vec![message("a"); 3]).await;
    };

    let (received, ()) = tokio::join!(join_all(nodes.iter().map(receive)), handover);

    assert_eq!(received, [1, 1, 1]);
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_node_of_a_call_waits_for_a_leader() {
    let mut nodes = three().await;
    let mut last = nodes.remove(0);
    join_all(nodes.iter_mut().map(Node::stop)).await;
    eventually("no shard has a leader", || async {
        routing(&last).await.leaders.is_empty()
    })
    .await;
    let address = last.running().addresses().peers.unwrap();
    let mut consumer = ConsumerClient::new(channel(address.to_string()).await);
    let began = Instant::now();

    for _ in 0..10 {
        let mut passed_on = Request::new(receive_request(QUEUE, 1));
        let hops = "1".parse().unwrap();
        passed_on.metadata_mut().insert("millrace-hops", hops);
        let refused = consumer.receive(passed_on).await;
        assert_refused(refused, Code::Unavailable, "NOT_LEADER");
    }

    assert!(began.elapsed() < 10 * LEADER_WAIT);
    last.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_passed_on_are_taken_at_the_peer_port_from_nodes_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    std::fs::write(&path, "secret").unwrap();
    let mut nodes = founders(|config| config.control_token_file = Some(path.clone())).await;
    let address = nodes[0].running().addresses().peers.unwrap();
    let admin = AdminClient::new(channel(address.to_string()).await);
    let list = |authorization: Option<&'static str>| {
        let mut admin = admin.clone();
        let mut request = Request::new(v1::ListRequest::default());
        let shown = authorization.map(|shown| shown.parse().unwrap());
        shown.map(|shown| request.metadata_mut().insert("authorization", shown));
        async move { admin.list(request).await }
    };
    for stranger in [None, Some("Bearer other"), Some("secret")] {
        let refused = list(stranger).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated, "{refused:?}");
    }
    eventually("a node is answered", || async {
        list(Some("Bearer secret")).await.is_ok()
    })
    .await;
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
