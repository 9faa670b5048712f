//! Tests the search in messages, the count of dead letters by cause, and sending one cause back.

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::death::Reason;
use millrace_proto::v1::header::Value;
use millrace_proto::v1::messages_client::MessagesClient;
use millrace_proto::v1::peeked_message::State;
use millrace_proto::v1::queues_client::QueuesClient;
use millrace_proto::v1::settlement::Outcome;
use tonic::{Code, Status};

use crate::access::using;
use crate::elsewhere::{QUEUE, TOPIC, three};
use crate::exchanges::{X, exchange, header};
use crate::support::*;

const DEAD: &str = "queue/test/orders/dead";

type Change = fn(&mut v1::SearchRequest);

pub(crate) fn of(address: &str, messages_max: u32) -> v1::SearchRequest {
    v1::SearchRequest {
        address: address.to_owned(),
        messages_max,
        ..Default::default()
    }
}

async fn ask(node: &Node, request: v1::SearchRequest) -> Result<v1::SearchResponse, Status> {
    let mut messages = MessagesClient::new(node.clients().await);
    let found = messages.search(by("of-ann", request)).await;
    found.map(tonic::Response::into_inner)
}

/// One page, as soon as all its shards have a leader.
pub(crate) async fn page(node: &Node, request: v1::SearchRequest) -> v1::SearchResponse {
    within(async {
        loop {
            match ask(node, request.clone()).await {
                Ok(page) => return page,
                Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
            }
        }
    })
    .await
}

/// The messages of all pages.
pub(crate) async fn all(node: &Node, mut request: v1::SearchRequest) -> Vec<v1::FoundMessage> {
    let mut found = Vec::new();
    loop {
        let page = page(node, request.clone()).await;
        found.extend(page.messages);
        if page.next_page_token.is_empty() {
            return found;
        }
        assert_ne!(page.next_page_token, request.page_token);
        request.page_token = page.next_page_token;
    }
}

fn peeked(found: &v1::FoundMessage) -> &v1::PeekedMessage {
    found.peeked.as_ref().unwrap()
}

pub(crate) fn texts(found: &[v1::FoundMessage]) -> Vec<String> {
    found
        .iter()
        .map(|it| payload(&peeked(it).message))
        .collect()
}

pub(crate) fn offsets(found: &[v1::FoundMessage]) -> Vec<u64> {
    found.iter().map(|it| peeked(it).offset).collect()
}

async fn causes(node: &Node, from: u64) -> Result<v1::CausesResponse, Status> {
    let mut messages = MessagesClient::new(node.clients().await);
    let address = DEAD.to_owned();
    let counted = messages.causes(by("of-ann", v1::CausesRequest { address, from }));
    counted.await.map(tonic::Response::into_inner)
}

async fn node() -> Node {
    let x = exchange("x", v1::exchange::Type::Topic);
    crate::exchanges::node(vec![queue("orders"), topic("events", 3), x]).await
}

async fn settle(node: &Node, outcome: Outcome, note: &str, deliveries: &[v1::Delivery]) {
    let mut settlement = settlement(outcome, deliveries);
    settlement.note = note.to_owned();
    let request = v1::SettleRequest {
        address: String::new(),
        settlements: vec![settlement],
    };
    node.consumer().await.settle(request).await.unwrap();
}

/// Publishes messages with a note as their payload, and rejects them with it.
async fn kill(node: &Node, note: &str, count: usize) {
    node.publish(QUEUE, vec![message(note); count]).await;
    let mut left = count;
    while left > 0 {
        let deliveries = node.receive(QUEUE, 1000).await;
        left -= deliveries.len();
        settle(node, Outcome::Reject, note, &deliveries).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_filter_finds_its_messages_and_none_is_taken() {
    let node = node().await;
    let mut sent = ["settled", "held", "a (b) c", "Größe"].map(message);
    sent[1].subject = "order.new".into();
    sent[2].key = "k".into();
    sent[2].headers = vec![header("n", Value::Integer(7))];
    sent[3].headers = vec![header("n", Value::Binary("x".into()))];
    node.publish(QUEUE, sent.into()).await;
    let taken = node.receive(QUEUE, 1).await;
    settle(&node, Outcome::Accept, "", &taken).await;
    node.receive(QUEUE, 1).await;

    let cases: [(Change, &[u64]); 11] = [
        (|_| {}, &[3, 2, 1]),
        (|it| it.oldest_first = true, &[1, 2, 3]),
        (|it| it.subject = "order.*".into(), &[1]),
        (|it| it.key = Some("k".into()), &[2]),
        (|it| it.text = "(b)".into(), &[2]),
        (|it| it.text = "öß".into(), &[3]),
        (|it| it.header = "n".into(), &[3, 2]),
        (
            |it| (it.header, it.header_value) = ("n".into(), Some("7".into())),
            &[2],
        ),
        (
            |it| (it.header, it.header_value) = ("n".into(), Some("x".into())),
            &[3],
        ),
        (|it| it.offset = Some(2), &[2]),
        (|it| it.offset = Some(0), &[]),
    ];
    for (case, (change, expected)) in cases.into_iter().enumerate() {
        let mut request = of(QUEUE, 1);
        change(&mut request);
        assert_eq!(offsets(&all(&node, request).await), expected, "{case}");
    }

    let mut cut = of(QUEUE, 3);
    cut.payload_bytes_max = Some(1);
    let whole = page(&node, cut).await;
    assert_eq!(texts(&whole.messages), ["G", "a", "h"]);
    assert_eq!((whole.scanned_messages, &*whole.next_page_token), (3, ""));
    let held = &whole.messages[2];
    assert_eq!(
        (held.payload_bytes, peeked(held).state()),
        (4, State::InFlight)
    );
    let rest = node.receive(QUEUE, 10).await;
    assert_eq!(Vec::from_iter(rest.iter().map(|it| it.acquired)), [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_merges_the_partitions_of_a_topic_by_time() {
    let mut nodes = three().await;
    join_all(nodes.iter().map(Node::has_every_feature)).await;
    nodes[0].declare(vec![topic("wide", 5)]).await;
    let wide = "topic/test/wide";
    for round in 0..6 {
        let some = (0..10).map(|n| keyed(&format!("{round}{n}"), &n.to_string()));
        let request = publish_request(wide, some.collect());
        eventually("all partitions take messages", || async {
            let published = nodes[0].publisher().await.publish(request.clone()).await;
            let results = published.unwrap().into_inner().results;
            let mut outcomes = results.into_iter().map(|it| it.outcome);
            outcomes.all(|it| matches!(it, Some(v1::publish_result::Outcome::Acknowledged(_))))
        })
        .await;
    }
    let place = |it: &v1::FoundMessage| {
        let at = peeked(it).enqueued_at.unwrap();
        (at.seconds, at.nanos, it.partition, peeked(it).offset)
    };
    let newest = all(&nodes[0], of(wide, 100)).await;
    let keys = newest
        .iter()
        .map(|it| &peeked(it).message.as_ref().unwrap().key);
    assert_eq!(std::collections::BTreeSet::from_iter(keys).len(), 60);
    assert!(newest.is_sorted_by(|a, b| place(a) > place(b)));

    assert_eq!(all(&nodes[1], of(wide, 7)).await, newest);
    let mut request = of(wide, 7);
    request.oldest_first = true;
    let oldest = all(&nodes[2], request.clone()).await;
    assert!(oldest.iter().rev().eq(&newest));

    let (since, until) = (peeked(&oldest[15]), peeked(&oldest[45]));
    (request.since, request.until) = (since.enqueued_at, until.enqueued_at);
    let time = |it: &v1::FoundMessage| (place(it).0, place(it).1);
    let times = time(&oldest[15])..time(&oldest[45]);
    let between = oldest.iter().filter(|it| times.contains(&time(it)));
    assert!(all(&nodes[1], request).await.iter().eq(between));
    let mut request = of(wide, 2);
    (request.partition, request.text) = (Some(newest[0].partition), "9".into());
    let fits = |it: &&v1::FoundMessage| {
        it.partition == newest[0].partition && payload(&peeked(it).message) == "9"
    };
    assert!(
        all(&nodes[2], request)
            .await
            .iter()
            .eq(newest.iter().filter(fits))
    );
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_stops_at_its_bound_and_goes_on_from_there() {
    let mut node = node().await;
    let filler = keyed("k", &"x".repeat(1_000_000));
    for address in [QUEUE, TOPIC] {
        node.publish(address, vec![keyed("k", "needle")]).await;
        for _ in 0..if address == QUEUE { 20 } else { 12 } {
            node.publish(address, vec![filler.clone()]).await;
        }
    }
    // The restart moves the messages to the disk.
    node.restart().await;
    for address in [QUEUE, TOPIC] {
        let mut request = of(address, 0);
        request.text = "needle".into();
        let first = page(&node, request.clone()).await;
        assert_eq!(first.messages, []);
        assert!(first.reached.is_some() && first.scanned_messages > 0);
        assert!(first.scanned_bytes < 19 << 20, "{}", first.scanned_bytes);
        request.page_token = first.next_page_token;
        assert_ne!(request.page_token, "");
        assert_eq!(offsets(&all(&node, request).await), [0]);
        // Four messages fill a reply.
        assert!(page(&node, of(address, 9)).await.messages.len() <= 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_filter_is_refused_with_its_field_and_a_stranger_learns_nothing() {
    let node = node().await;
    node.publish(QUEUE, vec![message("a"); 3]).await;
    let cases: [(Change, &str); 12] = [
        (|it| it.address = "orders".into(), "address"),
        (|it| it.subject = "a*".into(), "subject"),
        (|it| it.text = "x".repeat(1025), "text"),
        (|it| it.key = Some(vec![0; 1025].into()), "key"),
        (|it| it.header_value = Some("v".into()), "header_value"),
        (|it| it.since.get_or_insert_default().seconds = -1, "since"),
        (|it| it.messages_max = 101, "messages_max"),
        (|it| it.partition = Some(1), "partition"),
        (
            |it| (it.address, it.offset) = (TOPIC.into(), Some(0)),
            "partition",
        ),
        (
            |it| it.cause.get_or_insert_default().reason = 99,
            "cause.reason",
        ),
        (
            |it| it.cause.get_or_insert_default().queue = "?".into(),
            "cause.queue",
        ),
        (|it| it.page_token = "1-0-1-0".into(), "page_token"),
    ];
    for (change, field) in cases {
        let mut request = of(QUEUE, 0);
        change(&mut request);
        let refusal = assert_refused(
            ask(&node, request).await,
            Code::InvalidArgument,
            "INVALID_ARGUMENT",
        );
        assert_eq!(refusal.metadata["field"], field);
    }
    let mut turned = of(QUEUE, 1);
    turned.page_token = page(&node, turned.clone()).await.next_page_token;
    turned.oldest_first = true;
    assert_refused(
        ask(&node, turned).await,
        Code::InvalidArgument,
        "INVALID_ARGUMENT",
    );
    let at_exchange = ask(&node, of(X, 0)).await.unwrap_err();
    assert_eq!(detail(&at_exchange).reason, "WRONG_KIND");

    let file = "users: [{name: ann, token: of-ann}]\n\
                rights: [{users: [ann], verbs: [publish], queues: [test/orders]}]\n";
    using(&node, file);
    assert_refused(
        ask(&node, of(QUEUE, 0)).await,
        Code::PermissionDenied,
        "FORBIDDEN",
    );
    assert_refused(
        ask(&node, of(TOPIC, 0)).await,
        Code::NotFound,
        "NO_SUCH_TOPIC",
    );
    assert_refused(causes(&node, 0).await, Code::PermissionDenied, "FORBIDDEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_the_counted_letters_of_one_cause_go_back_once() {
    let node = node().await;
    for (note, count) in [
        ("timeout", 200),
        ("timeout at bank", 600),
        ("timeout", 195),
        ("", 5),
    ] {
        kill(&node, note, count).await;
    }
    let has = async |letters| causes(&node, 0).await.is_ok_and(|it| it.total == letters);
    eventually("all letters have arrived", || has(1000)).await;
    let counted = causes(&node, 0).await.unwrap();
    assert_eq!(
        (counted.scanned, counted.others, counted.before),
        (1000, 0, 1000)
    );
    let cause = |at: usize| counted.causes[at].cause.clone().unwrap();
    let counts = counted.causes.iter().map(|it| it.letters);
    assert_eq!(Vec::from_iter(counts), [600, 395, 5]);
    assert_eq!(
        (&*cause(1).queue, cause(1).reason()),
        (QUEUE, Reason::Rejected)
    );
    let mut request = of(DEAD, 100);
    request.cause = Some(cause(1));
    assert_eq!(texts(&all(&node, request).await), ["timeout"; 395]);
    assert_eq!(causes(&node, 990).await.unwrap().scanned, 10);
    kill(&node, "timeout", 1).await;
    eventually("a later letter has arrived", || has(1001)).await;

    let mut queues = QueuesClient::new(node.clients().await);
    for at in [1, 1, 2] {
        let order = v1::StartRedriveRequest {
            address: DEAD.to_owned(),
            died_in: Some(cause(at).queue),
            reason: Some(cause(at).reason),
            note: Some(cause(at).note),
            whole_note: true,
            before: Some(counted.before),
            ..Default::default()
        };
        queues.start_redrive(order).await.unwrap();
    }
    eventually("all tasks are complete", || async {
        let (address, id) = (DEAD.to_owned(), String::new());
        let request = v1::ListRedrivesRequest { address, id };
        let listed = queues.clone().list_redrives(request).await.unwrap();
        let mut tasks = listed.into_inner().redrives.into_iter();
        tasks.all(|task| task.state() == v1::redrive::State::Completed)
    })
    .await;
    eventually("the letters have left", || has(601)).await;

    let mut back = texts(&all(&node, of(QUEUE, 100)).await);
    back.sort();
    assert_eq!(back, [vec![""; 5], vec!["timeout"; 395]].concat());
    let left = causes(&node, 0).await.unwrap().causes;
    assert_eq!(Vec::from_iter(left.iter().map(|it| it.letters)), [600, 1]);
    let held = node.receive(DEAD, 1).await;
    let others = causes(&node, 0).await.unwrap().others;
    assert_eq!(others, 1, "a held letter has no cause");
    settle(&node, Outcome::Release, "", &held).await;
    assert_eq!(causes(&node, 0).await.unwrap().causes, left);
    let taken = node.receive(DEAD, 1).await;
    settle(&node, Outcome::Accept, "", &taken).await;
    assert_eq!(causes(&node, 0).await.unwrap().causes[0].letters, 599);
}
