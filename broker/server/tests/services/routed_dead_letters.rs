//! Tests of queues that send their dead letters to an exchange, or to queues by their subjects.

use millrace_cluster::Caller;
use millrace_proto::v1;
use millrace_proto::v1::death::Reason::{Expired, Rejected};
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::queue_spec::DeadLetter;
use millrace_proto::v1::settlement::Outcome;

use crate::access::using;
use crate::delayed_exchanges::until;
use crate::exchanges::{A, B, X, about, binding, bound, exchange, node};
use crate::overview::overview;
use crate::redrive::remove;
use crate::support::*;

const BROWSERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}]
rights:
- {users: [ann], verbs: [browse], queues: ['test/*']}
- {users: [bob], verbs: [browse], queues: ['test/b']}
";

pub(crate) fn to_exchange(subject: Option<&str>) -> DeadLetter {
    DeadLetter {
        topic: X.to_owned(),
        subject: subject.map(str::to_owned),
        ..DeadLetter::default()
    }
}

fn to_named(queue: &str) -> DeadLetter {
    DeadLetter {
        by_subject: true,
        subject: Some(queue.to_owned()),
        ..DeadLetter::default()
    }
}

/// A queue that is bound by its name.
fn dying(name: &str, dead_letter: DeadLetter, ttl_ms: Option<i32>) -> v1::TopologyObject {
    queue_with(name, |spec| {
        spec.bindings.push(binding(X, name));
        spec.dead_letter = Some(dead_letter);
        spec.rules = ttl_ms.map(|millis| v1::QueueRules {
            ttl: Some(prost_types::Duration {
                seconds: 0,
                nanos: millis * 1_000_000,
            }),
            bury_expired: true,
            ..v1::QueueRules::default()
        });
    })
}

pub(crate) async fn reject(node: &Node, deliveries: &[v1::Delivery]) {
    let request = v1::SettleRequest {
        address: A.to_owned(),
        settlements: vec![settlement(Outcome::Reject, deliveries)],
    };
    let response = node.consumer().await.settle(request).await.unwrap();
    assert_eq!(response.into_inner().refused, []);
}

async fn has_dropped(node: &Node, queue: &str, count: u64) {
    eventually("the letters are dropped", || async {
        let address = queue.to_owned();
        let mut admin = node.admin().await;
        let request = by("of-ann", v1::DescribeRequest { address });
        let described = admin.describe(request).await;
        let summary = described.unwrap().into_inner().summary.unwrap();
        matches!(summary.stats, Some(v1::summary::Stats::Queue(queue))
            if queue.removed.is_some_and(|removed| removed.dropped == count))
    })
    .await;
}

/// Rejects a message in `A` again and again, while `B` sends it back when it has expired there.
async fn retry_loop(there: DeadLetter, back: DeadLetter) {
    let (work, wait) = (dying("a", there, None), dying("b", back, Some(5)));
    let node = node(vec![exchange("x", Type::Direct), work, wait]).await;
    node.publish(X, vec![about("a")]).await;
    for _ in 0..20 {
        reject(&node, &node.receive(A, 1).await).await;
    }
    let mut last = node.receive(A, 10).await;
    assert_eq!(payloads(&last), ["a"]);
    let counts = last.remove(0).message.unwrap().death_counts;
    assert_eq!(counts[1].published_to, X);
    let counts = counts.iter();
    let counts = counts.map(|it| (&*it.queue, it.reason(), it.count, &*it.subject));
    let expected = [(B, Expired, 20, "b"), (A, Rejected, 20, "a")];
    assert_eq!(counts.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_loop_through_an_exchange_goes_on_and_counts_every_death() {
    retry_loop(to_exchange(Some("b")), to_exchange(Some("a"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_loop_by_the_names_of_queues_does_the_same() {
    retry_loop(to_named("b"), to_named("a")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cycle_without_a_rejection_is_dropped() {
    let first = dying("a", to_named("b"), Some(5));
    let node = node(vec![first, dying("b", to_named("a"), Some(5))]).await;
    node.publish(A, vec![about("a")]).await;
    has_dropped(&node, B, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_wait_for_their_exchange_and_those_without_a_route_are_counted() {
    let node = node(vec![dying("a", to_exchange(None), None), bound("b", "k.*")]).await;
    node.publish(A, ["k.1", "lost", "k.2"].map(about).into())
        .await;
    reject(&node, &node.receive(A, 3).await).await;
    node.declare(vec![exchange("x", Type::Topic)]).await;
    has_dropped(&node, A, 1).await;
    assert_eq!(payloads(&node.receive(B, 10).await), ["k.1", "k.2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_delays_only_its_own_letters_and_gets_them_in_order() {
    let small = |messages_max| {
        queue_with("small", |spec| {
            spec.bindings.push(binding(X, "#"));
            spec.limits.get_or_insert_default().max_messages = messages_max;
        })
    };
    let retry = dying("a", to_exchange(None), Some(1));
    let mut node = node(vec![
        exchange("x", Type::Topic),
        retry,
        small(1),
        bound("b", "#"),
    ])
    .await;
    let sent = Vec::from_iter((0..600).map(|n| n.to_string()));

    node.publish(A, sent.iter().map(|it| about(it)).collect())
        .await;
    assert_eq!(until(&node, B, "599").await, sent);

    node.restart().await;
    node.has_every_feature().await;
    node.declare(vec![small(1000)]).await;
    assert_eq!(until(&node, "queue/test/small", "599").await, sent);
}

async fn is_gone(node: &Node, queue: &str) -> bool {
    let objects = topology(&mut node.cluster().await).await.objects;
    objects.iter().all(|it| it.address != queue)
}

/// The queue `A`, with `B` as its dead-letter queue. It is deleted with its resource, or an orphan
/// for `orphan_seconds`.
fn source(orphan_seconds: Option<i64>) -> v1::TopologyObject {
    queue_with("a", |spec| {
        spec.dead_letter.get_or_insert_default().queue = B.to_owned();
        spec.orphan_ttl = orphan_seconds.map(seconds);
        if orphan_seconds.is_none() {
            spec.set_deletion_policy(v1::DeletionPolicy::Delete);
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn letters_for_a_full_queue_outlive_a_resource_and_its_orphan() {
    let target = |max| {
        queue_with("b", |it| {
            it.limits.get_or_insert_default().max_messages = max
        })
    };
    for orphan_seconds in [None, Some(1)] {
        let node = node(vec![target(1), source(orphan_seconds)]).await;
        node.publish(A, ["1", "2", "3"].map(message).into()).await;
        reject(&node, &node.receive(A, 3).await).await;

        remove(&node, A).await;
        eventually("the queue is deleted", || is_gone(&node, A)).await;
        node.declare(vec![target(9)]).await;

        assert_eq!(until(&node, B, "3").await, ["1", "2", "3"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outbox_is_listed_and_discarded_with_the_rights_to_its_former_address() {
    let node = node(vec![source(None)]).await;
    node.publish(A, ["1", "2"].map(message).into()).await;
    reject(&node, &node.receive(A, 2).await).await;
    remove(&node, A).await;
    using(
        &node,
        &format!("{BROWSERS}- {{users: [ann], verbs: [manage], queues: ['test/a']}}"),
    );
    let queues = async || v1::queues_client::QueuesClient::new(node.clients().await);
    let listed = async |token: &str| {
        let request = by(token, v1::ListOutboxesRequest::default());
        let listed = queues().await.list_outboxes(request).await;
        listed.unwrap().into_inner().outboxes
    };
    let discard = async |token: &str| {
        let address = A.to_owned();
        let request = by(token, v1::DiscardOutboxRequest { address });
        let response = queues().await.discard_outbox(request).await;
        response.ok().map(|it| it.into_inner().discarded)
    };
    eventually("the outbox is listed", || async {
        listed("of-ann").await.len() == 1
    })
    .await;

    let one = listed("of-ann").await.remove(0);
    assert_eq!((&*one.address, &*one.target, one.messages), (A, B, 2));
    assert_eq!(one.state(), v1::deleted_outbox::State::TargetMissing);
    assert_eq!(
        (listed("of-bob").await, discard("of-bob").await),
        (Vec::new(), None)
    );
    assert_eq!(discard("of-ann").await, Some(2));
    assert_eq!(listed("of-ann").await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_letters_of_a_deleted_queue_that_find_no_route_are_a_finding() {
    let node = Node::with(crate::verdicts::hurried).await;
    node.has_every_feature().await;
    let deleted = queue_with("a", |spec| {
        spec.dead_letter = Some(to_exchange(None));
        spec.set_deletion_policy(v1::DeletionPolicy::Delete);
    });
    node.declare(vec![deleted]).await;
    node.publish(A, ["1", "2"].map(message).into()).await;
    reject(&node, &node.receive(A, 2).await).await;
    remove(&node, A).await;
    eventually("the queue is deleted", || is_gone(&node, A)).await;

    node.declare(vec![exchange("x", Type::Fanout)]).await;

    eventually("the letters are a finding", || async {
        let evidence = overview(&node, "", "").await.unwrap().deletion_evidence();
        evidence.is_some_and(|it| it.contains("2 were dead letters without a route"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn at_level_5_letters_that_cannot_leave_do_not_keep_a_queue_from_a_hurried_caller() {
    let cycle = queue_with("b", |spec| {
        spec.dead_letter.get_or_insert_default().queue = A.to_owned();
    });
    let node = Node::with(|config| config.feature_level_max = 5).await;
    node.declare(vec![cycle, source(None)]).await;
    node.publish(A, vec![message("1")]).await;
    reject(&node, &node.receive(A, 1).await).await;

    eventually("the queue is deleted", || async {
        let mut cluster = node.cluster().await;
        let mut request = tonic::Request::new(v1::ApplyTopologyRequest {
            base_revision: topology(&mut cluster).await.revision,
            removals: vec![v1::Removal {
                address: A.to_owned(),
                uid: format!("uid-{A}"),
            }],
            ..Default::default()
        });
        request.set_timeout(std::time::Duration::from_secs(1));
        drop(cluster.apply_topology(request).await);
        is_gone(&node, A).await
    })
    .await;
    eventually("the letter is counted", || async {
        let (_, metrics) = node.get("/metrics").await;
        let lost = r#"{namespace="test",name="a",cause="dead_letter_deleted"} 1"#;
        metrics.contains("millrace_deleted_dead_letters_total 1")
            && metrics.contains(&format!("millrace_lost_messages{lost}"))
    })
    .await;

    using(&node, BROWSERS);
    let found = async |token: &str, namespace: &str| {
        let all = overview(&node, token, namespace).await.unwrap();
        let lost: u64 = all.deletion_losses.iter().map(|it| it.messages).sum();
        (lost, all.deleted_queues)
    };
    eventually("the letter is a finding", || async {
        found("of-ann", "").await == (1, vec![A.to_owned()])
    })
    .await;
    assert_eq!(found("of-ann", "other").await, (0, Vec::new()));
    assert_eq!(found("of-bob", "").await, (0, Vec::new()));
}

/// Both users may do all with queues, but only Ann may publish to topics.
const STREAM_RIGHTS: &str = "
users: [{name: ann, token: of-ann}, {name: eve, token: of-eve}]
rights:
- {users: [ann, eve], verbs: [declare, publish, consume, browse], queues: ['test/*']}
- {users: [ann], verbs: [publish], topics: ['test/*']}
- {users: [eve], verbs: [browse], topics: ['test/*']}
";

fn user(name: &str) -> Caller {
    Caller::anyone().showing(format!("Bearer of-{name}").into())
}

/// The stream `topic/test/log`.
pub(crate) fn stream() -> v1::TopologyObject {
    let mut object = topic("log", 1);
    if let Some(v1::topology_object::Spec::Topic(spec)) = &mut object.spec {
        let (name, value) = ("x-queue-type".to_owned(), "stream".to_owned());
        spec.labels.push(v1::Label { name, value });
    }
    object
}

/// A client's queue whose messages expire at once. It claims a right that only the broker may set.
fn claiming(name: &str, dead_letter: DeadLetter) -> Vec<v1::TopologyObject> {
    let mut object = dying(name, dead_letter, Some(1));
    if let Some(v1::topology_object::Spec::Queue(spec)) = &mut object.spec {
        spec.bindings.clear();
        spec.dead_letter_streams.push("*".to_owned());
    }
    vec![object]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_gets_dead_letters_by_subject_only_from_those_who_may_publish_to_it() {
    let node = node(vec![dying("yaml", to_named("log"), Some(1))]).await;
    using(&node, STREAM_RIGHTS);
    let cluster = node.running().cluster();
    let any = DeadLetter {
        subject: None,
        ..to_named("")
    };
    for name in ["ann", "eve"] {
        for (kind, route) in [("named", to_named("log")), ("any", any.clone())] {
            let queue = claiming(&format!("{name}-{kind}"), route);
            cluster.declare(&user(name), queue).await.unwrap();
        }
    }
    let policy = v1::PutPolicyRequest {
        policy: Some(v1::QueuePolicy {
            namespace: "test".to_owned(),
            name: "late".to_owned(),
            pattern: "^governed$".to_owned(),
            defaults: Some(v1::PolicySettings {
                dead_letter: Some(to_named("log")),
                ..v1::PolicySettings::default()
            }),
            ..v1::QueuePolicy::default()
        }),
        dry_run: false,
    };
    let refused = cluster.put_policy(&user("eve"), policy.clone()).await;
    assert_eq!(refused.unwrap_err().metadata["verb"], "publish");
    cluster.put_policy(&user("ann"), policy).await.unwrap();
    let governed = claiming("governed", DeadLetter::default());
    cluster.declare(&user("eve"), governed).await.unwrap();

    node.declare(vec![stream()]).await;
    let late = claiming("late", to_named("log"));
    let refused = cluster.declare(&user("eve"), late).await;
    assert_eq!(refused.unwrap_err().metadata["verb"], "publish");
    for name in [
        "yaml",
        "governed",
        "ann-named",
        "ann-any",
        "eve-named",
        "eve-any",
    ] {
        let request = publish_request(&format!("queue/test/{name}"), vec![about("log")]);
        let reply = node.publisher().await.publish(by("of-ann", request)).await;
        acknowledged(&reply.unwrap().into_inner().results[0]);
    }
    let (eve, log) = (user("eve"), "topic/test/log".parse().unwrap());
    for address in ["queue/test/eve-named", "queue/test/eve-any"] {
        has_dropped(&node, address, 1).await;
    }
    let arrived = || async { cluster.topic_length(&eve, &log).await == Ok(4) };
    eventually("the others have arrived", arrived).await;
}
