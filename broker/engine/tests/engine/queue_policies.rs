//! The catalogue's part of queue policies: owners, limits, and proposals that have become stale.

use bytes::Bytes;
use millrace_engine::catalogue::{Declared, DeclaredSpec, PolicyChange, PolicyOwner};
use millrace_engine::{Catalogue, CatalogueCommand, CatalogueEntry, Restored};
use millrace_types::{ErrorCode, Stamp};

use crate::catalogue::{Desk, queue};
use crate::clients::{by_client, is_refused};
use crate::formats::{framed, golden};

fn put(name: &str, owner: PolicyOwner, wire: &'static str) -> CatalogueCommand {
    CatalogueCommand::Policy(Box::new(PolicyChange {
        wire: Some(Bytes::from(wire)),
        ..PolicyChange::removal("t", name, owner)
    }))
}

fn declared(address: &str, wire: &'static str, ttl_ms: Option<u64>) -> Declared {
    let mut declared = queue(address);
    if let DeclaredSpec::Queue(queue) = &mut declared.spec {
        queue.rules.ttl_ms = ttl_ms;
    }
    Declared {
        wire: Bytes::from(wire),
        ..declared
    }
}

#[test]
fn settings_are_applied_only_to_the_declaration_and_policies_that_they_were_made_for() {
    let mut desk = Desk::new(1);
    desk.change(vec![declared("queue/t/own", "w", None)], Vec::new())
        .unwrap();
    desk.create(vec![by_client(declared("queue/t/a", "w", None))])
        .unwrap();
    let resources = desk.catalogue.topology().resources_revision();
    let policy = put("p", PolicyOwner::File, "1");
    let revision = desk.apply(policy.clone()).outcome.unwrap();
    let govern = |address, wire, revision| CatalogueCommand::Govern {
        queues: vec![declared(address, wire, Some(5))],
        revision,
    };
    let right = govern("queue/t/a", "w", revision);
    let commands = [
        govern("queue/t/a", "w", revision - 1),
        govern("queue/t/a", "other", revision),
        govern("queue/t/own", "w", revision),
        govern("queue/t/gone", "w", revision),
        right.clone(),
        right.clone(),
    ];
    let changed = commands.map(|command| desk.apply(command).changed);
    assert_eq!(changed, [false, false, false, false, true, false]);
    assert_eq!(desk.catalogue.topology().resources_revision(), resources);

    let mut frames = vec![desk.catalogue.snapshot()];
    assert_eq!(
        Catalogue::restore(&frames[0]).unwrap().topology(),
        desk.catalogue.topology()
    );
    for command in [policy, right] {
        assert_eq!(command.needs().unwrap().level, 5);
        let stamp = Stamp::default();
        frames.push(CatalogueEntry { stamp, command }.encode().to_vec());
    }
    golden("fields/queue_policies", &framed(frames));
}

#[test]
fn clients_neither_change_the_policies_of_resources_nor_use_up_their_limit() {
    let mut desk = Desk::new(1);
    let mut apply = |name: &str, owner, wire| desk.apply(put(name, owner, wire)).outcome;
    for name in 0..256 {
        apply(&name.to_string(), PolicyOwner::Client, "1").unwrap();
    }
    is_refused(
        apply("p", PolicyOwner::Client, "1"),
        ErrorCode::LimitReached,
    );
    is_refused(
        apply("0", PolicyOwner::Client, "2"),
        ErrorCode::RevisionConflict,
    );
    for name in ["p", "0"] {
        apply(name, PolicyOwner::Resource, "1").unwrap();
        is_refused(apply(name, PolicyOwner::Client, "2"), ErrorCode::NotAllowed);
    }
}

#[test]
fn a_restored_policy_is_not_removed_before_its_resource_has_returned() {
    let mut desk = Desk::new(1);
    let removal = PolicyChange::removal("t", "p", PolicyOwner::Resource);
    let removal = CatalogueCommand::Policy(Box::new(removal));
    assert!(desk.apply(put("p", PolicyOwner::Resource, "1")).changed);
    desk.catalogue.mark_restored(&Restored::default());
    assert!(!desk.apply(removal.clone()).changed);
    assert!(desk.apply(put("p", PolicyOwner::Resource, "1")).changed);
    assert!(desk.apply(removal).changed);
}
