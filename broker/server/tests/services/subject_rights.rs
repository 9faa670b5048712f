//! Tests that the rules by subject of an exchange hold at each way in and out.

use millrace_cluster::{Caller, LiveOptions};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Qos, Refusal, SubjectFilter};
use tonic::Code;

use crate::access::using;
use crate::exchanges::{A, X, about, bind, bound, exchange_with, node};
use crate::support::*;

const RIGHTS: &str = "
users:
- {name: d1, token: of-d1, groups: [devices]}
- {name: service, token: of-service}
- {name: other, token: of-other}
- {name: boss, token: of-boss}
managers: [boss]
rights:
- users: [d1, service, other]
  verbs: [publish, consume, declare]
  queues: ['test/*']
  topics: ['test/*']
";
const OWN: &str = "queue/test/own";

fn guarded(commands: &str) -> v1::TopologyObject {
    let devices = v1::SubjectRule {
        groups: vec!["devices".to_owned()],
        publish: vec!["d.{user}.up.#".to_owned()],
        subscribe: vec![commands.to_owned()],
        ..v1::SubjectRule::default()
    };
    let services = v1::SubjectRule {
        users: vec!["serv*".to_owned()],
        publish: vec!["#".to_owned()],
        subscribe: vec!["#".to_owned()],
        ..v1::SubjectRule::default()
    };
    exchange_with("x", |it| it.subjects = vec![devices, services])
}

async fn fleet() -> Node {
    let node = node(vec![guarded("d.{user}.cmd.#"), bound("a", "#")]).await;
    using(&node, RIGHTS);
    node
}

fn user(name: &str) -> Caller {
    Caller::anyone().showing(format!("Bearer of-{name}").into())
}

fn at(text: &str) -> Address {
    text.parse().unwrap()
}

/// The subjects that a refusal names.
#[track_caller]
fn outside<T: std::fmt::Debug>(result: Result<T, Refusal>) -> String {
    let refusal = result.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Forbidden, "{refusal:?}");
    refusal.metadata["subject"].clone()
}

/// For each subject, whether the user's publish is acknowledged.
async fn published(node: &Node, name: &str, subjects: &[&str]) -> Vec<bool> {
    let request = publish_request(X, subjects.iter().copied().map(about).collect());
    let request = by(&format!("of-{name}"), request);
    let response = node.publisher().await.publish(request).await.unwrap();
    let results = response.into_inner().results;
    let is_taken = |it: &v1::PublishResult| match &it.outcome {
        Some(v1::publish_result::Outcome::Acknowledged(_)) => true,
        _ => {
            assert_eq!(refused(it).reason, "FORBIDDEN");
            false
        }
    };
    results.iter().map(is_taken).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_publishes_only_what_a_rule_grants() {
    let node = fleet().await;
    let subjects = ["d.d1.up.temp", "d.d2.up.temp", "d.d1.cmd"];
    assert_eq!(
        published(&node, "d1", &subjects).await,
        [true, false, false]
    );
    assert_eq!(published(&node, "other", &["o"]).await, [false]);
    assert_eq!(published(&node, "service", &["s"]).await, [true]);
    assert_eq!(published(&node, "boss", &["b"]).await, [true]);

    let cluster = node.running().cluster();
    let publisher = cluster.repeating_publisher(&user("d1")).await.unwrap();
    let send = async |subject: &str, copied: &[String]| {
        let sent = publisher.send_routed(&at(X), about(subject), copied).await;
        sent.await
    };
    assert_eq!(outside(send("d.d2.up", &[]).await), "d.d2.up");
    let copied = ["d.d2.cmd".to_owned()];
    assert_eq!(outside(send("d.d1.up", &copied).await), "d.d2.cmd");
    assert_eq!(send("d.d1.up", &[]).await, Ok(1));

    let mut live = cluster.live_publisher(&user("d1"), &at(X)).await;
    let request = |words: &str| v1::Message {
        reply_to: format!("reply/{X}/{words}"),
        ..about("d.d1.up")
    };
    let foreign = publisher
        .send_routed(&at(X), request("d/d2/cmd"), &[])
        .await;
    assert_eq!(outside(foreign.await), "d.d2.cmd");
    let options = || LiveOptions {
        qos: Qos::AtLeastOnce,
        retain: false,
        sender: None,
    };
    let foreign = live.prepare(request("d/d2/cmd"), options()).await;
    assert_eq!(outside(foreign), "d.d2.cmd");
    live.prepare(request("d/d1/cmd"), options()).await.unwrap();

    using(&node, &format!("mode: Audit{RIGHTS}"));
    assert_eq!(published(&node, "other", &["audited"]).await, [true]);
    let stored = payloads(&node.receive(A, 100).await);
    assert_eq!(stored, ["d.d1.up.temp", "s", "b", "d.d1.up", "audited"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_and_dead_letters_are_no_way_around_the_rules() {
    let node = fleet().await;
    let (mut admin, cluster) = (node.admin().await, node.running().cluster());
    let declare = |name: &str, change: fn(&mut v1::QueueSpec)| {
        let mut object = queue_with("own", change);
        (object.uid, object.generation) = Default::default();
        let objects = vec![object];
        by(&format!("of-{name}"), v1::DeclareRequest { objects })
    };
    let writing: fn(&mut v1::QueueSpec) = |it| {
        it.dead_letter.get_or_insert_default().topic = X.to_owned();
    };
    let refused = admin.declare(declare("d1", writing)).await;
    let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["subject"], "#");
    admin.declare(declare("service", writing)).await.unwrap();

    let device = user("d1");
    let bound = async |source, key, destination| {
        let wanted = bind(source, key, destination);
        cluster.bind_exchange(&device, wanted).await
    };
    assert_eq!(outside(bound(X, "d.*.cmd", OWN).await), "d.*.cmd");
    bound(X, "d.d1.cmd.*", OWN).await.unwrap();
    let inward = bound("topic/test/amq.topic", "d.d1.up", X).await;
    assert_eq!(outside(inward), "#");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_follows_changes_of_rules_and_rights() {
    let node = fleet().await;
    let cluster = node.running().cluster();
    let mut rights = cluster.subject_rights(&user("d1"), &at(X));
    let filter = |pattern| SubjectFilter::parse_pattern(pattern).unwrap();
    rights.check_filter(&filter("d.d1.cmd.*")).await.unwrap();
    assert_eq!(outside(rights.check_filter(&filter("d.#")).await), "d.#");
    assert_eq!(rights.may_receive("d.d1.cmd.open").await, Ok(true));
    assert_eq!(rights.may_receive("d.d2.cmd.open").await, Ok(false));

    let mut narrower = guarded("d.{user}.cmd.close");
    narrower.generation += 1;
    node.declare(vec![narrower]).await;
    assert_eq!(rights.may_receive("d.d1.cmd.open").await, Ok(false));

    // Without the verb the answer is a refusal, so that an inbox keeps its messages.
    using(&node, &RIGHTS.replace("consume, ", ""));
    let refusal = rights.may_receive("d.d1.cmd.close").await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Forbidden);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publisher_follows_changes_of_rules_and_groups() {
    let node = fleet().await;
    let cluster = node.running().cluster();
    let publisher = cluster.repeating_publisher(&user("d1")).await.unwrap();
    let send = async || {
        publisher
            .send_routed(&at(X), about("d.d1.up"), &[])
            .await
            .await
    };
    assert_eq!(send().await, Ok(1));

    using(&node, &RIGHTS.replace("[devices]", "[retired]"));
    assert_eq!(outside(send().await), "d.d1.up");
    using(&node, &RIGHTS.replace("consume, ", ""));
    assert_eq!(send().await, Ok(1));

    let others = v1::SubjectRule {
        users: vec!["other".to_owned()],
        publish: vec!["#".to_owned()],
        ..v1::SubjectRule::default()
    };
    let mut narrower = exchange_with("x", |it| it.subjects = vec![others]);
    narrower.generation += 1;
    node.declare(vec![narrower]).await;
    assert_eq!(outside(send().await), "d.d1.up");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_subject_is_checked_wherever_the_request_goes() {
    let node = fleet().await;
    let cluster = node.running().cluster();
    let repeating = cluster.repeating_publisher(&user("d1")).await.unwrap();
    for (device, is_allowed) in [("d1", true), ("d2", false)] {
        let message = v1::Message {
            reply_to: format!("reply/{X}/d/{device}/cmd"),
            ..about(device)
        };
        let records = prost::Message::encode_length_delimited_to_vec(&message);
        let batch = v1::RecordBatch {
            count: 1,
            crc32c: crc32c::crc32c(&records),
            records: records.into(),
            ..v1::RecordBatch::default()
        };
        for target in [A, "topic/test/amq.topic"] {
            let mut batched = publish_request(target, Vec::new());
            batched.batches.push(batch.clone());
            for request in [publish_request(target, vec![message.clone()]), batched] {
                let sent = node.publisher().await.publish(by("of-d1", request)).await;
                let result = sent.unwrap().into_inner().results.remove(0);
                match result.outcome {
                    Some(v1::publish_result::Outcome::Acknowledged(_)) => assert!(is_allowed),
                    _ => assert_eq!((&*refused(&result).reason, device), ("FORBIDDEN", "d2")),
                }
            }
            let sent = repeating.send(&at(target), message.clone()).await;
            assert_eq!(sent.await.is_ok(), is_allowed, "{target}");
        }
    }
    using(&node, &format!("mode: Audit{RIGHTS}"));
    assert_eq!(payloads(&node.receive(A, 100).await), ["d1"; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bindings_of_an_exchange_name_no_hidden_queue() {
    let node = node(vec![guarded("#"), bound("a", "#"), bound("hidden", "#")]).await;
    using(
        &node,
        &RIGHTS.replace("queues: ['test/*']", "queues: [test/a]"),
    );
    let cluster = node.running().cluster();
    let found = cluster.exchange_bindings(&user("service"), &at(X)).await;
    let found = found.unwrap();
    let queues: Vec<_> = found.listed.iter().map(|it| &*it.queue).collect();
    assert_eq!((queues, found.count), (vec![A], 1));
}
