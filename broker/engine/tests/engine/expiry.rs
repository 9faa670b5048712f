//! Orphans that are removed after some time.

use millrace_engine::catalogue::{DELTA_OBJECTS_MAX, Declared, DeletionPolicy};
use millrace_engine::{CatalogueCommand, CatalogueEntry};
use millrace_types::{Stamp, Wall};

use crate::catalogue::{Desk, queue, queue_with, removed};
use crate::formats::{framed, golden};
use crate::support::address;

const TTL_MS: u64 = 60_000;

fn expiring(name: &str) -> Declared {
    queue_with(name, |queue| {
        queue.deletion = DeletionPolicy::OrphanFor { ttl_ms: TTL_MS };
    })
}

fn is_there(desk: &Desk, name: &str) -> bool {
    let topology = desk.catalogue.topology();
    topology.lookup(&address(name)).is_some()
}

#[test]
fn an_orphan_goes_when_its_time_is_over_and_not_before() {
    let mut desk = Desk::new(1);
    let both = vec![expiring("queue/t/a"), queue("queue/t/b")];
    desk.change(both, Vec::new()).unwrap();
    let (home, log) = desk.log("queue/t/a");
    desk.now = Wall::from_millis(1_000);
    let gone = vec![removed("queue/t/a"), removed("queue/t/b")];
    assert_eq!(desk.change(Vec::new(), gone.clone()), Ok(2));
    let due = Wall::from_millis(1_000 + TTL_MS);
    assert!(desk.placed("queue/t/a").orphaned);
    assert_eq!(desk.placed("queue/t/a").expires_at, Some(due));
    assert_eq!(desk.placed("queue/t/b").expires_at, None);
    assert_eq!(desk.catalogue.next_expiry(), Some(due));

    desk.now = Wall::from_millis(TTL_MS);
    // A repeated removal does not extend the time.
    assert_eq!(desk.change(Vec::new(), gone), Ok(2));
    assert!(!desk.apply(CatalogueCommand::ExpireOrphans).changed);
    assert!(is_there(&desk, "queue/t/a"));

    desk.now = due;
    assert!(desk.apply(CatalogueCommand::ExpireOrphans).changed);
    assert!(!is_there(&desk, "queue/t/a"));
    assert!(!is_there(&desk, "queue/t/a/dead"));
    assert!(is_there(&desk, "queue/t/b"));
    assert_eq!(desk.catalogue.next_expiry(), None);
    let told = desk.catalogue.commands_for(home, 2);
    let removal = millrace_engine::command::Command::Remove {
        log,
        revision: 3,
        outbox: None,
    };
    assert!(told.contains(&removal), "{told:?}");
}

#[test]
fn an_orphan_that_is_adopted_stays() {
    let mut desk = Desk::new(1);
    desk.change(vec![expiring("queue/t/a")], Vec::new())
        .unwrap();
    let log = desk.log("queue/t/a");
    desk.change(Vec::new(), vec![removed("queue/t/a")]).unwrap();
    desk.change(vec![expiring("queue/t/a")], Vec::new())
        .unwrap();
    assert_eq!(desk.catalogue.next_expiry(), None);

    desk.now = Wall::from_millis(2 * TTL_MS);
    assert!(!desk.apply(CatalogueCommand::ExpireOrphans).changed);
    assert_eq!(desk.log("queue/t/a"), log);
}

#[test]
fn one_command_lets_no_more_orphans_go_than_a_delta_would() {
    let mut desk = Desk::new(1);
    let names: Vec<String> = (0..=DELTA_OBJECTS_MAX)
        .map(|n| format!("queue/t/q{n:04}"))
        .collect();
    for page in names.chunks(DELTA_OBJECTS_MAX) {
        let upserts = page.iter().map(|name| expiring(name)).collect();
        desk.change(upserts, Vec::new()).unwrap();
        let removals = page.iter().map(|name| removed(name)).collect();
        desk.change(Vec::new(), removals).unwrap();
    }
    desk.now = Wall::from_millis(TTL_MS);
    desk.apply(CatalogueCommand::ExpireOrphans);
    assert_eq!(desk.catalogue.topology().len(), 1);
    desk.apply(CatalogueCommand::ExpireOrphans);
    assert!(desk.catalogue.topology().is_empty());
}

#[test]
fn what_is_written_of_them_stays_what_it_is() {
    let mut desk = Desk::new(1);
    let upserts = vec![expiring("queue/t/a")];
    desk.change(upserts.clone(), Vec::new()).unwrap();
    desk.change(Vec::new(), vec![removed("queue/t/a")]).unwrap();
    golden("catalogue_expiry.v2", &desk.catalogue.snapshot());

    let declare = CatalogueCommand::ApplyTopology {
        base_revision: 1,
        upserts,
        removals: Vec::new(),
    };
    let entry = |command| CatalogueEntry {
        stamp: Stamp::default(),
        command,
    };
    let entries = [declare, CatalogueCommand::ExpireOrphans].map(|command| entry(command).encode());
    golden("catalogue_entries_expiry.v2", &framed(entries));
}
