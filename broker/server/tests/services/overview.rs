//! Tests the overview, the brokers, and the activity in lists and descriptions: on one node, below
//! feature level 4, and on three nodes with and without a majority.

use std::time::Duration;

use millrace_cluster::Caller;
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::groups_client::GroupsClient;
use millrace_proto::v1::monitor_client::MonitorClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::verdict::Kind;
use millrace_server::Config;
use tokio::time::interval;
use tonic::{Code, Status};

use crate::elsewhere::{QUEUE, TOPIC, declared, founders};
use crate::exchanges::{X, about, bound, exchange};
use crate::support::*;

pub(crate) fn quick_verdicts(config: &mut Config) {
    config.verdict_hold = Some(Duration::from_millis(300));
}

pub(crate) async fn overview(
    node: &Node,
    token: &str,
    namespace: &str,
) -> Result<v1::OverviewResponse, Status> {
    let request = v1::OverviewRequest {
        namespace: namespace.to_owned(),
        objects_max: 0,
    };
    let mut monitor = MonitorClient::new(node.clients().await);
    Ok(monitor.overview(by(token, request)).await?.into_inner())
}

pub(crate) async fn brokers(node: &Node, token: &str) -> Result<v1::BrokersResponse, Status> {
    let mut monitor = MonitorClient::new(node.clients().await);
    let brokers = monitor.brokers(by(token, v1::BrokersRequest {})).await;
    Ok(brokers?.into_inner())
}

/// The rows of a list, from pages of one.
pub(crate) async fn listed(node: &Node, token: &str, list: v1::ListRequest) -> Vec<v1::Summary> {
    let (mut admin, mut list, mut rows) = (node.admin().await, list, Vec::new());
    list.page_size = 1;
    loop {
        let page = admin.list(by(token, list.clone())).await.unwrap();
        let page = page.into_inner();
        assert!(page.items.len() <= 1);
        rows.extend(page.items);
        list.page_token = page.next_page_token;
        if list.page_token.is_empty() {
            return rows;
        }
    }
}

pub(crate) async fn activity(node: &Node, token: &str, address: &str) -> v1::Activity {
    let address = address.to_owned();
    let request = by(token, v1::DescribeRequest { address });
    let described = node.admin().await.describe(request).await.unwrap();
    let summary = described.into_inner().summary.unwrap();
    summary.activity.unwrap()
}

/// Asks until the answer is the wanted one, and returns it.
pub(crate) async fn first<T: std::fmt::Debug>(
    ask: impl AsyncFn() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    let (mut look, start) = (
        interval(Duration::from_millis(20)),
        std::time::Instant::now(),
    );
    loop {
        let answer = ask().await;
        if is_wanted(&answer) {
            return answer;
        }
        assert!(start.elapsed() < LIMIT, "the last answer: {answer:#?}");
        look.tick().await;
    }
}

/// Creates a group with cursors at the beginning of a topic.
pub(crate) async fn create_group(node: &Node, (namespace, name): (&str, &str), topic: &str) {
    let request = v1::ResetGroupRequest {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        topic: topic.to_owned(),
        to: Some(v1::Position {
            at: Some(v1::position::At::Earliest(v1::position::Earliest {})),
        }),
        ..Default::default()
    };
    let mut groups = GroupsClient::new(node.clients().await);
    groups.reset(request).await.unwrap();
}

pub(crate) fn addresses(rows: &[v1::Summary]) -> Vec<&str> {
    rows.iter().map(|row| row.address.as_str()).collect()
}

pub(crate) fn with_verdicts(verdicts: &[Kind]) -> v1::ListRequest {
    v1::ListRequest {
        verdicts: verdicts.iter().map(|it| i32::from(*it)).collect(),
        ..Default::default()
    }
}

/// Number of the queues with a verdict.
pub(crate) fn counted(overview: &v1::OverviewResponse, kind: Kind) -> u64 {
    let counts = overview.verdicts.iter().filter(|it| it.kind() == kind);
    counts.map(|it| it.queues).sum()
}

fn verdict(row: &v1::Summary) -> Kind {
    let activity = row.activity.as_ref().unwrap();
    activity.verdict.as_ref().unwrap().kind()
}

/// Has the queues `idle`, `rejected` with a dead letter and `waiting` with three messages, and a
/// group that is behind by the twenty messages of its topic.
async fn busy_node() -> Node {
    let node = Node::with(quick_verdicts).await;
    node.has_every_feature().await;
    let queues = ["idle", "rejected", "waiting"].map(queue);
    node.declare([&queues[..], &[topic("events", 2)]].concat())
        .await;
    node.publish("queue/test/waiting", vec![message("a"); 3])
        .await;
    node.publish("queue/test/rejected", vec![message("a")])
        .await;
    let taken = node.receive("queue/test/rejected", 1).await;
    let request = v1::SettleRequest {
        settlements: vec![settlement(Outcome::Reject, &taken)],
        ..Default::default()
    };
    node.consumer().await.settle(request).await.unwrap();
    let keys = (0..20).map(|key| keyed(&key.to_string(), "a"));
    node.publish(TOPIC, keys.collect()).await;
    create_group(&node, ("test", "readers"), TOPIC).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_has_the_worst_first_with_sums_of_everything() {
    let node = busy_node().await;
    let is_complete = |it: &v1::OverviewResponse| {
        let sums = it
            .totals
            .as_ref()
            .map(|it| (it.ready, it.dead_letters, it.lag));
        counted(it, Kind::NobodyConsumes) == 1 && sums == Some((3, 1, 20)) && it.groups.len() == 1
    };
    let all = first(async || overview(&node, "", "").await.unwrap(), is_complete).await;

    let order = ["waiting", "rejected", "idle"].map(|name| format!("queue/test/{name}"));
    assert_eq!(addresses(&all.queues), order);
    assert_eq!(addresses(&all.dead_letters), ["queue/test/rejected"]);
    assert_eq!(addresses(&all.topics), [TOPIC]);
    assert_eq!(all.groups[0].topics[0].lag, Some(20));
    assert_eq!(
        (all.queue_count, all.topic_count, all.group_count),
        (3, 1, Some(1))
    );
    assert_eq!(all.verdicts.iter().map(|it| it.queues).sum::<u64>(), 3);
    assert!(all.queues[0].activity.as_ref().unwrap().history.is_some());
    assert!(all.silent_shards.is_empty() && !all.filtered);
    assert_eq!((all.brokers, all.brokers_serving), (1, 1));
    assert_eq!(all.connections[0].protocol, "grpc");
    let other = overview(&node, "", "other").await.unwrap();
    assert!(other.queues.is_empty() && other.groups.is_empty() && other.verdicts.is_empty());
    assert_eq!(other.namespaces, ["test"]);

    let of_both_shards = |it: &v1::Activity| it.counters.is_some_and(|it| it.received == 20);
    first(async || activity(&node, "", TOPIC).await, of_both_shards).await;
    let state = brokers(&node, "").await.unwrap();
    assert_eq!(state.brokers[0].leads, [0, 1, 2]);
    let figures = state.brokers[0].figures.unwrap();
    assert!(figures.disk_size_bytes >= figures.disk_free_bytes && figures.sync_p99.is_some());
    assert!(
        state
            .shards
            .iter()
            .all(|it| it.leader == state.brokers[0].id)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_is_filtered_by_name_verdict_and_dead_letters() {
    let node = busy_node().await;
    let queues = |list| v1::ListRequest {
        kind: v1::list_request::Kind::Queue.into(),
        ..list
    };
    let named = |name: &str, list| v1::ListRequest {
        name: name.to_owned(),
        ..list
    };
    let dead = v1::ListRequest {
        with_dead_letters: true,
        ..Default::default()
    };
    let well = with_verdicts(&[Kind::Idle, Kind::KeepsUp]);
    for (list, wanted) in [
        (with_verdicts(&[Kind::NobodyConsumes]), "queue/test/waiting"),
        (queues(well.clone()), "queue/test/idle queue/test/rejected"),
        (named("ev", well), TOPIC),
        (
            named("t", Default::default()),
            "queue/test/rejected queue/test/waiting topic/test/events",
        ),
        (dead, "queue/test/rejected"),
        (with_verdicts(&[Kind::NoLeader, Kind::Full]), ""),
    ] {
        let ask = async || addresses(&listed(&node, "", list.clone()).await).join(" ");
        first(ask, |found| found == wanted).await;
    }

    let unknown = v1::ListRequest {
        verdicts: vec![99],
        ..Default::default()
    };
    let long = named(&"a".repeat(256), Default::default());
    for (field, list) in [("verdicts", unknown), ("name", long)] {
        let refused = node.admin().await.list(list).await;
        let error = assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
        assert_eq!(error.metadata["field"], field);
    }
    let refused = overview(&node, "", "No/name").await;
    let error = assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert_eq!(error.metadata["field"], "namespace");
}

#[tokio::test(flavor = "multi_thread")]
async fn below_feature_level_4_lists_have_no_activity_and_the_overview_is_refused() {
    let node = Node::with(|config| config.feature_level_max = 3).await;
    node.declare(vec![queue("orders")]).await;
    assert!(node.running().cluster().has_level(3).await);
    let rows = listed(&node, "", Default::default()).await;
    assert!(rows[0].stats.is_some() && rows[0].activity.is_none());

    let by_verdict = node.admin().await.list(with_verdicts(&[Kind::Idle])).await;
    let (overview, brokers) = (overview(&node, "", "").await, brokers(&node, "").await);
    for refused in [by_verdict.map(drop), overview.map(drop), brokers.map(drop)] {
        let error = assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
        assert_eq!(error.metadata["feature_level"], "4");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_answers_for_all_and_the_last_one_with_what_it_knows() {
    let mut nodes = declared(founders(quick_verdicts).await).await;
    let more = vec![exchange("x", Type::Topic), bound("routed", "#")];
    nodes[0].declare(more).await;
    for node in &nodes {
        node.publish(X, vec![about("a")]).await;
    }
    let is_complete = |it: &v1::OverviewResponse| {
        let ready = it.totals.as_ref().map(|it| it.ready);
        ready == Some(3) && counted(it, Kind::NobodyConsumes) == 1 && it.brokers_serving == 3
    };
    for node in &nodes {
        let all = first(async || overview(node, "", "").await.unwrap(), is_complete).await;
        assert_eq!((all.queue_count, all.topic_count), (2, 2));
        let (cluster, anyone, x) = (
            node.running().cluster(),
            Caller::anyone(),
            X.parse().unwrap(),
        );
        let routed = async || {
            let described = cluster.describe_object(&anyone, &x).await.ok()?;
            Some(described.summary?.activity?.counters?.received)
        };
        first(routed, |it| *it == Some(3)).await;
    }

    for node in &mut nodes[1..] {
        node.stop().await;
    }
    let last = &nodes[0];
    let is_alone = |it: &v1::OverviewResponse| it.silent_shards == [0, 1, 2];
    let alone = first(async || overview(last, "", "").await.unwrap(), is_alone).await;
    assert_eq!((alone.totals.as_ref(), alone.group_count), (None, None));
    assert_eq!((alone.queue_count, counted(&alone, Kind::NoLeader)), (2, 2));
    assert_eq!(addresses(&alone.queues), [QUEUE, "queue/test/routed"]);
    let list = with_verdicts(&[Kind::NoLeader]);
    let silent = last.admin().await.list(list).await.unwrap().into_inner();
    assert_eq!(
        addresses(&silent.items),
        [QUEUE, "queue/test/routed", TOPIC]
    );
    for row in alone.queues.iter().chain(&silent.items) {
        assert_eq!((verdict(row), row.stats.is_none()), (Kind::NoLeader, true));
        assert_eq!(row.activity.as_ref().unwrap().rates, None);
    }
    let answering = |it: &v1::BrokersResponse| it.brokers.iter().flat_map(|it| it.figures).count();
    let state = first(
        async || brokers(last, "").await.unwrap(),
        |it| answering(it) == 1,
    )
    .await;
    assert_eq!(state.brokers.len(), 3);
}
