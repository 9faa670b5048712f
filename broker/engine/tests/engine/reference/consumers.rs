//! The steps of consumers, and the verdicts of the leader on the leases that they lose.

use millrace_engine::FailurePolicy::{self, Count, Requeue, Suspect};
use millrace_engine::Gone;
use millrace_engine::command::{
    Blame, Command, LeaseId, SentLeases, Settle, Settlement, Sharing, Usage,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{ErrorCode, Expression, LogId, SessionId};

use super::dimensions::Dimension;
use super::model::{Consumer, Message, Session};
use super::pumps::Activity;
use super::table::Random;
use super::world::{MAIN, World};
use super::{Checked, require};
use crate::support::{held, window};

const SESSION_TTL_MS: u64 = 1200;
const SESSIONS: usize = 3;

fn lease_id(message: &Message) -> LeaseId {
    held(message.offset, message.deliveries)
}

impl World {
    fn new_consumer(&mut self, policy: FailurePolicy) -> Consumer {
        self.consumers += 1;
        Consumer {
            id: self.consumers,
            policy,
        }
    }

    pub(super) fn policy(&self, random: &mut Random) -> FailurePolicy {
        let any = random.of(&[Suspect, Count, Requeue]);
        self.row
            .pick(Dimension::Policy, &[Suspect, Count, Requeue, any])
    }

    /// Makes a `Receive` call, and returns the offsets that it gets.
    pub(super) fn receive(
        &mut self,
        queue: LogId,
        policy: FailurePolicy,
        messages_max: u32,
    ) -> Checked<Vec<u64>> {
        let call = self.new_consumer(policy);
        let applied = self.propose(Command::Acquire {
            queue,
            owner: SessionId::new(call.id),
            messages_max,
            bytes_max: u64::MAX,
            lease_ms: None,
            policy,
            waiting: 0,
            call: None,
        });
        let (model, engine) = (
            self.models.get_mut(&queue).unwrap(),
            self.shard.queue(queue).unwrap(),
        );
        let (outcome, mut offsets) = (&applied.outcome, Vec::new());
        if let (Outcome::Acquired(deliveries), false) = (outcome, model.spec.rules.single_consumer)
        {
            for got in deliveries {
                model.deliver_to_call(call, got, engine)?;
                offsets.push(got.offset.get());
            }
            require!(
                offsets.len() <= messages_max as usize,
                "a call has a limit",
                "{offsets:?}"
            );
            if offsets.len() < messages_max as usize {
                model.end_exhausted(call, engine);
                let owed = model.owed(call);
                require!(owed.is_none(), "calls get what is ready", "{owed:?}");
            }
            model.has_waiting_call = offsets.is_empty();
            model.usage.used_at = model.now.elapsed;
        } else {
            let is_refused =
                matches!(outcome, Outcome::Refused(it) if it.code == ErrorCode::InvalidArgument);
            let is_right = is_refused && model.spec.rules.single_consumer;
            require!(
                is_right,
                "only a single consumer needs a session",
                "{outcome:?}"
            );
        }
        self.follow(applied).map(|()| offsets)
    }

    /// Settles the latest delivery of a message, as the consumer that got it.
    pub(super) fn settle(&mut self, queue: LogId, offset: u64, settle: &Settle) -> Checked {
        let message = self.model(queue).message(offset).clone();
        let holder = message
            .lease()
            .map(|it| it.holder)
            .or(message.last_holder)
            .unwrap();
        let settlements = vec![Settlement {
            owner: SessionId::new(holder.id),
            held: lease_id(&message),
            settle: settle.clone(),
            lease_ms: None,
        }];
        let applied = self.propose(Command::Settle { queue, settlements });
        let is_heard = applied.outcome == Outcome::Settled(vec![Ok(())]);
        let is_right = is_heard == self.model(queue).settle(holder, offset, settle);
        require!(is_right, "the policy says who may settle", "{message:?}");
        self.follow(applied)
    }

    pub(super) fn settle_any(&mut self, random: &mut Random) -> Checked {
        let (model, is_late) = (&self.models[&MAIN], random.one_in(5));
        let holder = |it: &Message| {
            if is_late {
                it.last_holder
            } else {
                it.lease().map(|it| it.holder)
            }
        };
        let is_away = |holder| {
            model
                .sessions
                .iter()
                .any(|it| it.consumer == holder && it.ends.is_some())
        };
        let offsets = model.offsets(|it| holder(it).is_some_and(|holder| !is_away(holder)));
        let Some(offset) = random.any(offsets) else {
            return Ok(());
        };
        let (delay_ms, note) = (random.of(&[0, 5]), String::new());
        let settle = match random.below(10) {
            0..3 => Settle::Accept,
            3..6 if !is_late => Settle::Retry {
                delay_ms: None,
                note,
            },
            3..7 => Settle::Retry {
                delay_ms: Some(delay_ms),
                note,
            },
            7 => Settle::Release { delay_ms },
            8 => Settle::Reject { note },
            _ => Settle::Extend,
        };
        self.settle(MAIN, offset, &settle)
    }

    fn sharing(&self, random: &mut Random) -> Sharing {
        let (half, quarter) = (random.one_in(2), random.one_in(4));
        let priority = random.of(&[-1, 0, 1]);
        let all = [(false, 0), (half, 0), (false, priority), (quarter, 0)];
        let (is_exclusive, priority) = self.row.pick(Dimension::Sharing, &all);
        Sharing {
            is_exclusive,
            priority,
        }
    }

    fn open(
        &mut self,
        policy: FailurePolicy,
        messages: u32,
        sharing: Sharing,
        parity: Option<u64>,
    ) -> Checked {
        let consumer = self.new_consumer(policy);
        let session = Session {
            consumer,
            epoch: 1,
            window: messages,
            ends: None,
            is_stalled: false,
            has_lost_turn: false,
            sharing,
            is_cancelled: false,
            parity,
        };
        let applied = self.propose(Command::OpenSession {
            session: SessionId::new(consumer.id),
            queue: MAIN,
            consumer: String::new(),
            user: None,
            window: window(messages),
            ttl_ms: SESSION_TTL_MS,
            lease_ms: None,
            policy,
            sharing,
            selector: parity.map(|_| Expression::parse("wanted").unwrap()),
            prefetches: false,
        });
        let outcome = &applied.outcome;
        let is_invalid =
            matches!(outcome, Outcome::Refused(it) if it.code == ErrorCode::InvalidArgument);
        let is_right = is_invalid == (parity.is_some() && self.model(MAIN).promises_order());
        require!(is_right, "an order forbids selectors", "{outcome:?}");
        if is_invalid {
            self.model(MAIN).effects.insert(Dimension::Selector);
            return self.follow(applied);
        }
        let is_in_use = matches!(outcome, Outcome::Refused(it) if it.code == ErrorCode::InUse);
        let is_right = is_in_use != self.model(MAIN).admits_consumer(sharing);
        require!(is_right, "an exclusive consumer is alone", "{outcome:?}");
        if is_in_use {
            self.model(MAIN).effects.insert(Dimension::Sharing);
        } else {
            self.model(MAIN).sessions.push(session);
            self.with_session.push(consumer.id);
        }
        self.follow(applied)
    }

    fn cancel_consumer(&mut self, id: u64) -> Checked {
        let usage = Some(Usage::Cancelled(SessionId::new(id)));
        let applied = self.propose(Command::NoteUse { queue: MAIN, usage });
        self.model(MAIN).cancel_consumer(id);
        self.follow(applied)
    }

    /// Opens, cancels, closes or attaches a session, or changes its window.
    pub(super) fn use_session(&mut self, random: &mut Random) -> Checked {
        let messages = random.of(&[1, 2, 3, 3]);
        let Some(old) = self.models[&MAIN]
            .sessions
            .get(random.below(SESSIONS))
            .copied()
        else {
            let selects = self.row.has(Dimension::Selector) && !random.one_in(3);
            let parity = selects.then(|| random.of(&[0, 1]));
            return self.open(self.policy(random), messages, self.sharing(random), parity);
        };
        let cancels = self
            .row
            .pick(Dimension::Sharing, &[false, false, false, true]);
        if cancels && old.ends.is_none() && !old.is_cancelled && random.one_in(2) {
            return self.cancel_consumer(old.consumer.id);
        }
        let (id, model) = (old.consumer.id, self.model(MAIN));
        let (session, window) = (SessionId::new(id), window(messages));
        let mut new = Session {
            window: messages,
            ends: None,
            is_stalled: false,
            has_lost_turn: false,
            ..old
        };
        let command = match old.ends {
            Some(_) => {
                new.epoch += 1;
                let held = model.messages.iter().filter(|it| it.is_held_by(id));
                let held: Vec<_> = held.map(lease_id).collect();
                for lease in &held {
                    model.judge(lease.offset.get(), Blame::Undecided);
                }
                Command::AttachSession {
                    session,
                    window,
                    held,
                }
            }
            None if random.one_in(3) => {
                let applied = self.propose(Command::CloseSession { session });
                self.model(MAIN).close(id);
                return self.follow(applied);
            }
            None => Command::SetWindow { session, window },
        };
        *model.session(id).unwrap() = new;
        let applied = self.propose(command);
        self.follow(applied)
    }

    /// Records a verdict in the model, and returns it for a `NoteSent`.
    fn verdict(&mut self, queue: LogId, offset: u64, blame: Blame) -> SentLeases {
        let model = self.model(queue);
        model.judge(offset, blame);
        let message = model.message(offset).clone();
        let id = message.lease().unwrap().holder.id;
        let epoch = model.session(id).map(|session| session.epoch);
        SentLeases {
            session: SessionId::new(id),
            epoch: epoch.unwrap_or_default(),
            held: vec![lease_id(&message)],
            queue: epoch.is_none().then_some(queue),
            blame,
        }
    }

    /// The verdicts on messages that one consumer has lost. Every third consumer says that it has
    /// begun only the first of them.
    fn blame(&mut self, queue: LogId, holder: Consumer, lost: &[u64]) -> Vec<SentLeases> {
        let tells = holder.policy == Suspect && holder.id.is_multiple_of(3);
        let blame = |offset: u64| match tells {
            true if offset != lost[0] => Blame::Spared,
            false if lost.len() > 1 => Blame::Suspected,
            _ => Blame::Failed,
        };
        lost.iter()
            .map(|it| self.verdict(queue, *it, blame(*it)))
            .collect()
    }

    /// The verdicts on the leases that end now.
    pub(super) fn judge_due(&mut self) -> Vec<SentLeases> {
        let (now, mut sent) = (self.now.elapsed, Vec::new());
        let is_due = |it: &Message| it.lease().is_some_and(|lease| lease.until <= now);
        let mut holders = Vec::new();
        for (queue, model) in &self.models {
            for message in model.messages.iter().filter(|it| is_due(it)) {
                let holder = (*queue, message.lease().unwrap().holder);
                if !holders.contains(&holder) {
                    holders.push(holder);
                }
            }
        }
        for (queue, holder) in holders {
            let model = self.model(queue);
            let lost = model.offsets(|it| is_due(it) && it.is_held_by(holder.id));
            let is_call = !self.with_session.contains(&holder.id);
            if is_call
                || self
                    .model(queue)
                    .session(holder.id)
                    .is_some_and(|it| it.ends.is_none())
            {
                sent.extend(self.blame(queue, holder, &lost));
                continue;
            }
            // If the client went away, its leases were judged then. Otherwise a broker did.
            for offset in lost {
                if self.model(queue).message(offset).lease().unwrap().blame == Blame::Undecided {
                    sent.push(self.verdict(queue, offset, Blame::Spared));
                }
            }
        }
        sent
    }

    /// Ends one connection, or with the leader all of them.
    pub(super) fn disconnect(&mut self, random: &mut Random) -> Checked {
        let sides = [
            None,
            Some(Gone::Client),
            Some(Gone::Broker),
            Some(Gone::Broker),
        ];
        let is_leader = self.row.pick(Dimension::Gone, &[false, false, false, true]);
        let mut sessions = self.models[&MAIN].sessions.clone();
        sessions.retain(|it| it.ends.is_none());
        let (Some(gone), Some(one)) = (
            self.row.pick(Dimension::Gone, &sides),
            random.any(sessions.clone()),
        ) else {
            return Ok(());
        };
        sessions.retain(|it| is_leader || it.consumer == one.consumer);
        let mut sent = Vec::new();
        for Session { consumer, .. } in &sessions {
            let lost = self.models[&MAIN].offsets(|it| it.is_held_by(consumer.id));
            match gone {
                Gone::Client => sent.extend(self.blame(MAIN, *consumer, &lost)),
                Gone::Broker => sent.extend(
                    lost.iter()
                        .map(|it| self.verdict(MAIN, *it, Blame::Undecided)),
                ),
            }
        }
        let applied = self.propose(Command::NoteSent { sent });
        self.follow(applied)?;
        let (session, epoch) = (SessionId::new(one.consumer.id), one.epoch);
        let mut applied = self.propose(match is_leader {
            true => Command::Lead,
            false => Command::DetachSession {
                session,
                epoch,
                gone,
            },
        });
        if is_leader {
            // Clients get the whole time to find the new leader, even those that were away before.
            sessions.clone_from(&self.models[&MAIN].sessions);
        }
        for Session { consumer, .. } in sessions {
            self.model(MAIN).detach(consumer.id, gone, SESSION_TTL_MS);
        }
        if is_leader {
            // The new leader has no pumps, and finds their work in the state.
            for pump in self
                .pumps
                .iter_mut()
                .filter(|it| it.way == millrace_engine::Way::Copy || it.done == 0)
            {
                pump.activity = Activity::Idle;
            }
            applied
                .effects
                .extend(self.shard.outstanding(None, usize::MAX).0);
        }
        self.follow(applied)
    }
}
