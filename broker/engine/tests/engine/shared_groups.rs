//! Shared subscriptions: the names of their queues, their quota, and their end.

use std::collections::BTreeMap;

use millrace_engine::catalogue::{Declared, DeclaredSpec, DeletionStep};
use millrace_engine::command::{Command, Usage};
use millrace_engine::exchange::{DeclaredExchange, ExchangeType};
use millrace_engine::outcome::{Effect, Outcome};
use millrace_engine::shared_subscription::{GROUP_UNUSED_MS, NAMESPACE_GROUPS_MAX, SharedTarget};
use millrace_engine::{CatalogueCommand, CatalogueEntry, Semantics};
use millrace_types::{Address, Elapsed, ErrorCode, SessionId, Stamp};

use crate::catalogue::{Desk, declared, queue, queue_with};
use crate::clients::{by_client, is_refused};
use crate::support::{Bench, QUEUE, address, queue_spec, window};

fn queue_of(text: &str, exchange: &str) -> Address {
    let exchange = Address::Topic {
        namespace: "t".into(),
        name: exchange.into(),
    };
    SharedTarget::parse(text).unwrap().unwrap().queue(&exchange)
}

#[test]
fn the_queue_of_a_group_has_a_readable_name_that_never_changes() {
    for (text, exchange, name) in [
        ("$share/g/a/+/#", "amq.topic", "share:g:a.*.#"),
        ("$share/g//a//", "amq.topic", "share:g:.a.."),
        ("$share/g/10.0/up", "plant", "share:g:10/0.up@plant"),
        ("$share/g/$SYS/x", "amq.topic", "share:g:$SYS.x"),
        ("$queue/a/b", "plant", "a/b"),
        (
            "$share/g/*",
            "amq.topic",
            "share:g:*~20d7c9481c531e7f5e1478eeca431e9c",
        ),
    ] {
        assert_eq!(queue_of(text, exchange).name(), name);
    }
}

#[test]
fn a_malformed_subscription_is_refused_and_an_ordinary_one_is_none() {
    let long = format!("$share/{}/a", "g".repeat(256));
    let wrong = "$share/ $share/g $share/g/ $share//a $share/g+/a $share/#/a $share/g/#/a $queue/";
    for text in wrong.split(' ').chain([&*long, "$queue/a\n"]) {
        let refusal = SharedTarget::parse(text).unwrap().unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidArgument, "{text}");
    }
    for text in ["$share", "$shared/g/a", "$queue", "a/$share/g/a"] {
        assert_eq!(SharedTarget::parse(text), None, "{text}");
    }
}

#[test]
fn different_groups_have_different_queues_with_valid_names() {
    let [long_a, long_b] = ["a", "b"].map(|end| "é".repeat(120) + end);
    let names = ["a", "a:a", "a:", "a@", "a~", "a\n", "a?", &long_a, &long_b];
    let filters = [
        "a", "a:a", ":a", "a@a", "+", "*", "a/a", "a.a", &long_a, &long_b,
    ];
    let mut seen = BTreeMap::new();
    for (name, filter) in names.iter().flat_map(|name| filters.map(|it| (name, it))) {
        for exchange in ["amq.topic", "a", "a@a", &long_a] {
            let queue = queue_of(&format!("$share/{name}/{filter}"), exchange);
            assert_eq!(address(&queue.to_string()), queue);
            let group = (name, filter, exchange);
            assert_eq!(seen.insert(queue, group), None, "{group:?}");
        }
    }
}

fn group(number: usize) -> Declared {
    let name = format!("queue/t/share:g:{number}");
    let rules = |it: &mut millrace_engine::catalogue::DeclaredQueue| {
        it.rules.unused_ttl_ms = Some(GROUP_UNUSED_MS);
    };
    by_client(queue_with(&name, rules))
}

#[test]
fn groups_have_a_limit_of_their_own_and_leave_the_quota_to_clients() {
    let mut catalogue = Desk::new(2).catalogue;
    let mut declare = |objects: Vec<Declared>, quota: u32| {
        let quotas = BTreeMap::from([("t".to_owned(), quota)]);
        let command = CatalogueCommand::Declare { objects, quotas };
        let (stamp, index) = (Stamp::default(), catalogue.applied().next());
        catalogue
            .apply(index, &CatalogueEntry { stamp, command })
            .outcome
    };
    for first in (0..NAMESPACE_GROUPS_MAX).step_by(1_000) {
        declare((first..first + 1_000).map(group).collect(), 0).unwrap();
    }
    let one_more = declare(vec![group(NAMESPACE_GROUPS_MAX)], 100_000);
    is_refused(one_more, ErrorCode::LimitReached);
    declare(vec![by_client(queue("queue/t/a"))], 1).unwrap();
    let second = declare(vec![by_client(queue("queue/t/b"))], 1);
    is_refused(second, ErrorCode::LimitReached);
}

#[test]
fn an_exchange_is_born_again_only_after_its_deletion() {
    const X: &str = "topic/t/x";
    let mut desk = Desk::new(1);
    let exchange = |kind| {
        let mut exchange = declared(X, DeclaredSpec::Exchange(DeclaredExchange::plain(kind)));
        exchange.wire = format!("{kind:?}").into();
        exchange
    };
    let born = |desk: &Desk, name| desk.catalogue.topology().born(&address(name));
    assert_eq!(born(&desk, "topic/t/amq.topic"), Some(0));
    assert_eq!(born(&desk, X), None);
    let by_one = || vec![by_client(exchange(ExchangeType::Topic))];
    let first = desk.create(by_one()).unwrap();
    assert_eq!(born(&desk, X), Some(first));

    desk.delete(X, DeletionStep::Remove).unwrap();
    let second = desk.create(by_one()).unwrap();
    let adopted = vec![exchange(ExchangeType::Direct)];
    assert!(desk.change(adopted, Vec::new()).unwrap() > second);

    assert!(second > first);
    assert_eq!(born(&desk, X), Some(second));
}

#[test]
fn a_group_is_abandoned_only_if_it_has_had_no_member_since_the_check() {
    let mut spec = queue_spec();
    spec.rules.unused_ttl_ms = Some(GROUP_UNUSED_MS);
    let mut bench = Bench::new(spec);
    let semantics = Semantics::Current;
    bench.apply(Command::Upgrade { semantics });
    let unneeded = |since| {
        let (queue, usage) = (QUEUE, Some(Usage::Unneeded { since }));
        Command::NoteUse { queue, usage }
    };
    let checked = bench.queue().unused_group_since().unwrap();

    bench.now += 5;
    bench.open(1, window(1));
    assert_eq!(bench.queue().unused_group_since(), None);
    assert_eq!(bench.apply(unneeded(checked)).outcome, Outcome::Numbered(0));
    let session = SessionId::new(1);
    bench.apply(Command::CloseSession { session });
    assert_eq!(bench.apply(unneeded(checked)).outcome, Outcome::Numbered(0));

    let since = Elapsed::from_millis(5);
    assert_eq!(bench.queue().unused_group_since(), Some(since));
    let applied = bench.apply(unneeded(since));
    assert_eq!(applied.outcome, Outcome::Numbered(1));
    assert_eq!(applied.effects, [Effect::Abandoned { queue: QUEUE }]);
}

#[test]
fn no_other_queue_is_ever_unneeded() {
    let mut spec = queue_spec();
    spec.rules.unused_ttl_ms = Some(1_000);
    let mut bench = Bench::new(spec);
    let since = Elapsed::default();
    let (queue, usage) = (QUEUE, Some(Usage::Unneeded { since }));
    bench.apply(Command::NoteUse { queue, usage });
    assert!(!bench.queue().is_abandoned());
}
