//! What a link stores from feature level 6 on: copies of lanes, options, policies and deletions.

use millrace_engine::balance::BalanceChange;
use millrace_engine::catalogue::{
    CopyCommand, CopyOptions, Handover, HandoverCommand, HandoverStage, Renamed, RosterCommand,
    SourceObject,
};
use millrace_engine::command::Entry;
use millrace_engine::mirror::{CopyChange, CopyStep, KAFKA_LOGS, LaneKey, LaneStep, Leeway};
use millrace_engine::outbox::{LaneTarget, TargetKind};
use millrace_engine::{CatalogueCommand, CatalogueEntry, Restored};
use millrace_types::Stamp;

use super::*;
use crate::catalogue::{deleted, queue, removed};
use crate::formats::{framed, golden};
use crate::roster::{founded, registration};

impl Site {
    fn reach_level_6(&mut self) {
        let founding = RosterCommand::Found(founded());
        let nodes = founded().nodes.into_iter();
        let registrations = nodes.map(|(node, at)| registration(node, &at, 6));
        for command in [founding].into_iter().chain(registrations) {
            self.desk.apply(command.into()).outcome.unwrap();
        }
    }

    /// Each message has its number as its size.
    fn lane_step(&self, first: u64, numbers: Range<u32>) -> Command {
        let (log, home, kind) = (QUEUE, SHARD, TargetKind::Queue);
        let step = CopyStep::Lane(LaneStep {
            key: LaneKey {
                target: LaneTarget { log, home, kind },
                shard: ShardId::new(2),
                life: 0,
            },
            first,
            messages: numbers.map(|it| (it.into(), it)).collect(),
        });
        let (epoch, pass) = (self.epoch(), 0);
        MirrorChange::Copy(CopyChange { epoch, pass, step }).into()
    }
}

#[test]
fn copies_of_a_lane_come_once_leave_with_their_source_and_join_the_outbox_at_the_promotion() {
    let (_, mut west) = pair(usual());
    west.apply(BalanceChange::Open([].into()));
    let steps = [(0, 1..4), (0, 2..6), (3, 0..0)].map(|(first, new)| west.lane_step(first, new));
    for step in steps.clone() {
        assert_eq!(west.apply(step), Outcome::Done);
    }
    let entries = steps
        .clone()
        .map(|it| Entry::new(Stamp::default(), it).encode().to_vec());
    let frames = entries.into_iter().chain([west.bench.shard.snapshot()]);
    golden("fields/copied_lanes", &framed(frames));
    assert_eq!(west.bench.shard.outbox().messages(), 0);

    west.promote(Promotion::Forced);

    let shard = &west.bench.shard;
    let sizes = shard.outbox().lane_from(QUEUE, 0).map(|it| it.bytes);
    assert_eq!(Vec::from_iter(sizes), [3, 4, 5]);
    assert_eq!((shard.copied_lanes().count(), shard.held().len()), (0, 3));
    let [late, ..] = steps;
    assert!(matches!(west.apply(late), Outcome::Refused(_)));
}

#[test]
fn leeway_counts_unless_it_was_nearly_gone_before_the_stop() {
    let used = |before: Option<u64>, after: [u64; 2]| {
        let leeway = |is_stopped, time| Leeway {
            is_stopped,
            left: [time, None],
        };
        let mut most = Leeway::default();
        assert_eq!(most.follow(leeway(false, before)), 0);
        after.map(|it| most.follow(leeway(true, Some(it))))
    };

    assert_eq!(used(Some(100), [0, 0]), [100, 100], "full at once");
    assert_eq!(used(None, [8, 4]), [0, 50], "a short time to live");
    assert_eq!(used(Some(2), [8, 4]), [0, 0], "expiring anyway");
}

#[test]
fn only_a_queue_that_has_been_consumed_and_is_not_temporary_has_leeway() {
    for (is_temporary, is_consumed) in [(false, true), (false, false), (true, true)] {
        let mut spec = queue_spec();
        spec.messages_max = Some(10);
        spec.rules.auto_delete = true;
        spec.rules.unused_ttl_ms = is_temporary.then_some(60_000);
        let mut bench = Bench::new(spec);
        bench.publish(4);
        if is_consumed {
            bench.acquire(1, 1);
        }

        let room = bench.queue().leeway(Wall::default()).map(|it| it.left[1]);

        assert_eq!(room, (is_consumed && !is_temporary).then_some(Some(60)));
    }
}

#[test]
fn a_restore_undoes_a_promotion_unless_the_receiver_may_have_taken_over() {
    use HandoverStage::{Closed, Draining, Sealed, Stopped};
    for stage in [Draining, Closed, Sealed, Stopped] {
        let mut east = Site::new("east", usual());
        east.reach_level_6();
        let attempt = Handover::new("west", 1, &["test/*".into()], stage);
        let step = HandoverCommand::Step(attempt, vec![address(JOBS), address(EVENTS)]);
        east.order(LinkCommand::Handover(step)).unwrap();

        let at = east.desk.now;
        let begun = east.desk.apply(CatalogueCommand::BeginAnew { at });
        begun.outcome.unwrap();
        east.configure();

        let topology = east.desk.catalogue.topology();
        let is_away = topology.handover(&address(JOBS)).is_some();
        east.publish(QUEUE, 1);
        let delivered = (!is_away).then(|| east.bench.acquire(1, 1).len());
        assert_eq!(delivered, (stage != Stopped).then_some(1), "{stage:?}");
    }
}

#[test]
fn a_backup_from_a_promotion_without_attempts_delivers_too() {
    let mut east = Site::new("east", usual());
    east.demote(Some(Demotion::Draining));
    east.publish(QUEUE, 1);

    east.desk.catalogue.mark_restored(&Restored::default());
    east.desk.change(usual(), Vec::new()).unwrap();
    east.configure();

    assert_eq!(east.bench.acquire(1, 1).len(), 1);
}

#[test]
fn the_format_of_options_deletions_and_handovers_stays_what_it_is() {
    let (_, mut west) = pair(usual());
    west.reach_level_6();
    let (own, epoch) = ("queue/own/gone", west.epoch());
    let desk = &mut west.desk;
    desk.change(vec![deleted(queue(own))], Vec::new()).unwrap();
    desk.change(Vec::new(), vec![removed(own)]).unwrap();
    let options = CopyOptions {
        follows_deletions: true,
        copies_policies: true,
        keep_deleted_ms: Some(60_000),
    };
    let policies = CopyCommand::Policies {
        epoch,
        namespace: "test".into(),
        by_name: [("all".into(), b"policy".to_vec().into())].into(),
    };
    let retire = CopyCommand::Retire {
        epoch,
        address: address(JOBS),
        log: Some(QUEUE),
        aside: Some(Renamed {
            address: address("queue/test/jobs.deleted-1"),
            wire: b"aside".to_vec().into(),
        }),
    };
    let attempt = Handover::new("north", 1, &["queue/own/*".into()], HandoverStage::Closed);
    let commands = [
        CopyCommand::Configure("dr".into(), options),
        policies,
        retire,
    ];
    let step = LinkCommand::Handover(HandoverCommand::Step(attempt, Vec::new()));

    let mut frames = Vec::new();
    for command in commands.map(LinkCommand::Copies).into_iter().chain([step]) {
        let (stamp, command) = (Stamp::default(), CatalogueCommand::from(command));
        assert_eq!(command.needs().unwrap().level, 6);
        desk.apply(command.clone()).outcome.unwrap();
        frames.push(CatalogueEntry { stamp, command }.encode().to_vec());
    }

    let topology = desk.catalogue.topology();
    assert!(topology.deletion(&address(own)).is_some());
    let counts = [topology.set_aside().count(), topology.handovers().count()];
    assert_eq!(
        (counts, topology.copied_policies("test").len()),
        ([1, 1], 1)
    );
    frames.push(desk.catalogue.snapshot());
    golden("fields/copies", &framed(frames));
}

#[test]
fn a_promoted_topic_of_kafka_is_not_copied_again_after_its_resource_is_removed() {
    let declared = deleted(topic(EVENTS, 1));
    let mut here = Site::new("here", vec![declared.clone()]);
    here.order(put("dr", "test/*")).unwrap();
    here.order(Site::new("kafka", Vec::new()).note()).unwrap();
    here.reach_level_6();
    let (epoch, logs) = (here.epoch(), vec![(SHARD, LogId::new(KAFKA_LOGS))]);
    let follow = LinkCommand::Follow {
        name: "dr".into(),
        epoch,
        object: Box::new(SourceObject::of_topic(declared.clone(), logs)),
        anew: false,
    };
    let desk = &mut here.desk;
    desk.apply(follow.clone().into()).outcome.unwrap();
    let commands = [
        CopyCommand::Configure("dr".into(), CopyOptions::default()),
        CopyCommand::Promote(epoch, vec![address(EVENTS)], Promotion::Planned),
    ];
    for command in commands.map(LinkCommand::Copies) {
        desk.apply(command.into()).outcome.unwrap();
    }

    desk.change(Vec::new(), vec![removed(EVENTS)]).unwrap();

    let refusal = desk.apply(follow.into()).outcome.unwrap_err();
    assert!(refusal.message.contains("it is promoted"), "{refusal}");
    desk.change(vec![declared], Vec::new()).unwrap();
    assert_eq!(desk.catalogue.topology().role(&address(EVENTS)), None);
    golden(
        "fields/deleted_promoted",
        &framed([desk.catalogue.snapshot()]),
    );

    let delete = LinkCommand::Delete("dr".into());
    desk.apply(delete.into()).outcome.unwrap();
    assert!(desk.catalogue.topology().deleted_promoted("dr").is_empty());
}

#[test]
fn a_copy_that_is_set_aside_leaves_its_ancestor_to_the_next_copy() {
    let (east, mut west) = (Site::new("east", usual()), Site::new("west", Vec::new()));
    west.reach_level_6();
    west.link_to(&east);
    let ancestor = |site: &Site, name| site.desk.placed(name).ancestor.cloned();
    let first = ancestor(&west, EVENTS);
    assert_eq!(first.as_ref().map(|it| it.cluster.as_str()), Some("east"));
    let options = CopyOptions {
        follows_deletions: true,
        ..CopyOptions::default()
    };
    let retire = CopyCommand::Retire {
        epoch: west.epoch(),
        address: address(EVENTS),
        log: Some(west.desk.placed(EVENTS).partitions()[0].1),
        aside: Some(Renamed {
            address: address("topic/test/aside"),
            wire: west.desk.placed(EVENTS).wire.clone(),
        }),
    };
    for command in [CopyCommand::Configure("dr".into(), options), retire] {
        west.order(LinkCommand::Copies(command)).unwrap();
    }

    west.order(west.following(&east, EVENTS)).unwrap();

    assert_eq!(ancestor(&west, EVENTS), first);
    let aside = ancestor(&west, "topic/test/aside").unwrap();
    assert_eq!(aside.cluster, "topic/test/aside");
}

#[test]
fn the_format_of_replaced_logs_stays_what_it_is() {
    let (east, mut west) = pair(usual());
    west.reach_level_6();
    let topology = east.desk.catalogue.topology();
    let replace = LinkCommand::Copies(CopyCommand::Replace {
        epoch: west.epoch(),
        object: Box::new(topology.source_object(&address(EVENTS)).unwrap()),
        shared_ends: vec![at(7)],
    });

    west.order(replace.clone()).unwrap();

    let shard = &west.bench.shard;
    let bound = &shard.queue(QUEUE).unwrap().spec().bindings[0];
    assert_eq!(bound.replaced[0].shared_end, at(7));
    let (stamp, command) = (Stamp::default(), replace.into());
    let entry = CatalogueEntry { stamp, command }.encode().to_vec();
    let frames = [entry, west.desk.catalogue.snapshot(), shard.snapshot()];
    golden("fields/replaced_logs", &framed(frames));
}
