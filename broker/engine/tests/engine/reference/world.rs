//! A shard beside the models of its queues. Applies entries as a leader does, and compares.

use std::collections::BTreeMap;

use millrace_engine::command::{Command, Entry};
use millrace_engine::outcome::{Applied, BodyChange, Effect};
use millrace_engine::spec::{DeadLetters, Overflow, Paused, QueueSpec};
use millrace_engine::{ClockGuard, SelectorScan, Semantics, Shard, Skip, Way};
use millrace_types::{Elapsed, LogId, LogIndex, ShardId, Stamp, Wall};

use super::dimensions::{Dimension, Row};
use super::model::{Body, Message, Model, Now};
use super::pumps::Pump;
use super::{Checked, Effects, require};
use crate::support::{EPOCH, address, at, configure_to, partition_spec};

/// The queue that a row declares.
pub(super) const MAIN: LogId = LogId::new(1);
pub(super) const MAIN_DEAD: LogId = LogId::new(2);
/// A plain queue, from which dead letters and redriven messages come.
pub(super) const OTHER: LogId = LogId::new(3);
pub(super) const OTHER_DEAD: LogId = LogId::new(4);
pub(super) const PARTITIONS: [LogId; 2] = [LogId::new(5), LogId::new(6)];

/// More entries than the shard needs to do all that is due at one time.
const TICKS_MAX: usize = 10;

pub(super) const fn wall(millis: u64) -> Wall {
    Wall::from_millis(EPOCH + millis)
}

pub(super) struct World {
    pub(super) shard: Shard,
    pub(super) models: BTreeMap<LogId, Model>,
    pub(super) topic: BTreeMap<LogId, Vec<Body>>,
    pub(super) pumps: Vec<Pump>,
    /// The way on which most messages enter the main queue.
    pub(super) way: Way,
    pub(super) row: Row,
    /// The row, with the change of declaration that is in force.
    pub(super) declared: Row,
    pub(super) now: Now,
    /// The highest time of day that an entry has had.
    pub(super) latest_wall: u64,
    /// The last id of a consumer.
    pub(super) consumers: u64,
    /// The consumers that have opened a session.
    pub(super) with_session: Vec<u64>,
    pub(super) scans: BTreeMap<u64, SelectorScan>,
    /// The stream in which clients publish.
    pub(super) stream: u64,
    /// True while consumers are slow, so that the queue fills up.
    pub(super) is_filling: bool,
    /// True once a message has entered the main queue on `way`.
    pub(super) has_entered: bool,
    pub(super) trace: Option<Vec<String>>,
    effects: Effects,
    index: u64,
    /// The index at which the shard was restored last.
    restored: u64,
}

impl World {
    pub(super) fn new(semantics: Semantics, way: Way, row: Row) -> Self {
        let mut world = Self {
            shard: Shard::new(ShardId::new(1)),
            models: BTreeMap::new(),
            topic: PARTITIONS.map(|log| (log, Vec::new())).into(),
            pumps: Vec::new(),
            way,
            row,
            declared: row,
            now: Now::default(),
            latest_wall: 0,
            consumers: 0,
            with_session: Vec::new(),
            scans: BTreeMap::new(),
            stream: 0,
            is_filling: false,
            has_entered: false,
            trace: None,
            effects: Effects::new(),
            index: 0,
            restored: 0,
        };
        if semantics != Semantics::Legacy {
            world.propose(Command::Upgrade { semantics });
            world.propose(millrace_engine::balance::BalanceChange::Open([].into()).into());
        }
        for (partition, log) in (0..).zip(PARTITIONS) {
            let (address, spec) = (address("topic/test/events"), partition_spec());
            world.propose(Command::ConfigurePartition {
                log,
                address,
                partition,
                revision: 1,
                spec,
                role: None,
            });
        }
        for (log, spec, dead_letters) in world.queues() {
            world.pumps.extend(Pump::all_of(log, &spec, dead_letters));
            world
                .models
                .insert(log, Model::new(spec.clone(), dead_letters));
            world.configure(log, spec);
        }
        world
    }

    fn queues(&self) -> [(LogId, QueueSpec, DeadLetters); 4] {
        let (row, to) = (self.row, DeadLetters::To);
        let mut plain = Row::PLAIN.spec(Paused::Nothing);
        let bindings = std::mem::take(&mut plain.bindings);
        let (mut dead, mut other) = (plain.clone(), plain.clone());
        dead.messages_max = row.pick(Dimension::DeadQueue, &[None, Some(2), Some(2), None, None]);
        if row.pick(Dimension::DeadQueue, &[false, false, true, false, false]) {
            dead.rules.overflow = Overflow::DropOldest;
        }
        if self.way == Way::Copy {
            (other.bindings, other.messages_max) = (bindings, Some(3));
            other.rules.overflow = Overflow::DropOldest;
        }
        let targets = [
            to(MAIN_DEAD),
            to(MAIN_DEAD),
            to(MAIN_DEAD),
            DeadLetters::Waiting,
            DeadLetters::Dropped,
        ];
        let of_other = if self.way == Way::DeadLetter {
            MAIN
        } else {
            OTHER_DEAD
        };
        [
            (MAIN_DEAD, dead, DeadLetters::Dropped),
            (OTHER_DEAD, plain, DeadLetters::Dropped),
            (
                MAIN,
                row.spec(Paused::Nothing),
                row.pick(Dimension::DeadQueue, &targets),
            ),
            (OTHER, other, to(of_other)),
        ]
    }

    pub(super) fn configure(&mut self, log: LogId, spec: QueueSpec) -> Applied {
        let (name, dead_letters) = (format!("queue/test/q{log}"), self.model(log).dead_letters);
        self.propose(configure_to(dead_letters, log, &name, self.index, spec))
    }

    pub(super) fn model(&mut self, log: LogId) -> &mut Model {
        self.models.get_mut(&log).unwrap()
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }

    /// Applies a command to the shard. The caller tells the models, and then calls `follow`.
    pub(super) fn propose(&mut self, command: Command) -> Applied {
        self.index += 1;
        let now = self.now;
        self.latest_wall = self.latest_wall.max(now.wall);
        let guard = ClockGuard {
            ahead_ms: self.latest_wall - now.wall,
            skip: now.skip.map(|(from, ms)| Skip {
                from: wall(from),
                ms,
            }),
        };
        let stamp = Stamp {
            wall: wall(self.latest_wall),
            elapsed: Elapsed::from_millis(now.elapsed),
        };
        let entry = Entry::decode(
            &Entry {
                stamp,
                command,
                guard,
            }
            .encode(),
        )
        .unwrap();
        self.note(|| format!("{now:?} {:?}", entry.command));
        let applied = self.shard.apply(LogIndex::new(self.index), &entry);
        self.note(|| format!("    {:?} {:?}", applied.outcome, applied.effects));
        for model in self.models.values_mut() {
            (model.now, model.entry) = (now, self.index);
        }
        applied
    }

    /// Carries out the effects of an entry, ticks only if the shard asks for it, and compares.
    pub(super) fn follow(&mut self, mut applied: Applied) -> Checked {
        for ticks in 0.. {
            for model in self.models.values_mut() {
                model.now = self.now;
                model.advance();
            }
            self.carry_out(&applied)?;
            let deadline = self.shard.next_deadline();
            if deadline.is_none_or(|deadline| deadline.as_millis() > self.now.elapsed) {
                break;
            }
            require!(ticks < TICKS_MAX, "a shard comes to rest", "{deadline:?}");
            applied = self.propose(Command::Tick);
        }
        for (log, model) in &mut self.models {
            model.compare(self.shard.queue(*log).unwrap())?;
        }
        self.check_pumps()
    }

    fn carry_out(&mut self, applied: &Applied) -> Checked {
        let mut lists = Vec::new();
        for effect in &applied.effects {
            self.wake_pumps(effect);
            match effect {
                Effect::Deliver {
                    session,
                    deliveries,
                    ..
                } => lists.push((session.get(), &deliveries[..])),
                Effect::Available { queue, .. } => self.model(*queue).has_waiting_call = false,
                _ => {}
            }
        }
        let (model, engine) = (
            self.models.get_mut(&MAIN).unwrap(),
            self.shard.queue(MAIN).unwrap(),
        );
        model.deliver_to_sessions(&lists, engine)?;
        if lists.len() > 1 {
            // The last of these deliveries is not known.
            model.chose_oldest = None;
        }
        for change in &applied.bodies {
            if let BodyChange::Discard { log, offsets } = change {
                let range = offsets.start.get()..offsets.end.get();
                let (model, engine) = (&self.models[log], self.shard.queue(*log).unwrap());
                // The comparison decides about messages that were dropped instead of delivered.
                let is_dropped = |it: &Message| {
                    model.is_exhausted(it) && engine.state_of(at(it.offset)).is_none()
                };
                let held = model.offsets(|it| range.contains(&it.offset) && !is_dropped(it));
                require!(
                    held.is_empty(),
                    "held messages keep their bodies",
                    "{held:?} of {log}"
                );
            }
        }
        Ok(())
    }

    /// Replaces the shard by its snapshot, and collects the values that have decided something.
    pub(super) fn finish_step(&mut self) -> Checked {
        if std::mem::replace(&mut self.restored, self.index) == self.index {
            return Ok(());
        }
        let restored = Shard::restore(&self.shard.snapshot());
        let is_same = restored.as_ref() == Ok(&self.shard);
        require!(
            is_same,
            "a snapshot restores the state",
            "{:?}",
            restored.err()
        );
        self.shard = restored.unwrap();
        let effects = std::mem::take(&mut self.model(MAIN).effects);
        let is_of_row = |it: &Dimension| self.declared.value(*it) == self.row.value(*it);
        self.effects.extend(effects.into_iter().filter(is_of_row));
        Ok(())
    }

    /// The dimensions whose value in the row has decided something. A plain value has nothing to
    /// decide, and nothing counts before a message has come on the row's way.
    pub(super) fn took_effect(&self) -> Effects {
        let all = Dimension::ALL.iter().copied().filter(|_| self.has_entered);
        all.filter(|it| !self.row.has(*it) || self.effects.contains(it))
            .collect()
    }
}
