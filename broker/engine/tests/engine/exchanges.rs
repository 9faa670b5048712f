//! Exchanges in the catalogue: their bindings, the way of a message, and routed dead letters.

use std::sync::Arc;

use millrace_engine::catalogue::{
    DeadRoute, Declared, DeclaredSpec, DeletionStep, ExchangeCommand, NAMESPACE_BINDINGS_MAX,
    ProblemKind,
};
use millrace_engine::command::Command;
use millrace_engine::exchange::{
    DeclaredExchange, Envelope, ExchangeBinding, ExchangeType, Matching, Selector,
};
use millrace_engine::spec::DeadLetters;
use millrace_engine::{Catalogue, CatalogueCommand, CatalogueEntry, Exit, Semantics};
use millrace_types::{EXCHANGES_LEVEL, ErrorCode, LogIndex, Refusal, Stamp};

use crate::catalogue::{Desk, bound_to, declared, deleted, queue, queue_with, removed, topic};
use crate::clients::{by_client, is_refused};
use crate::fields::check_after;
use crate::formats::{framed, golden};
use crate::support::{Bench, QUEUE, address, configure_to, queue_spec};

const X: &str = "topic/t/x";
const Y: &str = "topic/t/y";
const A: &str = "queue/t/a";
const B: &str = "queue/t/b";
const NOWHERE: [&str; 0] = [];

fn exchange_with(name: &str, change: impl FnOnce(&mut DeclaredExchange)) -> Declared {
    let mut exchange = DeclaredExchange::plain(ExchangeType::Topic);
    change(&mut exchange);
    let mut declared = declared(name, DeclaredSpec::Exchange(exchange));
    declared.wire = name.to_owned().into();
    declared
}

fn exchange(name: &str) -> Declared {
    exchange_with(name, |_| ())
}

fn route(source: &str, key: &str, destination: &str) -> Arc<ExchangeBinding> {
    Arc::new(ExchangeBinding {
        destination: address(destination),
        source: address(source),
        selector: Selector::new(key.to_owned(), Vec::new(), Matching::All),
    })
}

fn command(command: ExchangeCommand) -> CatalogueCommand {
    let exchange = Some(command);
    CatalogueCommand::Exchange { exchange }
}

fn binds(made: Vec<Arc<ExchangeBinding>>) -> CatalogueCommand {
    let removed = Vec::new();
    command(ExchangeCommand::Bind { made, removed })
}

fn entry(command: CatalogueCommand) -> CatalogueEntry {
    let stamp = Stamp::default();
    CatalogueEntry { stamp, command }
}

fn targets(catalogue: &Catalogue, start: &str, key: &str) -> Vec<String> {
    let message = Envelope {
        keys: &[key],
        headers: &|_| Vec::new(),
        fields: &(),
    };
    let start = address(start);
    let targets = catalogue.topology().route(&start, message);
    targets.iter().map(ToString::to_string).collect()
}

impl Desk {
    fn declaring(objects: Vec<Declared>) -> Self {
        let mut desk = Self::new(1);
        desk.change(objects, Vec::new()).unwrap();
        desk
    }

    fn link(&mut self, source: &str, key: &str, destination: &str) -> Result<u64, Refusal> {
        self.apply(binds(vec![route(source, key, destination)]))
            .outcome
    }

    fn unlink(&mut self, source: &str, key: &str, destination: &str) -> Result<u64, Refusal> {
        let (made, removed) = (Vec::new(), vec![route(source, key, destination)]);
        self.apply(command(ExchangeCommand::Bind { made, removed }))
            .outcome
    }

    fn delete_exchange(&mut self, name: &str, if_unused: bool) -> Result<u64, Refusal> {
        let delete = ExchangeCommand::Delete {
            exchange: address(name),
            if_unused,
        };
        self.apply(command(delete)).outcome
    }

    fn targets(&self, start: &str, key: &str) -> Vec<String> {
        targets(&self.catalogue, start, key)
    }
}

#[test]
fn each_target_gets_one_copy_also_through_a_cycle_of_exchanges() {
    let stored = "topic/t/stored";
    let all = vec![exchange(X), exchange(Y), queue(A), topic(stored, 2)];
    let mut desk = Desk::declaring(all);
    for (source, key, destination) in [
        (X, "a.*", A),
        (X, "#", Y),
        (Y, "#", X),
        (Y, "*.b", A),
        (Y, "a.b", stored),
    ] {
        desk.link(source, key, destination).unwrap();
    }
    assert_eq!(desk.targets(X, "a.b"), [A, stored]);
    assert_eq!(desk.targets(Y, "a.c"), [A]);
    assert_eq!(desk.targets(X, "c"), NOWHERE);
}

#[test]
fn a_replacement_is_refused_if_another_client_has_changed_the_pair() {
    let mut desk = Desk::declaring(vec![exchange(X), queue(A)]);
    let mut replace = |old: &[&str], new: &[&str]| {
        let routes = |keys: &[&str]| Vec::from_iter(keys.iter().map(|key| route(X, key, A)));
        let (made, removed) = (routes(new), routes(old));
        let replace = command(ExchangeCommand::Replace { made, removed });
        assert_eq!(replace.needs().map(|it| it.level), Some(5));
        desk.apply(replace).outcome.err().map(|it| it.code)
    };
    let conflict = Some(ErrorCode::RevisionConflict);
    assert_eq!(replace(&[], &["a"]), None);
    assert_eq!(replace(&[], &["c"]), conflict);
    assert_eq!(replace(&["a"], &["b"]), None);
    assert_eq!(replace(&["a"], &["b"]), None, "a repeat");
    assert_eq!(replace(&["a"], &["c"]), conflict);
    assert_eq!(replace(&["a"], &[]), conflict);
    assert_eq!(
        ["a", "b", "c"].map(|key| desk.targets(X, key).len()),
        [0, 1, 0]
    );
}

#[test]
fn the_alternate_gets_what_no_binding_matches() {
    let to = |name| move |it: &mut DeclaredExchange| it.alternate = Some(address(name));
    let exchanges = [exchange_with(X, to(Y)), exchange_with(Y, to(X))];
    let mut desk = Desk::declaring([exchanges, [queue(A), queue(B)]].concat());
    desk.link(X, "a", A).unwrap();
    desk.link(Y, "*", B).unwrap();
    assert_eq!(desk.targets(X, "a"), [A]);
    assert_eq!(desk.targets(X, "b"), [B]);
    assert_eq!(desk.targets(X, "b.c"), NOWHERE);
}

#[test]
fn the_built_in_exchanges_exist_without_a_declaration() {
    let mut desk = Desk::declaring(vec![bound_to(A, "topic/t/amq.topic"), queue(B)]);
    assert_eq!(desk.problems(A), []);
    assert_eq!(desk.targets("topic/t/amq.topic", "a.b"), [A]);
    desk.link("topic/t/amq.direct", "*", B).unwrap();
    assert_eq!(desk.targets("topic/t/amq.direct", "a"), NOWHERE);
    assert_eq!(desk.targets("topic/t/amq.direct", "*"), [B]);
    let again = vec![by_client(exchange("topic/t/amq.direct"))];
    is_refused(desk.create(again), ErrorCode::NotAllowed);
    let deleted = desk.delete_exchange("topic/t/amq.fanout", false);
    is_refused(deleted, ErrorCode::NotAllowed);
}

#[test]
fn a_built_in_exchange_is_a_target_of_dead_letters_and_a_missing_one_is_none() {
    let dying = |name, to| {
        queue_with(name, |queue| {
            let (to, subject) = (address(to), None);
            queue.dead_letter.route = Some(DeadRoute { to, subject });
        })
    };
    let desk = Desk::declaring(vec![dying(A, "topic/t/amq.topic"), dying(B, X)]);
    let topology = desk.catalogue.topology();
    let found = [A, B].map(|it| topology.has_outside_dead_letter_target(&address(it)));
    assert_eq!(found, [true, false]);
}

#[test]
fn a_binding_goes_with_its_queue_and_with_its_exchange() {
    let mut desk = Desk::new(1);
    let all = [exchange(X), queue(A), queue(B)].map(by_client);
    desk.create(all.to_vec()).unwrap();
    desk.link(X, "#", A).unwrap();
    desk.link(X, "#", B).unwrap();
    desk.delete(A, DeletionStep::Remove).unwrap();
    desk.create(vec![by_client(queue(A))]).unwrap();
    assert_eq!(desk.targets(X, "k"), [B]);

    is_refused(desk.delete_exchange(X, true), ErrorCode::InUse);
    desk.delete_exchange(X, false).unwrap();
    is_refused(desk.link(X, "#", B), ErrorCode::NoSuchTopic);
    desk.create(vec![by_client(exchange(X))]).unwrap();
    assert_eq!(desk.targets(X, "k"), NOWHERE);
}

#[test]
fn an_auto_delete_exchange_goes_with_its_last_binding_and_may_take_another_along() {
    let mut desk = Desk::new(1);
    let passing = |name| exchange_with(name, |it| it.auto_delete = true);
    let all = [passing(X), passing(Y), queue(A)].map(by_client);
    desk.create(all.to_vec()).unwrap();
    desk.unlink(Y, "never made", A).unwrap();
    for (source, key, destination) in [(X, "#", Y), (Y, "a", A), (Y, "b", A)] {
        desk.link(source, key, destination).unwrap();
    }
    desk.unlink(Y, "a", A).unwrap();
    assert!(desk.exists(X) && desk.exists(Y));
    desk.delete(A, DeletionStep::Remove).unwrap();
    assert!(!desk.exists(X) && !desk.exists(Y));
}

#[test]
fn the_binding_of_a_resource_waits_for_its_exchange_and_no_client_removes_it() {
    let mut desk = Desk::declaring(vec![bound_to(A, X)]);
    assert_eq!(desk.problems(A), [ProblemKind::TopicNotFound]);
    for _ in 0..2 {
        desk.change(vec![deleted(exchange(X))], Vec::new()).unwrap();
        assert_eq!(desk.problems(A), []);
        assert_eq!(desk.targets(X, "k"), [A]);
        assert!(desk.unlink(X, "#", A).is_err());
        desk.change(Vec::new(), vec![removed(X)]).unwrap();
        assert_eq!(desk.problems(A), [ProblemKind::TopicNotFound]);
    }
    desk.change(vec![exchange(X), queue(A)], Vec::new())
        .unwrap();
    assert_eq!(desk.targets(X, "k"), NOWHERE);
}

#[test]
fn what_cannot_be_bound_or_changed_is_refused() {
    let other = "queue/u/a";
    let mut desk = Desk::declaring(vec![exchange(X), topic(Y, 1), queue(A), queue(other)]);
    is_refused(desk.link(X, "#", B), ErrorCode::NoSuchQueue);
    is_refused(desk.link(Y, "#", A), ErrorCode::WrongKind);
    is_refused(desk.link(X, "#", other), ErrorCode::InvalidArgument);
    let long = "k".repeat(256);
    is_refused(desk.link(X, &long, A), ErrorCode::InvalidArgument);
    for changed in [topic(X, 1), exchange(Y)] {
        let refusal = desk.change(vec![changed], Vec::new()).unwrap_err();
        assert_eq!(refusal.metadata["field"], "storage");
    }
}

#[test]
fn ten_thousand_bindings_are_made_one_by_one_and_a_namespace_has_a_limit() {
    let mut catalogue = Desk::declaring(vec![exchange(X), queue(A)]).catalogue;
    let mut index = 10;
    let mut bind = |keys: std::ops::Range<usize>| {
        let made = keys.map(|key| route(X, &format!("k.{key}"), A)).collect();
        // A node publishes a copy of the topology after each change.
        let view = catalogue.topology().clone();
        index += 1;
        let applied = catalogue.apply(LogIndex::new(index), &entry(binds(made)));
        drop(view);
        applied.outcome
    };
    // With a cost that grows with the number of bindings, this loop takes minutes.
    for key in 0..10_000 {
        bind(key..key + 1).unwrap();
    }
    for first in (10_000..NAMESPACE_BINDINGS_MAX).step_by(1_000) {
        bind(first..first + 1_000).unwrap();
    }
    bind(7..8).unwrap();
    let refusal = bind(NAMESPACE_BINDINGS_MAX..NAMESPACE_BINDINGS_MAX + 1).unwrap_err();
    assert_eq!(refusal.metadata["namespace"], "t");
    assert_eq!(targets(&catalogue, X, "k.9999"), [A]);
}

#[test]
fn the_commands_and_the_state_of_exchanges_stay_what_they_are() {
    let mut dying = queue_with(A, |queue| {
        let (to, subject) = (address(X), Some("dead".to_owned()));
        queue.dead_letter.route = Some(DeadRoute { to, subject });
    });
    dying.wire = A.into();
    let declare = |declared| CatalogueCommand::Declare {
        objects: vec![by_client(declared)],
        quotas: [("t".to_owned(), 3)].into(),
    };
    let bind = binds(vec![route(X, "a.#", A)]);
    for needs in [dying.needs(), exchange(X).needs(), bind.needs()] {
        assert_eq!(needs.unwrap().level, EXCHANGES_LEVEL);
    }
    let mut desk = Desk::new(1);
    let mut frames = Vec::new();
    for command in [declare(dying), declare(exchange(X)), bind] {
        frames.push(entry(command.clone()).encode().to_vec());
        desk.apply(command).outcome.unwrap();
    }
    frames.push(desk.catalogue.snapshot());
    golden("fields/exchange", &framed(frames));
}

/// Confirms the first two dead letters of `QUEUE`.
const fn confirm_routed(dropped: Vec<u64>) -> Command {
    Command::ConfirmRouted {
        queue: QUEUE,
        number: 2,
        dropped,
    }
}

#[test]
fn a_dead_letter_without_a_target_is_counted_as_dropped_once() {
    let with_two_dead = || {
        let mut bench = Bench::new(queue_spec());
        let (semantics, routed) = (Semantics::Current, DeadLetters::Routed);
        bench.apply(Command::Upgrade { semantics });
        bench.apply(configure_to(routed, QUEUE, A, 9, queue_spec()));
        bench.publish(2);
        bench.kill_one();
        bench.kill_one();
        bench
    };
    let command = confirm_routed(vec![1]);
    check_after(with_two_dead(), "dropped", EXCHANGES_LEVEL, &command);
    let mut bench = with_two_dead();
    for _ in 0..2 {
        bench.apply(command.clone());
        assert_eq!(bench.queue().dead_letters(0, 10), []);
        let removed = bench.queue().stats().removed;
        assert_eq!((removed.by(Exit::Dead), removed.by(Exit::Dropped)), (1, 1));
    }
}

#[test]
fn a_declaration_binds_an_exchange_or_a_stored_topic_to_an_exchange() {
    let (stored, from_x) = ("topic/t/stored", || {
        vec![crate::catalogue::binding(X, "a.*")]
    });
    let mut log = topic(stored, 1);
    if let DeclaredSpec::Topic(topic) = &mut log.spec {
        topic.bindings = from_x();
    }
    let y = exchange_with(Y, |it| it.bindings = from_x());
    let mut desk = Desk::declaring(vec![y, log, bound_to(A, Y)]);
    assert_eq!(desk.problems(Y), [ProblemKind::TopicNotFound]);

    desk.change(vec![exchange(X)], Vec::new()).unwrap();
    assert_eq!(desk.targets(X, "a.b"), [A, stored]);
    assert_eq!(desk.targets(X, "b"), NOWHERE);
    let refusal = desk.unlink(X, "a.*", Y).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::NotAllowed);

    desk.change(vec![exchange(Y)], Vec::new()).unwrap();
    assert_eq!(desk.targets(X, "a.b"), [stored]);
}
