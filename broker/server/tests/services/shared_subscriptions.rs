//! Tests of shared subscriptions and last values through the cluster's calls, with rights.

use millrace_cluster::{Caller, LiveOptions, SharedConsumer, SharedDelivery, SharedTarget};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Qos, Refusal, SubjectFilter};

use crate::access::using;
use crate::elsewhere::{declared, founders};
use crate::exchanges::{A, X, about, bound, exchange_with, node};
use crate::support::*;

const USUAL: &str = "topic/test/amq.topic";
const RIGHTS: &str = "
users:
- {name: d1, token: of-d1}
- {name: worker, token: of-worker}
- {name: boss, token: of-boss}
managers: [boss]
rights:
- {users: [d1], verbs: [consume], topics: ['test/x']}
- {users: [worker], verbs: [consume], queues: ['test/*']}
";

fn at(text: &str) -> Address {
    text.parse().unwrap()
}

fn user(name: &str) -> Caller {
    Caller::anyone().showing(format!("Bearer of-{name}").into())
}

/// A client at one node and exchange.
struct Client<'a>(&'a Node, Caller, &'a str);

impl Client<'_> {
    async fn join(&self, text: &str, window: u16) -> Result<SharedConsumer, Refusal> {
        let (cluster, target) = (self.0.running().cluster(), SharedTarget::parse(text));
        within(cluster.join_shared(&self.1, &at(self.2), target.unwrap()?, window)).await
    }

    /// Publishes retained messages whose payloads are their subjects.
    async fn publish(&self, subjects: &[&str]) {
        let cluster = self.0.running().cluster();
        let mut publisher = cluster.live_publisher(&self.1, &at(self.2)).await;
        for subject in subjects {
            let options = LiveOptions {
                qos: Qos::AtLeastOnce,
                retain: true,
                sender: None,
            };
            let confirm = publisher.send(about(subject), options).await;
            within(confirm).await.unwrap();
        }
    }

    async fn values(&self, pattern: &str) -> Result<millrace_cluster::LastValues, Refusal> {
        let filter = SubjectFilter::parse_pattern(pattern).unwrap();
        let cluster = self.0.running().cluster();
        cluster.last_values(&self.1, &at(self.2), filter).await
    }

    async fn has(&self, queue: &Address) -> bool {
        let cluster = self.0.running().cluster();
        cluster.queue_counts(&self.1, queue).await.is_ok()
    }
}

async fn take(member: &mut SharedConsumer) -> SharedDelivery {
    within(member.next()).await.unwrap()
}

/// Accepts the next messages, and returns their subjects.
async fn accept(member: &mut SharedConsumer, count: usize) -> Vec<String> {
    let mut subjects = Vec::new();
    for _ in 0..count {
        let delivery = take(member).await;
        member.accept(delivery.tag);
        subjects.push(delivery.message.subject);
    }
    subjects
}

fn guarded(pattern: &str) -> v1::TopologyObject {
    let rule = v1::SubjectRule {
        users: vec!["d1".to_owned()],
        subscribe: vec![pattern.to_owned()],
        ..v1::SubjectRule::default()
    };
    exchange_with("x", |it| it.subjects = vec![rule])
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_goes_to_one_member_and_those_of_a_lost_member_to_the_others() {
    let mut nodes = declared(founders(|_| {}).await).await;
    for node in &nodes {
        node.has_every_feature().await;
    }
    let clients = Vec::from_iter(nodes.iter().map(|it| Client(it, Caller::anyone(), USUAL)));
    let mut lost = clients[0].join("$share/g/jobs/+", 1).await.unwrap();
    let mut other = clients[1].join("$share/g/jobs/+", 1).await.unwrap();
    let mut audit = clients[2].join("$share/audit/jobs/+", 2).await.unwrap();
    let queue = other.queue().clone();
    assert_eq!(queue, at("queue/test/share:g:jobs.*"));
    let jobs = ["jobs.1", "jobs.2", "jobs.3", "jobs.4"];
    clients[2].publish(&jobs).await;
    assert_eq!(accept(&mut audit, 4).await, jobs);

    let held = take(&mut lost).await.message.subject;
    assert!(!accept(&mut other, 3).await.contains(&held));
    drop(lost);
    let again = take(&mut other).await;
    assert_eq!((again.message.subject, again.is_repeat), (held, true));
    assert!(clients[0].has(&queue).await);

    within(other.leave()).await;
    assert!(!clients[0].has(&queue).await);
    let mut later = clients[0].join("$share/g/jobs/+", 9).await.unwrap();
    clients[1].publish(&["jobs.5"]).await;
    assert_eq!(accept(&mut later, 1).await, ["jobs.5"]);
    drop((clients, later, audit));
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_member_gives_back_what_it_has_not_read_and_keeps_the_rest() {
    let node = node(vec![exchange_with("x", |_| {})]).await;
    let client = Client(&node, Caller::anyone(), X);
    let mut first = client.join("$share/g/+", 9).await.unwrap();
    client.publish(&["read", "one", "two"]).await;
    let read = take(&mut first).await;

    within(first.cancel()).await;

    // The group lasts while a message is held, also without a member.
    within(client.join("$share/g/+", 9).await.unwrap().leave()).await;
    let mut other = client.join("$share/g/+", 9).await.unwrap();
    assert_eq!(accept(&mut other, 2).await, ["one", "two"]);
    first.accept(read.tag);
    within(first.leave()).await;
    client.publish(&["three"]).await;
    assert_eq!(accept(&mut other, 1).await, ["three"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_goes_on_when_other_nodes_stop() {
    let mut nodes = declared(founders(|_| {}).await).await;
    let own = nodes.remove(0);
    own.has_every_feature().await;
    let client = Client(&own, Caller::anyone(), USUAL);
    let mut members = Vec::new();
    // The queues spread over the shards, so that other nodes lead some of them.
    for group in 0..4 {
        members.push(client.join(&format!("$share/{group}/#"), 5).await.unwrap());
    }
    for (node, subject) in nodes.iter_mut().zip(["first", "second"]) {
        node.stop().await;
        client.publish(&[subject]).await;
        for member in &mut members {
            assert_eq!(accept(member, 1).await, [subject]);
        }
        node.start_again().await;
        node.has_every_feature().await;
    }
    drop(members);
    nodes.push(own);
    futures::future::join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_gets_what_its_filter_matches_by_the_rules_of_mqtt() {
    let node = node(vec![exchange_with("x", |_| {})]).await;
    let client = Client(&node, Caller::anyone(), X);
    let cases: [(&str, &[&str]); 5] = [
        ("+/x", &["a.x", ".x", "*.x"]),
        ("$own/#", &["$own.x", "$own"]),
        ("*/x", &["*.x"]),
        ("/+", &[".x", "."]),
        ("a//", &["a.."]),
    ];
    let mut members = Vec::new();
    for (filter, _) in cases {
        members.push(client.join(&format!("$share/g/{filter}"), 1).await.unwrap());
    }
    let subjects = ["$own.x", "a.x", ".x", "a.", "*.x", "a..", ".", "$own"];
    client.publish(&subjects).await;
    for (member, (filter, wanted)) in members.iter_mut().zip(cases) {
        assert_eq!(accept(member, wanted.len()).await, wanted, "{filter}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_needs_the_right_to_its_filter_and_no_other() {
    let node = node(vec![guarded("d.{user}.#"), bound("a", "#")]).await;
    using(&node, RIGHTS);
    let [device, worker, boss] = ["d1", "worker", "boss"].map(|it| Client(&node, user(it), X));
    let mut member = device.join("$share/g/d/d1/+", 1).await.unwrap();
    let group = format!("$queue/{}", member.queue().name());
    for (client, text, code) in [
        (&device, "$share/g/d/+/cmd", ErrorCode::Forbidden),
        (&device, "$queue/a", ErrorCode::NoSuchQueue),
        (&worker, "$share/g/d/d1/+", ErrorCode::Forbidden),
        (&worker, &group, ErrorCode::Forbidden),
        (&worker, "$queue/missing", ErrorCode::NoSuchQueue),
    ] {
        assert_eq!(client.join(text, 1).await.unwrap_err().code, code, "{text}");
    }
    boss.publish(&["d.d2.cmd", "d.d1.cmd"]).await;
    assert_eq!(accept(&mut member, 1).await, ["d.d1.cmd"]);

    let mut changed = guarded("d.{user}.config");
    changed.generation += 1;
    node.declare(vec![changed]).await;
    boss.publish(&["d.d1.secret"]).await;

    let ended = within(member.next()).await.unwrap_err();
    assert_eq!(ended.code, ErrorCode::Forbidden);
    assert_eq!(member.try_next().unwrap_err(), ended);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_declared_queue_keeps_what_a_member_leaves_and_buries_what_it_rejects() {
    let node = node(vec![exchange_with("x", |_| {}), bound("a", "#")]).await;
    let client = Client(&node, Caller::anyone(), X);
    client.publish(&["done", "bad", "left"]).await;
    let mut member = client.join("$queue/a", 3).await.unwrap();
    assert_eq!(accept(&mut member, 1).await, ["done"]);
    let bad = take(&mut member).await;
    member.reject(bad.tag);

    within(member.leave()).await;

    assert_eq!(payloads(&node.receive(A, 9).await), ["left"]);
    let dead = node.receive("queue/test/a/dead", 9).await;
    assert_eq!(payloads(&dead), ["bad"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_member_does_not_fail_all_that_it_held_of_a_declared_queue() {
    let strict = queue_with("a", |spec| {
        spec.delivery.as_mut().unwrap().max_deliveries = 1
    });
    let node = node(vec![exchange_with("x", |_| {}), strict]).await;
    let client = Client(&node, Caller::anyone(), X);
    node.publish(A, ["1", "2", "3"].map(message).into()).await;
    let mut lost = client.join("$queue/a", 3).await.unwrap();
    for _ in 0..3 {
        take(&mut lost).await;
    }

    drop(lost);

    let mut next = client.join("$queue/a", 3).await.unwrap();
    for payload in ["1", "2", "3"] {
        let again = take(&mut next).await;
        assert_eq!(again.message.payload, payload);
        assert!(again.is_repeat);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_values_are_read_within_the_rules_as_they_are_at_each_page() {
    let node = node(vec![guarded("d.{user}.#")]).await;
    using(&node, RIGHTS);
    let [device, boss] = ["d1", "boss"].map(|it| Client(&node, user(it), X));
    boss.publish(&["d.d1.config", "d.d1.secret", "d.d2.config"])
        .await;
    let refusal = device.values("d.*.config").await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Forbidden);
    let mut values = device.values("d.d1.*").await.unwrap();

    let mut changed = guarded("d.{user}.config");
    changed.generation += 1;
    node.declare(vec![changed]).await;

    let page = values.next_page().await.unwrap().unwrap();
    assert!(page.iter().map(|it| &it.subject).eq(["d.d1.config"]));
    assert_eq!(values.next_page().await, Ok(None));
}
