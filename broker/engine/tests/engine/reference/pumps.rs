//! The pumps, which move copies, dead letters and redriven messages, and the headers of batches.
//! Both work as in the node. A pump runs only after an effect has woken it, so that a lost wake-up
//! shows.

use millrace_engine::command::{BatchHeader, Change, Command, returning_source};
use millrace_engine::marks::{Mark, Marks, OrderKey};
use millrace_engine::outcome::{Applied, DeadLetter, Effect, Outcome};
use millrace_engine::spec::{DeadLetters, QueueSpec};
use millrace_engine::{Exit, SIZE_FACTOR_MAX, Way};
use millrace_types::LogId;

use super::dimensions::Dimension;
use super::model::{Body, Route};
use super::world::{MAIN, PARTITIONS, World, wall};
use super::{Checked, require};
use crate::support::at;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Activity {
    Awake,
    /// Waits for messages at its source.
    Idle,
    /// Waits for room in its target.
    Blocked,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pump {
    pub(super) way: Way,
    pub(super) from: LogId,
    pub(super) to: LogId,
    pub(super) activity: Activity,
    /// For copies, the cursor. Otherwise the letters that have arrived and are not confirmed yet.
    pub(super) done: usize,
}

impl Pump {
    /// The pumps of a queue: its bindings, its dead letters, and a redrive to the main queue.
    pub(super) fn all_of(log: LogId, spec: &QueueSpec, dead_letters: DeadLetters) -> Vec<Self> {
        let copies = spec
            .partitions()
            .map(|partition| (Way::Copy, partition, log));
        let dead = dead_letters.target().map(|to| (Way::DeadLetter, log, to));
        let redrive = (log != MAIN).then_some((Way::Redrive, log, MAIN));
        let (activity, done) = (Activity::Idle, 0);
        let pump = |(way, from, to)| Self {
            way,
            from,
            to,
            activity,
            done,
        };
        copies.chain(dead).chain(redrive).map(pump).collect()
    }

    fn route(&self) -> Route {
        match self.way {
            Way::Redrive => Route::To(self.to),
            _ => Route::Dead,
        }
    }
}

impl World {
    /// The header that the node makes of messages for a queue.
    pub(super) fn header(&self, log: LogId, way: Way, batch: &[Body]) -> BatchHeader {
        let stored = |it: &Body| {
            if way == Way::Copy {
                it.stored.min(self.now.wall)
            } else {
                self.now.wall
            }
        };
        let mark = |it: &Body| {
            let is_alive = way != Way::DeadLetter;
            let due = it.deliver_at.filter(|due| is_alive && *due > stored(it));
            let ttl = it.ttl.filter(|_| is_alive);
            Mark {
                priority: it.priority,
                due: due.map(wall),
                expires: ttl.map(|ttl| wall(due.unwrap_or(stored(it)) + ttl)),
                key: it.key.map(|key| OrderKey::of(&[key])),
            }
        };
        let sizes: Vec<u32> = batch.iter().map(|it| it.size).collect();
        let mut header = BatchHeader {
            count: batch.len().try_into().unwrap(),
            bytes: sizes.iter().copied().map(u64::from).sum(),
            ..BatchHeader::default()
        };
        let Some(model) = self.models.get(&log) else {
            return header;
        };
        header.marks = match model.is_ordered() {
            true => Marks::with_keys(batch.iter().map(mark)),
            false => Marks::new(batch.iter().map(mark)),
        };
        if way == Way::Copy {
            let times = batch.iter().map(|it| it.ttl.map(|_| wall(stored(it))));
            header.details.set_first_stored(times);
        }
        let (smallest, largest) = (*sizes.iter().min().unwrap(), *sizes.iter().max().unwrap());
        let is_mixed = u64::from(largest) > u64::from(smallest) * SIZE_FACTOR_MAX;
        let is_upgraded = self.shard.semantics() != millrace_engine::Semantics::Legacy;
        if is_upgraded && batch.len() > 1 && (is_mixed || model.spec.bytes_max.is_some()) {
            header.details.set_sizes(sizes);
        }
        if !is_upgraded {
            header.details = Default::default();
        }
        header
    }

    /// Puts a batch into the model of the queue that has taken it.
    pub(super) fn admit(&mut self, log: LogId, way: Way, batch: &[Body]) {
        self.model(log).admit(way, batch);
        if (log, way) != (MAIN, self.way) {
            return;
        }
        self.has_entered = true;
        let model = self.model(log);
        for body in batch {
            let effects = [
                (Dimension::Priority, body.priority > 0),
                (Dimension::DeliverAt, body.deliver_at.is_some()),
                (Dimension::Ttl, body.ttl.is_some()),
                (Dimension::Key, body.key.is_some()),
                (Dimension::Sizes, body.size != batch[0].size),
                (
                    Dimension::MessageBytes,
                    body.size >= model.spec.message_bytes_max,
                ),
            ];
            model
                .effects
                .extend(effects.iter().filter(|it| it.1).map(|it| it.0));
        }
    }

    pub(super) fn wake_pumps(&mut self, effect: &Effect) {
        for pump in &mut self.pumps {
            let is_idle = pump.activity == Activity::Idle;
            let is_woken = match *effect {
                Effect::TransferDue { queue } => queue == pump.to,
                Effect::Appended { log, .. } => {
                    is_idle && pump.way == Way::Copy && log == pump.from
                }
                Effect::DeadLettersDue { queue } => is_idle && queue == pump.from,
                _ => false,
            };
            if is_woken {
                pump.activity = Activity::Awake;
            }
        }
    }

    fn letters(&self, pump: &Pump) -> Vec<DeadLetter> {
        let source = self.shard.queue(pump.from).unwrap();
        match pump.route() {
            Route::Dead => source.dead_letters(source.first_dead_letter(), usize::MAX),
            Route::To(to) => source.sent_to(to, usize::MAX),
        }
    }

    /// The messages that wait at the source of a pump.
    pub(super) fn backlog(&self, pump: &Pump) -> Vec<Body> {
        if pump.way == Way::Copy {
            return self.topic[&pump.from][pump.done..].to_vec();
        }
        let body = |it: &DeadLetter| self.models[&pump.from].find(it.offset.get()).unwrap().body;
        self.letters(pump)[pump.done..].iter().map(body).collect()
    }

    pub(super) fn check_pumps(&self) -> Checked {
        for pump in &self.pumps {
            if pump.way == Way::Copy {
                let cursor = self.shard.queue(pump.to).unwrap().cursor(pump.from);
                let is_right = cursor == Some(at(pump.done as u64));
                require!(
                    is_right,
                    "each message is copied once",
                    "{cursor:?} for {pump:?}"
                );
            } else {
                self.models[&pump.from].compare_outbox(pump.route(), &self.letters(pump))?;
            }
            if pump.activity != Activity::Awake
                && let Some(first) = self.backlog(pump).first()
            {
                let is_blocked = pump.activity == Activity::Blocked;
                require!(is_blocked, "new messages wake their pump", "{pump:?}");
                let has_reason = !self.models[&pump.to]
                    .objections(pump.way, &[*first])
                    .is_empty();
                require!(
                    has_reason,
                    "room wakes the pumps",
                    "{pump:?} with {first:?}"
                );
            }
        }
        Ok(())
    }

    /// Lets a pump that is awake propose one entry.
    pub(super) fn run_pump(&mut self, index: usize) -> Checked {
        let pump = self.pumps[index];
        if pump.way != Way::Copy && pump.done > 0 {
            return self.confirm(index);
        }
        let backlog = self.backlog(&pump);
        if backlog.is_empty() {
            self.pumps[index].activity = Activity::Idle;
            return Ok(());
        }
        let room = self.shard.queue(pump.to).unwrap().room(pump.way);
        let fits = |count: &usize| {
            let bytes = backlog[..*count].iter().map(|it| u64::from(it.size));
            *count as u64 <= room.messages && bytes.sum::<u64>() <= room.bytes
        };
        let count = (1..=backlog.len()).take_while(fits).count();
        // Without room, one message is tried anyway, unless the queue will report when it has room.
        let batch = &backlog[..count.max(1)];
        self.model(pump.to).note_offer(&backlog);
        self.note(|| format!("{pump:?} finds {room:?} for {batch:?}"));
        if count == 0 && room.awaited {
            self.pumps[index].activity = Activity::Blocked;
            return self.check_pumps();
        }
        let reasons = self.models[&pump.to].objections(pump.way, batch);
        let applied = self.offer(&pump, batch);
        if let Outcome::Refused(refusal) = &applied.outcome {
            require!(
                !reasons.is_empty(),
                "a move waits only for a reason",
                "{refusal:?}"
            );
            require!(
                count == 0,
                "a queue has the room that it reports",
                "{room:?}"
            );
            self.pumps[index].activity = Activity::Blocked;
        } else {
            require!(reasons.is_empty(), "a move waits for room", "{reasons:?}");
            self.admit(pump.to, pump.way, batch);
            self.pumps[index].done += batch.len();
            if pump.from == PARTITIONS[1] {
                self.model(pump.to).effects.insert(Dimension::Partitions);
            }
        }
        self.follow(applied)
    }

    fn offer(&mut self, pump: &Pump, bodies: &[Body]) -> Applied {
        let (queue, batch) = (pump.to, self.header(pump.to, pump.way, bodies));
        self.propose(match pump.way {
            Way::Copy => Command::Transfer {
                queue,
                revision: self.shard.queue(queue).unwrap().revision(),
                partition: pump.from,
                from: at(pump.done as u64),
                to: at((pump.done + bodies.len()) as u64),
                batch: Some(batch),
            },
            _ => Command::AcceptDead {
                queue,
                source: match pump.route() {
                    Route::Dead => pump.from,
                    Route::To(_) => returning_source(pump.from),
                },
                number: self.letters(pump)[0].number,
                batch,
            },
        })
    }

    fn confirm(&mut self, index: usize) -> Checked {
        let pump = self.pumps[index];
        let arrived = &self.letters(&pump)[..pump.done];
        let (queue, number) = (pump.from, arrived[pump.done - 1].number + 1);
        let (command, exit) = match pump.route() {
            Route::Dead => (Command::ConfirmDead { queue, number }, Exit::Dead),
            Route::To(to) => {
                let change = Some(Change::Arrived { to, number });
                (Command::Manage { queue, change }, Exit::Moved)
            }
        };
        let applied = self.propose(command);
        for letter in arrived {
            self.model(queue).end(letter.offset.get(), exit);
        }
        self.pumps[index].done = 0;
        self.follow(applied)
    }
}
