//! Transactions in both protocols, what each level of isolation sees, and what operators see.

mod long;
mod producer;

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeProducersRequest, DescribeTransactionsRequest,
    FindCoordinatorRequest, ListOffsetsRequest, ListTransactionsRequest, OffsetFetchRequest,
};
use millrace_cluster::{GroupName, WatchedName};
use millrace_proto::v1;
use millrace_proto::v1::transactions_client::TransactionsClient;
use millrace_proto::v1::verdict::Kind;
use millrace_types::TRANSACTIONS_LEVEL;

use super::admin::{create, new_topic, open};
use super::cursors::{commit, committed};
use super::groups::{coordinating, enter, id};
use super::handover::{take_over, taken_over, taken_over_beside};
use super::link::links;
use super::login::log_in;
use super::nodes::three;
use super::times::{LARGEST, find};
use super::wire::{Wire, batch, fetch, name, records};
use super::{connect, listening, node};
use crate::access::using;
use crate::exchanges::binding;
use crate::ordered_producers::{numbered, request};
use crate::support::{Node, by, detail, eventually, queue, queue_with, refused, topic, within};
use crate::verdicts::{hurried, is, shown};
use producer::{ABORT, COMMIT, HOUR_MS, Worker, worker_id};

const EVENTS: &str = "topic/test/events";
const UNCOMMITTED: i8 = 0;
const COMMITTED: i8 = 1;

async fn started() -> (Node, Wire, Worker) {
    let node = node(vec![topic("events", 1), queue("orders")]).await;
    let mut wire = coordinating(&node).await;
    let worker = Worker::init(&mut wire, HOUR_MS).await.unwrap();
    (node, wire, worker)
}

/// The offsets of the records that a consumer of `events` gets until its position is `end`.
async fn read_to(wire: &mut Wire, isolation: i8, end: i64) -> Vec<i64> {
    let (mut next, mut found) = (0, Vec::new());
    while next < end {
        let request = fetch("events", &[(0, next)]).with_isolation_level(isolation);
        let response = wire.call(12, &request.with_max_wait_ms(20_000)).await;
        let records = records(&response.responses[0].partitions[0]);
        next = records.last().expect("the consumer is stuck").offset + 1;
        found.extend(records.iter().filter(|it| !it.control).map(|it| it.offset));
    }
    found
}

async fn latest(wire: &mut Wire, isolation: i8) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(-1);
    let topic = ListOffsetsTopic::default().with_name(name("events"));
    let request = ListOffsetsRequest::default()
        .with_isolation_level(isolation)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    wire.call(7, &request).await.topics[0].partitions[0].offset
}

/// Error code and offset of the group `g`, for a consumer that waits for transactions.
async fn stable_cursor(node: &Node) -> (i16, i64) {
    let topic = OffsetFetchRequestTopic::default().with_name(name("events"));
    let request = OffsetFetchRequest::default()
        .with_group_id(id("g"))
        .with_require_stable(true)
        .with_topics(Some(vec![topic.with_partition_indexes(vec![0])]));
    let found = &connect(node).await.call(7, &request).await.topics[0].partitions[0];
    (found.error_code, found.committed_offset)
}

fn abort() -> v1::AbortTransactionRequest {
    let (namespace, id) = ("test".into(), "worker".into());
    v1::AbortTransactionRequest { namespace, id }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_holds_up_committed_reads_and_an_abort_leaves_a_gap() {
    let (_node, mut wire, mut worker) = started().await;
    let wire = &mut wire;
    wire.produce("events", 0, batch(&["before"])).await;
    assert_eq!(worker.write(wire, 12, "events").await, 0);
    wire.produce("events", 0, batch(&["behind"])).await;
    assert_eq!(worker.write(wire, 12, "events").await, 0);
    for (isolation, from, count) in [(COMMITTED, 0, 1), (COMMITTED, 3, 0), (UNCOMMITTED, 0, 4)] {
        let request = fetch("events", &[(0, from)]).with_isolation_level(isolation);
        let data = &wire.call(12, &request).await.responses[0].partitions[0];
        assert_eq!(records(data).len(), count);
        assert_eq!((data.last_stable_offset, data.high_watermark), (1, 4));
    }
    assert_eq!(latest(wire, COMMITTED).await, 1);
    assert_eq!(latest(wire, UNCOMMITTED).await, 4);

    assert_eq!(worker.end(wire, 5, ABORT).await, 0);
    assert_eq!(read_to(wire, COMMITTED, 4).await, [0, 2]);
    assert_eq!(read_to(wire, UNCOMMITTED, 4).await, [0, 2]);

    assert_eq!(worker.write(wire, 12, "events").await, 0);
    assert_eq!(worker.end(wire, 5, COMMIT).await, 0);
    assert_eq!(read_to(wire, COMMITTED, 5).await, [0, 2, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_protocol_writes_only_to_what_was_added() {
    let (node, mut wire, mut worker) = started().await;
    let wire = &mut wire;
    let refused = worker.add(wire, 3, &["events", "missing", "orders"]).await;
    assert_eq!(refused, [55, 3, 17]);
    assert_eq!(worker.write(wire, 12, "orders").await, 17);
    enter(wire, 9, "g").await;
    for version in 0..=4 {
        let (offset, commits) = (i64::from(version), version % 2 == 0);
        assert_eq!(worker.write(wire, 11, "events").await, 48);
        assert_eq!(worker.add(wire, version.min(3), &["events"]).await, [0]);
        assert_eq!(worker.write(wire, 11, "events").await, 0);
        assert_eq!(worker.stage(wire, version, offset).await, 48);
        assert_eq!(worker.add_group(wire, version).await, 0);
        assert_eq!(worker.stage(wire, version, offset).await, 0);
        assert_eq!(stable_cursor(&node).await, (88, -1));
        assert_eq!(worker.end(wire, version, commits).await, 0);
        let is_stable = || async { stable_cursor(&node).await == (0, offset / 2 * 2) };
        eventually("the cursor is that of the last commit", is_stable).await;
    }
    assert_eq!(read_to(wire, COMMITTED, 5).await, [0, 2, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_fences_the_old_one_and_aborts_its_transaction() {
    let (node, mut wire, mut old) = started().await;
    let wire = &mut wire;
    assert_eq!(Worker::init(wire, HOUR_MS + 1).await, Err(50));
    assert_eq!(old.write(wire, 12, "events").await, 0);
    assert_eq!(old.stage(wire, 5, 1).await, 0);

    let mut new = Worker::init(wire, HOUR_MS).await.unwrap();

    assert_eq!(old.write(wire, 12, "events").await, 47);
    assert_eq!(old.stage(wire, 5, 1).await, 47);
    assert_eq!(old.end(wire, 1, COMMIT).await, 47);
    assert_eq!(old.end(wire, 5, COMMIT).await, 90);
    assert_eq!(new.write(wire, 12, "events").await, 0);
    assert_eq!(new.end(wire, 5, COMMIT).await, 0);
    assert_eq!(read_to(wire, COMMITTED, 2).await, [1]);
    assert_eq!(stable_cursor(&node).await, (0, -1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_can_be_repeated_after_a_restart_in_any_version() {
    let (mut node, mut wire, mut worker) = started().await;
    assert_eq!(worker.write(&mut wire, 12, "events").await, 0);
    let mut again = worker;
    assert_eq!(worker.end(&mut wire, 5, COMMIT).await, 0);
    drop(wire);
    node.restart().await;

    let wire = &mut coordinating(&node).await;
    assert_ne!(again.end(wire, 5, ABORT).await, 0);
    assert_eq!(again.end(wire, 3, COMMIT).await, 0);
    assert_eq!(again.end(wire, 5, COMMIT).await, 0);
    assert_eq!(again, worker);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_search_for_the_last_stored_record_passes_a_gap_at_the_end() {
    let (node, mut wire) = open().await;
    let settings = [("message.timestamp.type", "LogAppendTime")];
    create(&mut wire, new_topic("events", &settings)).await;
    let wire = &mut coordinating(&node).await;
    let mut worker = Worker::init(wire, HOUR_MS).await.unwrap();
    for commits in [ABORT, COMMIT, ABORT, ABORT, ABORT] {
        assert_eq!(worker.write(wire, 12, "events").await, 0);
        assert_eq!(worker.end(wire, 5, commits).await, 0);
    }
    assert_eq!(read_to(wire, COMMITTED, 5).await, [1]);
    assert_eq!(find(wire, "events", LARGEST).await.0, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_address_forwards_transactional_writes_and_uncommitted_reads() {
    let nodes = three().await;
    let single = |node: &Node| Wire::connect(node.running().addresses().listeners["kafkasingle"]);
    let mut worker: Option<Worker> = None;
    for (written, node) in (1..).zip(&nodes) {
        let wire = &mut single(node).await;
        // Leaders can move meanwhile, so each request is repeated until it succeeds.
        within(async {
            while worker.is_none() {
                worker = Worker::init(wire, HOUR_MS).await.ok();
            }
            while worker.as_mut().unwrap().write(wire, 12, "events").await != 0 {}
            while latest(wire, UNCOMMITTED).await != written {}
            while latest(wire, COMMITTED).await != 0 {}
        })
        .await;
    }
    let wire = &mut single(&nodes[0]).await;
    within(async {
        while worker.unwrap().end(wire, 5, COMMIT).await != 0 {}
        while latest(wire, COMMITTED).await != 3 {}
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_what_a_transaction_holds_up_and_aborts_it() {
    let node = Node::with(|config| {
        listening(config);
        hurried(config);
    })
    .await;
    node.has_every_feature().await;
    let bound = queue_with("billing", |it| it.bindings.push(binding(EVENTS, "#")));
    node.declare(vec![topic("events", 1), bound]).await;
    let wire = &mut coordinating(&node).await;
    let cursor = commit("waiting", "events", &[(0, 0)]);
    assert_eq!(committed(&wire.call(9, &cursor).await), [0]);
    enter(wire, 9, "waiting").await;
    let mut worker = Worker::init(wire, HOUR_MS).await.unwrap();
    assert_eq!(worker.write(wire, 12, "events").await, 0);
    assert_eq!(worker.stage(wire, 5, 1).await, 0);

    let group = WatchedName::Group(GroupName::new("test", "waiting").unwrap());
    shown(&node, &group, |it| {
        is(it, Kind::WaitsForTransaction, "1 of 1")
    })
    .await;
    let held = [EVENTS, "queue/test/billing"].map(|it| WatchedName::Address(it.parse().unwrap()));
    for name in &held {
        let said = "The open transaction test/";
        shown(&node, name, |it| is(it, Kind::WaitsForTransaction, said)).await;
    }
    let series = "millrace_oldest_transaction_seconds{tenant=\"test\"}";
    let has_series = || async { node.get("/metrics").await.1.contains(series) };
    eventually("the metrics have its age", has_series).await;
    let mut client = TransactionsClient::new(node.clients().await);
    let listed = client.list(v1::ListTransactionsRequest::default()).await;
    let listed = listed.unwrap().into_inner().transactions.remove(0);
    assert_eq!(listed.partitions[0].topic, "topic/test/events");
    assert_eq!(listed.groups, ["group/test/g"]);

    assert!(client.abort(abort()).await.unwrap().get_ref().aborted);
    assert!(!client.abort(abort()).await.unwrap().get_ref().aborted);
    assert_eq!(worker.end(wire, 5, COMMIT).await, 90);
    assert!(read_to(wire, COMMITTED, 1).await.is_empty());
    shown(&node, &group, |it| is(it, Kind::Idle, "")).await;
    shown(&node, &held[0], |it| is(it, Kind::Idle, "")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_requests_of_kafkas_tool_show_an_open_transaction() {
    let (_node, mut wire, mut worker) = started().await;
    wire.produce("events", 0, batch(&["before"])).await;
    assert_eq!(worker.write(&mut wire, 12, "events").await, 0);
    for (state, age_ms, count) in [
        ("Ongoing", -1, 1),
        ("Ongoing", HOUR_MS, 0),
        ("Empty", -1, 0),
    ] {
        let request = ListTransactionsRequest::default()
            .with_state_filters(vec![state.into()])
            .with_duration_filter(age_ms.into());
        assert_eq!(wire.call(1, &request).await.transaction_states.len(), count);
    }
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![worker_id()]);
    let found = wire.call(0, &request).await.transaction_states.remove(0);
    assert_eq!(found.transaction_timeout_ms, HOUR_MS);
    assert_eq!(found.topics[0].topic, name("events"));
    let topic = TopicRequest::default().with_name(name("events"));
    let topics = vec![topic.with_partition_indexes(vec![0])];
    let request = DescribeProducersRequest::default().with_topics(topics);
    let found = &wire.call(0, &request).await.topics[0].partitions[0].active_producers[0];
    assert_eq!(
        (found.producer_id, found.current_txn_start_offset),
        (worker.id, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_and_each_participant_need_their_own_right() {
    const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}, {name: eve, token: of-eve}]
rights:
- {users: [ann, bob], verbs: [publish, browse], consumerGroups: [test/worker]}
- {users: [ann, eve], verbs: [publish], topics: [test/events]}
- {users: [bob], verbs: [browse], topics: [test/events]}
";
    let (node, _, mut worker) = started().await;
    using(&node, USERS);
    let mut client = TransactionsClient::new(node.clients().await);
    for (user, written, staged, topics) in [
        ("ann", 0, 30, Some(0)),
        ("bob", 29, 30, Some(1)),
        ("eve", 53, 53, None),
    ] {
        let (wire, token) = (&mut connect(&node).await, format!("of-{user}"));
        log_in(wire, "PLAIN", &format!("\0{user}\0{token}")).await;
        assert_eq!(worker.write(wire, 12, "events").await, written, "{user}");
        assert_eq!(worker.stage(wire, 5, 1).await, staged, "{user}");
        let list = by(&token, v1::ListTransactionsRequest::default());
        let listed = client.list(list).await.unwrap().into_inner().transactions;
        assert_eq!(listed.first().map(|it| it.partitions.len()), topics);
        let status = client.abort(by(&token, abort())).await.unwrap_err();
        assert_eq!(detail(&status).reason, "FORBIDDEN");
        if user == "eve" {
            assert_eq!(Worker::init(wire, HOUR_MS).await, Err(53));
            assert_eq!(worker.end(wire, 5, COMMIT).await, 53);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_grpc_cannot_name_a_transaction() {
    let node = node(vec![topic("events", 1)]).await;
    let mut batch = numbered(0, 0);
    let order = batch.producer.as_mut().unwrap().order.as_mut().unwrap();
    order.transaction = "ticket".into();
    let request = request("topic/test/events", batch);
    let answer = node.publisher().await.publish(request).await.unwrap();
    let refusal = format!("{:?}", refused(&answer.get_ref().results[0]));
    assert!(refusal.contains("for brokers only"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_offered_from_their_feature_level_on() {
    for (level, features, code) in [(TRANSACTIONS_LEVEL - 1, 0, 53), (TRANSACTIONS_LEVEL, 1, 0)] {
        let node = Node::with(|config| {
            listening(config);
            config.feature_level_max = level;
        })
        .await;
        let wire = &mut coordinating(&node).await;
        let versions = wire.call(3, &ApiVersionsRequest::default()).await;
        assert_eq!(versions.finalized_features.len(), features);
        let find = FindCoordinatorRequest::default().with_key_type(1);
        let found = wire.call(3, &find.with_key("worker".into())).await;
        assert_eq!(found.error_code, code);
        assert!(found.error_message.is_none_or(|it| it.contains("level 5")));
        assert_eq!(Worker::init(wire, HOUR_MS).await.err().unwrap_or(0), code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_begins_with_offsets_is_sent_away_after_a_promotion() {
    let (old, _new) = taken_over_beside(vec![crate::support::queue("stays")]).await;
    let wire = &mut coordinating(&old).await;
    let worker = Worker::init(wire, HOUR_MS).await.unwrap();
    assert_eq!(worker.add_group(wire, 3).await, 16);
    assert_eq!(wire.frame().await, None);

    let wire = &mut connect(&old).await;
    assert_eq!(worker.stage(wire, 5, 1).await, 16);
    assert_eq!(wire.frame().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_sent_after_the_topics_of_its_group_while_others_stay() {
    for (read, code) in [
        (&["events"][..], 16),
        (&["events", "stays"], 0),
        (&["stays"], 0),
        (&[], 0),
    ] {
        let topics = vec![topic("events", 1), topic("stays", 1)];
        let (old, new) = tokio::join!(node(topics), node(Vec::new()));
        let wire = &mut coordinating(&old).await;
        for topic in read {
            let stored = wire.call(8, &commit("g", topic, &[(0, 0)])).await;
            assert_eq!(committed(&stored), [0]);
        }
        let worker = Worker::init(wire, HOUR_MS).await.unwrap();
        take_over(&old, &new, "test/events").await;

        assert_eq!(worker.add_group(wire, 3).await, code, "{read:?}");
    }
}

/// The old side of a promotion of `events`, and a producer that has started there.
async fn left_behind() -> (Node, Worker) {
    let topics = vec![topic("events", 1), topic("stays", 1)];
    let (old, new) = tokio::join!(node(topics), node(Vec::new()));
    let worker = Worker::init(&mut coordinating(&old).await, HOUR_MS).await;
    take_over(&old, &new, "test/events").await;
    (old, worker.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_transaction_that_the_old_side_does_not_know_is_sent_away_thrice() {
    for (decision, code) in [(COMMIT, 48), (ABORT, 0)] {
        let (old, mut worker) = left_behind().await;
        for _ in 0..3 {
            let mut wire = connect(&old).await;
            wire.send(5, &worker.ending(decision)).await;
            assert_eq!(wire.frame().await, None);
        }

        let wire = &mut connect(&old).await;
        assert_eq!(worker.end(wire, 5, decision).await, code);
        assert_eq!(worker.write(wire, 12, "stays").await, 0);
        assert_eq!(worker.end(wire, 5, decision).await, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_in_a_topic_that_has_moved_begin_no_transaction_at_the_old_side() {
    let (old, worker) = left_behind().await;
    assert_eq!(worker.stage(&mut connect(&old).await, 5, 1).await, 16);

    let mut wire = connect(&old).await;
    wire.send(5, &worker.ending(COMMIT)).await;
    assert_eq!(wire.frame().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn librdkafka_is_woken_if_it_hangs_in_its_first_offsets_at_the_new_side() {
    let (_old, new) = taken_over().await;
    let link = v1::DeleteLinkRequest { name: "old".into() };
    links(&new).await.delete(link).await.unwrap();
    let (ended, hung) = (&mut coordinating(&new).await, &mut connect(&new).await);
    let mut worker = Worker::init(ended, HOUR_MS).await.unwrap();
    ended.call(3, &ApiVersionsRequest::default()).await;
    assert_eq!(worker.add_group(ended, 3).await, 0);
    assert_eq!(worker.end(ended, 3, COMMIT).await, 0);
    hung.call(3, &ApiVersionsRequest::default()).await;
    // The end of a transaction before any offsets proves nothing.
    assert_eq!(worker.end(hung, 3, COMMIT).await, 0);

    assert_eq!(worker.add_group(hung, 3).await, 0);

    assert_eq!(hung.frame().await, None);
    assert_eq!(worker.end(ended, 3, COMMIT).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_producer_gets_no_epoch_from_a_cluster_that_has_nothing_left_for_it() {
    let (old, _new) = taken_over().await;
    let wire = &mut coordinating(&old).await;
    assert_eq!(Worker::init(wire, HOUR_MS).await.err(), Some(16));
    assert_eq!(wire.frame().await, None);
}
