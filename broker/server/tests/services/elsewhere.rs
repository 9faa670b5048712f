//! Tests three nodes of one cluster: each accepts every call, whichever node leads, and continues
//! when the leader is gone.

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::Config;
use millrace_server::config::{Meeting, Peering};
use millrace_test_kit::ports;
use millrace_types::PEER_CALLS_LEVEL;
use tonic::{Code, Request};

use crate::support::*;

pub(crate) const QUEUE: &str = "queue/test/orders";
pub(crate) const TOPIC: &str = "topic/test/events";

/// Starts nodes that have founded a cluster, each with this change of its configuration.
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
            change(config);
        })
    });
    join_all(starting).await
}

/// Starts three nodes with a queue and a topic.
pub(crate) async fn three() -> Vec<Node> {
    declared(founders(|_| {}).await).await
}

/// Declares a queue and a topic on these nodes, and returns the nodes.
pub(crate) async fn declared(nodes: Vec<Node>) -> Vec<Node> {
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

/// The index of the node that leads the shard of a queue, or of a topic's first partition.
pub(crate) async fn leader(nodes: &[Node], address: &str) -> usize {
    leader_of(nodes, address, "").await
}

/// Like `leader`, with a token for the call.
pub(crate) async fn leader_of(nodes: &[Node], address: &str, token: &str) -> usize {
    let mut client = RoutingClient::new(nodes[0].clients().await);
    let addresses = vec![address.to_owned()];
    let located = client
        .locate(by(token, v1::LocateRequest { addresses }))
        .await;
    let shard = located.unwrap().into_inner().located[0].shards[0];
    let state = client.metadata(by(token, v1::RoutingRequest {})).await;
    let leaders = state.unwrap().into_inner().leaders;
    let leader = leaders.iter().find(|leader| leader.shard == shard);
    let leader = leader.unwrap().node_id.clone();
    for (at, node) in nodes.iter().enumerate() {
        let mut client = RoutingClient::new(node.clients().await);
        let state = client.metadata(by(token, v1::RoutingRequest {})).await;
        if state.unwrap().into_inner().node_id == leader {
            return at;
        }
    }
    panic!("{leader} is none of them");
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
