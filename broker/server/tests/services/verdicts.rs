//! Tests what the samples of running nodes say: counters, verdicts and the clients that consume.
//! Each cause lasts until the test mends it, so a slow machine only delays a verdict.

use std::time::Duration;

use millrace_cluster::{ActivityDetail, Caller, GroupName, NewCursor, Watched, WatchedName};
use millrace_proto::v1;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::verdict::Kind;
use millrace_server::Config;
use millrace_server::config::ClientQuotas;
use millrace_types::Offset;

use crate::elsewhere::{self, QUEUE, TOPIC};
use crate::exchanges::{X, about, binding, bound, exchange};
use crate::overview::overview;
use crate::redrive::remove;
use crate::support::*;

pub(crate) fn hurried(config: &mut Config) {
    config.verdict_hold = Some(Duration::from_millis(300));
}

async fn declaring(objects: Vec<v1::TopologyObject>) -> Node {
    let node = Node::with(hurried).await;
    node.has_every_feature().await;
    node.declare(objects).await;
    node
}

pub(crate) fn named(address: &str) -> WatchedName {
    WatchedName::Address(address.parse().unwrap())
}

/// The activity of an object in the first part of a sample that has it.
fn find(watched: &Watched, name: &WatchedName) -> Option<v1::Activity> {
    let mut parts = watched.shards.values().chain([&watched.exchanges]);
    Some(
        parts
            .find_map(|it| it.object(name))?
            .activity(ActivityDetail::Full),
    )
}

/// Waits until the activity of an object fits, and returns it.
pub(crate) async fn shown(
    node: &Node,
    name: &WatchedName,
    fits: impl Fn(&v1::Activity) -> bool,
) -> v1::Activity {
    let mut last = None;
    let look = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        while !last.as_ref().is_some_and(&fits) {
            ticks.tick().await;
            last = find(&node.running().cluster().watched(), name);
        }
    };
    let waited = tokio::time::timeout(LIMIT, look).await;
    assert!(waited.is_ok(), "{name:?} stays at {last:?}");
    last.unwrap()
}

pub(crate) fn is(activity: &v1::Activity, kind: Kind, words: &str) -> bool {
    let verdict = activity.verdict.as_ref().unwrap();
    verdict.kind() == kind && verdict.evidence.contains(words)
}

async fn settle(node: &Node, outcome: Outcome, deliveries: &[v1::Delivery]) {
    let request = v1::SettleRequest {
        address: QUEUE.to_owned(),
        settlements: vec![settlement(outcome, deliveries)],
    };
    let settled = node.consumer().await.settle(request).await.unwrap();
    assert_eq!(settled.into_inner().refused, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_found_after_a_restart_and_each_way_out_is_counted() {
    let mut node = declaring(vec![queue("orders"), queue("idle")]).await;
    node.publish(QUEUE, vec![message("m"); 5]).await;
    node.restart().await;
    let orders = named(QUEUE);
    shown(&node, &orders, |it| {
        is(it, Kind::NobodyConsumes, "5 messages wait")
    })
    .await;

    let first = node.receive(QUEUE, 5).await;
    settle(&node, Outcome::Accept, &first[..2]).await;
    settle(&node, Outcome::Reject, &first[2..4]).await;
    settle(&node, Outcome::Release, &first[4..]).await;
    settle(&node, Outcome::Accept, &node.receive(QUEUE, 1).await).await;

    let counted = |it: &v1::Activity| {
        let expected = v1::Counters {
            since: it.counters.unwrap().since,
            delivered: 6,
            redelivered: 1,
            accepted: 3,
            rejected: 2,
            released: 1,
            dead_rejected: 2,
            ..v1::Counters::default()
        };
        it.counters == Some(expected) && it.recent_dead_letters == 2
    };
    shown(&node, &orders, |it| counted(it) && is(it, Kind::Idle, "")).await;
    let dead = named("queue/test/orders/dead");
    shown(&node, &dead, |it| {
        is(it, Kind::Idle, "It keeps 2 dead letters.")
    })
    .await;
    let watched = node.running().cluster().watched();
    assert_eq!(find(&watched, &named("queue/test/idle")), None);
    let totals = watched
        .namespaces()
        .map(|(_, it)| it.totals(ActivityDetail::List));
    assert_eq!(totals.map(|it| it.dead_letters).sum::<u64>(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_message_is_a_loss_once_unless_it_was_rejected() {
    let mut node = declaring(vec![queue_with("orders", |spec| {
        spec.delivery.as_mut().unwrap().max_deliveries = 1;
        spec.dead_letter.get_or_insert_default().drop = true;
    })])
    .await;
    let orders = named(QUEUE);
    for (failed, all) in [(3, 3), (2, 5)] {
        node.restart().await;
        node.publish(QUEUE, vec![message("m"); 5]).await;
        let taken = node.receive(QUEUE, 5).await;
        settle(&node, Outcome::Reject, &taken[failed..]).await;
        settle(&node, Outcome::Retry, &taken[..failed]).await;
        let said = format!("{all} failed too often");
        let found = shown(&node, &orders, |it| is(it, Kind::Dropping, &said)).await;
        assert_eq!((found.losses.len(), found.losses[0].messages), (1, all));
        assert!(
            found.drop_policy.starts_with("# In the queue's"),
            "{found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_released_again_and_again_is_a_finding_until_it_is_done() {
    let node = declaring(vec![queue("orders")]).await;
    node.publish(QUEUE, vec![message("m")]).await;
    for _ in 0..20 {
        settle(&node, Outcome::Release, &node.receive(QUEUE, 1).await).await;
    }
    let (orders, held) = (named(QUEUE), node.receive(QUEUE, 1).await);
    let said = "offset 0 has returned 20 times";
    shown(&node, &orders, |it| is(it, Kind::Failing, said)).await;
    settle(&node, Outcome::Accept, &held).await;
    shown(&node, &orders, |it| is(it, Kind::Idle, "")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_count_at_a_shared_target_and_stall_their_source_when_it_is_full() {
    let source = queue_with("orders", |spec| {
        spec.dead_letter.get_or_insert_default().queue = "queue/test/failed".to_owned();
        spec.set_deletion_policy(v1::DeletionPolicy::Delete);
    });
    let target = queue_with("failed", |it| it.limits.as_mut().unwrap().max_messages = 2);
    let node = declaring(vec![source, target]).await;
    node.publish(QUEUE, vec![message("m"); 5]).await;
    for letter in node.receive(QUEUE, 5).await {
        settle(&node, Outcome::Reject, &[letter]).await;
    }
    let said = "3 dead letters cannot leave: their target is full";
    shown(&node, &named(QUEUE), |it| {
        is(it, Kind::BindingStalled, said)
    })
    .await;
    let watched = node.running().cluster().watched();
    let totals = (watched.namespaces()).map(|(_, it)| it.totals(ActivityDetail::List));
    assert_eq!(totals.map(|it| it.dead_letters).sum::<u64>(), 2);

    remove(&node, QUEUE).await;
    eventually("the outbox of the deleted queue is a finding", || async {
        let found = overview(&node, "", "").await.unwrap().stalled_outboxes;
        let series = r#"verdict{namespace="test",name="orders",verdict="BindingStalled"}"#;
        let is_ours = |it: &v1::DeletedOutbox| it.address == QUEUE && it.messages == 3;
        found.iter().any(is_ours) && node.get("/metrics").await.1.contains(series)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_stalls_without_its_topic_waits_for_room_and_misses_messages() {
    let node = declaring(vec![queue_with("orders", |spec| {
        spec.bindings.push(binding(TOPIC, "#"));
        spec.limits.as_mut().unwrap().max_messages = 2;
    })])
    .await;
    let orders = named(QUEUE);
    let missing = "topic/test/events is not declared";
    shown(&node, &orders, |it| is(it, Kind::BindingStalled, missing)).await;

    let mut events = topic("events", 1);
    node.declare(vec![events.clone()]).await;
    node.publish(TOPIC, vec![message("m"); 10]).await;
    let full = shown(&node, &orders, |it| {
        is(it, Kind::Full, "8 messages wait in its topics")
    })
    .await;
    assert_eq!((full.inflows[0].copied, full.inflows[0].lag), (2, Some(8)));
    shown(&node, &named(TOPIC), |it| {
        it.counters.unwrap().received == 10
    })
    .await;

    if let Some(Spec::Topic(spec)) = &mut events.spec {
        spec.retention.get_or_insert_default().messages = 1;
    }
    events.generation += 1;
    node.declare(vec![events]).await;
    let has_missed = |it: &v1::Activity| is(it, Kind::Missed, "a binding had not copied");
    shown(&node, &orders, has_missed).await;
    // The verdict outlasts the gap.
    settle(&node, Outcome::Accept, &node.receive(QUEUE, 2).await).await;
    shown(&node, &orders, |it| {
        it.inflows[0].copied > 2 && has_missed(it)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_counts_its_routes_and_alerts_change_the_verdict_of_its_queue() {
    let mut limited = bound("orders", "a");
    if let Some(Spec::Queue(spec)) = &mut limited.spec {
        spec.set_metrics(v1::QueueMetrics::Never);
        spec.alerts = Some(v1::QueueAlerts {
            oldest: None,
            backlog: 1,
            disabled: vec![Kind::NobodyConsumes.into()],
        });
    }
    let node = declaring(vec![exchange("x", v1::exchange::Type::Direct), limited]).await;
    node.publish(X, vec![about("a"), about("b"), about("a")])
        .await;

    let routed = |it: &v1::Activity| it.counters.map(|it| (it.received, it.unroutable));
    shown(&node, &named(X), |it| routed(it) == Some((3, 1))).await;
    shown(&node, &named(X), |it| {
        is(it, Kind::Dropping, "1 matched no binding")
    })
    .await;
    let behind = |it: &v1::Activity| is(it, Kind::FallsBehind, "alerts.backlog is 1.");
    let inflows = shown(&node, &named(QUEUE), behind).await.inflows;
    assert_eq!((inflows[0].topic.as_str(), inflows[0].copied), (X, 2));
    let choices = node.running().cluster().metrics_choices();
    assert_eq!(Vec::from_iter(choices.values()), [&v1::QueueMetrics::Never]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_an_exchange_outlasts_a_restart_and_ends_with_the_policy_that_it_shows() {
    let objects = vec![exchange("x", v1::exchange::Type::Topic), bound("a", "a")];
    let mut node = Node::with(|config| {
        hurried(config);
        config.client_quotas = ClientQuotas::everywhere(10);
    })
    .await;
    node.has_every_feature().await;
    node.declare(objects).await;
    let x = named(X);
    node.publish(X, vec![about("b"); 3]).await;
    let has_lost = |it: &v1::Activity| is(it, Kind::Dropping, "3 matched no binding");
    shown(&node, &x, has_lost).await;

    node.restart().await;
    let yaml = shown(&node, &x, has_lost).await.drop_policy;

    let report = millrace_crds::check(&yaml, "default");
    let request = v1::PutPolicyRequest {
        policy: millrace_crds::compiled_policies(&report).unwrap().pop(),
        dry_run: false,
    };
    let (cluster, caller) = (node.running().cluster(), Caller::anyone());
    cluster.put_policy(&caller, request).await.unwrap();
    shown(&node, &x, |it| {
        it.losses.is_empty() && is(it, Kind::Idle, "")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_built_in_exchange_and_a_direct_one_without_bindings_keep_their_losses() {
    const BUILT_IN: &str = "topic/test/amq.direct";
    let taker = queue_with("a", |spec| spec.bindings.push(binding(BUILT_IN, "a")));
    let mut node = declaring(vec![exchange("x", v1::exchange::Type::Direct), taker]).await;
    let has_lost = |it: &v1::Activity| is(it, Kind::Dropping, "3 matched no binding");
    for address in [BUILT_IN, X] {
        node.publish(address, vec![about("b"); 3]).await;
        shown(&node, &named(address), has_lost).await;
    }

    node.restart().await;

    for address in [BUILT_IN, X] {
        shown(&node, &named(address), has_lost).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_outlasts_the_leader_that_has_seen_it() {
    let nodes = elsewhere::declared(elsewhere::founders(hurried).await).await;
    for node in &nodes {
        node.has_every_feature().await;
    }
    elsewhere::lead(&nodes, 0).await;
    let mut short = queue_with("orders", |spec| {
        spec.dead_letter.get_or_insert_default().drop = true;
        spec.delivery.as_mut().unwrap().max_deliveries = 1;
    });
    short.generation += 1;
    nodes[0].declare(vec![short]).await;
    nodes[0].publish(QUEUE, vec![message("m"); 3]).await;
    settle(&nodes[0], Outcome::Retry, &nodes[0].receive(QUEUE, 3).await).await;
    let has_lost = |it: &v1::Activity| is(it, Kind::Dropping, "3 failed too often");
    shown(&nodes[0], &named(QUEUE), has_lost).await;

    elsewhere::lead(&nodes, 1).await;

    let has_kept = |it: &v1::Activity| it.losses.first().is_some_and(|it| it.messages == 3);
    shown(&nodes[1], &named(QUEUE), has_kept).await;
}

async fn commit(node: &Node, group: &GroupName, offset: u64) {
    eventually("the cursor is stored", || async {
        let cursor = NewCursor {
            topic: TOPIC.parse().unwrap(),
            partition: 0,
            offset: Some(Offset::new(offset)),
            text: String::new(),
        };
        let (cluster, caller) = (node.running().cluster(), Caller::anyone());
        let committed = cluster.commit_cursors(&caller, group, None, vec![cursor]);
        committed.await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_group_has_missed_outlasts_its_catching_up_and_a_restart() {
    let mut events = topic("events", 1);
    let mut node = declaring(vec![events.clone()]).await;
    node.publish(TOPIC, vec![message("m"); 10]).await;
    let group = GroupName::new("test", "g").unwrap();
    let name = WatchedName::Group(group.clone());
    commit(&node, &group, 3).await;
    if let Some(Spec::Topic(spec)) = &mut events.spec {
        spec.retention.get_or_insert_default().messages = 1;
    }
    events.generation += 1;
    node.declare(vec![events]).await;
    let has_missed = |it: &v1::Activity| is(it, Kind::Missed, "6 messages that the group had not");
    shown(&node, &name, has_missed).await;
    commit(&node, &group, 10).await;

    node.restart().await;

    shown(&node, &name, has_missed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_without_members_shows_its_lag_until_it_has_read_all() {
    let node = declaring(vec![topic("events", 1)]).await;
    node.publish(TOPIC, vec![message("m"); 10]).await;
    let group = GroupName::new("test", "g").unwrap();
    let name = WatchedName::Group(group.clone());

    commit(&node, &group, 3).await;
    let unread = |it: &v1::Activity| is(it, Kind::NobodyConsumes, "7 messages are unread");
    let behind = shown(&node, &name, unread).await;
    assert!(behind.late_by.is_some() && behind.inflows[0].lag == Some(7));

    commit(&node, &group, 10).await;
    let done = shown(&node, &name, |it| is(it, Kind::Idle, "")).await;
    assert_eq!(done.counters.unwrap().read, 7);
    assert_eq!(done.late_by, Some(seconds(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_knows_the_consumers_and_pollers_of_another_node() {
    let nodes = elsewhere::declared(elsewhere::founders(hurried).await).await;
    nodes[1].has_every_feature().await;
    elsewhere::lead(&nodes, 0).await;
    let (leader, other, orders) = (&nodes[0], &nodes[1], named(QUEUE));
    let has = |it: &v1::Activity, polling| {
        let mut kinds = it.consumers.iter();
        kinds.any(|it| (it.protocol.as_str(), it.count, it.polling) == ("grpc", 1, polling))
    };
    let polling = async {
        loop {
            drop(
                other
                    .consumer()
                    .await
                    .receive(receive_request(QUEUE, 1))
                    .await,
            );
        }
    };
    tokio::select! {
        _ = shown(leader, &orders, |it| has(it, true)) => {}
        () = polling => {}
    }

    let (sender, outbound) = frames();
    let open = v1::ConsumeOpen {
        address: QUEUE.to_owned(),
        consumer: "tester".to_owned(),
        ..Default::default()
    };
    let frame = v1::ConsumeFrame {
        frame: Some(Frame::Open(open)),
        ..Default::default()
    };
    sender.send(frame).await.unwrap();
    let replies = other.consumer().await.consume(outbound).await.unwrap();
    shown(leader, &orders, |it| has(it, false)).await;
    let (caller, queue) = (Caller::anyone(), QUEUE.parse().unwrap());
    let described = other.running().cluster().describe(&caller, &queue).await;
    let client = described.unwrap().consumers.remove(0).client.unwrap();
    assert!(client.protocol == "grpc" && client.address.starts_with("127.0.0.1:"));

    drop((sender, replies));
    let left = shown(leader, &orders, |it| it.last_departure.is_some()).await;
    assert_eq!(left.last_departure.unwrap().name, "tester");
}
