//! Tests that overviews, lists and descriptions tell a caller nothing of what it may not browse.

use millrace_access::Moment;
use millrace_access::issuer::TestKey;
use millrace_proto::v1;
use millrace_proto::v1::groups_client::GroupsClient;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::verdict::Kind;
use tonic::Code;

use crate::access::{accepting, operator, using};
use crate::elsewhere::QUEUE;
use crate::exchanges::binding;
use crate::overview::{
    activity, addresses, brokers, counted, create_group, first, listed, overview, quick_verdicts,
    with_verdicts,
};
use crate::support::*;

const FOREIGN: &str = "topic/secret/plans";
const RIGHTS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}, {name: cyd, token: of-cyd}]
managers: [ann]
rights:
- {users: [bob], verbs: [browse], queues: ['test/*'], topics: ['test/*']}
- {users: [bob], verbs: [browse], consumerGroups: ['test/*']}
- {users: [cyd], verbs: [browse], queues: ['test/ord*']}
";

/// Namespace `test` has a queue with 1 message, and a queue and a group that get the 5 messages of
/// a topic in namespace `secret`. That also has a queue with 70 messages, and a group.
async fn two_namespaces() -> Node {
    let node = Node::with(quick_verdicts).await;
    node.has_every_feature().await;
    let moved = |object: v1::TopologyObject| v1::TopologyObject {
        address: object.address.replace("/test/", "/secret/"),
        ..object
    };
    let mut plans = moved(topic("plans", 1));
    if let Some(Spec::Topic(spec)) = &mut plans.spec {
        spec.subscriber_namespaces = vec!["test".to_owned()];
    }
    let copies = queue_with("copies", |spec| spec.bindings.push(binding(FOREIGN, "#")));
    node.declare(vec![queue("orders"), copies, plans, moved(queue("jobs"))])
        .await;
    for (address, count) in [(QUEUE, 1), (FOREIGN, 5), ("queue/secret/jobs", 70)] {
        node.publish(address, vec![message("a"); count]).await;
    }
    create_group(&node, ("test", "readers"), FOREIGN).await;
    create_group(&node, ("secret", "planners"), FOREIGN).await;
    let is_complete = |it: &v1::OverviewResponse| {
        let sums = it.totals.as_ref().map(|it| (it.ready, it.lag));
        sums == Some((76, 10)) && counted(it, Kind::NobodyConsumes) == 3
    };
    first(async || overview(&node, "", "").await.unwrap(), is_complete).await;
    node
}

async fn with_sums(node: &Node, token: &str, namespace: &str) -> v1::OverviewResponse {
    let ask = async || overview(node, token, namespace).await.ok();
    let has_sums = |it: &v1::OverviewResponse| it.totals.is_some();
    let found = first(ask, |it| it.as_ref().is_some_and(has_sums)).await;
    found.unwrap()
}

fn sums(overview: &v1::OverviewResponse) -> (u64, u64, u64, u64) {
    let totals = overview.totals.as_ref().unwrap();
    let groups = overview.group_count.unwrap();
    (overview.queue_count, totals.ready, groups, totals.lag)
}

fn assert_nothing_foreign(answer: &impl std::fmt::Debug) {
    let text = format!("{answer:?}");
    assert!(!text.contains("secret") && !text.contains("plan"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_learns_no_name_or_figure_of_what_it_may_not_browse() {
    let node = two_namespaces().await;
    using(&node, RIGHTS);

    let of_ann = with_sums(&node, "of-ann", "").await;
    assert_eq!((sums(&of_ann), of_ann.filtered), ((3, 76, 2, 10), false));
    assert_eq!(of_ann.namespaces, ["secret", "test"]);
    let in_test = with_sums(&node, "of-ann", "test").await;
    assert_eq!(addresses(&in_test.topics), [FOREIGN]);
    let copies = activity(&node, "of-ann", "queue/test/copies").await;
    assert_eq!(copies.inflows[0].topic, FOREIGN);
    brokers(&node, "of-ann").await.unwrap();

    let of_bob = with_sums(&node, "of-bob", "").await;
    assert_eq!((sums(&of_bob), of_bob.filtered), ((2, 6, 1, 0), true));
    assert_eq!(counted(&of_bob, Kind::NobodyConsumes), 2);
    assert_nothing_foreign(&of_bob);
    let hidden = with_sums(&node, "of-bob", "secret").await;
    let absent = with_sums(&node, "of-bob", "absent").await;
    let connections = absent.connections.clone();
    assert_eq!(
        v1::OverviewResponse {
            connections,
            ..hidden
        },
        absent
    );
    let waiting = listed(&node, "of-bob", with_verdicts(&[Kind::NobodyConsumes])).await;
    assert_eq!(addresses(&waiting), ["queue/test/copies", QUEUE]);
    assert_nothing_foreign(&waiting);
    assert_nothing_foreign(&activity(&node, "of-bob", "queue/test/copies").await);
    let mut groups = GroupsClient::new(node.clients().await);
    let list = by("of-bob", v1::ListGroupsRequest::default());
    let groups = groups.list(list).await.unwrap().into_inner().groups;
    assert_nothing_foreign(&groups);
    for group in [&groups[0], &of_bob.groups[0]] {
        let activity = group.activity.as_ref().unwrap();
        assert!(activity.rates.is_none() && activity.history.is_none());
        assert!(!activity.verdict.as_ref().unwrap().evidence.contains('5'));
    }
    let refused = brokers(&node, "of-bob").await;
    assert_nothing_foreign(&assert_refused(
        refused,
        Code::PermissionDenied,
        "FORBIDDEN",
    ));

    let of_cyd = with_sums(&node, "of-cyd", "").await;
    assert_eq!(
        (sums(&of_cyd), addresses(&of_cyd.queues)),
        ((1, 1, 0, 0), vec![QUEUE])
    );
    let stranger = overview(&node, "of-nobody", "").await;
    assert_refused(stranger, Code::Unauthenticated, "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn sorted_lists_span_all_that_a_caller_may_browse_and_no_more() {
    let node = two_namespaces().await;
    using(&node, RIGHTS);
    let (copies, jobs) = ("queue/test/copies", "queue/secret/jobs");
    for (token, order, expected) in [
        ("of-ann", v1::ListOrder::Backlog, vec![jobs, copies, QUEUE]),
        ("of-bob", v1::ListOrder::Backlog, vec![copies, QUEUE]),
        ("of-cyd", v1::ListOrder::Age, vec![QUEUE]),
    ] {
        let list = v1::ListRequest {
            order: order.into(),
            ..Default::default()
        };
        assert_eq!(addresses(&listed(&node, token, list).await), expected);
    }
    let mut groups = GroupsClient::new(node.clients().await);
    let mut list = v1::ListGroupsRequest {
        order: v1::ListOrder::Backlog.into(),
        page_size: 1,
        ..Default::default()
    };
    let of_bob = groups.list(by("of-bob", list.clone())).await.unwrap();
    assert_eq!(of_bob.into_inner().groups, []);
    for name in ["planners", "readers"] {
        let page = groups
            .list(by("of-ann", list.clone()))
            .await
            .unwrap()
            .into_inner();
        assert_eq!(page.groups[0].name, name);
        list.page_token = page.next_page_token;
    }
    assert_eq!(list.page_token, "");
    list.page_token = "7/nothing".to_owned();
    let refused = groups.list(by("of-ann", list)).await;
    assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operator_decides_by_namespace_and_a_missing_decision_is_no_empty_overview() {
    let (node, key) = (two_namespaces().await, TestKey::elliptic("a"));
    using(&node, &accepting(&key, "decisions: Operator\n"));
    let token = key.token("shop", "billing", Moment::now().wall);
    let undecided = overview(&node, &token, "").await;
    let error = assert_refused(undecided, Code::Unavailable, "AUTHORIZATION_UNAVAILABLE");
    assert_nothing_foreign(&error);

    operator(&node, |question| {
        (&*question.verb, &*question.namespace, &*question.name) == ("browse", "test", "orders")
    })
    .await;
    activity(&node, &token, QUEUE).await;
    let seen = with_sums(&node, &token, "").await;
    assert_eq!(
        (sums(&seen), addresses(&seen.queues)),
        ((1, 1, 0, 0), vec![QUEUE])
    );
    let all = listed(&node, &token, Default::default()).await;
    assert_eq!(addresses(&all), [QUEUE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_topic_stays_hidden_among_more_than_an_activity_lists() {
    let node = Node::with(quick_verdicts).await;
    node.has_every_feature().await;
    let mut topics: Vec<_> = (0..17).map(|n| topic(&format!("t{n}"), 1)).collect();
    let hidden = "topic/zone/last";
    hidden.clone_into(&mut topics[16].address);
    node.declare(topics.clone()).await;
    node.publish(hidden, vec![message("a"); 5]).await;
    for topic in &topics {
        create_group(&node, ("test", "readers"), &topic.address).await;
    }
    let has_lag = |it: &v1::OverviewResponse| it.totals.as_ref().is_some_and(|it| it.lag == 5);
    first(async || overview(&node, "", "").await.unwrap(), has_lag).await;
    using(&node, RIGHTS);

    assert_eq!(sums(&with_sums(&node, "of-ann", "").await), (0, 0, 1, 5));
    assert_eq!(sums(&with_sums(&node, "of-bob", "").await), (0, 0, 1, 0));
    let mut groups = GroupsClient::new(node.clients().await);
    let list = by("of-bob", v1::ListGroupsRequest::default());
    let groups = groups.list(list).await.unwrap().into_inner().groups;
    assert_eq!(groups[0].activity.as_ref().unwrap().rates, None);
}
