//! Tests the verdicts and counters of single objects in a scrape, and the bound of its size.

use std::time::Duration;

use millrace_cluster::{Caller, DeclareQueue};
use millrace_proto::v1;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::config::ClientQuotas;

use crate::exchanges::{X, about, bind, bound, exchange};
use crate::listeners::metric;
use crate::support::*;

async fn node(objects: Vec<v1::TopologyObject>) -> Node {
    let hold = Some(Duration::from_millis(300));
    let node = Node::with(|config| config.verdict_hold = hold).await;
    node.has_every_feature().await;
    node.declare(objects).await;
    node
}

/// Waits for a scrape with all these lines, which are given without the prefix.
async fn scrape_with(node: &Node, lines: &[&str]) -> String {
    let has_all = |text: &str| {
        lines
            .iter()
            .all(|it| text.contains(&format!("\nmillrace_{it}")))
    };
    let mut look = tokio::time::interval(Duration::from_millis(50));
    let end = tokio::time::Instant::now() + LIMIT;
    loop {
        look.tick().await;
        let text = node.get("/metrics").await.1;
        if has_all(&text) {
            return text;
        }
        let is_late = tokio::time::Instant::now() > end;
        assert!(!is_late, "not all of {lines:#?} are in\n{text:.20000}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_begin_at_zero_and_a_verdict_names_its_queue() {
    let node = node(vec![queue("work"), queue("quiet"), topic("events", 1)]).await;
    let dead =
        r#"queue_dead_lettered_messages_total{namespace="test",name="work",reason="rejected"}"#;
    let missed = r#"queue_missed_messages_total{namespace="test",name="work",part="queue"} 0.0"#;
    let idle = r#"queues{namespace="test",verdict="Idle"}"#;
    let stored = r#"topic_received_messages_total{namespace="test",name="events",shard="#;
    let before = [
        &format!("{dead} 0.0"),
        missed,
        &format!("{idle} 2.0"),
        stored,
    ];
    assert!(!scrape_with(&node, &before).await.contains("_verdict{"));

    let messages = ["a", "b", "c"].map(message).into();
    node.publish("queue/test/work", messages).await;
    let taken = node.receive("queue/test/work", 1).await;
    let request = v1::SettleRequest {
        settlements: vec![settlement(Outcome::Reject, &taken)],
        ..Default::default()
    };
    node.consumer().await.settle(request).await.unwrap();

    let after = [
        &format!("{dead} 1.0"),
        r#"queue_received_messages_total{namespace="test",name="work"} 3.0"#,
        r#"queue_delivered_messages_total{namespace="test",name="work"} 1.0"#,
        r#"queue_verdict{namespace="test",name="work",verdict="NobodyConsumes"} 1.0"#,
        r#"queues{namespace="test",verdict="NobodyConsumes"} 1.0"#,
        &format!("{idle} 1.0"),
        r#"queue_wait_seconds_count{namespace="test"} 1"#,
        r#"publish_seconds_count{protocol="grpc"} 1"#,
    ];
    scrape_with(&node, &after).await;
    assert!(metric(&node, "disk_size_bytes").await > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrape_stays_bounded_and_queues_choose_whether_they_are_in_it() {
    let choosing =
        |name, choice: v1::QueueMetrics| queue_with(name, |spec| spec.metrics = choice.into());
    let idle = (0..600).map(|number| queue(&format!("{number:050}")));
    let mut queues: Vec<_> = idle.collect();
    queues.push(queue("used"));
    queues.push(choosing("wanted", v1::QueueMetrics::Always));
    queues.push(choosing("hidden", v1::QueueMetrics::Never));
    let node = node(queues).await;
    node.publish("queue/test/hidden", vec![message("a")]).await;
    node.publish("queue/test/used", vec![message("a")]).await;

    let lines = [
        r#"queues{namespace="test",verdict="Idle"} 601.0"#,
        r#"queues{namespace="test",verdict="NobodyConsumes"} 2.0"#,
        r#"queue_ready_messages{namespace="test",name="wanted",part="queue"} 0.0"#,
        r#"queue_received_messages_total{namespace="test",name="wanted"} 0.0"#,
        r#"queue_received_messages_total{namespace="test",name="used"} 1.0"#,
        r#"omitted_details{what="queue_counters"} 0.0"#,
    ];
    let text = scrape_with(&node, &lines).await;
    assert!(!text.contains("hidden"));
    let bytes = text.len();
    assert!((1_400_000..2_000_000).contains(&bytes), "{bytes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_balance_tells_a_temporary_queue_from_a_lasting_one() {
    const TAP: &str = "queue/test/tap";
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(10)).await;
    node.has_every_feature().await;
    let direct = exchange("x", v1::exchange::Type::Direct);
    node.declare(vec![direct, bound("orders", "a")]).await;
    let tap = DeclareQueue {
        address: TAP.parse().unwrap(),
        asked: v1::QueueSpec::default(),
        defaults: v1::QueueSpec {
            auto_delete: true,
            ..v1::QueueSpec::default()
        },
        exclusive: false,
    };
    let (cluster, anyone) = (node.running().cluster(), &Caller::anyone());
    cluster.declare_queue(anyone, tap).await.unwrap();
    (cluster.bind_exchange(anyone, bind(X, "b", TAP)).await).unwrap();
    let messages = ["a", "b", "b", "c", "c", "c"].map(about);
    node.publish(X, messages.into()).await;

    let lines = [
        r#"balance_entered_messages{namespace="test",way="confirmed"} 6.0"#,
        r#"balance_held_messages{namespace="test",place="queues"} 3.0"#,
        r#"balance_left_messages{namespace="test",cause="unroutable"} 3.0"#,
        r#"balance_missed_messages{namespace="test",cause="only_temporary"} 2.0"#,
    ];
    scrape_with(&node, &lines).await;
}
