//! A restored catalogue: objects that wait for their resources, and the commands of the hold.

use millrace_engine::catalogue::{Declared, DeclaredSpec, DeletionPolicy, DeletionStep, Removed};
use millrace_engine::command::Command;
use millrace_engine::exchange::{DeclaredExchange, Envelope, ExchangeType};
use millrace_engine::{Catalogue, CatalogueCommand, CatalogueEntry, HoldStage, Restored};
use millrace_types::{ErrorCode, ShardId, Stamp, Wall};

use crate::catalogue::{
    Desk, binding, bound_to, declared, deleted, queue, queue_with, removed, topic,
};
use crate::clients::by_client;
use crate::formats::{framed, golden};
use crate::support::address;

const JOBS: &str = "queue/t/jobs";
const FAILED: &str = "queue/t/failed";
const EVENTS: &str = "topic/t/events";
const SHARD: ShardId = ShardId::new(1);

fn backup() -> Restored {
    Restored {
        backup: "old/20260301T040002Z".into(),
        moment: Wall::from_millis(5),
        is_held: false,
    }
}

fn held() -> Restored {
    Restored {
        is_held: true,
        ..backup()
    }
}

fn restored(objects: Vec<Declared>, from: &Restored) -> Desk {
    let mut desk = Desk::new(1);
    desk.change(objects, Vec::new()).unwrap();
    desk.restore(from);
    desk
}

impl Desk {
    fn restore(&mut self, from: &Restored) {
        let marked = from.apply_to(ShardId::METADATA, &self.catalogue.snapshot());
        self.catalogue = Catalogue::restore(&marked.unwrap()).unwrap();
    }

    fn is_awaited(&self, topic: &str) -> bool {
        self.catalogue.topology().has_waiting_queue(&address(topic))
    }

    /// The settings that the shard has for all logs, without their revisions.
    fn settings(&self) -> Vec<String> {
        let setting = |command| match command {
            Command::ConfigureQueue {
                log,
                spec,
                dead_letters,
                ..
            } => Some(format!("{log} {spec:?} {dead_letters:?}")),
            Command::ConfigurePartition { log, spec, .. } => Some(format!("{log} {spec:?}")),
            Command::Remove { log, .. } => panic!("log {log} is removed"),
            _ => None,
        };
        let commands = self.catalogue.commands_for(SHARD, 0).into_iter();
        commands.filter_map(setting).collect()
    }
}

#[test]
fn no_removal_touches_a_waiting_object_until_a_resource_has_taken_it() {
    let mut desk = restored(vec![deleted(queue(JOBS))], &backup());
    let (place, revision) = (desk.log(JOBS), desk.catalogue.revision());
    let stranger = Removed {
        uid: "another".into(),
        ..removed(JOBS)
    };
    for removal in [removed(JOBS), stranger] {
        assert_eq!(desk.change(Vec::new(), vec![removal]), Ok(revision));
    }
    let waiting = desk.placed(JOBS);
    assert!(waiting.orphaned && waiting.is_waiting && waiting.expires_at.is_none());

    desk.change(vec![deleted(queue(JOBS))], vec![removed(JOBS)])
        .unwrap();
    assert_eq!(desk.log(JOBS), place);
    assert!(!desk.placed(JOBS).orphaned);
    desk.change(Vec::new(), vec![removed(JOBS)]).unwrap();
    assert!(!desk.exists(JOBS));
}

#[test]
fn resources_take_their_objects_in_any_order_with_the_same_bindings_and_dead_letters() {
    let jobs = queue_with(JOBS, |queue| {
        queue.bindings.push(binding(EVENTS, "#"));
        queue.dead_letter.queue = Some(address(FAILED));
    });
    let objects = [jobs, queue(FAILED), topic(EVENTS, 2)].map(deleted);
    let firsts = (0..3).flat_map(|first| [(first, 1), (first, 2)]);
    for (first, step) in firsts {
        let mut desk = Desk::new(1);
        desk.change(objects.to_vec(), Vec::new()).unwrap();
        let before = desk.settings();
        desk.restore(&backup());
        assert_eq!(desk.settings(), [""; 0], "all are frozen");

        for at in (0..3).map(|n| (first + n * step) % 3) {
            assert_eq!(desk.is_awaited(EVENTS), desk.placed(JOBS).is_waiting);
            let mut object = objects[at].clone();
            object.uid = "of another Kubernetes cluster".into();
            desk.change(vec![object], Vec::new()).unwrap();
            assert!(desk.settings().iter().all(|it| before.contains(it)));
        }
        assert_eq!(desk.settings(), before);
        assert!(!desk.is_awaited(EVENTS));
    }
}

#[test]
fn the_objects_of_clients_stay_in_use_and_a_client_can_delete_a_waiting_one() {
    const OWN: &str = "queue/t/own";
    let mut desk = restored(vec![topic(EVENTS, 1), bound_to(JOBS, EVENTS)], &backup());
    desk.create(vec![by_client(queue(OWN))]).unwrap();
    desk.restore(&backup());
    assert!(!desk.placed(OWN).orphaned);
    let taken = desk.create(vec![by_client(queue(JOBS))]).unwrap_err();
    assert_eq!(taken.code, ErrorCode::RevisionConflict);

    // A deletion that finds messages gives up.
    desk.delete(JOBS, DeletionStep::Freeze).unwrap();
    let since = desk.delete(JOBS, DeletionStep::Thaw).unwrap();
    assert!(desk.placed(JOBS).is_waiting);
    desk.delete(JOBS, DeletionStep::RemoveFrozen { since })
        .unwrap();
    assert!(!desk.exists(JOBS) && !desk.is_awaited(EVENTS));

    desk.change(vec![topic(EVENTS, 1)], Vec::new()).unwrap();
    let refused = desk.delete(EVENTS, DeletionStep::Remove).unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAllowed);
}

#[test]
fn an_exchange_drops_no_message_for_a_waiting_queue() {
    let exchange = DeclaredExchange::plain(ExchangeType::Topic);
    let exchange = declared(EVENTS, DeclaredSpec::Exchange(exchange));
    let desk = restored(vec![exchange, bound_to(JOBS, EVENTS)], &backup());
    let message = Envelope {
        keys: &["a"],
        headers: &|_| Vec::new(),
        fields: &(),
    };
    let start = address(EVENTS);
    let targets = desk.catalogue.topology().route(&start, message);
    assert_eq!(targets, [&address(JOBS)]);
}

#[test]
fn an_orphan_expires_only_after_the_hold() {
    let deletion = DeletionPolicy::OrphanFor { ttl_ms: 10 };
    let mut desk = Desk::new(1);
    let expiring = queue_with(JOBS, |queue| queue.deletion = deletion);
    desk.change(vec![expiring], Vec::new()).unwrap();
    desk.change(Vec::new(), vec![removed(JOBS)]).unwrap();
    desk.restore(&held());
    desk.now = Wall::from_millis(1_000);

    assert_eq!(desk.catalogue.next_expiry(), None);
    assert!(!desk.apply(CatalogueCommand::ExpireOrphans).changed);

    assert!(desk.apply(CatalogueCommand::Resume).changed);
    assert!(!desk.apply(CatalogueCommand::Resume).changed);
    assert!(desk.apply(CatalogueCommand::ExpireOrphans).changed);
    assert!(!desk.exists(JOBS));
}

#[test]
fn a_shard_is_held_before_its_changes_and_released_after_them() {
    let told = |desk: &Desk, applied| -> Vec<Option<HoldStage>> {
        let stage = |command| match command {
            Command::Hold { stage } => Some(stage),
            _ => None,
        };
        let commands = desk.catalogue.commands_for(SHARD, applied);
        commands.into_iter().map(stage).collect()
    };
    let (begun, ended) = (Some(HoldStage::Held), Some(HoldStage::Ended));
    let desk = restored(vec![topic(EVENTS, 1)], &backup());
    assert_eq!(told(&desk, 1), [None, ended, None]);

    let mut desk = restored(vec![topic(EVENTS, 1)], &held());
    assert_eq!(told(&desk, 1), [begun, None, None]);
    let resources = desk.catalogue.topology().resources_revision();
    let resumed = desk.apply(CatalogueCommand::Resume).outcome.unwrap();
    assert_eq!(desk.catalogue.topology().resources_revision(), resources);
    assert_eq!(told(&desk, resumed - 1), [ended, None]);

    desk.change(vec![topic(EVENTS, 1)], Vec::new()).unwrap();
    assert_eq!(told(&desk, resumed), [None, None]);
}

#[test]
fn a_restored_catalogue_stays_what_it_is() {
    let desk = restored(vec![queue(JOBS)], &held());
    let (stamp, command) = (Stamp::default(), CatalogueCommand::Resume);
    assert_eq!(command.needs().map(|it| it.level), Some(4));
    let entry = CatalogueEntry { stamp, command }.encode().to_vec();
    let frames = framed([entry, desk.catalogue.snapshot()]);
    golden("fields/restored", &frames);
    assert_eq!(desk.catalogue.topology().restored(), Some(&held()));
}

#[test]
fn a_restored_topic_remembers_its_first_cluster_from_level_six() {
    let again = Restored {
        backup: "new/20260302T040002Z".into(),
        ..backup()
    };
    for (level, expected) in [(5, None), (6, Some("old"))] {
        let mut desk = Desk::new(1);
        desk.reach_level(level);
        desk.change(vec![topic(EVENTS, 1)], Vec::new()).unwrap();
        desk.restore(&backup());
        desk.change(vec![topic(EVENTS, 2)], Vec::new()).unwrap();
        desk.restore(&again);

        let topic = desk.placed(EVENTS);
        let ancestor = topic.ancestor.map(|it| (it.cluster.as_str(), it.log));
        assert_eq!(ancestor, expected.map(|it| (it, topic.partitions()[0].1)));
    }
}
