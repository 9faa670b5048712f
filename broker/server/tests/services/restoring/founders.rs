//! A restore into a cluster of several nodes, by their `--peers` and by the operator's record.

use std::fs;
use std::net::SocketAddr;

use futures::future::join;
use millrace_proto::membership::v1 as wire;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1;
use millrace_server::Config;
use millrace_server::config::{Meeting, Peering};
use millrace_test_kit::ports;
use tonic::transport::Endpoint;

use super::{SAFE, Saved, cluster_id, publish_one};
use crate::elsewhere::founders;
use crate::overview::first;
use crate::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn three_founders_are_ready_when_each_has_the_messages() {
    let saved = Saved::new().await;
    let mut nodes = founders(|config| saved.restore(config)).await;
    for node in &nodes {
        within(node.running().ready()).await;
    }
    assert_eq!(
        acknowledged(&publish_one(&nodes[0], SAFE).await).replicas,
        3
    );
    let id = cluster_id(&nodes[0]).await;
    // Readiness waits only for the shards with messages.
    eventually("the catalogue has three voters", || async {
        let known = nodes[0].cluster().await.shards(v1::ShardsRequest {}).await;
        let shards = known.map(|it| it.into_inner().shards).unwrap_or_default();
        let catalogue = shards.iter().filter(|it| it.shard == 0 && !it.changing);
        let members = catalogue.flat_map(|it| &it.members);
        members.filter(|it| it.votes).count() == 3
    })
    .await;

    // The node that has restored loses its disk, and is started as before.
    fs::remove_dir_all(saved.bucket()).unwrap();
    nodes.sort_by_key(|node| node.running().addresses().peers.unwrap().to_string());
    nodes[0].stop().await;
    fs::remove_dir_all(nodes[0].dir.path().join("data")).unwrap();
    nodes[0].start_again().await;
    within(nodes[0].running().ready()).await;

    assert_eq!(cluster_id(&nodes[0]).await, id);
    let received = nodes[0].receive(SAFE, 3).await;
    assert_eq!(payloads(&received), ["safe", "brief", "new"]);
    // A node that has joined takes the same flags at a restart, too.
    nodes[0].restart().await;
}

/// A node as the operator starts it.
async fn pod(saved: &Saved, listen: SocketAddr, first: SocketAddr) -> Node {
    let peering = Peering {
        listen,
        advertise: None,
        client_advertise: None,
        networks: Vec::new(),
        meeting: Meeting::Join(vec![first.to_string()]),
        zone: String::new(),
        replication: 3,
    };
    let change = |config: &mut Config| {
        config.peering = Some(peering);
        config.cluster_id = Some("new".into());
        saved.restore(config);
    };
    Node::with(change).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_restore_reports_its_failure_and_takes_no_message_before_its_replicas() {
    let saved = Saved::new().await;
    let away = saved.0.path().join("away");
    fs::rename(saved.bucket(), &away).unwrap();
    let mut peers = [ports::free().unwrap(), ports::free().unwrap()];
    peers.sort_by_key(ToString::to_string);
    let endpoint = Endpoint::from_shared(format!("http://{}", peers[0])).unwrap();
    let client = MembershipClient::new(endpoint.connect_lazy());
    let identify = async || {
        let answer = client.clone().identify(wire::IdentifyRequest {}).await;
        answer.map(tonic::Response::into_inner).unwrap_or_default()
    };
    let operator = async {
        let own = first(&identify, |it| it.restoring.is_some()).await.node_id;
        let founder = |(node_id, at): (u64, SocketAddr)| wire::Founder {
            node_id,
            peer_address: at.to_string(),
        };
        let founding = Some(wire::Founding {
            cluster_id: "new".into(),
            shards: 2,
            replication: 3,
            founders: [(own, peers[0]), (1, peers[1])].map(founder).into(),
        });
        let order = wire::BootstrapRequest { founding };
        client.clone().bootstrap(order).await.unwrap();
        let failure = |it: &wire::IdentifyResponse| it.restoring.clone().unwrap().failure;
        let failed = first(&identify, |it| !failure(it).is_empty()).await;
        assert!(failure(&failed).contains("/bucket"), "{failed:?}");
        assert_eq!(failed.state(), wire::identify_response::State::Joining);
        fs::rename(&away, saved.bucket()).unwrap();
    };

    let (node, ()) = join(pod(&saved, peers[0], peers[0]), operator).await;

    let member = identify().await;
    assert_eq!(member.founding.unwrap().shards, 3);
    let waits = |(_, text): &(String, String)| text.contains("have their replicas");
    first(async || node.get("/readyz").await, waits).await;
    let early = publish_one(&node, SAFE).await;
    assert!(refused(&early).message.contains("restored from a backup"));

    let second = pod(&saved, peers[1], peers[0]).await;
    within(node.running().ready()).await;
    within(second.running().ready()).await;
    assert_eq!(acknowledged(&publish_one(&second, SAFE).await).replicas, 2);
}
