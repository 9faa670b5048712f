//! Tests what a namespace can do once the cluster no longer admits it, and what it learns of
//! another one.

use millrace_access::issuer::TestKey;
use millrace_access::{ConsumerGroup, Moment, Verb};
use millrace_cluster::{Caller, Deletion};
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_types::ErrorCode;
use tonic::Code;

use crate::access::{accepting, consume, declare, publish, using};
use crate::elsewhere::QUEUE;
use crate::exchanges::{binding, exchange, node};
use crate::support::*;

const OWN: &str = "queue/test/own";

fn showing(token: &str) -> Caller {
    Caller::anyone().showing(format!("Bearer {token}").into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_that_is_not_admitted_is_left_to_managers() {
    let key = TestKey::elliptic("a");
    let node = node(vec![queue("orders")]).await;
    let more = "
managers: ['system:serviceaccount:ops:admin']
users: [{name: ann, token: of-ann}]
rights: [{users: [ann], verbs: [publish, manage], queues: ['test/*']}]
";
    using(&node, &accepting(&key, more));
    let (cluster, now) = (node.running().cluster(), Moment::now().wall);
    let (worker, manager) = (key.token("test", "a", now), key.token("ops", "admin", now));
    let mut admin = node.admin().await;
    admin.declare(declare("of-ann", OWN)).await.unwrap();
    let (_frames, _, mut replies) = consume(&node, &worker, Vec::new()).await;
    let allow = |quotas: &str| cluster.allow_clients(quotas.parse().unwrap());
    let own = [OWN.to_owned()];
    let delete = async |token: &str| {
        let caller = showing(token);
        let deleted = cluster.delete(&caller, &own, Deletion::WithMessages).await;
        deleted.map(drop).map_err(|refusal| refusal.code)
    };

    allow("ops=1,only");

    let end = ending(&mut replies).await;
    assert!(end.message().contains("does not admit"), "{end:?}");
    for (token, address) in [(&*worker, OWN), (&*worker, QUEUE), ("of-ann", OWN)] {
        let refused = publish(&node, token, address).await;
        assert_eq!(refused, Err((Code::Ok, "FORBIDDEN".to_owned())));
    }
    assert_eq!(delete("of-ann").await, Err(ErrorCode::Forbidden));
    let (namespace, name) = ("test".to_owned(), "readers".to_owned());
    let (member, group) = (showing(&worker), ConsumerGroup { namespace, name });
    let joined = cluster.admit_group(&member, &[Verb::Consume], &group).await;
    joined.unwrap();

    // A namespace without a quota still uses what it has.
    for quotas in ["ops=1", "test=0,only"] {
        allow(quotas);
        assert_eq!(publish(&node, &worker, OWN).await, Ok(()), "{quotas}");
        assert_eq!(delete(&manager).await, Err(ErrorCode::NotAllowed));
    }
    allow("ops=1,only");
    assert_eq!(delete(&manager).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_does_not_tell_which_exchanges_another_namespace_has() {
    let node = node(vec![exchange("x", Type::Topic), topic("events", 1)]).await;
    let rights = "
users: [{name: eve, token: of-eve}]
rights: [{users: [eve], verbs: [declare], queues: ['other/*']}]
";
    using(&node, rights);
    let own = "queue/other/own";
    let mut admin = node.admin().await;
    admin.declare(declare("of-eve", own)).await.unwrap();

    for source in ["topic/test/x", "topic/test/events", "topic/test/absent"] {
        let made = vec![v1::QueueBinding {
            queue: own.to_owned(),
            binding: Some(binding(source, "#")),
        }];
        let (cluster, eve) = (node.running().cluster(), showing("of-eve"));
        let refusal = cluster.bind(&eve, made, Vec::new()).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::NoSuchTopic, "{refusal:?}");
    }
}
