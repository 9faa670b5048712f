//! Tests that a right does not reach further than it says: by a reference to another queue, by the
//! token of a page, or by a call that still waits when the right ends.

use std::pin::pin;
use std::time::Duration;

use millrace_cluster::{Caller, FailurePolicy, Receive};
use millrace_proto::v1;
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::topology_object::Spec;
use millrace_server::config::ClientQuotas;
use millrace_types::ErrorCode;
use tonic::Code;

use crate::access::using;
use crate::support::*;

const RIGHTS: &str = "
users: [{name: team, token: of-team}]
rights:
- {users: [team], verbs: [manage, consume], queues: [test/own]}
- {users: [team], verbs: [publish], queues: [test/open]}
- {users: [team], verbs: [browse], queues: [test/seen, test/q0100, test/q0101, test/q0590]}
";

async fn node(queues: impl IntoIterator<Item = String>) -> Node {
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(10)).await;
    node.has_every_feature().await;
    let queues = queues.into_iter().map(|name| queue(&name));
    node.declare(queues.collect()).await;
    using(&node, RIGHTS);
    node
}

fn team() -> Caller {
    Caller::anyone().showing("Bearer of-team".into())
}

fn dead_letters_to(target: &str) -> v1::queue_spec::DeadLetter {
    v1::queue_spec::DeadLetter {
        queue: format!("queue/test/{target}"),
        ..v1::queue_spec::DeadLetter::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jms_topic_uses_the_shared_exchange_only_as_far_as_the_client_may() {
    let node = node(["own".to_owned()]).await;
    node.declare(vec![topic("prices", 1)]).await;
    let (cluster, shared) = (
        node.running().cluster(),
        "topic/test/amq.topic".parse().unwrap(),
    );
    for (rule, uses) in [
        (
            "verbs: [publish, consume], topics: [test/prices]",
            (false, false),
        ),
        ("verbs: [publish], topics: [test/amq.topic]", (true, false)),
        ("verbs: [consume], topics: [test/amq.topic]", (false, true)),
    ] {
        using(&node, &format!("{RIGHTS}- {{users: [team], {rule}}}\n"));
        let found = cluster.jms_topic(&team(), &shared, "prices").await;
        let found = found.unwrap().unwrap();
        assert_eq!((found.publishes_shared, found.consumes_shared), uses);
    }
    assert_eq!(cluster.jms_topic(&team(), &shared, "other").await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_names_only_dead_letter_queues_to_which_it_may_publish() {
    let node = node(["hidden", "seen", "open"].map(String::from)).await;
    let declare = async |target: &str| {
        let spec = v1::QueueSpec {
            dead_letter: Some(dead_letters_to(target)),
            ..v1::QueueSpec::default()
        };
        let objects = vec![v1::TopologyObject {
            address: "queue/test/own".to_owned(),
            spec: Some(Spec::Queue(spec)),
            ..v1::TopologyObject::default()
        }];
        let request = by("of-team", v1::DeclareRequest { objects });
        node.admin().await.declare(request).await
    };

    assert_refused(declare("hidden").await, Code::NotFound, "NO_SUCH_QUEUE");
    let error = assert_refused(declare("seen").await, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["object"], "queue/test/seen");
    declare("open").await.unwrap();

    // SQS changes a queue in this way.
    let (cluster, own) = (node.running().cluster(), "queue/test/own".parse().unwrap());
    let to_seen = |spec: &mut v1::QueueSpec| spec.dead_letter = Some(dead_letters_to("seen"));
    let refusal = cluster
        .redeclare(&team(), &own, &to_seen)
        .await
        .unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Forbidden);
    // A target that is stored stays, also without the right.
    using(&node, &RIGHTS.replace("test/open", "test/other"));
    let other = |spec: &mut v1::QueueSpec| spec.receive_wait = Some(seconds(1));
    cluster.redeclare(&team(), &own, &other).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_of_a_page_names_only_what_the_client_may_browse() {
    let node = node((0..600).map(|number| format!("q{number:04}"))).await;
    let mut request = v1::ListRequest {
        page_size: 1,
        ..v1::ListRequest::default()
    };
    for (name, has_next) in [("q0100", true), ("q0101", true), ("q0590", false)] {
        let page = node
            .admin()
            .await
            .list(by("of-team", request.clone()))
            .await;
        let page = page.unwrap().into_inner();
        let address = format!("queue/test/{name}");
        let listed: Vec<_> = page.items.iter().map(|item| &item.address).collect();
        assert_eq!(listed, [&address]);
        assert_eq!(page.next_page_token, if has_next { &address } else { "" });
        request.page_token = page.next_page_token;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_the_metadata_ends_when_its_user_is_denied() {
    let node = node(["own".to_owned()]).await;
    let mut routing = RoutingClient::new(node.clients().await);
    let watch = routing.watch_metadata(by("of-team", v1::RoutingRequest {}));
    let mut states = watch.await.unwrap().into_inner();
    next(&mut states).await;

    using(&node, &format!("deny: [team]\n{RIGHTS}"));
    assert_eq!(
        detail(&ending(&mut states).await).metadata["cause"],
        "denied"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_waits_for_messages_ends_when_its_user_is_denied() {
    let node = node(["own".to_owned()]).await;
    let receive = Receive {
        address: "queue/test/own".parse().unwrap(),
        messages_max: 1,
        bytes_max: 1 << 20,
        wait: Duration::from_secs(60),
        lease: None,
        id: None,
        policy: FailurePolicy::Count,
    };
    let (cluster, caller) = (node.running().cluster(), team());
    let room = &mut |bytes| bytes;
    let mut waiting = pin!(cluster.receive(&caller, receive, room));
    // The first poll checks the right.
    assert!(futures::poll!(&mut waiting).is_pending());

    using(&node, &format!("deny: [team]\n{RIGHTS}"));
    let refusal = within(waiting).await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Unauthenticated);
}
