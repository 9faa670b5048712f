//! Queues, topics and bindings that clients declare over gRPC.

use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::topology_object::Spec;
use millrace_server::config::ClientQuotas;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::support::{
    Node, acknowledged, assert_refused, message, payloads, publish_request, queue, receive_request,
    topic, topology,
};

/// A node on which clients may declare queues and topics in every namespace.
async fn open_node() -> Node {
    Node::with(|config| config.client_quotas = ClientQuotas::everywhere(20_000)).await
}

fn named(address: &str) -> v1::TopologyObject {
    v1::TopologyObject {
        address: address.to_owned(),
        ..v1::TopologyObject::default()
    }
}

fn with_deliveries(address: &str, max_deliveries: u32) -> v1::TopologyObject {
    let spec = v1::QueueSpec {
        delivery: Some(v1::queue_spec::Delivery {
            max_deliveries,
            ..v1::queue_spec::Delivery::default()
        }),
        ..v1::QueueSpec::default()
    };
    v1::TopologyObject {
        spec: Some(Spec::Queue(spec)),
        ..named(address)
    }
}

async fn declare(
    admin: &mut AdminClient<Channel>,
    objects: Vec<v1::TopologyObject>,
) -> Result<(), Status> {
    let declared = admin.declare(v1::DeclareRequest { objects }).await;
    declared.map(drop)
}

async fn delete(
    admin: &mut AdminClient<Channel>,
    address: &str,
    force: bool,
) -> Result<Vec<String>, Status> {
    let addresses = vec![address.to_owned()];
    let request = v1::DeleteRequest {
        addresses,
        force,
        ..Default::default()
    };
    let deleted = admin.delete(request).await;
    deleted.map(|deleted| deleted.into_inner().deleted)
}

async fn describe(admin: &mut AdminClient<Channel>, address: &str) -> v1::DescribeResponse {
    let address = address.to_owned();
    let described = admin.describe(v1::DescribeRequest { address }).await;
    described.unwrap().into_inner()
}

fn binding(queue: &str, topic: &str, pattern: &str) -> v1::QueueBinding {
    v1::QueueBinding {
        queue: queue.to_owned(),
        binding: Some(v1::Binding {
            topic: topic.to_owned(),
            pattern: pattern.to_owned(),
            ..v1::Binding::default()
        }),
    }
}

#[tokio::test]
async fn a_declared_queue_works_at_once_and_after_a_restart() {
    let mut node = open_node().await;
    let mut admin = node.admin().await;
    let objects = vec![named("queue/shop/orders"), named("topic/shop/events")];
    declare(&mut admin, objects.clone()).await.unwrap();
    let mut publisher = node.publisher().await;
    let request = publish_request("queue/shop/orders", vec![message("a")]);
    let results = publisher.publish(request).await.unwrap().into_inner();
    acknowledged(&results.results[0]);

    node.restart().await;
    let mut admin = node.admin().await;
    declare(&mut admin, objects).await.unwrap();
    let mut consumer = node.consumer().await;
    let request = receive_request("queue/shop/orders", 1);
    let received = consumer.receive(request).await.unwrap().into_inner();
    assert_eq!(payloads(&received.deliveries), ["a"]);
}

#[tokio::test]
async fn a_client_that_sets_nothing_gets_what_an_empty_resource_gets() {
    let node = open_node().await;
    let mut admin = node.admin().await;
    let objects = vec![named("queue/shop/a"), named("topic/shop/a")];
    declare(&mut admin, objects).await.unwrap();
    for (kind, address) in [("Queue", "queue/shop/a"), ("Topic", "topic/shop/a")] {
        let yaml = format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: {kind}\n\
             metadata: {{name: a, namespace: shop}}\n"
        );
        let resource = millrace_crds::load(&yaml).unwrap().remove(0);
        let declared = describe(&mut admin, address).await;
        assert_eq!(declared.declared.unwrap().spec, resource.spec);
        let summary = declared.summary.unwrap();
        assert_eq!(summary.declared_by(), v1::DeclaredBy::Client);
    }
}

#[tokio::test]
async fn what_exists_is_compared_with_what_a_client_sets() {
    let node = open_node().await;
    node.declare(vec![queue("own")]).await;
    let mut admin = node.admin().await;
    declare(&mut admin, vec![with_deliveries("queue/test/a", 7)])
        .await
        .unwrap();
    for (address, deliveries) in [("queue/test/a", 7), ("queue/test/own", 3)] {
        for same in [named(address), with_deliveries(address, deliveries)] {
            declare(&mut admin, vec![same]).await.unwrap();
        }
        let other = vec![named("queue/test/new"), with_deliveries(address, 9)];
        let refused = declare(&mut admin, other).await;
        let error = assert_refused(refused, Code::AlreadyExists, "DECLARED_DIFFERENTLY");
        assert_eq!(error.metadata["field"], "delivery.max_deliveries");
        let text = format!(
            "{address} exists with delivery.max_deliveries {deliveries}, and is declared with 9"
        );
        assert_eq!(error.message, text);
    }
    let addresses = admin.list(v1::ListRequest::default()).await.unwrap();
    assert_eq!(addresses.into_inner().items.len(), 2, "a part was created");
}

#[tokio::test]
async fn a_broker_that_does_not_allow_it_says_how_to_allow_it() {
    let node = Node::with(|config| {
        config.client_quotas = "shop=1".parse().unwrap();
    })
    .await;
    let mut admin = node.admin().await;
    declare(&mut admin, vec![named("queue/shop/a")])
        .await
        .unwrap();
    let refused = declare(&mut admin, vec![named("queue/shop/b")]).await;
    assert_refused(refused, Code::ResourceExhausted, "LIMIT_REACHED");

    let refused = declare(&mut admin, vec![named("queue/other/a")]).await;
    let error = assert_refused(refused, Code::PermissionDenied, "NOT_ALLOWED");
    for word in ["spec.tenancy.clientObjects", "--client-objects other=1000"] {
        assert!(error.message.contains(word), "{}", error.message);
    }
    let deleted = delete(&mut admin, "queue/other/a", true).await;
    assert_refused(deleted, Code::PermissionDenied, "NOT_ALLOWED");

    let quotas = ClientQuotas::everywhere(1);
    node.running().cluster().allow_clients(quotas);
    declare(&mut admin, vec![named("queue/other/a")])
        .await
        .unwrap();
}

#[tokio::test]
async fn a_queue_with_messages_is_deleted_by_force_only() {
    let node = open_node().await;
    node.declare(vec![queue("own")]).await;
    let mut admin = node.admin().await;
    declare(
        &mut admin,
        vec![named("queue/shop/a"), named("topic/shop/t")],
    )
    .await
    .unwrap();
    node.publish("queue/shop/a", vec![message("1"), message("2")])
        .await;
    node.publish("topic/shop/t", vec![message("1")]).await;
    for (address, held) in [("queue/shop/a", 2), ("topic/shop/t", 1)] {
        let refused = delete(&mut admin, address, false).await;
        let error = assert_refused(refused, Code::FailedPrecondition, "NOT_EMPTY");
        assert_eq!(error.message, format!("{address} holds {held} messages"));
        // The refused deletion left the queue or topic in use.
        node.publish(address, vec![message("3")]).await;
        assert_eq!(delete(&mut admin, address, true).await.unwrap(), [address]);
        assert_eq!(delete(&mut admin, address, true).await.unwrap(), [""; 0]);
    }
    declare(&mut admin, vec![named("queue/shop/a")])
        .await
        .unwrap();
    let deleted = delete(&mut admin, "queue/shop/a", false).await.unwrap();
    assert_eq!(deleted, ["queue/shop/a"]);

    let refused = delete(&mut admin, "queue/test/own", true).await;
    assert_refused(refused, Code::PermissionDenied, "NOT_ALLOWED");
}

#[tokio::test]
async fn a_client_binds_queues_also_those_of_resources() {
    let node = open_node().await;
    node.declare(vec![queue("own"), topic("events", 1)]).await;
    let mut admin = node.admin().await;
    declare(&mut admin, vec![named("queue/test/a")])
        .await
        .unwrap();
    let bindings = ["queue/test/own", "queue/test/a"];
    let bindings = bindings.map(|queue| binding(queue, "topic/test/events", ""));
    let request = v1::BindRequest {
        bindings: bindings.to_vec(),
        removed: Vec::new(),
    };
    admin.bind(request.clone()).await.unwrap();
    admin.bind(request).await.unwrap();
    node.publish("topic/test/events", vec![message("x")]).await;
    let mut consumer = node.consumer().await;
    for queue in ["queue/test/own", "queue/test/a"] {
        let received = consumer.receive(receive_request(queue, 1)).await.unwrap();
        assert_eq!(payloads(&received.into_inner().deliveries), ["x"]);
        let described = describe(&mut admin, queue).await;
        let bindings = described.summary.unwrap().client_bindings;
        assert_eq!((bindings.len(), bindings[0].pattern.as_str()), (1, "#"));
    }
    let request = v1::BindRequest {
        bindings: Vec::new(),
        removed: bindings.to_vec(),
    };
    admin.bind(request).await.unwrap();
    let described = describe(&mut admin, "queue/test/own").await;
    assert_eq!(described.summary.unwrap().client_bindings, []);

    let request = v1::BindRequest {
        bindings: vec![binding("queue/test/a", "topic/test/none", "")],
        removed: Vec::new(),
    };
    let refused = admin.bind(request).await;
    assert_refused(refused, Code::NotFound, "NO_SUCH_TOPIC");
}

#[tokio::test]
async fn operators_see_nothing_of_clients_and_adopt_what_they_declare() {
    let node = open_node().await;
    node.declare(vec![queue("own")]).await;
    let mut cluster = node.cluster().await;
    let before = topology(&mut cluster).await;
    let mut admin = node.admin().await;
    let asked = with_deliveries("queue/test/a", 7);
    declare(&mut admin, vec![asked.clone(), named("queue/test/b")])
        .await
        .unwrap();
    node.publish("queue/test/a", vec![message("kept")]).await;
    assert_eq!(topology(&mut cluster).await, before);

    // The operator sends a delta with the revision that it knew before the client's change.
    let delta = v1::ApplyTopologyRequest {
        base_revision: before.revision,
        upserts: vec![queue("a")],
        ..v1::ApplyTopologyRequest::default()
    };
    cluster.apply_topology(delta).await.unwrap();
    let after = topology(&mut cluster).await;
    let adopted: Vec<_> = after.objects.iter().filter(|it| it.adopted).collect();
    assert_eq!((after.objects.len(), adopted.len()), (2, 1));
    assert_eq!(adopted[0].address, "queue/test/a");

    let mut consumer = node.consumer().await;
    let received = consumer.receive(receive_request("queue/test/a", 1)).await;
    assert_eq!(
        payloads(&received.unwrap().into_inner().deliveries),
        ["kept"]
    );
    // The client can still declare the queue as it did before, although the resource now has other
    // settings.
    declare(&mut admin, vec![asked]).await.unwrap();
    let refused = declare(&mut admin, vec![with_deliveries("queue/test/a", 9)]).await;
    assert_refused(refused, Code::AlreadyExists, "DECLARED_DIFFERENTLY");
}

/// Measures how long declarations take, one in each call, while an operator applies its own deltas.
/// With `--release --nocapture`, it declares 10 000 queues on an optimised broker.
#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_declarations_do_not_hold_up_an_operator() {
    const COUNT: usize = if cfg!(debug_assertions) {
        1_000
    } else {
        10_000
    };
    const AT_ONCE: usize = 64;
    let node = open_node().await;
    let (admin, mut cluster) = (node.admin().await, node.cluster().await);
    let start = Instant::now();
    let declared = stream::iter(0..COUNT).map(move |n| {
        let mut admin = admin.clone();
        async move { declare(&mut admin, vec![named(&format!("queue/shop/q{n}"))]).await }
    });
    let clients = tokio::spawn(declared.buffer_unordered(AT_ONCE).try_collect::<()>());

    let mut revision = topology(&mut cluster).await.revision;
    let (mut deltas, mut slowest) = (0, Duration::ZERO);
    while !clients.is_finished() {
        let began = Instant::now();
        let delta = v1::ApplyTopologyRequest {
            base_revision: revision,
            upserts: vec![queue(&format!("own{deltas}"))],
            ..v1::ApplyTopologyRequest::default()
        };
        // Changes by clients do not make the operator's revision outdated.
        revision = cluster
            .apply_topology(delta)
            .await
            .unwrap()
            .into_inner()
            .revision;
        deltas += 1;
        slowest = slowest.max(began.elapsed());
    }
    clients.await.unwrap().unwrap();
    let taken = start.elapsed();
    println!("{COUNT} declarations in {taken:?}; {deltas} deltas, the slowest in {slowest:?}");
    let objects = topology(&mut cluster).await.objects.len();
    assert_eq!(objects, deltas);
    // The speed of an unoptimised build beside other tests says nothing.
    assert!(
        cfg!(debug_assertions) || taken < Duration::from_secs(10),
        "{taken:?}"
    );
}
