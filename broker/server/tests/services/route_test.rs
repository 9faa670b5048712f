//! Tests the route test: its targets are those of a real publish, and it explains each binding.

use millrace_cluster::Caller;
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::header::Value;

use crate::access::using;
use crate::exchanges::{
    A, B, X, about, bind, binding, bound, exchange, exchange_with, header, node,
};
use crate::support::*;

const EVENTS: &str = "topic/test/events";

async fn tested(node: &Node, address: &str, message: v1::Message) -> v1::RouteResponse {
    let request = v1::RouteRequest {
        address: address.to_owned(),
        message: Some(message),
        explain: true,
    };
    let tested = node.admin().await.route(by("of-ann", request)).await;
    tested.unwrap().into_inner()
}

/// Each binding as the name of its destination, `+` if it fits or else `-`, and the reason.
fn lines(tested: &v1::RouteResponse) -> Vec<String> {
    let line = |it: &v1::TestedBinding| {
        let name = it
            .binding
            .as_ref()
            .unwrap()
            .queue
            .rsplit('/')
            .next()
            .unwrap();
        format!("{name} {} {}", if it.fits { '+' } else { '-' }, it.why)
    };
    tested.bindings.iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_followed_through_exchanges_and_alternates() {
    let inner = "topic/test/inner";
    let objects = vec![
        exchange_with("x", |it| {
            it.set_type(Type::Topic);
            it.alternate = EVENTS.into();
        }),
        exchange("inner", Type::Direct),
        topic("events", 1),
        bound("a", "order.*"),
        queue_with("b", |it| it.bindings.push(binding(inner, "order.new"))),
    ];
    let node = node(objects).await;
    let (cluster, anyone) = (node.running().cluster(), &Caller::anyone());
    let passed_on = bind(X, "#.new", inner);
    cluster.bind_exchange(anyone, passed_on).await.unwrap();

    let new = tested(&node, X, about("user.new")).await;
    assert!(new.targets.is_empty());
    let expected = [
        "inner + the subject fits the pattern",
        r#"a - word 1 of the subject is "user", not "order""#,
        "events - alternate: a binding of the exchange fits",
        "b - the subject differs from the key",
    ];
    assert_eq!(lines(&new), expected);
    let other = tested(&node, X, about("other")).await;
    assert_eq!(other.targets, [EVENTS]);
    let alternate = "events + alternate: no binding of the exchange fits";
    assert_eq!((&*lines(&other)[0], other.bindings.len()), (alternate, 3));
    assert_eq!(tested(&node, X, about("order.new")).await.targets, [A, B]);

    let file = "users: [{name: ann, token: of-ann}]\n\
                rights: [{users: [ann], verbs: [browse], topics: [test/x], queues: [test/b]}]\n";
    using(&node, file);
    let seen = tested(&node, X, about("order.new")).await;
    assert_eq!(seen.targets, [B]);
    assert_eq!((seen.bindings.len(), seen.more_bindings), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consistent_hash_exchange_names_the_queue_that_a_publish_reaches() {
    let hashing = exchange("x", Type::ConsistentHash);
    let node = node(vec![hashing, bound("a", "1"), bound("b", "1")]).await;
    for subject in ["1", "2", "3", "4"] {
        let tested = tested(&node, X, about(subject)).await;
        let fits = Vec::from_iter(tested.bindings.iter().map(|it| it.fits));
        assert_eq!(fits, [true, false]);
        let chosen = &tested.bindings[0].binding.as_ref().unwrap().queue;
        node.publish(X, vec![about(subject)]).await;
        assert_eq!(payloads(&node.receive(chosen, 9).await), [subject]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bindings_of_a_stored_topic_are_explained_and_their_number_is_bounded() {
    let mut european = binding(EVENTS, "#");
    european.set_match(v1::binding::Match::All);
    european.headers.push(v1::HeaderMatch {
        name: "region".into(),
        value: Some("eu".into()),
        typed: None,
    });
    let mut foreign = queue_with("foreign", |it| it.bindings.push(binding(EVENTS, "#")));
    foreign.address = "queue/other/foreign".into();
    let objects = vec![
        topic("events", 1),
        queue_with("a", |it| it.bindings.push(european)),
        queue_with("b", |it| it.bindings.push(binding(EVENTS, "x.#"))),
        foreign,
    ];
    let node = node(objects).await;
    let from = |region: &str| v1::Message {
        headers: vec![header("region", Value::Text(region.into()))],
        ..about("x")
    };
    let both = tested(&node, EVENTS, from("eu")).await;
    assert_eq!(both.targets, [A, B, EVENTS]);
    let expected = [
        "b + the subject fits the pattern",
        "foreign - the topic's subscriberNamespaces lacks the queue's namespace",
        r#"a - the header "region" has another value or type"#,
    ];
    assert_eq!(lines(&tested(&node, EVENTS, from("us")).await), expected);
    let bare = tested(&node, EVENTS, about("x")).await;
    assert_eq!(lines(&bare)[2], r#"a - the header "region" is missing"#);

    let many = (0..7).map(|n| {
        let bindings = (0..30).map(|word| binding(EVENTS, &format!("w{word}")));
        queue_with(&format!("many{n}"), |it| it.bindings.extend(bindings))
    });
    node.declare(many.collect()).await;
    let last = tested(&node, EVENTS, about("w29")).await;
    assert_eq!((last.bindings.len(), last.more_bindings), (200, 13));
    assert!(last.bindings[6].fits && !last.bindings[7].fits);
}
