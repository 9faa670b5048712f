//! Three nodes: clients are sent to the leader, unless their listener has a single address.

use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use millrace_front::ListenerKind;
use millrace_proto::membership::v1::RestoreRequest;
use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::v1::topology_object::Spec;
use millrace_server::config::{ClientQuotas, ListenerConfig};

use super::admin::{create, new_topic};
use super::metadata::{about, listed};
use super::wire::{Wire, batch, fetch, produce, values};
use super::{address, connect, listening};
use crate::elsewhere::{declared, founders};
use crate::support::{Node, channel, eventually, topic};

pub(super) async fn three() -> Vec<Node> {
    let nodes = founders(|config| {
        listening(config);
        let mut single = ListenerConfig::local(ListenerKind::named("kafkasingle").unwrap());
        single.settings.namespace = "test".into();
        config.listeners.push(single);
    });
    declared(nodes.await).await
}

/// Port of the broker that a node names as the leader of partition 0.
async fn leader_port(wire: &mut Wire) -> Option<i32> {
    let response = wire.call(12, &about(&["events"])).await;
    let leader = response.topics.first()?.partitions.first()?.leader_id;
    let mut brokers = response.brokers.iter();
    Some(brokers.find(|broker| broker.node_id == leader)?.port)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_that_metadata_names_serves_a_partition() {
    let nodes = three().await;
    // Leaders can move while the nodes are asked.
    eventually("one node serves, and all name it", || async {
        let (mut codes, mut ports) = (Vec::new(), Vec::new());
        for node in &nodes {
            let mut wire = connect(node).await;
            let produced = wire.produce("events", 0, batch(&["a"])).await.0;
            codes.push((produced, wire.fetch("events", 0, 0).await.error_code));
            ports.push(leader_port(&mut wire).await);
        }
        let Some(leader) = codes.iter().position(|codes| *codes == (0, 0)) else {
            return false;
        };
        codes.remove(leader);
        let port = address(&nodes[leader]).port().into();
        codes == [(6, 6); 2] && ports == [Some(port); 3]
    })
    .await;

    for node in &nodes {
        let unanswered = produce("events", 1, batch(&["b"])).with_acks(0);
        connect(node).await.send(12, &unanswered).await;
    }
    eventually("batches without a response are forwarded", || async {
        let mut found = 0;
        for node in &nodes {
            found = found.max(
                connect(node)
                    .await
                    .fetch("events", 1, 0)
                    .await
                    .high_watermark,
            );
        }
        found == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_every_partition_at_a_single_address() {
    let nodes = three().await;
    for (offset, node) in (0..).zip(&nodes) {
        let address = node.running().addresses().listeners["kafkasingle"];
        let mut wire = Wire::connect(address).await;
        assert_eq!(wire.call(12, &about(&[])).await.brokers.len(), 1);
        assert_eq!(leader_port(&mut wire).await, Some(address.port().into()));
        let value = offset.to_string();
        eventually("the shard has a leader", || async {
            let mut wire = Wire::connect(address).await;
            wire.produce("events", 0, batch(&[&value])).await == (0, offset)
        })
        .await;
        let request = fetch("events", &[(0, offset)]).with_max_wait_ms(10_000);
        let response = wire.call(12, &request).await;
        assert_eq!(values(&response.responses[0].partitions[0]), [value]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_names_all_that_run() {
    for node in &three().await {
        eventually("three brokers are in sync", || async {
            let response = connect(node).await.call(12, &about(&["events"])).await;
            let partition = response.topics.first().and_then(|it| it.partitions.first());
            response.brokers.len() == 3 && partition.is_some_and(|it| it.isr_nodes.len() == 3)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_names_the_address_that_it_is_told_while_it_runs_also_after_a_restart() {
    let mut node = Node::with(|config| {
        config.listeners.push(ListenerConfig {
            advertise: Some(String::new()),
            ..ListenerConfig::local(ListenerKind::named("kafkanodes").unwrap())
        });
    })
    .await;
    let named = async |node: &Node| {
        let mut wire = Wire::connect(node.running().addresses().listeners["kafkanodes"]).await;
        let brokers = wire.call(12, &about(&[])).await.brokers;
        let address = |it: &MetadataResponseBroker| format!("{}:{}", it.host.as_str(), it.port);
        brokers.iter().map(address).collect::<Vec<_>>()
    };
    for address in ["first.example:1", "second.example:2"] {
        node.running().advertise("kafkanodes", address.to_owned());
        eventually("Metadata names the address", || async {
            named(&node).await == [address]
        })
        .await;
    }

    node.restart().await;

    node.has_every_feature().await;
    assert_eq!(named(&node).await, ["second.example:2"]);
}

/// Three nodes at which clients may create topics.
async fn three_open() -> Vec<Node> {
    let nodes = three().await;
    for node in &nodes {
        node.has_every_feature().await;
        let cluster = node.running().cluster();
        cluster.allow_clients(ClientQuotas::everywhere(10));
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_replication_factor_reads_back_at_every_listener() {
    let nodes = three_open().await;
    for factor in 1..=3_u8 {
        let name = format!("t{factor}");
        let topic = new_topic(&name, &[]).with_replication_factor(factor.into());
        let created = create(&mut connect(&nodes[0]).await, topic).await;
        assert_eq!(created.replication_factor, i16::from(factor));
        for listener in ["kafka", "kafkasingle"] {
            let address = nodes[1].running().addresses().listeners[listener];
            let response = Wire::connect(address)
                .await
                .call(12, &about(&[&name]))
                .await;
            let replicas = &response.topics[0].partitions[0].replica_nodes;
            assert_eq!(replicas.len(), usize::from(factor), "{listener}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_also_refuses_a_state_store_that_is_ahead() {
    let nodes = three_open().await;
    let mut log = topic("log", 1);
    if let Some(Spec::Topic(spec)) = &mut log.spec {
        spec.replication = Some(1);
    }
    nodes[0].declare(vec![log]).await;
    let single = |node: &Node| node.running().addresses().listeners["kafkasingle"];
    let stores_from = async |offset: i64| {
        let mut wire = Wire::connect(single(&nodes[0])).await;
        wire.produce("log", 0, batch(&["a"])).await.1 >= offset
    };
    eventually("the partition has a record", || stores_from(0)).await;
    let control = channel(nodes[0].running().addresses().control.to_string()).await;
    let mut membership = MembershipClient::new(control);
    membership.restore(RestoreRequest::default()).await.unwrap();
    eventually("its offsets have jumped", || stores_from(1 << 40)).await;

    for address in nodes.iter().map(single) {
        eventually("only the store that is ahead is refused", || async {
            let mut wire = Wire::connect(address).await;
            wire.client_id = "app-StreamThread-1-restore-consumer";
            wire.fetch("log", 0, 0).await.error_code == 0
                && wire.fetch("log", 0, 1 << 20).await.error_code == 1
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_creates_a_refused_topic_at_its_first_use() {
    let nodes = three_open().await;
    let mut admin = connect(&nodes[0]).await;
    let wrong = new_topic("t", &[("cleanup.policy", "compact"), ("typo", "1")]);
    assert_eq!(create(&mut admin, wrong).await.error_code, 40);
    let first_use = about(&["t", "other"]).with_allow_auto_topic_creation(true);
    for node in &nodes {
        let response = connect(node).await.call(12, &first_use).await;
        assert_eq!(listed(&response), [("t", 3, 0), ("other", 0, 1)]);
    }

    assert_eq!(create(&mut admin, new_topic("t", &[])).await.error_code, 0);
    let address = "topic/test/t".parse().unwrap();
    assert!(!nodes[2].running().cluster().was_creation_refused(&address));
}
