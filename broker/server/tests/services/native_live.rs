//! Tests the gRPC services `Live` and `ClientSessions`, with their rights and metrics.

use std::time::Duration;

use millrace_cluster::{
    Caller, ClientSession, ClientWill, ConnectClient, Farewell, LiveMessage, SessionStart,
};
use millrace_proto::v1;
use millrace_proto::v1::client_sessions_client::ClientSessionsClient;
use millrace_proto::v1::live_client::LiveClient;
use millrace_proto::v1::watch_reply::Reply;
use millrace_types::{Qos, SubjectFilter, SubjectSubscription, Wall};
use tonic::{Code, Status, Streaming};

use crate::access::using;
use crate::exchanges::about;
use crate::support::*;

pub(crate) const EXCHANGE: &str = "topic/test/amq.topic";

async fn node() -> Node {
    let node = Node::start().await;
    node.has_every_feature().await;
    node.declare(vec![queue("orders"), topic("events", 1)])
        .await;
    node
}

fn valued(subject: &str, payload: &str) -> v1::PublishLastValueRequest {
    v1::PublishLastValueRequest {
        exchange: EXCHANGE.to_owned(),
        message: Some(v1::Message {
            subject: subject.to_owned(),
            ..message(payload)
        }),
        qos: None,
    }
}

/// Returns whether the message was routed.
async fn set(node: &Node, subject: &str, payload: &str) -> bool {
    let mut live = LiveClient::new(node.clients().await);
    let published = live.publish_last_value(valued(subject, payload)).await;
    published.unwrap().into_inner().routed
}

fn watching(patterns: &[&str]) -> v1::WatchRequest {
    v1::WatchRequest {
        exchange: EXCHANGE.to_owned(),
        patterns: patterns.iter().map(|it| (*it).to_owned()).collect(),
        last_values: true,
    }
}

/// Opens a watch, and returns it with its last values.
async fn watch(node: &Node, patterns: &[&str]) -> (Streaming<v1::WatchReply>, Vec<String>) {
    let mut live = LiveClient::new(node.clients().await);
    let mut replies = live.watch(watching(patterns)).await.unwrap().into_inner();
    let opened = next(&mut replies).await.reply;
    assert_eq!(opened, Some(Reply::Opened(v1::WatchOpened {})));
    let mut values = Vec::new();
    loop {
        match next(&mut replies).await.reply.unwrap() {
            Reply::Messages(batch) => values.extend(batch.messages),
            Reply::LastValuesSent(_) => break,
            other => panic!("{other:?} among the last values"),
        }
    }
    assert!(values.iter().all(|it| it.stored && it.retain));
    let values = values.iter().map(|it| payload(&it.message)).collect();
    (replies, values)
}

async fn take(replies: &mut Streaming<v1::WatchReply>, count: usize) -> Vec<v1::WatchedMessage> {
    let mut messages = Vec::new();
    while messages.len() < count {
        match next(replies).await.reply.unwrap() {
            Reply::Messages(batch) => messages.extend(batch.messages),
            other => panic!("{other:?} in place of messages"),
        }
    }
    messages
}

fn listing(pattern: &str) -> v1::ListLastValuesRequest {
    v1::ListLastValuesRequest {
        exchange: EXCHANGE.to_owned(),
        pattern: pattern.to_owned(),
        ..v1::ListLastValuesRequest::default()
    }
}

/// The subjects of each page.
async fn pages(node: &Node, mut request: v1::ListLastValuesRequest) -> Vec<Vec<String>> {
    let (mut live, mut pages) = (LiveClient::new(node.clients().await), Vec::new());
    loop {
        let page = live.list_last_values(request.clone()).await;
        let page = page.unwrap().into_inner();
        let subjects = page.values.into_iter();
        pages.push(subjects.map(|it| it.message.unwrap().subject).collect());
        if page.next_page_token.is_empty() {
            return pages;
        }
        request.page_token = page.next_page_token;
    }
}

/// Connects a client with a lasting session, a subscription to `devices.*.cmd` and a will.
pub(crate) async fn device(node: &Node, client_id: &str) -> ClientSession {
    let will = LiveMessage::new(
        &about("gone"),
        Qos::AtLeastOnce,
        false,
        None,
        Wall::default(),
    );
    let connect = ConnectClient {
        exchange: EXCHANGE.parse().unwrap(),
        client_id: client_id.to_owned(),
        start: SessionStart::Resume,
        expiry: Duration::from_secs(3600),
        will: Some(ClientWill {
            message: will,
            delay: Duration::from_secs(600),
        }),
        receive_max: 10,
        limits: Default::default(),
    };
    let (cluster, anyone) = (node.running().cluster(), Caller::anyone());
    let mut session = cluster.connect_client(&anyone, connect).await.unwrap();
    let subscription = SubjectSubscription {
        filter: SubjectFilter::parse_pattern("devices.*.cmd").unwrap(),
        qos: Qos::AtLeastOnce,
        no_local: false,
        retain_as_published: false,
        id: Some(7),
    };
    assert_eq!(session.subscribe(vec![subscription]).await, [Ok(true)]);
    session
}

/// The sum of the series that begin with a name and contain a label.
async fn metric(node: &Node, name: &str, label: &str) -> String {
    let text = node.get("/metrics").await.1;
    let series = text.lines().filter_map(|line| {
        let rest = line.strip_prefix("millrace_")?.strip_prefix(name)?;
        let is_meant = rest.starts_with([' ', '{']) && rest.contains(label);
        rest.rsplit(' ')
            .next()?
            .parse::<f64>()
            .ok()
            .filter(|_| is_meant)
    });
    series.reduce(|a, b| a + b).expect(name).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_gets_each_last_value_once_and_then_what_is_published() {
    let node = node().await;
    for (subject, value) in [
        ("a.1", "old"),
        ("a.1", "one"),
        ("b.1", "two"),
        ("c.2", "no"),
    ] {
        assert!(!set(&node, subject, value).await);
    }

    let (mut replies, values) = watch(&node, &["a.#", "*.1"]).await;
    assert_eq!(values, ["one", "two"]);
    let plain = vec![about("c.2"), about("a.1"), about("a.2")];
    node.publish(EXCHANGE, plain).await;
    assert!(set(&node, "b.1", "three").await);

    let seen = take(&mut replies, 3).await;
    let facts = |it: &v1::WatchedMessage| (payload(&it.message), it.qos, it.retain, it.stored);
    let wanted = [("a.1", false), ("a.2", false), ("three", true)];
    let wanted = wanted.map(|(text, retain)| (text.to_owned(), 1, retain, false));
    assert_eq!(seen.iter().map(facts).collect::<Vec<_>>(), wanted);
    assert_eq!(metric(&node, "watchers", "").await, "1");
    assert_eq!(metric(&node, "last_values", "shard").await, "3");

    drop(replies);
    let is_gone = async || metric(&node, "watchers", "").await == "0";
    eventually("the watcher is gone", is_gone).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_is_told_of_a_stop_and_does_not_delay_it() {
    let mut node = node().await;
    let (mut replies, _) = watch(&node, &[]).await;
    within(node.stop()).await;
    assert!(matches!(
        next(&mut replies).await.reply,
        Some(Reply::Drain(_))
    ));
    assert_eq!(detail(&ending(&mut replies).await).reason, "DRAINING");
}

#[tokio::test(flavor = "multi_thread")]
async fn last_values_come_in_pages_by_count_and_size_until_they_are_deleted() {
    let node = node().await;
    for subject in ["d.4", "d.1", "e.1", "d.3", "d.2", "d.5"] {
        set(&node, subject, "on").await;
    }
    set(&node, "d.5", "").await;
    let by_two = v1::ListLastValuesRequest {
        page_size: 2,
        ..listing("d.*")
    };
    assert_eq!(pages(&node, by_two).await, [["d.1", "d.2"], ["d.3", "d.4"]]);

    for subject in ["large.1", "large.2"] {
        set(&node, subject, &"x".repeat(600_000)).await;
    }
    let large = pages(&node, listing("large.#")).await;
    assert_eq!(large, [["large.1"], ["large.2"]]);
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Status>, field: &str) {
    let error = assert_refused(result, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert_eq!(error.metadata["field"], field);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_is_refused_with_its_field() {
    let node = node().await;
    let mut live = LiveClient::new(node.clients().await);
    assert_invalid(live.watch(watching(&["a", "#.b"])).await, "patterns[1]");
    assert_invalid(live.watch(watching(&["a"; 101])).await, "patterns");
    let mut list = listing("");
    list.page_token = "guessed".to_owned();
    assert_invalid(live.list_last_values(list).await, "page_token");
    let mut publish = valued("", "a");
    assert_invalid(
        live.publish_last_value(publish.clone()).await,
        "message.subject",
    );
    publish.qos = Some(3);
    assert_invalid(live.publish_last_value(publish).await, "qos");

    for (address, reason) in [
        ("queue/test/orders", "WRONG_KIND"),
        ("topic/test/events", "WRONG_KIND"),
        ("topic/test/amq.direct", "WRONG_KIND"),
        ("topic/test/none", "NO_SUCH_TOPIC"),
    ] {
        let (mut watch, mut list, mut publish) = (watching(&[]), listing(""), valued("a", "a"));
        for exchange in [
            &mut watch.exchange,
            &mut list.exchange,
            &mut publish.exchange,
        ] {
            address.clone_into(exchange);
        }
        let refusals = [
            live.watch(watch).await.map(drop),
            live.list_last_values(list).await.map(drop),
            live.publish_last_value(publish).await.map(drop),
        ];
        let reasons = refusals.map(|it| it.err().map(|it| detail(&it).reason).unwrap_or_default());
        assert_eq!(reasons, [reason; 3], "{address}");
    }
}

fn described(client_id: &str) -> v1::DescribeClientSessionRequest {
    v1::DescribeClientSessionRequest {
        exchange: EXCHANGE.to_owned(),
        client_id: client_id.to_owned(),
    }
}

fn deleted(client_id: &str) -> v1::DeleteClientSessionRequest {
    v1::DeleteClientSessionRequest {
        exchange: EXCHANGE.to_owned(),
        client_id: client_id.to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_shows_its_full_inbox_until_it_is_deleted() {
    let node = node().await;
    let mut sessions = ClientSessionsClient::new(node.clients().await);
    let away = device(&node, "away").await;
    away.disconnect(Farewell::WithWill, None).await;
    let inbox = sessions.describe(described("away")).await.unwrap();
    let limit = inbox.into_inner().inbox.unwrap().messages_max;
    let commands = vec![about("devices.1.cmd"); usize::try_from(limit).unwrap() + 3];
    node.publish(EXCHANGE, commands).await;
    let _here = device(&node, "here").await;

    let mut list = v1::ListClientSessionsRequest::default();
    let totals = sessions.list(list.clone()).await.unwrap();
    let totals = totals.into_inner().totals.unwrap();
    assert_eq!((totals.sessions, totals.connected), (2, 1));
    list.with_dropped = true;
    let listed = sessions.list(list).await.unwrap().into_inner().sessions;
    let rows = listed.iter().map(|it| (&*it.client_id, it.dropped));
    assert_eq!(rows.collect::<Vec<_>>(), [("away", 3)]);
    let found = sessions.describe(described("away")).await;
    let found = found.unwrap().into_inner();
    assert_eq!(found.subscriptions[0].filter, "devices/+/cmd");
    assert!(found.will.unwrap().due_at.is_some());
    assert_eq!(metric(&node, "client_sessions", "absent").await, "1");
    assert_eq!(metric(&node, "inbox_messages", "").await, limit.to_string());
    let dropped = metric(&node, "inbox_dropped_messages_total", "full").await;
    assert_eq!(dropped, "3");

    let gone = sessions.delete(deleted("away")).await.unwrap().into_inner();
    assert_eq!((gone.was_connected, gone.inbox_messages), (false, limit));
    let again = sessions.delete(deleted("away")).await;
    assert_refused(again, Code::NotFound, "NO_SUCH_SESSION");
    assert_eq!(metric(&node, "inbox_messages", "").await, "0");
}

const RIGHTS: &str = "
users:
- {name: publish, token: publish}
- {name: consume, token: consume}
- {name: browse, token: browse}
- {name: manage, token: manage}
- {name: other, token: other}
rights:
- {users: [publish], verbs: [publish], topics: [test/amq.topic]}
- {users: [consume], verbs: [consume], topics: [test/amq.topic]}
- {users: [browse], verbs: [browse], topics: [test/amq.topic]}
- {users: [manage], verbs: [manage], topics: [test/amq.topic]}
- {users: [other], verbs: [publish, consume, browse, manage], topics: [other/*]}
";

#[tokio::test(flavor = "multi_thread")]
async fn each_call_needs_its_right_on_the_exchange() {
    let node = node().await;
    let _device = device(&node, "sensor").await;
    using(&node, RIGHTS);
    let mut live = LiveClient::new(node.clients().await);
    let mut sessions = ClientSessionsClient::new(node.clients().await);

    for (token, allowed) in [
        ("", &[][..]),
        ("other", &[]),
        ("publish", &["set"]),
        ("consume", &["watch", "values"]),
        ("browse", &["list", "describe"]),
        ("manage", &["delete"]),
    ] {
        let all = v1::ListClientSessionsRequest::default();
        let sees = sessions.list(by(token, all)).await.and_then(|it| {
            let hidden = || Status::not_found("the list is empty");
            let it = it.into_inner();
            assert_eq!(it.totals.unwrap().sessions, it.sessions.len() as u64);
            it.sessions.first().map(drop).ok_or_else(hidden)
        });
        let set = live.publish_last_value(by(token, valued("a", "a"))).await;
        let watch = live.watch(by(token, watching(&[]))).await;
        let values = live.list_last_values(by(token, listing(""))).await;
        let describe = sessions.describe(by(token, described("sensor"))).await;
        let delete = sessions.delete(by(token, deleted("sensor"))).await;
        for (call, result) in [
            ("list", sees),
            ("set", set.map(drop)),
            ("watch", watch.map(drop)),
            ("values", values.map(drop)),
            ("describe", describe.map(drop)),
            ("delete", delete.map(drop)),
        ] {
            let codes: &[Code] = match (allowed.contains(&call), token) {
                (true, _) => &[Code::Ok],
                (false, "") => &[Code::Unauthenticated],
                (false, _) => &[Code::PermissionDenied, Code::NotFound],
            };
            let code = result.as_ref().map_or_else(Status::code, |()| Code::Ok);
            assert!(codes.contains(&code), "{call} by {token:?}: {result:?}");
        }
    }
}
