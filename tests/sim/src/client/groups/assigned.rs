//! The members of the group that the broker assigns. No two of them hold a partition while both
//! are sure of their sessions, and none can commit for a partition that it has lost.

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::group::{Committer, GroupFault, GroupName};
use millrace_node::{
    BeatReply, FoundTopic, FoundTopics, MemberBeat, MemberCall, MemberClaim, OwnedPartition,
    OwnedPartitions, Presence,
};

use super::{SESSION_MS, TOPIC};
use crate::client::Client;
use crate::facts::ROUNDING_MS;
use crate::plan::GroupCall;

/// The topic as members describe it to the coordinator, which does not look it up.
const LOG: u64 = 1;
const PARTITIONS: u32 = 4;

#[derive(Default)]
pub(super) struct AssignedClient {
    /// Part of the member id, which is new after each end of a membership.
    life: u32,
    attempt: u32,
    epoch: u32,
    /// Number of the last call. The client has given up on earlier ones.
    call: u64,
    /// The partitions that the client has not released, with their epochs.
    holds: BTreeMap<u32, u32>,
    revoked: BTreeSet<u32>,
    /// The session lasts at least until this time.
    sure_until_ms: u64,
    /// The ownerships of this life that no reply has shown to be over.
    granted: BTreeSet<(u32, u32)>,
    /// The partition that was lost last, and the commit that was right for it.
    lost: Option<(u32, Committer)>,
}

impl AssignedClient {
    fn id(&self, member: usize) -> String {
        format!("{member}-{}", self.life)
    }

    fn begin_life(&mut self) {
        *self = Self {
            life: self.life + 1,
            call: self.call,
            lost: self.lost.take(),
            ..Self::default()
        };
    }

    fn next_beat(&mut self, member: usize, call: GroupCall, now_ms: u64) -> MemberBeat {
        match call {
            GroupCall::Release => self.holds.retain(|it, _| !self.revoked.contains(it)),
            GroupCall::Reconnect if now_ms < self.sure_until_ms => self.epoch = 0,
            _ => {}
        }
        if self.epoch == 0 && now_ms >= self.sure_until_ms {
            self.begin_life();
        }
        self.attempt += u32::from(self.epoch == 0);
        self.call += 1;
        let partitions = self.holds.iter().map(|(&number, &epoch)| OwnedPartition {
            topic: LOG,
            number,
            epoch,
        });
        let mut beat = MemberBeat {
            claim: MemberClaim {
                member: self.id(member),
                instance: None,
                generation: self.epoch,
            },
            attempt: self.attempt,
            session_ms: SESSION_MS,
            rebalance_ms: u32::MAX,
            owned: Some(OwnedPartitions {
                partitions: partitions.collect(),
            }),
            ..MemberBeat::default()
        };
        if call == GroupCall::Leave {
            beat.set_presence(Presence::Leaves);
            self.begin_life();
        }
        beat
    }

    fn follow(&mut self, reply: &BeatReply) {
        let pair = |it: &OwnedPartition| (it.number, it.epoch);
        let all = reply.assigned.iter().chain(&reply.revoked);
        let owned: BTreeSet<(u32, u32)> = all.map(pair).collect();
        if let Some(&(partition, generation)) = self.granted.difference(&owned).next() {
            self.lose(reply.member.clone(), partition, generation);
        }
        self.holds
            .retain(|&number, epoch| owned.contains(&(number, *epoch)));
        self.holds.extend(reply.assigned.iter().map(pair));
        self.revoked = reply.revoked.iter().map(|it| it.number).collect();
        (self.epoch, self.granted) = (reply.epoch, owned);
    }

    fn lose(&mut self, member: String, partition: u32, generation: u32) {
        let by = Committer {
            member,
            instance: None,
            generation,
        };
        self.lost = Some((partition, by));
    }
}

impl Client {
    pub(super) fn beat(&self, group: GroupName, member: usize, call: GroupCall) {
        let sent_ms = self.now_ms();
        let mut groups = self.state.groups();
        let own = &mut groups.assigned[member];
        let (mut beat, number) = (own.next_beat(member, call, sent_ms), own.call);
        drop(groups);
        let topics = vec![FoundTopic {
            address: self.address(TOPIC).to_string(),
            log: LOG,
            partitions: PARTITIONS,
        }];
        beat.found = Some(FoundTopics {
            revision: 1,
            topics,
        });
        let client = self.clone();
        self.run(async move {
            let beat = MemberCall::Beat(Box::new(beat));
            let reply = client.broker.member_call(&group, beat).await;
            let reply = reply.map(|it| it.beat.unwrap_or_default());
            let reply = reply.map_err(|refusal| GroupFault::of(&refusal));
            client.note(format!("member {member}, call {number}: {reply:?}"));
            let is_awaited = client.state.groups().assigned[member].call == number;
            match reply {
                _ if !is_awaited || call == GroupCall::Leave => {}
                Ok(reply) => client.follow(member, &reply, sent_ms),
                Err(Some(_)) => client.removed(member),
                Err(None) => {}
            }
        });
    }

    pub(super) fn commit_lost(&self, group: GroupName, member: usize) {
        let lost = self.state.groups().assigned[member].lost.clone();
        if let Some((partition, by)) = lost {
            self.commit_stale(group, by, partition);
        }
    }

    fn follow(&self, member: usize, reply: &BeatReply, sent_ms: u64) {
        let shortest = |millis| self.state.watch.with(|state| state.facts.shortest(millis));
        let (now_ms, session_ms) = (self.now_ms(), shortest(SESSION_MS.into()) - ROUNDING_MS);
        let mut groups = self.state.groups();
        let own = &mut groups.assigned[member];
        let (was_sure, before) = (now_ms < own.sure_until_ms, own.holds.clone());
        own.follow(reply);
        own.sure_until_ms = sent_ms + session_ms;
        let taken = before
            .iter()
            .find(|(it, epoch)| own.holds.get(it) != Some(epoch));
        let taken = taken.filter(|_| was_sure).map(|(it, _)| *it);
        let mut seen = BTreeSet::new();
        let sure = groups
            .assigned
            .iter()
            .filter(|it| now_ms < it.sure_until_ms);
        let twice = sure
            .flat_map(|it| it.holds.keys())
            .find(|it| !seen.insert(**it));
        let twice = twice.copied();
        drop(groups);
        if let Some(partition) = twice {
            self.broken("owners", format!("partition {partition} has two owners"));
        }
        if let Some(partition) = taken {
            let what = format!("member {member} has lost {partition} without releasing it");
            self.broken("owners", what);
        }
    }

    /// No change of leader removes a member within its session.
    fn removed(&self, member: usize) {
        let (now_ms, mut groups) = (self.now_ms(), self.state.groups());
        let own = &mut groups.assigned[member];
        let is_early = now_ms < own.sure_until_ms;
        if let Some(&(partition, generation)) = own.granted.first() {
            own.lose(own.id(member), partition, generation);
        }
        own.begin_life();
        drop(groups);
        if is_early {
            let what = format!("member {member} was removed before its session had ended");
            self.broken("sessions of members", what);
        }
    }
}
