//! Tests what the verb `declare` allows and what it does not, what needs no such right, and the
//! rights to consumer groups.

use std::fmt::Debug;

use millrace_access::issuer::TestKey;
use millrace_access::{ConsumerGroup, Moment, Verb};
use millrace_cluster::{Caller, Deletion, PurgeOptions};
use millrace_proto::v1;
use millrace_proto::v1::access_client::AccessClient;
use millrace_server::config::ClientQuotas;
use millrace_types::{Address, ErrorCode, Refusal};
use tonic::Code;

use crate::access::{accepting, bind, declare, using};
use crate::support::*;

const RIGHTS: &str = "
users:
- {name: maker, token: of-maker}
- {name: taker, token: of-taker}
- {name: sender, token: of-sender}
- {name: eve, token: of-eve}
rights:
- {users: [maker], verbs: [declare], queues: ['test/*'], topics: ['test/*']}
- {users: [maker], verbs: [consume, publish], queues: [test/sink], topics: ['test/*']}
- {users: [taker], verbs: [consume, browse], queues: ['test/*'], consumerGroups: ['test/a*']}
- {users: [sender], verbs: [publish], queues: ['test/*']}
";
const YAML: &str = "queue/test/orders";
const OWN: &str = "queue/test/own";

async fn node() -> Node {
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(10)).await;
    node.has_every_feature().await;
    node.declare(vec![queue("orders"), queue("sink"), topic("events", 1)])
        .await;
    node
}

fn user(name: &str) -> Caller {
    Caller::anyone().showing(format!("Bearer of-{name}").into())
}

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

fn group(namespace: &str, name: &str) -> ConsumerGroup {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    ConsumerGroup { namespace, name }
}

/// The verb that a refusal says is missing.
#[track_caller]
fn missing<T: Debug>(result: Result<T, Refusal>) -> String {
    let refusal = result.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Forbidden, "{refusal:?}");
    refusal.metadata["verb"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn declare_is_for_objects_of_clients_and_moves_no_messages() {
    let node = node().await;
    using(&node, RIGHTS);
    let (mut admin, cluster) = (node.admin().await, node.running().cluster());
    let maker = user("maker");
    admin.declare(declare("of-maker", OWN)).await.unwrap();
    admin.bind(bind("of-maker", OWN)).await.unwrap();
    let refused = admin.declare(declare("of-maker", "queue/other/own")).await;
    assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");

    let refused = admin.bind(bind("of-maker", YAML)).await;
    let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["verb"], "publish");
    admin
        .bind(bind("of-maker", "queue/test/sink"))
        .await
        .unwrap();

    let to_sink = |spec: &mut v1::QueueSpec| {
        spec.dead_letter.get_or_insert_default().queue = "queue/test/sink".to_owned();
    };
    let (own, yaml) = (address(OWN), address(YAML));
    assert_eq!(
        missing(cluster.redeclare(&maker, &own, &to_sink).await),
        "consume"
    );
    let purged = cluster.purge(&maker, &yaml, PurgeOptions::default()).await;
    assert_eq!(missing(purged), "manage");
    assert_eq!(
        missing(cluster.purge_as_consumer(&maker, &yaml).await),
        "consume"
    );

    let (own_topic, events) = ("topic/test/own", address("topic/test/events"));
    admin.declare(declare("of-maker", own_topic)).await.unwrap();
    let own_topic = address(own_topic);
    cluster.trim(&maker, &own_topic, 0, None).await.unwrap();
    let trimmed = cluster.trim(&maker, &events, 0, None).await;
    assert_eq!(missing(trimmed), "manage");

    let delete = async |address: &str| {
        let addresses = [address.to_owned()];
        cluster
            .delete(&maker, &addresses, Deletion::WithMessages)
            .await
    };
    assert_eq!(delete(YAML).await.unwrap_err().code, ErrorCode::NotAllowed);
    assert_eq!(delete(OWN).await.unwrap(), [OWN]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_exists_is_declared_and_bound_with_any_right_and_without_a_quota() {
    let node = node().await;
    using(&node, RIGHTS);
    let mut admin = node.admin().await;
    admin.declare(declare("of-maker", OWN)).await.unwrap();
    let refused = admin.bind(bind("of-taker", OWN)).await;
    assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    admin.bind(bind("of-maker", OWN)).await.unwrap();
    node.running()
        .cluster()
        .allow_clients(ClientQuotas::default());

    for address in [OWN, YAML] {
        admin.declare(declare("of-taker", address)).await.unwrap();
    }
    admin.bind(bind("of-taker", OWN)).await.unwrap();

    // Without any right, the refusal is the same whether the queue exists or not.
    for (token, address) in [
        ("of-taker", "queue/test/new"),
        ("of-eve", "queue/test/new"),
        ("of-eve", OWN),
    ] {
        let refused = admin.declare(declare(token, address)).await;
        let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
        assert_eq!(error.metadata["verb"], "declare");
    }
    let refused = admin.bind(bind("of-eve", OWN)).await;
    assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_purges_in_the_way_of_its_protocol_and_a_publisher_sees_no_redrives() {
    let node = node().await;
    node.publish(YAML, vec![message("a")]).await;
    using(&node, RIGHTS);
    let (cluster, yaml) = (node.running().cluster(), address(YAML));
    let (taker, sender) = (user("taker"), user("sender"));

    assert_eq!(
        missing(cluster.purge_as_consumer(&sender, &yaml).await),
        "consume"
    );
    let purged = cluster.purge_as_consumer(&taker, &yaml).await.unwrap();
    assert_eq!(purged.removed, 1);

    let (address, id) = (YAML.to_owned(), String::new());
    let request = v1::ListRedrivesRequest { address, id };
    assert_eq!(
        missing(cluster.redrives(&sender, request.clone()).await),
        "browse"
    );
    cluster.redrives(&taker, request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_a_group_needs_its_right_for_as_long_as_it_stays() {
    let node = Node::start().await;
    using(&node, RIGHTS);
    let (cluster, taker) = (node.running().cluster(), user("taker"));
    let join = async |group: ConsumerGroup| {
        let admitted = cluster.admit_group(&taker, &[Verb::Consume], &group).await;
        admitted.map(|caller| caller.into_owned())
    };
    let member = join(group("test", "a/b")).await.unwrap();
    assert_eq!(missing(join(group("test", "b")).await), "consume");
    let refusal = join(group("a/..", "a")).await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::InvalidArgument);

    assert!(cluster.may_see_group(&member, &group("test", "a")).await);
    assert!(!cluster.may_see_group(&member, &group("test", "b")).await);
    assert!(cluster.filters_group_list(&taker, Some("test")).await);

    let mut lapse = cluster.group_lapse(&member, &[Verb::Consume], group("test", "a/b"));
    using(&node, &RIGHTS.replace("test/a*", "test/b*"));
    assert_eq!(within(lapse.ended()).await.code, ErrorCode::Forbidden);
    using(&node, &RIGHTS.replace("test/a*", "test/*"));
    assert!(!cluster.filters_group_list(&taker, Some("test")).await);
    assert!(cluster.filters_group_list(&taker, None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_operator_that_knows_groups_is_asked_about_them() {
    let key = TestKey::elliptic("a");
    let token = key.token("shop", "app", Moment::now().wall);
    let caller = Caller::anyone().showing(format!("Bearer {token}").into());

    for knows_declare_and_groups in [false, true] {
        let node = Node::start().await;
        using(&node, &accepting(&key, "decisions: Operator"));
        let control = channel(node.running().addresses().control.to_string()).await;
        let mut operator = AccessClient::new(control);
        let allow_all = async {
            let mut decisions = Vec::new();
            loop {
                let request = v1::DecideRequest {
                    decisions,
                    wait: Some(seconds(30)),
                    knows_declare_and_groups,
                    ..Default::default()
                };
                let questions = operator
                    .decide(request)
                    .await
                    .unwrap()
                    .into_inner()
                    .questions;
                let allow = |question| v1::AccessDecision {
                    question: Some(question),
                    allowed: true,
                    reason: String::new(),
                };
                decisions = questions.into_iter().map(allow).collect();
            }
        };
        let (cluster, group) = (node.running().cluster(), group("bank", "a"));
        let code = tokio::select! {
            () = allow_all => None,
            joined = cluster.admit_group(&caller, &[Verb::Consume], &group) => {
                joined.err().map(|refusal| refusal.code)
            }
        };
        let expected = (!knows_declare_and_groups).then_some(ErrorCode::Forbidden);
        assert_eq!(code, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_creator_binds_a_queue_without_the_right_to_publish() {
    let node = node().await;
    using(&node, &RIGHTS.replace("[maker]", "[maker, sender, eve]"));
    let mut admin = node.admin().await;
    let other = "queue/test/other";
    for token in ["of-maker", "of-eve"] {
        admin.declare(declare(token, OWN)).await.unwrap();
        admin.declare(declare(token, other)).await.unwrap();
    }
    let refused = admin.bind(bind("of-eve", OWN)).await;
    let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["verb"], "publish");
    admin.bind(bind("of-maker", OWN)).await.unwrap();
    admin.bind(bind("of-eve", OWN)).await.unwrap();
    admin.bind(bind("of-sender", other)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_manager_who_asks_for_it_deletes_an_orphan() {
    let node = Node::declaring(vec![queue("orders"), queue("sink")]).await;
    node.has_every_feature().await;
    node.publish(YAML, vec![message("old")]).await;
    let mut control = node.cluster().await;
    let removal = v1::ApplyTopologyRequest {
        base_revision: topology(&mut control).await.revision,
        removals: vec![v1::Removal {
            address: YAML.to_owned(),
            uid: format!("uid-{YAML}"),
        }],
        ..Default::default()
    };
    control.apply_topology(removal).await.unwrap();
    let before = topology(&mut control).await;

    // Nothing goes if one of the queues is in use.
    let mut admin = node.admin().await;
    let orphans = |addresses: &[&str]| v1::DeleteRequest {
        addresses: addresses.iter().map(|it| (*it).to_owned()).collect(),
        orphans: true,
        ..Default::default()
    };
    let refused = admin.delete(orphans(&[YAML, "queue/test/sink"])).await;
    assert_refused(refused, Code::PermissionDenied, "NOT_ALLOWED");

    // Programs delete their queues at each start, and may do so by force.
    let cluster = node.running().cluster();
    cluster.allow_clients(ClientQuotas::default());
    using(
        &node,
        &RIGHTS.replace("[publish], queues", "[manage], queues"),
    );
    let (maker, manager, addresses) = (user("maker"), user("sender"), [YAML.to_owned()]);
    let forced = cluster.delete(&manager, &addresses, Deletion::WithMessages);
    let text = forced.await.unwrap_err().message;
    assert!(text.contains("`millrace delete --orphan`"), "{text}");
    let refused = cluster.delete(&maker, &addresses, Deletion::Orphans).await;
    assert_eq!(missing(refused), "manage");

    let deleted = admin.delete(by("of-sender", orphans(&[YAML]))).await;
    assert_eq!(deleted.unwrap().into_inner().deleted, [YAML]);
    using(&node, "mode: Open");
    let after = topology(&mut control).await;
    assert!(after.revision > before.revision);
    assert!(after.objects.iter().all(|it| it.address != YAML));
    node.declare(vec![queue("orders")]).await;
    node.publish(YAML, vec![message("new")]).await;
    assert_eq!(payloads(&node.receive(YAML, 2).await), ["new"]);
}
