//! Random steps: of publishers, of people, and of time.

use millrace_engine::FailurePolicy::Suspect;
use millrace_engine::Way;
use millrace_engine::command::{Change, Command, Dedup, DedupId, PurgeExtras, Settle};
use millrace_engine::marks::StreamId;
use millrace_engine::outcome::{Applied, Outcome};
use millrace_engine::spec::Paused;
use millrace_types::{DedupKey, LogId};

use super::dimensions::{Dimension, go_together};
use super::model::Body;
use super::pumps::Activity;
use super::table::Random;
use super::world::{MAIN, MAIN_DEAD, OTHER, OTHER_DEAD, PARTITIONS, World};
use super::{Checked, require};
use crate::support::at;

/// Publishers pause at this many messages in a queue or before it, so that steps stay cheap.
const BACKLOG_MAX: usize = 12;
/// Any two sizes differ by more than a factor of two, so a queue may not average them. The largest
/// one exceeds the limit of bytes.
const MIXED_SIZES: [u32; 8] = [20, 20, 20, 100, 100, 100, 250, 700];

/// Longer than all delays and times to live of a row.
const SKIP_MS: u64 = 3_600_000;

impl World {
    pub(super) fn step(&mut self, random: &mut Random) -> Checked {
        match random.below(100) {
            0..16 => self.feed(self.way, random),
            16..20 => self.feed(Way::Publish, random),
            20..22 => self.feed(random.of(&[Way::Copy, Way::Redrive]), random),
            22..31 => self.run_pumps(random),
            31..39 => {
                let (policy, messages_max) = (self.policy(random), random.of(&[1, 2, 4]));
                self.receive(MAIN, policy, messages_max).map(drop)
            }
            39..49 if self.is_filling => self.feed(self.way, random),
            39..58 => self.settle_any(random),
            58..66 => self.use_session(random),
            66..70 => self.disconnect(random),
            70..79 => self.pass(random.of(&[1, 2, 4, 8, 12])),
            79..83 => self.pass_shard_time(random.of(&[400, 2000, 2000])),
            83..86 => self.jump(random),
            86..89 => self.manage(random),
            89..92 => self.change_declaration(random),
            92..95 => self.switch_pause(random),
            95..98 => self.use_dead_letters(random),
            _ => {
                self.is_filling = !self.is_filling;
                Ok(())
            }
        }?;
        self.serve_selectors(random)?;
        if self.models[&MAIN].usage.is_abandoned {
            self.finish_step()?;
            self.revive()?;
        }
        self.finish_step()
    }

    /// Keeps an abandoned queue, as an adoption does, and gives it the row's rules again.
    fn revive(&mut self) -> Checked {
        let mut kept = self.models[&MAIN].spec.clone();
        let paused = kept.rules.paused;
        (kept.rules.auto_delete, kept.rules.unused_ttl_ms) = (false, None);
        let applied = self.configure(MAIN, kept.clone());
        self.model(MAIN).declare(kept);
        self.follow(applied)?;
        self.declare(paused)
    }

    /// Passes time by the millisecond. The shard gets an entry only when it has asked for one.
    fn pass(&mut self, millis: u64) -> Checked {
        for left in (0..millis).rev() {
            self.now.elapsed += 1;
            self.now.wall += 1;
            let sent = self.judge_due();
            let deadline = self.shard.next_deadline();
            let is_due = deadline.is_some_and(|it| it.as_millis() <= self.now.elapsed);
            if !sent.is_empty() {
                require!(is_due, "the end of a lease is a deadline", "{deadline:?}");
                let applied = self.propose(Command::NoteSent { sent });
                self.follow(applied)?;
            } else if is_due {
                let applied = self.propose(Command::Tick);
                self.follow(applied)?;
            } else if left == 0 {
                self.follow(Applied::default())?;
            }
        }
        Ok(())
    }

    /// Passes shard time alone, at most until a lease or session ends. A lease lasts a second or
    /// more, which would otherwise outlast all due times and expiries.
    fn pass_shard_time(&mut self, millis: u64) -> Checked {
        let mut end = self.now.elapsed + millis;
        for model in self.models.values() {
            let leases = model
                .messages
                .iter()
                .filter_map(|it| Some(it.lease()?.until));
            let sessions = model.sessions.iter().filter_map(|it| it.ends);
            end = leases.chain(sessions).fold(end, u64::min);
        }
        self.now.elapsed = end - 1;
        self.pass(1)
    }

    /// Lets the time of day jump, or ends the doubt about the last jump.
    fn jump(&mut self, random: &mut Random) -> Checked {
        let now = &mut self.now;
        let value = self.row.value(Dimension::Clock);

        match (Dimension::Clock.values()[value], now.skip.take()) {
            ("right", _) => return Ok(()),
            // A small jump is believed.
            ("jumps", _) => now.wall += random.of(&[7, 40]),
            (_, None) if self.latest_wall > now.wall => return Ok(()),
            (_, None) => (now.skip, now.wall) = (Some((now.wall, SKIP_MS)), now.wall + SKIP_MS),
            ("ahead and corrected", Some((_, skipped))) => now.wall -= skipped,
            (_, Some(_)) => {}
        }
        if now.skip.is_none() && !self.model(MAIN).messages.is_empty() {
            self.model(MAIN).effects.insert(Dimension::Clock);
        }
        let applied = self.propose(Command::Tick);
        self.follow(applied)
    }

    fn body(&self, random: &mut Random) -> Body {
        let mut has = |mark, cases| self.row.has(mark) && random.one_in(cases);
        let marks = [Dimension::Priority, Dimension::DeliverAt, Dimension::Ttl];
        let ([priority, deliver_at, ttl], stored) = (marks.map(|it| has(it, 3)), self.now.wall);
        let key = self.row.has(Dimension::Key) && !random.one_in(6);
        Body {
            size: self
                .row
                .pick(Dimension::Sizes, &[100, random.of(&MIXED_SIZES)]),
            key: key.then(|| random.of(&[1, 1, 2, 3])),
            priority: if priority {
                random.of(&[1, 9, 20, 31])
            } else {
                0
            },
            deliver_at: deliver_at
                .then(|| (stored + random.of(&[0, 8, 13, 20, 40])).saturating_sub(3)),
            ttl: ttl.then(|| random.of(&[4, 15, 35])),
            stored,
        }
    }

    /// Starts some messages on a way to the main queue.
    fn feed(&mut self, way: Way, random: &mut Random) -> Checked {
        let mut batch: Vec<Body> = (0..random.of(&[1, 1, 2, 3, 4]))
            .map(|_| self.body(random))
            .collect();
        let pumps = self
            .pumps
            .iter()
            .filter(|it| (it.way, it.to) == (way, MAIN));
        let waiting: usize = pumps.map(|it| self.backlog(it).len()).sum();
        let resting = self.models[&MAIN].offsets(|it| it.route().is_none()).len();
        if waiting.max(resting) >= BACKLOG_MAX {
            return self.settle_any(random);
        }
        match way {
            Way::Publish => {
                // The front refuses a message that is too large; the engine never sees it.
                let size_max = self.models[&MAIN].spec.message_bytes_max;
                batch
                    .iter_mut()
                    .for_each(|it| it.size = it.size.min(size_max));
                let has_id = self.row.has(Dimension::Dedup) && random.one_in(2);
                self.stream += u64::from(random.one_in(2));
                return match has_id {
                    true => self.publish(MAIN, &batch[..1], Some(random.of(&[1, 2]))),
                    false => self.publish(MAIN, &batch, None),
                };
            }
            Way::Copy => {
                let partitions = self.row.pick(Dimension::Partitions, &[1, 2]);
                self.store(random.of(&PARTITIONS[..partitions]), batch)?;
            }
            Way::DeadLetter => {
                self.publish(OTHER, &batch, None)?;
                let note = String::new();
                self.consume(OTHER, 4, &Settle::Reject { note })?;
            }
            Way::Redrive => {
                self.publish(OTHER, &batch, None)?;
                self.redrive(OTHER)?;
            }
        }
        match random.one_in(3) {
            true => Ok(()),
            false => self.run_pumps(random),
        }
    }

    fn store(&mut self, log: LogId, bodies: Vec<Body>) -> Checked {
        let (batch, dedup) = (self.header(log, Way::Publish, &bodies), None);
        // The stored times of a topic never go back.
        let stored = self.latest_wall.max(self.now.wall);
        let bodies = bodies.into_iter().map(|body| Body { stored, ..body });
        self.topic.get_mut(&log).unwrap().extend(bodies);
        let applied = self.propose(Command::Publish { log, batch, dedup });
        self.follow(applied)
    }

    fn publish(&mut self, log: LogId, bodies: &[Body], id: Option<u8>) -> Checked {
        let (mut batch, stream) = (self.header(log, Way::Publish, bodies), self.stream);
        if self.models[&log].is_ordered() {
            batch.details.set_stream(StreamId(stream));
        }
        let dedup = id.map(|id| Dedup {
            id: DedupId::Message(DedupKey::new([id; 16])),
            age_ms: 0,
        });
        self.note(|| format!("{bodies:?}"));
        let applied = self.propose(Command::Publish { log, batch, dedup });
        let (now, outcome, model) = (self.now.elapsed, &applied.outcome, self.model(log));
        let known = id
            .and_then(|id| model.dedup_ids.get(&id))
            .filter(|(_, until)| now < *until);
        let reasons = model.objections_in_stream(stream, bodies);
        if let Some((offset, _)) = known {
            let is_repeated = *outcome == Outcome::Repeated(at(*offset)..at(offset + 1));
            require!(
                is_repeated,
                "a dedup id is remembered",
                "{outcome:?} for {offset}"
            );
            model.effects.insert(Dimension::Dedup);
        } else if let Outcome::Refused(refusal) = outcome {
            let has_reason = reasons.contains(&refusal.code);
            require!(
                has_reason,
                "no refusal without a reason",
                "{refusal:?} for {reasons:?}"
            );
            model.note_offer(bodies);
            model.refuse_in_stream(stream, bodies, refusal.code);
            if model.is_ordered() && bodies.iter().any(|it| it.priority > 0) {
                model.effects.insert(Dimension::Priority);
            }
        } else {
            require!(
                reasons.is_empty(),
                "a publish is refused for each reason",
                "{reasons:?}"
            );
            let first = model.entered;
            let is_appended =
                *outcome == Outcome::Appended(at(first)..at(first + bodies.len() as u64));
            require!(
                is_appended,
                "a publish is appended",
                "{outcome:?} for {first}"
            );
            model
                .dedup_ids
                .extend(id.map(|id| (id, (first, now + model.spec.dedup_ms))));
            model.note_offer(bodies);
            self.admit(log, Way::Publish, bodies);
        }
        self.follow(applied)
    }

    fn run_pumps(&mut self, random: &mut Random) -> Checked {
        for _ in 0..random.of(&[1, 3, 6]) {
            let awake =
                (0..self.pumps.len()).filter(|it| self.pumps[*it].activity == Activity::Awake);
            if let Some(index) = random.any(awake) {
                self.run_pump(index)?;
            }
        }
        Ok(())
    }

    fn consume(&mut self, queue: LogId, messages_max: u32, settle: &Settle) -> Checked {
        let got = self.receive(queue, Suspect, messages_max)?;
        got.into_iter()
            .try_for_each(|offset| self.settle(queue, offset, settle))
    }

    /// Applies a command whose outcome is a number of messages.
    fn count(&mut self, command: Command, expected: impl FnOnce(&mut Self) -> u64) -> Checked {
        let applied = self.propose(command);
        let (outcome, expected) = (&applied.outcome, expected(self));
        let is_right = *outcome == Outcome::Numbered(expected);
        require!(
            is_right,
            "a command counts its messages",
            "{outcome:?} for {expected}"
        );
        self.follow(applied)
    }

    fn redrive(&mut self, queue: LogId) -> Checked {
        let all = self.models[&queue].offsets(|it| it.route().is_none());
        if all.is_empty() {
            return Ok(());
        }
        let offsets = all.iter().copied().map(at).collect();
        let change = Some(Change::Send { to: MAIN, offsets });
        self.count(Command::Manage { queue, change }, |it| {
            it.model(queue).send(&all, MAIN)
        })
    }

    fn use_dead_letters(&mut self, random: &mut Random) -> Checked {
        let (queue, note) = (
            random.of(&[MAIN_DEAD, MAIN_DEAD, OTHER_DEAD]),
            String::new(),
        );
        match random.below(3) {
            0 => self.redrive(queue),
            1 => self.consume(queue, 2, &Settle::Reject { note }),
            _ => self.consume(queue, 4, &Settle::Accept),
        }
    }

    fn manage(&mut self, random: &mut Random) -> Checked {
        let queue = MAIN;
        let manage = |change| Command::Manage {
            queue,
            change: Some(change),
        };
        match random.below(6) {
            0 => self.count(manage(Change::Purge), |it| it.model(queue).purge(false)),
            1 => self.purge_more(random),
            2 | 3 => {
                let retry = manage(Change::Retry { offset: None });
                self.count(retry, |it| it.model(queue).retry_parked())
            }
            _ => {
                let offset = random
                    .any(self.models[&queue].offsets(|_| true))
                    .unwrap_or(0);
                let applied = self.propose(manage(Change::Cancel { offset: at(offset) }));
                let is_done = !matches!(applied.outcome, Outcome::Refused(_));
                let is_right = is_done == self.model(queue).cancel(offset);
                require!(
                    is_right,
                    "only new and parked messages are cancelled",
                    "{offset}"
                );
                self.follow(applied)
            }
        }
    }

    fn purge_more(&mut self, random: &mut Random) -> Checked {
        let (in_flight, dedup_ids) = (random.one_in(2), random.one_in(2));
        let mut copies_below = Vec::new();
        for pump in &mut self.pumps {
            if (pump.way, pump.to) == (Way::Copy, MAIN) && random.one_in(2) {
                pump.done = self.topic[&pump.from].len();
                pump.activity = Activity::Idle;
                copies_below.push((pump.from, at(pump.done as u64)));
            }
        }
        if dedup_ids {
            self.model(MAIN).dedup_ids.clear();
        }
        let (queue, also) = (
            MAIN,
            Some(PurgeExtras {
                in_flight,
                dedup_ids,
                copies_below,
            }),
        );
        self.count(Command::Purge { queue, also }, |it| {
            it.model(queue).purge(in_flight)
        })
    }

    fn declare(&mut self, paused: Paused) -> Checked {
        let spec = self.declared.spec(paused);
        let applied = self.configure(MAIN, spec.clone());
        self.model(MAIN).declare(spec);
        self.follow(applied)
    }

    /// Changes one setting of the row, or changes it back.
    fn change_declaration(&mut self, random: &mut Random) -> Checked {
        let Some(&dimension) = random.any(self.row.changing()) else {
            return Ok(());
        };
        if std::mem::replace(&mut self.declared, self.row) == self.row {
            let values = (0..dimension.values().len()).filter(|value| {
                let fits = |other| go_together((dimension, *value), other);
                *value != self.row.value(dimension) && self.row.values().all(fits)
            });
            let Some(value) = random.any(values) else {
                return Ok(());
            };
            self.declared.0[dimension as usize] = value;
        }
        let model = self.model(MAIN);
        if !model.messages.is_empty() {
            model.effects.insert(Dimension::Change);
        }
        let paused = model.spec.rules.paused;
        self.declare(paused)
    }

    /// Begins the row's pause, by declaration or by command, or ends it.
    fn switch_pause(&mut self, random: &mut Random) -> Checked {
        let (model, pause) = (&self.models[&MAIN], self.row.pause());
        let pause = match (model.spec.rules.paused, model.pause) {
            (Paused::Nothing, Paused::Nothing) if pause == Paused::Nothing || random.one_in(2) => {
                return Ok(());
            }
            (Paused::Nothing, Paused::Nothing) if random.one_in(2) => return self.declare(pause),
            (Paused::Nothing, Paused::Nothing) => pause,
            (Paused::Nothing, _) => Paused::Nothing,
            _ => return self.declare(Paused::Nothing),
        };
        self.model(MAIN).pause = pause;
        let (queue, change) = (MAIN, Some(Change::Pause(pause)));
        let applied = self.propose(Command::Manage { queue, change });
        self.follow(applied)
    }
}
