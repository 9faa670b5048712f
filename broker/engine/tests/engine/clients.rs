//! Queues, topics and bindings that clients declare, beside those of resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::catalogue::{
    Declared, DeclaredBinding, DeclaredSpec, DeletionStep, Origin, ProblemKind, QueueBinding,
};
use millrace_engine::command::Command;
use millrace_engine::{CatalogueCommand, CatalogueEntry};
use millrace_types::{Address, BINDINGS_MAX, ErrorCode, Refusal, ShardId, Stamp, Wall};

use crate::catalogue::{Desk, binding, bound_to, deleted, queue, removed, topic};
use crate::formats::{framed, golden};
use crate::support::address;

/// Upper bound of the queues and topics that clients may declare in namespace `t`.
const QUOTA: u32 = 3;

impl Desk {
    pub(crate) fn create(&mut self, objects: Vec<Declared>) -> Result<u64, Refusal> {
        let quotas = BTreeMap::from([("t".to_owned(), QUOTA)]);
        self.apply(CatalogueCommand::Declare { objects, quotas })
            .outcome
    }

    pub(crate) fn delete(&mut self, name: &str, step: DeletionStep) -> Result<u64, Refusal> {
        let addresses = vec![address(name)];
        self.apply(CatalogueCommand::Delete { addresses, step })
            .outcome
    }

    pub(crate) fn bind(&mut self, queue: &str, binding: DeclaredBinding) -> Result<u64, Refusal> {
        let made = vec![of(queue, binding)];
        let removed = Vec::new();
        self.apply(CatalogueCommand::Bind { made, removed }).outcome
    }

    fn unbind(&mut self, queue: &str, binding: DeclaredBinding) -> Result<u64, Refusal> {
        let removed = vec![of(queue, binding)];
        let made = Vec::new();
        self.apply(CatalogueCommand::Bind { made, removed }).outcome
    }

    fn redeclare(&mut self, object: &Declared, before: &Declared) -> Result<u64, Refusal> {
        let command = CatalogueCommand::Redeclare {
            object: Arc::new(object.clone()),
            before: before.wire.clone(),
            quota: None,
        };
        self.apply(command).outcome
    }

    fn resources(&self) -> (u64, [u8; 32]) {
        let topology = self.catalogue.topology();
        (topology.resources_revision(), topology.digest())
    }

    pub(crate) fn exists(&self, name: &str) -> bool {
        self.catalogue.topology().lookup(&address(name)).is_some()
    }

    /// The patterns by which the shard of a queue selects messages of its topics.
    fn patterns(&self, name: &str) -> Vec<String> {
        let (shard, log) = self.log(name);
        let commands = self.catalogue.commands_for(shard, 0);
        let spec = commands.into_iter().find_map(|command| match command {
            Command::ConfigureQueue { log: it, spec, .. } if it == log => Some(spec),
            _ => None,
        });
        let bindings = spec.unwrap().bindings.into_iter();
        let filters = bindings.flat_map(|bound| bound.filters);
        filters.map(|filter| filter.pattern).collect()
    }
}

fn of(queue: &str, binding: DeclaredBinding) -> QueueBinding {
    let queue = address(queue);
    QueueBinding { queue, binding }
}

/// An object as a client declares it.
pub(crate) fn by_client(mut declared: Declared) -> Declared {
    declared.uid.clear();
    declared
}

#[track_caller]
pub(crate) fn is_refused(outcome: Result<u64, Refusal>, code: ErrorCode) {
    let refusal = outcome.unwrap_err();
    assert_eq!(refusal.code, code, "{refusal}");
}

#[test]
fn what_clients_change_does_not_concern_operators() {
    let mut desk = Desk::new(2);
    let declared = vec![topic("topic/t/x", 1), queue("queue/t/own")];
    desk.change(declared, Vec::new()).unwrap();
    let before = desk.resources();

    let revision = desk.create(vec![by_client(queue("queue/t/a"))]).unwrap();
    assert!(revision > before.0);
    desk.bind("queue/t/own", binding("topic/t/x", "a")).unwrap();
    assert_eq!(desk.resources(), before);

    // An operator that does not know the clients' objects sends its next delta, which removes none
    // of them.
    let command = CatalogueCommand::ApplyTopology {
        base_revision: before.0,
        upserts: vec![queue("queue/t/new")],
        removals: vec![removed("queue/t/a")],
    };
    let after = desk.apply(command).outcome.unwrap();
    assert_eq!(after, desk.resources().0);
    assert!(desk.exists("queue/t/a"));
    assert_eq!(desk.patterns("queue/t/own"), ["a"]);
    // A delta that changes nothing leaves the revision as it is.
    desk.create(vec![by_client(queue("queue/t/b"))]).unwrap();
    assert_eq!(desk.change(Vec::new(), Vec::new()), Ok(after));
}

#[test]
fn after_a_restore_operators_have_to_look_again() {
    let mut desk = Desk::new(2);
    desk.change(vec![queue("queue/t/own")], Vec::new()).unwrap();
    desk.create(vec![by_client(queue("queue/t/a"))]).unwrap();
    let (before, _) = desk.resources();
    let at = Wall::from_millis(1 << 40);
    let begun = desk.apply(CatalogueCommand::BeginAnew { at });
    begun.outcome.unwrap();

    // Before the restore, the same revision may have stood for other queues.
    let command = CatalogueCommand::ApplyTopology {
        base_revision: before,
        upserts: vec![queue("queue/t/new")],
        removals: Vec::new(),
    };
    is_refused(desk.apply(command).outcome, ErrorCode::RevisionConflict);
    desk.change(vec![queue("queue/t/new")], Vec::new()).unwrap();
}

#[test]
fn an_address_that_is_taken_is_not_created_again() {
    let mut desk = Desk::new(2);
    desk.change(vec![queue("queue/t/own")], Vec::new()).unwrap();
    desk.create(vec![by_client(queue("queue/t/a"))]).unwrap();
    for taken in ["queue/t/a", "queue/t/own"] {
        let objects = vec![by_client(queue("queue/t/b")), by_client(queue(taken))];
        is_refused(desk.create(objects), ErrorCode::RevisionConflict);
        assert!(!desk.exists("queue/t/b"), "a part was created");
    }
}

#[test]
fn clients_have_a_quota_in_each_namespace() {
    let mut desk = Desk::new(2);
    desk.change(vec![queue("queue/t/own")], Vec::new()).unwrap();
    let names = ["queue/t/a", "topic/t/a", "queue/t/b"];
    let objects = names.map(|name| match address(name).is_queue() {
        true => by_client(queue(name)),
        false => by_client(topic(name, 1)),
    });
    desk.create(objects.to_vec()).unwrap();
    let one_more = || vec![by_client(queue("queue/t/c"))];
    let refusal = desk.create(one_more()).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::LimitReached);
    assert_eq!(refusal.metadata["limit"], QUOTA.to_string());
    let elsewhere = vec![by_client(queue("queue/other/a"))];
    is_refused(desk.create(elsewhere), ErrorCode::LimitReached);

    desk.delete("queue/t/b", DeletionStep::Remove).unwrap();
    desk.create(one_more()).unwrap();
}

#[test]
fn a_client_changes_what_clients_declared_and_keeps_the_messages() {
    let mut desk = Desk::new(2);
    desk.change(vec![queue("queue/t/own")], Vec::new()).unwrap();
    let before = by_client(queue("queue/t/a"));
    let with_lease = |lease_ms: u64| {
        let mut changed = before.clone();
        if let DeclaredSpec::Queue(spec) = &mut changed.spec {
            spec.lease_ms = lease_ms;
        }
        changed.wire = lease_ms.to_string().into_bytes().into();
        changed
    };
    let (first, second) = (with_lease(5_000), with_lease(6_000));
    is_refused(desk.redeclare(&first, &before), ErrorCode::RevisionConflict);
    desk.create(vec![before.clone()]).unwrap();
    let (log, resources) = (desk.log("queue/t/a"), desk.resources());

    let revision = desk.redeclare(&first, &before).unwrap();
    assert_eq!(desk.log("queue/t/a"), log);
    assert_eq!(desk.resources(), resources);
    assert_eq!(*desk.placed("queue/t/a").wire, first.wire);
    // A repetition changes nothing, and a change of an outdated declaration is refused.
    assert_eq!(desk.redeclare(&first, &before), Ok(revision));
    is_refused(
        desk.redeclare(&second, &before),
        ErrorCode::RevisionConflict,
    );
    desk.redeclare(&second, &first).unwrap();

    let own = by_client(queue("queue/t/own"));
    is_refused(desk.redeclare(&own, &own), ErrorCode::NotAllowed);
}

#[test]
fn a_resource_adopts_what_a_client_declared_with_its_messages() {
    let mut desk = Desk::new(2);
    let by_client = by_client(queue("queue/t/a"));
    desk.change(vec![topic("topic/t/x", 1)], Vec::new())
        .unwrap();
    desk.create(vec![by_client.clone()]).unwrap();
    desk.bind("queue/t/a", binding("topic/t/x", "a")).unwrap();
    let log = desk.log("queue/t/a");

    desk.change(vec![bound_to("queue/t/a", "topic/t/x")], Vec::new())
        .unwrap();
    assert_eq!(desk.log("queue/t/a"), log);
    let declared = by_client.wire;
    assert_eq!(
        *desk.placed("queue/t/a").origin,
        Origin::Adopted { declared }
    );
    assert_eq!(desk.patterns("queue/t/a"), ["#", "a"]);
    // The queue was adopted, so it belongs to the resource now.
    is_refused(
        desk.delete("queue/t/a", DeletionStep::Remove),
        ErrorCode::NotAllowed,
    );
    desk.change(vec![deleted(queue("queue/t/a"))], Vec::new())
        .unwrap();
    desk.change(Vec::new(), vec![removed("queue/t/a")]).unwrap();
    assert!(!desk.exists("queue/t/a"));
}

#[test]
fn a_deletion_that_was_overtaken_removes_nothing() {
    let mut desk = Desk::new(1);
    let a = || vec![by_client(queue("queue/t/a"))];
    desk.create(a()).unwrap();
    let log = desk.log("queue/t/a");
    let since = desk.delete("queue/t/a", DeletionStep::Freeze).unwrap();
    assert!(desk.placed("queue/t/a").orphaned);
    assert!(
        desk.catalogue
            .commands_for(ShardId::new(1), since - 1)
            .contains(&Command::Freeze {
                log: log.1,
                revision: since,
            })
    );

    // A client declares the queue again, and another one begins to delete it.
    desk.create(a()).unwrap();
    assert_eq!(desk.log("queue/t/a"), log);
    let removal = DeletionStep::RemoveFrozen { since };
    is_refused(
        desk.delete("queue/t/a", removal),
        ErrorCode::RevisionConflict,
    );
    let since = desk.delete("queue/t/a", DeletionStep::Freeze).unwrap();
    is_refused(
        desk.delete("queue/t/a", removal),
        ErrorCode::RevisionConflict,
    );

    desk.delete("queue/t/a", DeletionStep::RemoveFrozen { since })
        .unwrap();
    assert!(!desk.exists("queue/t/a"));
    // The repeated command finds nothing to remove.
    desk.delete("queue/t/a", DeletionStep::RemoveFrozen { since })
        .unwrap();
}

#[test]
fn the_removal_of_an_unused_queue_spares_its_successor_and_its_adoption() {
    let mut desk = Desk::new(1);
    let name = "queue/t/a";
    let create = |desk: &mut Desk| {
        desk.create(vec![by_client(queue(name))]).unwrap();
        let (_, last) = desk.log(name);
        DeletionStep::RemoveSeen { last }
    };
    let first = create(&mut desk);
    desk.delete(name, first).unwrap();
    assert!(!desk.exists(name));

    let second = create(&mut desk);
    desk.delete(name, first).unwrap();
    assert!(desk.exists(name));

    desk.change(vec![queue(name)], Vec::new()).unwrap();
    desk.delete(name, second).unwrap();
    assert!(desk.exists(name));
}

#[test]
fn a_frozen_queue_can_be_thawed() {
    let mut desk = Desk::new(1);
    desk.create(vec![by_client(queue("queue/t/a"))]).unwrap();
    let before = desk.patterns("queue/t/a");
    desk.delete("queue/t/a", DeletionStep::Freeze).unwrap();
    desk.delete("queue/t/a", DeletionStep::Thaw).unwrap();
    assert!(!desk.placed("queue/t/a").orphaned);
    assert_eq!(desk.patterns("queue/t/a"), before);
}

#[test]
fn a_binding_belongs_to_those_who_made_it() {
    let mut desk = Desk::new(2);
    let declared = vec![topic("topic/t/x", 1), bound_to("queue/t/own", "topic/t/x")];
    desk.change(declared, Vec::new()).unwrap();
    let own = || binding("topic/t/x", "#");
    is_refused(desk.unbind("queue/t/own", own()), ErrorCode::NotAllowed);
    // The same binding of a client changes nothing, and can be removed again.
    desk.bind("queue/t/own", own()).unwrap();
    assert_eq!(desk.patterns("queue/t/own"), ["#"]);
    desk.unbind("queue/t/own", own()).unwrap();

    let twice = desk.bind("queue/t/own", binding("topic/t/x", "a")).unwrap();
    assert_eq!(
        desk.bind("queue/t/own", binding("topic/t/x", "a")),
        Ok(twice)
    );
    // The resource changes, and the binding of the client stays.
    desk.change(vec![queue("queue/t/own")], Vec::new()).unwrap();
    assert_eq!(desk.patterns("queue/t/own"), ["a"]);
    desk.unbind("queue/t/own", binding("topic/t/x", "a"))
        .unwrap();
    assert_eq!(desk.patterns("queue/t/own"), [""; 0]);
}

#[test]
fn a_binding_needs_its_queue_and_topic() {
    let mut desk = Desk::new(2);
    let declared = vec![
        topic("topic/t/x", 1),
        topic("topic/u/x", 1),
        queue("queue/t/a"),
    ];
    desk.change(declared, Vec::new()).unwrap();
    for (queue, topic, code) in [
        ("queue/t/none", "topic/t/x", ErrorCode::NoSuchQueue),
        ("queue/t/a", "topic/t/none", ErrorCode::NoSuchTopic),
        ("queue/t/a", "topic/u/x", ErrorCode::InvalidArgument),
        ("queue/t/a", "queue/t/a", ErrorCode::InvalidArgument),
        ("queue/t/a/dead", "topic/t/x", ErrorCode::InvalidArgument),
        ("topic/t/x", "topic/t/x", ErrorCode::InvalidArgument),
    ] {
        is_refused(desk.bind(queue, binding(topic, "#")), code);
    }
    let invalid = binding("topic/t/x", "a..b");
    is_refused(desk.bind("queue/t/a", invalid), ErrorCode::InvalidArgument);
    // A binding to a topic that is removed later stays, and is reported as a problem, as for a
    // resource.
    desk.bind("queue/t/a", binding("topic/t/x", "#")).unwrap();
    desk.change(Vec::new(), vec![removed("topic/t/x")]).unwrap();
    assert_eq!(desk.problems("queue/t/a"), [ProblemKind::TopicNotFound]);
}

#[test]
fn bindings_of_clients_are_limited() {
    let mut desk = Desk::new(2);
    let declared = vec![topic("topic/t/x", 1), queue("queue/t/a")];
    desk.change(declared, Vec::new()).unwrap();
    let bindings = (0..=BINDINGS_MAX).map(|n| binding("topic/t/x", &format!("p{n}")));
    let mut bindings: Vec<_> = bindings.map(|binding| of("queue/t/a", binding)).collect();
    let bind = |desk: &mut Desk, made| {
        let removed = Vec::new();
        desk.apply(CatalogueCommand::Bind { made, removed }).outcome
    };
    is_refused(bind(&mut desk, bindings.clone()), ErrorCode::LimitReached);
    bindings.pop();
    bind(&mut desk, bindings).unwrap();
}

#[test]
fn commands_and_states_with_clients_objects_stay_what_they_are() {
    let (mut desk, stamp) = (Desk::new(2), Stamp::default());
    // The other tests fill `wire` with `Debug` output, which may change.
    let steady = |declared: Declared| Declared {
        wire: b"declared".to_vec().into(),
        ..declared
    };
    let plain = |declared| by_client(steady(declared));
    let own = [topic("topic/t/x", 1), queue("queue/t/own")].map(steady);
    desk.change(own.into(), Vec::new()).unwrap();
    let addresses: Vec<Address> = vec![address("queue/t/b")];
    let delete = |step| CatalogueCommand::Delete {
        addresses: addresses.clone(),
        step,
    };
    let commands = [
        CatalogueCommand::Declare {
            objects: vec![plain(queue("queue/t/a")), plain(queue("queue/t/b"))],
            quotas: BTreeMap::from([("t".to_owned(), QUOTA)]),
        },
        CatalogueCommand::Bind {
            made: vec![of("queue/t/own", binding("topic/t/x", "a"))],
            removed: vec![of("queue/t/a", binding("topic/t/x", "b"))],
        },
        delete(DeletionStep::Remove),
        delete(DeletionStep::Thaw),
        delete(DeletionStep::RemoveFrozen { since: 300 }),
        delete(DeletionStep::Freeze),
    ];
    let mut frames = Vec::new();
    for command in commands {
        let needs = command.needs().unwrap();
        assert_eq!((needs.level, needs.field), (3, "declaring as a client"));
        desk.apply(command.clone()).outcome.unwrap();
        frames.push(CatalogueEntry { stamp, command }.encode().to_vec());
    }
    // The state has an adopted queue, one of a client, and a binding.
    desk.change(vec![steady(queue("queue/t/a"))], Vec::new())
        .unwrap();
    desk.create(vec![plain(queue("queue/t/c"))]).unwrap();
    frames.push(desk.catalogue.snapshot());
    golden("fields/clients", &framed(frames));
}

#[test]
fn a_changed_declaration_stays_what_it_is() {
    let object = Declared {
        wire: b"after".to_vec().into(),
        ..by_client(queue("queue/t/a"))
    };
    let command = CatalogueCommand::Redeclare {
        object: Arc::new(object),
        before: b"before".to_vec().into(),
        quota: None,
    };
    assert_eq!(command.needs().unwrap().level, 3);
    let stamp = Stamp::default();
    let entry = CatalogueEntry { stamp, command }.encode().to_vec();
    golden("fields/redeclared", &framed(vec![entry]));
}
