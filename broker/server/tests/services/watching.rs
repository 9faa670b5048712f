//! Tests of what reaches the watchers of an exchange, by each way in.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use millrace_access::Moment;
use millrace_access::issuer::{TestKey, claims};
use millrace_cluster::{
    Caller, ClientQuotas, LiveConfirm, LiveOptions, LivePublisher, SubjectWatch,
};
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::queue_spec::DeadLetter;
use millrace_proto::v1::settlement::Outcome;
use millrace_types::{Address, ErrorCode, Qos, SubjectFilter};

use crate::access::{accepting, using};
use crate::exchanges::{A, X, about, bind, binding, exchange, node};
use crate::overview::overview;
use crate::support::*;

const BUILT_IN: &str = "topic/test/amq.topic";

fn at(text: &str) -> Address {
    text.parse().unwrap()
}

async fn watch_as(node: &Node, caller: &Caller, pattern: &str) -> Result<SubjectWatch, ErrorCode> {
    let filters = vec![SubjectFilter::parse_pattern(pattern).unwrap()];
    let (cluster, exchange) = (node.running().cluster(), at(BUILT_IN));
    let opened = within(cluster.watch_subjects(caller, &exchange, filters)).await;
    opened.map_err(|refusal| refusal.code)
}

async fn watch(node: &Node, pattern: &str) -> SubjectWatch {
    watch_as(node, &Caller::anyone(), pattern).await.unwrap()
}

/// The subjects of the messages that wait.
fn waiting(watch: &mut SubjectWatch) -> Vec<String> {
    let all = std::iter::from_fn(|| watch.try_next().unwrap());
    all.map(|it| it.message.subject.clone()).collect()
}

async fn publisher(node: &Node, caller: &Caller) -> LivePublisher {
    let cluster = node.running().cluster();
    let exchange = cluster.live_exchange(caller, "test", None).await.unwrap();
    cluster.live_publisher(caller, &exchange).await
}

const fn options(qos: Qos) -> LiveOptions {
    LiveOptions {
        qos,
        retain: false,
        sender: None,
    }
}

async fn outcome(confirm: LiveConfirm) -> Result<bool, ErrorCode> {
    within(confirm).await.map_err(|refusal| refusal.code)
}

async fn results(node: &Node, request: v1::PublishRequest) -> Vec<v1::PublishResult> {
    let response = node.publisher().await.publish(request).await;
    response.unwrap().into_inner().results
}

fn bound_queue(pattern: &str) -> v1::TopologyObject {
    queue_with("a", |spec| spec.bindings.push(binding(BUILT_IN, pattern)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_publish_counts_as_routed_if_a_watcher_takes_it() {
    let node = node(vec![bound_queue("*.stored")]).await;
    let mut watch = watch(&node, "seen.*").await;
    let subjects = ["seen.stored", "seen.x", "x.stored", "x.x"];
    let request = v1::PublishRequest {
        require_route: true,
        ..publish_request(BUILT_IN, subjects.map(about).into())
    };
    let answers = results(&node, request).await;
    let routed: Vec<_> = answers[..3]
        .iter()
        .map(|it| acknowledged(it).routed)
        .collect();
    assert_eq!(routed, [Some(2), Some(1), Some(1)]);
    assert_eq!(refused(&answers[3]).reason, "UNROUTABLE");
    let first = within(watch.next()).await.unwrap();
    assert_eq!(first.qos, Qos::AtLeastOnce);
    assert_eq!(first.message.message().unwrap().published_to, BUILT_IN);
    assert_eq!(waiting(&mut watch), ["seen.x"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_for_a_connected_device_is_not_missed_by_the_queue_for_its_readings() {
    let node = node(vec![bound_queue("*.temp")]).await;
    let mut device = watch(&node, "7.cmd").await;

    node.publish(BUILT_IN, vec![about("7.cmd")]).await;

    within(device.next()).await.unwrap();
    eventually("it is a broadcast, and nothing else", || async {
        let balances = overview(&node, "", "test").await.unwrap().balances;
        let fates = balances.iter().flat_map(|it| [&it.left, &it.missed]);
        let fates = Vec::from_iter(fates.flatten().map(|it| (it.name.as_str(), it.messages)));
        fates == [("broadcast", 1)]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_a_producer_repeats_is_delivered_once() {
    let node = node(vec![queue("unbound")]).await;
    let mut watch = watch(&node, "#").await;
    for (sequence, subjects) in [(1, ["a", "b"]), (1, ["a", "b"]), (2, ["c", "d"])] {
        let mut sent = batch(&subjects.map(about));
        sent.producer = Some(v1::Producer {
            id: vec![7; 16].into(),
            sequence,
            ..v1::Producer::default()
        });
        let (sender, frames) = frames();
        let replies = node.publisher().await.publish_stream(frames).await;
        let mut replies = replies.unwrap().into_inner();
        next(&mut replies).await;
        let frame = v1::PublishFrame {
            sequence: 1,
            address: BUILT_IN.to_owned(),
            batches: vec![sent],
            ..v1::PublishFrame::default()
        };
        sender.send(frame).await.unwrap();
        let decision = loop {
            if let Some(Reply::Decision(decision)) = next(&mut replies).await.reply {
                break decision;
            }
        };
        assert_eq!(acknowledged(&decision.results[0]).routed, Some(2));
    }
    assert_eq!(waiting(&mut watch), ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_message_reaches_watchers_through_another_exchange_unless_it_is_delayed() {
    let node = node(vec![exchange("x", Type::Fanout), bound_queue("later")]).await;
    let (cluster, anyone) = (node.running().cluster(), &Caller::anyone());
    cluster
        .bind_exchange(anyone, bind(X, "", BUILT_IN))
        .await
        .unwrap();
    let mut watch = watch(&node, "*").await;
    let publisher = cluster.repeating_publisher(anyone).await.unwrap();
    let later = v1::Message {
        deliver_at: Some((SystemTime::now() + Duration::from_secs(600)).into()),
        ..about("later")
    };
    for (message, copies) in [(about("now"), 1), (later, 1), (about("no.body"), 0)] {
        let confirm = publisher.send_routed(&at(X), message, &[]).await;
        assert_eq!(within(confirm).await, Ok(copies));
    }
    assert_eq!(waiting(&mut watch), ["now"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_reaches_watchers() {
    let dying = queue_with("a", |spec| {
        spec.dead_letter = Some(DeadLetter {
            topic: BUILT_IN.to_owned(),
            ..DeadLetter::default()
        });
    });
    let node = node(vec![dying]).await;
    let mut watch = watch(&node, "#").await;
    node.publish(A, vec![about("failed")]).await;
    let request = v1::SettleRequest {
        address: A.to_owned(),
        settlements: vec![settlement(Outcome::Reject, &node.receive(A, 1).await)],
    };
    node.consumer().await.settle(request).await.unwrap();
    let letter = within(watch.next())
        .await
        .unwrap()
        .message
        .message()
        .unwrap();
    assert_eq!(
        (&*letter.subject, &*letter.death.unwrap().queue),
        ("failed", A)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn last_values_and_other_messages_of_a_publisher_keep_their_order() {
    let node = node(vec![bound_queue("#")]).await;
    let mut watch = watch(&node, "#").await;
    let mut publisher = publisher(&node, &Caller::anyone()).await;
    let subjects: Vec<String> = (0..90).map(|number| number.to_string()).collect();
    let mut confirms = Vec::new();
    for (number, subject) in subjects.iter().enumerate() {
        let mut options = options([Qos::AtMostOnce, Qos::AtLeastOnce][number % 2]);
        options.retain = number % 7 == 1;
        confirms.push(outcome(publisher.send(about(subject), options).await));
    }
    drop(publisher);
    assert_eq!(join_all(confirms).await, vec![Ok(true); 90]);
    assert_eq!(within(watch.next()).await.unwrap().message.subject, "0");
    assert!(within(watch.next()).await.unwrap().retain);
    assert_eq!(waiting(&mut watch), subjects[2..]);
    assert_eq!(payloads(&node.receive(A, 100).await), subjects);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_message_reaches_nobody_and_a_full_queue_does_not_keep_one_from_watchers() {
    let small = queue_with("a", |spec| {
        spec.bindings.push(binding(BUILT_IN, "#"));
        spec.limits.as_mut().unwrap().max_messages = 1;
    });
    let node = node(vec![small]).await;
    let mut watch = watch(&node, "#").await;
    let mut publisher = publisher(&node, &Caller::anyone()).await;
    let mut send =
        async |sent| outcome(publisher.send(sent, options(Qos::AtLeastOnce)).await).await;
    assert_eq!(
        send(about(&"x".repeat(256))).await,
        Err(ErrorCode::InvalidArgument)
    );
    assert_eq!(send(about("fits")).await, Ok(true));
    assert_eq!(send(about("full")).await, Err(ErrorCode::QueueFull));
    assert_eq!(within(watch.next()).await.unwrap().message.subject, "fits");
    assert_eq!(waiting(&mut watch), ["full"]);
}

const RIGHTS: &str = "
users: [{name: device, token: of-device}, {name: screen, token: of-screen}]
rights:
- {users: [device], verbs: [publish], topics: [test/amq.topic]}
- {users: [screen], verbs: [consume], topics: [test/amq.topic]}
";

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_exchange_needs_only_publish_and_consume_and_a_watch_ends_with_its_right() {
    let node = node(vec![bound_queue("#")]).await;
    using(&node, RIGHTS);
    let device = Caller::anyone().showing("Bearer of-device".into());
    let screen = Caller::anyone().showing("Bearer of-screen".into());
    assert_eq!(
        watch_as(&node, &device, "#").await.err(),
        Some(ErrorCode::Forbidden)
    );
    let mut watch = watch_as(&node, &screen, "#").await.unwrap();
    for (caller, expected) in [(&screen, Err(ErrorCode::Forbidden)), (&device, Ok(true))] {
        let mut publisher = publisher(&node, caller).await;
        let confirm = publisher.send(about("m"), options(Qos::AtLeastOnce)).await;
        assert_eq!(outcome(confirm).await, expected);
    }
    assert_eq!(within(watch.next()).await.unwrap().message.subject, "m");

    using(&node, &RIGHTS.replace("[consume]", "[browse]"));
    assert_eq!(
        within(watch.next()).await.unwrap_err().code,
        ErrorCode::Forbidden
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_account_stores_last_values_only_in_a_namespace_that_is_admitted() {
    let (node, key) = (
        node(vec![exchange("x", Type::Topic)]).await,
        TestKey::elliptic("a"),
    );
    using(&node, &accepting(&key, ""));
    let cluster = node.running().cluster();
    cluster.allow_clients(ClientQuotas::default());
    let token = key.sign(&claims("test", "worker", Moment::now().wall));
    let caller = Caller::anyone().showing(format!("Bearer {token}").into());
    let retain = async |exchange: &str| {
        let mut publisher = cluster.live_publisher(&caller, &at(exchange)).await;
        let options = LiveOptions {
            retain: true,
            ..options(Qos::AtLeastOnce)
        };
        let confirm = publisher.send(about("a"), options).await;
        within(confirm).await.map(drop).map_err(|it| it.code)
    };

    assert_eq!(retain(BUILT_IN).await, Err(ErrorCode::NotAllowed));
    assert_eq!(retain(X).await, Ok(()));
    cluster.allow_clients("test=1".parse().unwrap());
    assert_eq!(retain(BUILT_IN).await, Ok(()));
}
