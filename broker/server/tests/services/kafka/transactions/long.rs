//! Long transactions: their time limit, their size, and how a topic's manager aborts one.

use std::time::Duration;

use kafka_protocol::messages::FindCoordinatorRequest;
use millrace_proto::v1;
use millrace_proto::v1::transactions_client::TransactionsClient;
use millrace_types::LONG_TRANSACTIONS_LEVEL;

use super::producer::{ABORT, COMMIT, HOUR_MS, Worker};
use super::{COMMITTED, abort, latest, read_to, stable_cursor, started};
use crate::access::using;
use crate::amqp::{last_of, with_amqp};
use crate::kafka::cursors::{commit, committed};
use crate::kafka::groups::coordinating;
use crate::kafka::wire::batch;
use crate::kafka::{listening, node};
use crate::support::{Node, by, detail, eventually, topic, within};

#[tokio::test(flavor = "multi_thread")]
async fn the_longest_time_limit_is_a_setting_from_level_six_on() {
    for (level, day) in [
        (LONG_TRANSACTIONS_LEVEL - 1, Some(50)),
        (LONG_TRANSACTIONS_LEVEL, None),
    ] {
        let node = Node::with(|config| {
            listening(config);
            config.feature_level_max = level;
            config.transaction_timeout_max = Some(Duration::from_secs(24 * 3600));
        })
        .await;
        let wire = &mut coordinating(&node).await;
        assert!(Worker::init(wire, HOUR_MS).await.is_ok());
        assert_eq!(Worker::init(wire, 24 * HOUR_MS).await.err(), day);
        assert_eq!(Worker::init(wire, 24 * HOUR_MS + 1).await, Err(50));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_after_a_restart_removes_every_run_of_its_transaction() {
    let (mut node, mut wire, mut worker) = started().await;
    for _ in 0..3 {
        assert_eq!(worker.write(&mut wire, 12, "events").await, 0);
        wire.produce("events", 0, batch(&["between"])).await;
    }
    drop(wire);
    node.restart().await;

    let wire = &mut coordinating(&node).await;
    assert_eq!(worker.end(wire, 5, ABORT).await, 0);
    within(async { while latest(wire, COMMITTED).await != 6 {} }).await;
    assert_eq!(read_to(wire, COMMITTED, 6).await, [1, 3, 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_that_is_committed_behind_a_pending_one_stays() {
    let (node, mut wire, mut worker) = started().await;
    let wire = &mut wire;
    assert_eq!(worker.stage(wire, 5, 3).await, 0);
    let later = commit("g", "events", &[(0, 8)]);
    assert_eq!(committed(&wire.call(9, &later).await), [0]);
    assert_eq!(worker.end(wire, 5, COMMIT).await, 0);
    let is_stable = || async { stable_cursor(&node).await.0 == 0 };
    eventually("no offset is pending", is_stable).await;
    assert_eq!(stable_cursor(&node).await, (0, 8));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manager_of_a_held_topic_lists_and_aborts_the_transaction_of_another_namespace() {
    const USERS: &str = "
users: [{name: meg, token: of-meg}, {name: bob, token: of-bob}, {name: eve, token: of-eve}]
rights:
- {users: [meg], verbs: [manage], topics: [shop/orders]}
- {users: [bob], verbs: [browse], topics: [shop/orders]}
- {users: [eve], verbs: [browse, manage], topics: [shop/returns]}
";
    let mut orders = topic("orders", 1);
    orders.address = "topic/shop/orders".into();
    let node = node(vec![orders]).await;
    let wire = &mut coordinating(&node).await;
    let mut worker = Worker::init(wire, HOUR_MS).await.unwrap();
    assert_eq!(worker.write(wire, 12, "shop/orders").await, 0);
    using(&node, USERS);

    let mut client = TransactionsClient::new(node.clients().await);
    for (token, namespace, is_listed) in [
        ("of-meg", "shop", true),
        ("of-bob", "shop", true),
        ("of-bob", "", true),
        ("of-bob", "other", false),
        ("of-eve", "shop", false),
    ] {
        let namespace = namespace.into();
        let listed = client.list(by(token, v1::ListTransactionsRequest { namespace }));
        let listed = listed.await.unwrap().into_inner().transactions;
        let id = listed.first().map(|it| (&*it.namespace, &*it.id));
        assert_eq!(id, is_listed.then_some(("test", "worker")), "{token}");
    }
    for token in ["of-bob", "of-eve"] {
        let status = client.abort(by(token, abort())).await.unwrap_err();
        assert_eq!(detail(&status).reason, "FORBIDDEN");
    }
    let aborted = client.abort(by("of-meg", abort())).await.unwrap();
    assert!(aborted.get_ref().aborted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_consumer_finds_the_last_message_before_an_abort() {
    let node = Node::with(|config| {
        listening(config);
        with_amqp(config);
    })
    .await;
    node.has_every_feature().await;
    let mut events = crate::routed_dead_letters::stream();
    events.address = "topic/test/events".into();
    node.declare(vec![events]).await;
    let wire = &mut coordinating(&node).await;
    let mut worker = Worker::init(wire, HOUR_MS).await.unwrap();
    wire.produce("events", 0, batch(&["old", "newest"])).await;
    assert_eq!(worker.write(wire, 12, "events").await, 0);
    assert_eq!(worker.end(wire, 5, ABORT).await, 0);
    within(async { while latest(wire, COMMITTED).await != 3 {} }).await;

    let address = node.running().addresses().listeners["amqp"];
    assert_eq!(last_of(address, "events").await, b"newest");
}

/// librdkafka repeats the search after every other code.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_that_is_too_long_ends_the_search_for_its_coordinator() {
    let (_node, mut wire, _) = started().await;
    let find = FindCoordinatorRequest::default().with_key_type(1);
    let found = wire.call(3, &find.with_key("x".repeat(300).into())).await;
    assert_eq!(found.error_code, 53);
    assert!(found.error_message.unwrap().contains("255 bytes"));
}
