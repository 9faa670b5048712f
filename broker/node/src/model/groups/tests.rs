//! The coordinator with a real shard, a clock that tests move, and a log that they can hold up.

mod assigned;
mod stories;
mod walk;

use std::collections::{BTreeMap, VecDeque};

use millrace_engine::Shard;
use millrace_engine::command::{Command, Entry};
use millrace_engine::group::{Generation, GroupChange, GroupFault, GroupName};
use millrace_engine::outcome::Outcome;
use millrace_types::{Elapsed, ErrorCode, Refusal, ShardId, Stamp};

use super::calls::{JoinGroup, MemberCall, MemberClaim, MemberReply, NamedBytes, SyncGroup};
use super::coordinator::{CallTicket, Coordinator, GroupAction, GroupsNow};

const SESSION_MS: u32 = 10_000;
const REBALANCE_MS: u32 = 60_000;

type Answer = Result<MemberReply, Refusal>;

struct Leader {
    shard: Shard,
    coordinator: Coordinator,
    now: Elapsed,
    term: u64,
    /// Changes that are proposed and not applied yet.
    log: VecDeque<GroupChange>,
    /// Each call, with its reply once it has one.
    calls: BTreeMap<CallTicket, Option<Answer>>,
}

fn name() -> GroupName {
    GroupName::new("test", "readers").unwrap()
}

fn lost() -> Refusal {
    Refusal::new(ErrorCode::NotLeader, "the leader has changed")
}

fn claim(member: &str, instance: Option<&str>, generation: u32) -> MemberClaim {
    MemberClaim {
        member: member.to_owned(),
        instance: instance.map(str::to_owned),
        generation,
    }
}

/// A protocol with a subscription to one topic, whose name has one letter.
fn protocol(name: &str, topic: u8, user_data: u8) -> NamedBytes {
    NamedBytes {
        name: name.to_owned(),
        bytes: vec![0, 1, 0, 0, 0, 1, 0, 1, topic, user_data].into(),
    }
}

fn join(member: &str, instance: Option<&str>) -> JoinGroup {
    JoinGroup {
        claim: claim(member, instance, 0),
        client: "client".into(),
        session_ms: SESSION_MS,
        rebalance_ms: REBALANCE_MS,
        protocol_type: "consumer".into(),
        protocols: vec![protocol("range", b't', 0)],
        ..JoinGroup::default()
    }
}

/// The sync after a join. The leading member assigns to each its id and the generation.
fn sync(joined: &MemberReply, instance: Option<&str>) -> MemberCall {
    let assignments = joined.members.iter().map(|it| NamedBytes {
        name: it.member.clone(),
        bytes: format!("{} {}", it.member, joined.generation).into(),
    });
    MemberCall::Sync(SyncGroup {
        claim: claim(&joined.member, instance, joined.generation),
        assignments: assignments.collect(),
        ..SyncGroup::default()
    })
}

impl Leader {
    fn new() -> Self {
        Self {
            shard: Shard::new(ShardId::new(1)),
            coordinator: Coordinator::default(),
            now: Elapsed::default(),
            term: 0,
            log: VecDeque::new(),
            calls: BTreeMap::new(),
        }
    }

    fn step(&mut self, step: impl FnOnce(&mut Coordinator, GroupsNow<'_>)) {
        let (groups, now) = (self.shard.groups(), self.now);
        step(&mut self.coordinator, GroupsNow { groups, now });
        for action in self.coordinator.take_actions() {
            match action {
                GroupAction::Reply(ticket, answer) => {
                    assert_eq!(self.calls.insert(ticket, Some(answer)), Some(None));
                }
                GroupAction::Propose(_, change) => self.log.push_back(change),
            }
        }
        assert!(self.log.len() <= 1, "{:?}", self.log);
    }

    fn send(&mut self, call: MemberCall) -> CallTicket {
        let ticket = CallTicket(self.calls.len() as u64);
        self.calls.insert(ticket, None);
        self.step(|it, at| it.call(&name(), (ticket, call), at));
        ticket
    }

    fn apply(&mut self, change: GroupChange) -> Result<(), Refusal> {
        let stamp = Stamp {
            elapsed: self.now,
            ..Stamp::default()
        };
        let entry = Entry::new(stamp, Command::group(name(), change));
        let index = self.shard.applied().next();
        match self.shard.apply(index, &entry).outcome {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Applies what is proposed, and what follows from that.
    fn flush(&mut self) {
        while let Some(change) = self.log.pop_front() {
            let outcome = self.apply(change);
            self.step(|it, at| it.stored(&name(), outcome, at));
        }
    }

    /// Moves the clock, and wakes the coordinator only at the deadlines that it names.
    fn pass(&mut self, millis: u32) {
        let end = self.now.plus_millis(millis.into());
        self.flush();
        while let Some(due) = self.coordinator.next_deadline().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            self.step(Coordinator::on_time);
            let next = self.coordinator.next_deadline();
            assert!(next.is_none_or(|next| next > self.now), "it would spin");
            self.flush();
        }
        self.now = end;
    }

    /// Replaces the leader by one that has only the snapshot.
    fn fail_over(&mut self) {
        self.log.clear();
        for waiting in self.calls.values_mut() {
            waiting.get_or_insert_with(|| Err(lost()));
        }
        self.shard = Shard::restore(&self.shard.snapshot()).unwrap();
        self.term += 1;
        let leadership = self.term.to_string();
        self.step(|it, at| *it = Coordinator::new(leadership, at));
    }

    /// The reply to a call; `None` while it waits.
    fn reply(&self, ticket: CallTicket) -> Option<Result<MemberReply, Option<GroupFault>>> {
        let answer = self.calls[&ticket].clone()?;
        Some(answer.map_err(|refusal| GroupFault::of(&refusal)))
    }

    fn stored(&self) -> Generation {
        let group = self.shard.groups().get(&name());
        group.map(|it| it.generation().clone()).unwrap_or_default()
    }
}
