//! Two clusters of one shard each, and a link between them that the tests drive by hand.

mod copies;
mod ids;
mod kinds;
mod objects;
mod queues;
mod topics;

use std::ops::Range;

use millrace_engine::catalogue::{Declared, LinkCommand, LinkStage};
use millrace_engine::command::{BatchHeader, Command};
use millrace_engine::marks::Marks;
use millrace_engine::mirror::{
    Demotion, MirrorAppend, MirrorChange, MirrorFacts, MirrorRun, Promotion, QueueProgress,
};
use millrace_engine::outcome::Outcome;
use millrace_engine::{Semantics, Shard};
use millrace_types::{LogId, Refusal, ShardId, Wall};

use crate::catalogue::{Desk, bound_to, topic};
use crate::support::{Bench, EPOCH, QUEUE, address, at, batch, queue_spec};

const JOBS: &str = "queue/test/jobs";
const EVENTS: &str = "topic/test/events";
const SHARD: ShardId = ShardId::new(1);

/// A cluster. Its first queue and topic get the log ids that `Bench` knows.
struct Site {
    id: &'static str,
    desk: Desk,
    bench: Bench,
}

fn usual() -> Vec<Declared> {
    vec![bound_to(JOBS, EVENTS), topic(EVENTS, 1)]
}

/// A source with these objects, and a receiver that follows them.
fn pair(objects: Vec<Declared>) -> (Site, Site) {
    let (east, mut west) = (Site::new("east", objects), Site::new("west", Vec::new()));
    west.link_to(&east);
    (east, west)
}

fn put(name: &str, pattern: &str) -> LinkCommand {
    LinkCommand::Put {
        name: name.into(),
        address: "http://source".into(),
        patterns: vec![pattern.into()],
    }
}

fn run(offsets: Range<u64>) -> MirrorRun {
    MirrorRun {
        first: at(offsets.start),
        stored_at: Wall::from_millis(EPOCH),
        batch: batch(offsets.count().try_into().unwrap()),
        live: Vec::new(),
    }
}

/// The `reason` of a refusal, or else its code.
#[track_caller]
fn reason(outcome: Outcome) -> String {
    let Outcome::Refused(mut refusal) = outcome else {
        panic!("{outcome:?} is no refusal")
    };
    refusal
        .metadata
        .remove("reason")
        .unwrap_or_else(|| refusal.code.reason().into())
}

impl Site {
    fn new(id: &'static str, objects: Vec<Declared>) -> Self {
        let (mut desk, mut bench) = (Desk::new(1), Bench::new(queue_spec()));
        desk.now = Wall::from_millis(EPOCH);
        desk.catalogue.renumber(Wall::default());
        desk.change(objects, Vec::new()).unwrap();
        bench.shard = Shard::new(SHARD);
        bench.apply(Command::Upgrade {
            semantics: Semantics::Current,
        });
        let mut site = Self { id, desk, bench };
        site.configure();
        site
    }

    fn configure(&mut self) {
        let applied = self.bench.shard.configured_revision();
        for command in self.desk.catalogue.commands_for(SHARD, applied) {
            assert_eq!(self.apply(command), Outcome::Done);
        }
    }

    fn apply(&mut self, command: impl Into<Command>) -> Outcome {
        let outcome = self.bench.apply(command.into()).outcome;
        assert_eq!(
            Shard::restore(&self.bench.shard.snapshot()).unwrap(),
            self.bench.shard
        );
        outcome
    }

    /// Returns whether the catalogue has changed.
    fn order(&mut self, command: LinkCommand) -> Result<bool, Refusal> {
        let applied = self.desk.apply(command.into());
        self.configure();
        applied.outcome.map(|_| applied.changed)
    }

    fn epoch(&self) -> u64 {
        self.desk.catalogue.topology().link("dr").unwrap().epoch
    }

    fn note(&self) -> LinkCommand {
        LinkCommand::Note {
            name: "dr".into(),
            source_cluster: self.id.into(),
            synced_at: self.desk.now,
        }
    }

    fn link_to(&mut self, source: &Self) {
        self.order(put("dr", "test/*")).unwrap();
        self.order(source.note()).unwrap();
        for (address, _) in source.desk.catalogue.topology().iter() {
            self.order(self.following(source, &address.to_string()))
                .unwrap();
        }
    }

    fn following(&self, source: &Self, name: &str) -> LinkCommand {
        let object = source
            .desk
            .catalogue
            .topology()
            .source_object(&address(name));
        LinkCommand::Follow {
            name: "dr".into(),
            epoch: self.epoch(),
            object: Box::new(object.unwrap()),
            anew: false,
        }
    }

    fn demote(&mut self, stage: Option<Demotion>) {
        let (addresses, to) = (vec![address(JOBS), address(EVENTS)], "west".into());
        self.order(LinkCommand::Demote {
            addresses,
            to,
            stage,
        })
        .unwrap();
    }

    fn promote(&mut self, promotion: Promotion) {
        let (name, from, to) = ("dr".into(), LinkStage::Copying, LinkStage::Promoting);
        self.order(LinkCommand::SetStage { name, from, to })
            .unwrap();
        let (name, epoch, incomplete) = ("dr".into(), self.epoch(), Vec::new());
        self.order(LinkCommand::Promote {
            name,
            epoch,
            promotion,
            incomplete,
        })
        .unwrap();
    }

    fn facts(&self, log: LogId) -> MirrorFacts {
        self.bench
            .shard
            .mirror_facts(log, self.bench.shard.wall())
            .unwrap()
    }

    fn publish(&mut self, log: LogId, count: u32) -> Outcome {
        self.apply(Command::Publish {
            log,
            batch: batch(count),
            dedup: None,
        })
    }

    /// The append that brings a log to the end of its source.
    fn appending(&self, source: &Self, log: LogId, runs: Vec<MirrorRun>) -> MirrorAppend {
        let (from, facts) = (self.facts(log).end, source.facts(log));
        let (to, partition) = (facts.stable_end, source.bench.shard.partition(log));
        let skips = partition
            .map(|it| it.skips_within(from..to))
            .unwrap_or_default();
        MirrorAppend {
            log,
            epoch: self.epoch(),
            source: facts.mark,
            from,
            to,
            skips,
            runs,
        }
    }

    fn copy(&mut self, source: &Self, log: LogId, runs: Vec<MirrorRun>) -> Outcome {
        self.apply(MirrorChange::Append(self.appending(source, log, runs)))
    }

    fn copy_queue(&mut self, source: &Self) -> Outcome {
        let queue = source.bench.queue();
        let runs = queue.unsettled(self.facts(QUEUE).end).map(|it| MirrorRun {
            first: it.offset,
            stored_at: source.bench.shard.wall(),
            batch: BatchHeader {
                marks: Marks::with_keys([queue.mark_of(it.offset)]),
                ..batch(1)
            },
            live: Vec::new(),
        });
        self.copy(source, QUEUE, runs.collect())
    }

    /// Applies the source's settlements, and returns the number of commands for that.
    fn settle_like(&mut self, source: &Self) -> usize {
        let (mut offsets, mut commands) = (at(0)..source.facts(QUEUE).end, 0);
        while commands == 0 || !offsets.is_empty() {
            let page = source
                .bench
                .shard
                .progress_page(QUEUE, offsets.clone())
                .unwrap();
            let (end, epoch) = (page.offsets.end, self.epoch());
            match self.apply(MirrorChange::Queue(QueueProgress {
                log: QUEUE,
                epoch,
                round: 1,
                page,
            })) {
                Outcome::Done => offsets.start = end,
                other => assert!(matches!(other, Outcome::Cursor(_)), "{other:?}"),
            }
            commands += 1;
        }
        commands
    }
}
