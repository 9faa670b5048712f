//! Queues that are bound to topics of other namespaces.

use millrace_engine::catalogue::{Declared, DeclaredSpec, ProblemKind};
use millrace_engine::command::Command;
use millrace_engine::exchange::{DeclaredExchange, Envelope, ExchangeType};
use millrace_types::{ErrorCode, RULES_LEVEL, Wall};

use crate::catalogue::{Desk, binding, bound_to, declared, deleted, queue, removed, topic};
use crate::formats::golden;
use crate::support::address;

const ORDERS: &str = "topic/shop/orders";
const INVOICES: &str = "queue/billing/invoices";
const BARRED: [ProblemKind; 1] = [ProblemKind::SubscriptionNotAllowed];

fn shared_with(namespaces: &[&str]) -> Declared {
    let mut orders = deleted(topic(ORDERS, 1));
    if let DeclaredSpec::Topic(topic) = &mut orders.spec {
        topic.subscriber_namespaces = namespaces.iter().map(ToString::to_string).collect();
    }
    // The golden file does not depend on the text of the spec.
    orders.wire = namespaces.concat().into();
    orders
}

fn subscriber(topic: &str) -> Declared {
    let mut queue = bound_to(INVOICES, topic);
    queue.wire = topic.to_owned().into();
    queue
}

fn desk() -> Desk {
    let mut desk = Desk::new(1);
    desk.reach_level(RULES_LEVEL);
    desk
}

impl Desk {
    fn declare_at(&mut self, millis: u64, objects: Vec<Declared>) {
        self.now = Wall::from_millis(millis);
        self.change(objects, Vec::new()).unwrap();
    }

    /// For messages that were stored at these times, how often the subscriber is told to copy them.
    fn copies<const N: usize>(&self, times: [u64; N]) -> [usize; N] {
        let (shard, log) = self.log(INVOICES);
        let mut commands = self.catalogue.commands_for(shard, 0).into_iter();
        let spec = commands.find_map(|command| match command {
            Command::ConfigureQueue { log: it, spec, .. } if it == log => Some(spec),
            _ => None,
        });
        let spec = spec.unwrap();
        times.map(|millis| {
            let filters = spec.bindings.iter().flat_map(|it| it.timed_filters());
            let stored = Wall::from_millis(millis);
            filters.filter(|(_, times)| times.contains(stored)).count()
        })
    }
}

#[test]
fn a_queue_copies_what_was_stored_while_its_namespace_was_allowed() {
    let mut desk = desk();
    desk.declare_at(10, vec![subscriber(ORDERS)]);
    assert_eq!(desk.problems(INVOICES), BARRED);
    desk.declare_at(20, vec![shared_with(&["audit"])]);
    assert_eq!(desk.problems(INVOICES), BARRED);
    assert_eq!(desk.copies([5, 25]), [0, 0]);

    desk.declare_at(30, vec![shared_with(&["audit", "billing"])]);
    assert_eq!(desk.problems(INVOICES), []);
    assert_eq!(desk.copies([25, 35]), [1, 1]);

    desk.declare_at(40, vec![shared_with(&[])]);
    assert_eq!(desk.problems(INVOICES), BARRED);
    assert_eq!(desk.copies([25, 35, 45]), [0, 1, 0]);
    desk.declare_at(41, vec![subscriber(ORDERS), shared_with(&["audit"])]);
    golden("fields/subscriptions", &desk.catalogue.snapshot());

    desk.declare_at(50, vec![shared_with(&["*"])]);
    assert_eq!(desk.problems(INVOICES), []);
    assert_eq!(desk.copies([35, 45, 55]), [1, 0, 1]);
}

#[test]
fn the_order_within_a_delta_does_not_matter() {
    let mut objects = vec![subscriber(ORDERS), shared_with(&["billing"])];
    for _ in 0..2 {
        let mut desk = desk();
        desk.declare_at(10, objects.clone());
        assert_eq!(desk.copies([5, 15]), [1, 1]);
        objects.reverse();
    }
}

#[test]
fn the_successor_of_a_topic_inherits_no_permission() {
    let mut desk = desk();
    desk.declare_at(10, vec![shared_with(&["billing"]), subscriber(ORDERS)]);
    desk.now = Wall::from_millis(20);
    desk.change(vec![shared_with(&[])], vec![removed(ORDERS)])
        .unwrap();
    assert_eq!(desk.copies([25]), [0]);
    assert_eq!(desk.problems(INVOICES), BARRED);
}

#[test]
fn no_exchange_routes_to_another_namespace() {
    let exchange = DeclaredSpec::Exchange(DeclaredExchange::plain(ExchangeType::Fanout));
    for source in [ORDERS, "topic/shop/amq.fanout"] {
        let mut desk = desk();
        let objects = vec![subscriber(source), declared(ORDERS, exchange.clone())];
        desk.declare_at(10, objects);
        let message = Envelope {
            keys: &["a"],
            headers: &|_| Vec::new(),
            fields: &(),
        };
        let (topology, source) = (desk.catalogue.topology(), address(source));
        assert!(topology.route(&source, message).is_empty());
        assert_eq!(desk.problems(INVOICES), BARRED);
    }
}

#[test]
fn the_binding_of_a_client_needs_the_permission_and_ends_with_it() {
    let mut desk = desk();
    desk.declare_at(10, vec![shared_with(&[]), queue(INVOICES)]);
    let refusal = desk.bind(INVOICES, binding(ORDERS, "#")).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::InvalidArgument);

    desk.declare_at(20, vec![shared_with(&["billing"])]);
    desk.bind(INVOICES, binding(ORDERS, "#")).unwrap();
    desk.declare_at(30, vec![shared_with(&[])]);

    assert_eq!(desk.copies([25, 35]), [1, 0]);
    assert_eq!(desk.problems(INVOICES), BARRED);
}

#[test]
fn both_sides_need_the_feature_level_that_checks_them() {
    for declared in [subscriber(ORDERS), shared_with(&["billing"])] {
        assert_eq!(declared.needs().unwrap().level, RULES_LEVEL);
    }
}
