//! The credentials of triggers in mode `Enforce`.

use tonic::Code;

use super::ORDERS;
use super::keda::Keda;
use crate::access::using;
use crate::client_certificates::{accepting, encrypted, identity};
use crate::encryption::{authority, certify};
use crate::exchanges::node;
use crate::support::*;

const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}, {name: eve, token: of-eve}]
";
const RIGHTS: &str = "
rights:
- {users: [ann], verbs: [browse], queues: ['test/*'], topics: ['test/*']}
- {users: [ann, bob], verbs: [browse], consumerGroups: ['test/*']}
";
const GROUP: [(&str, &str); 2] = [("group", "readers"), ("topic", "events")];

#[tokio::test(flavor = "multi_thread")]
async fn a_token_or_password_needs_the_right_to_browse_for_as_long_as_its_stream_lasts() {
    let node = node(vec![queue("orders"), topic("events", 1)]).await;
    let open = Keda::new(node.clients().await, &GROUP);
    assert_eq!(open.poll().await, (0, false));
    using(&node, &format!("{USERS}{RIGHTS}"));
    let token = |token: &'static str| ("tokenFromEnv", token);
    let (ann, password) = (("username", "ann"), ("passwordFromEnv", "of-ann"));
    for (fields, code) in [
        (vec![ORDERS], Code::Unauthenticated),
        (vec![ORDERS, token("wrong")], Code::Unauthenticated),
        (vec![ORDERS, token("of-eve")], Code::NotFound),
        (vec![ORDERS, token("of-ann\n")], Code::Ok),
        (vec![ORDERS, ann, password], Code::Ok),
        (
            vec![ORDERS, ("username", "eve"), password],
            Code::Unauthenticated,
        ),
        (vec![GROUP[0], GROUP[1], token("of-ann")], Code::Ok),
        (vec![GROUP[0], GROUP[1], token("of-bob")], Code::NotFound),
        (
            vec![GROUP[0], GROUP[1], token("of-eve")],
            Code::PermissionDenied,
        ),
    ] {
        let keda = Keda::new(node.clients().await, &fields);
        keda.spec().await.unwrap();
        if code == Code::Ok {
            assert_eq!(keda.poll().await, (0, false));
        } else {
            assert_eq!(keda.codes().await, [code; 3], "{fields:?}");
        }
    }

    let fields = [("queue", "queue/test/orders"), token("of-ann")];
    let guest = Keda::new(node.clients().await, &fields).in_namespace("other");
    let mut stream = super::keda::answered(|| guest.stream()).await;
    using(&node, USERS);
    assert_eq!(ending(&mut stream).await.code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_answers_only_for_the_namespace_of_the_scaled_object() {
    let node = node(vec![queue("orders"), topic("events", 1)]).await;
    let (of_nodes, clients) = (authority(), authority());
    certify(&node, &of_nodes, &[&of_nodes]).await;
    using(&node, &accepting(&[&clients]));
    let own = identity(
        &clients,
        "keda",
        Some("spiffe://cluster.local/ns/test/sa/keda"),
    );
    let address = node.running().addresses().clients;
    let channel = encrypted(address, &of_nodes, Some(own)).await;

    for fields in [&[ORDERS][..], &GROUP[..]] {
        assert_eq!(Keda::new(channel.clone(), fields).poll().await, (0, false));
    }
    for fields in [
        vec![("queue", "queue/test/orders")],
        vec![GROUP[0], ("topic", "topic/test/events")],
    ] {
        let keda = Keda::new(channel.clone(), &fields).in_namespace("other");
        assert_eq!(keda.codes().await, [Code::InvalidArgument; 3]);
    }
}
