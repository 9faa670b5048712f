//! Tests of three replicas whose syncs take longer than an election timeout. A slow disk delays
//! commits, but it neither deposes a leader nor prevents an election.

use bytes::Bytes;
use millrace_replica::{
    Members, Message, ReadToken, ReadyNumber, Recovered, Replica, ReplicaOptions, Role, Status,
};
use millrace_types::{LogIndex, NodeId, ReplicaId, ShardId};

/// Duration of a slow sync in ticks: more than any election timeout.
const SLOW: u64 = 20;
/// Duration of a sync that never returns.
const HANGS: u64 = u64::MAX;

/// A replica with a disk that syncs one batch at a time, as the journal does.
struct Member {
    replica: Replica,
    /// Duration of a sync in ticks.
    sync_ticks: u64,
    /// The last write of the running sync, and the tick in which that sync began.
    syncing: Option<(ReadyNumber, u64)>,
    /// The last write that waits for the next sync.
    waiting: Option<ReadyNumber>,
    is_cut_off: bool,
    confirmed_reads: usize,
}

/// Three voters and a network without delay.
struct Group {
    members: Vec<Member>,
    now: u64,
}

fn options(id: u64) -> ReplicaOptions {
    ReplicaOptions::new(ShardId::new(1), ReplicaId::new(id))
}

fn election_ticks() -> u64 {
    options(1).election_ticks as u64
}

impl Member {
    /// Runs disk and state machine, and returns the messages that leave by now.
    fn run(&mut self, now: u64) -> Vec<Message> {
        let mut messages = Vec::new();
        loop {
            let is_over = |(_, began): &mut (ReadyNumber, u64)| now - *began >= self.sync_ticks;
            if let Some((number, _)) = self.syncing.take_if(is_over) {
                self.replica.synced(number);
            } else if let Some(ready) = self.replica.ready() {
                self.waiting = ready.write.map(|write| write.number).or(self.waiting);
                if let Some(last) = ready.committed.last() {
                    self.replica.applied(last.index);
                }
                let confirmed = ready.reads.iter().filter(|read| read.answer.is_ok());
                self.confirmed_reads += confirmed.count();
                messages.extend(ready.messages);
            } else if self.syncing.is_none() && self.waiting.is_some() {
                self.syncing = self.waiting.take().map(|number| (number, now));
            } else {
                return messages;
            }
        }
    }
}

impl Group {
    /// A group whose first replica leads. From then on, syncs take this many ticks.
    fn new(seed: u64, sync_ticks: [u64; 3]) -> Self {
        let founder = |n| (ReplicaId::new(n), NodeId::new(n));
        let founders = Members::founders((1..=3).map(founder)).unwrap();
        let member = |id| {
            let recovered = Recovered::founding(founders.clone()).unwrap();
            Member {
                replica: Replica::open(options(id), recovered, seed * 3 + id).unwrap(),
                sync_ticks: 0,
                syncing: None,
                waiting: None,
                is_cut_off: false,
                confirmed_reads: 0,
            }
        };
        let members = (1..=3).map(member).collect();
        let mut group = Self { members, now: 0 };
        group.first().campaign();
        group.exchange();
        assert_eq!(group.first().status().role, Role::Leader);
        for (member, ticks) in group.members.iter_mut().zip(sync_ticks) {
            member.sync_ticks = ticks;
        }
        group
    }

    fn first(&mut self) -> &mut Replica {
        &mut self.members[0].replica
    }

    fn propose(&mut self) -> LogIndex {
        let proposed = self.first().propose(Bytes::from_static(b"h"), Bytes::new());
        proposed.unwrap().1
    }

    /// Delivers messages until there are none.
    fn exchange(&mut self) {
        loop {
            let now = self.now;
            let sent = self.members.iter_mut().flat_map(|member| member.run(now));
            let sent: Vec<Message> = sent.collect();
            if sent.is_empty() {
                return;
            }
            for message in sent {
                let ends = [message.from, message.to];
                let [from, to] = ends.map(|id| usize::try_from(id.get()).unwrap() - 1);
                if !self.members[from].is_cut_off && !self.members[to].is_cut_off {
                    // Outdated messages are refused.
                    self.members[to].replica.step(message).ok();
                }
            }
        }
    }

    fn tick(&mut self) {
        self.exchange();
        self.now += 1;
        self.members.iter_mut().for_each(|it| it.replica.tick());
        self.exchange();
    }

    /// Ticks until the condition holds, at most `limit` times. Returns whether it holds.
    fn within(&mut self, limit: u64, holds: impl Fn(&Self) -> bool) -> bool {
        (0..limit).any(|_| {
            self.tick();
            holds(self)
        })
    }

    fn leads(&self, member: usize) -> bool {
        self.members[member].replica.status().role == Role::Leader
    }

    fn statuses(&self) -> Vec<Status> {
        self.members.iter().map(|it| it.replica.status()).collect()
    }
}

#[test]
fn a_busy_leader_stays_while_all_disks_are_slow() {
    let mut group = Group::new(0, [SLOW; 3]);
    let before = group.statuses();
    let first = group.propose();

    for _ in 0..10 * SLOW {
        group.propose();
        group.tick();
        assert_eq!(group.statuses(), before, "at tick {}", group.now);
    }

    assert!(group.first().committed() > first);
}

#[test]
fn a_read_does_not_wait_for_the_disks_of_followers_and_a_commit_does() {
    let mut group = Group::new(0, [0, SLOW, SLOW]);
    let entry = group.propose();
    group.exchange();

    group.first().read_index(ReadToken(1)).unwrap();
    group.exchange();

    assert_eq!(group.members[0].confirmed_reads, 1);
    assert!(group.first().committed() < entry);
}

#[test]
fn a_leader_that_is_cut_off_steps_down_in_time_although_disks_are_slow() {
    let mut group = Group::new(0, [SLOW; 3]);
    group.propose();
    group.tick();

    group.members[0].is_cut_off = true;

    assert!(group.within(2 * election_ticks(), |group| !group.leads(0)));
}

#[test]
fn followers_whose_disks_hang_count_as_failed() {
    let mut group = Group::new(0, [0, HANGS, HANGS]);
    group.propose();

    let limit = options(1).sync_ticks_max as u64 + 3 * election_ticks();

    assert!(group.within(limit, |group| !group.leads(0)));
}

#[test]
fn a_busy_leader_whose_disk_hangs_is_replaced() {
    for seed in 0..50 {
        let mut group = Group::new(seed, [HANGS, 0, 0]);
        for _ in 0..options(1).sync_ticks_max {
            group.propose();
            group.tick();
        }
        assert!(group.leads(0), "seed {seed}: so far the disk is only slow");

        let is_replaced = |group: &Group| !group.leads(0) && (group.leads(1) || group.leads(2));

        assert!(group.within(10 * election_ticks(), is_replaced), "{seed}");
    }
}

#[test]
fn replicas_with_slow_disks_replace_a_dead_leader() {
    for seed in 0..50 {
        let mut group = Group::new(seed, [SLOW; 3]);

        group.members[0].is_cut_off = true;

        // The two may split their votes several times.
        let is_led = group.within(30 * SLOW, |group| group.leads(1) || group.leads(2));
        assert!(is_led, "seed {seed}: {:?}", group.statuses());
    }
}

#[test]
fn a_handover_between_slow_disks_takes_one_term() {
    for seed in 0..50 {
        let mut group = Group::new(seed, [SLOW; 3]);
        let term = group.first().status().term.get();

        group.first().transfer_to(ReplicaId::new(2)).unwrap();

        assert!(group.within(3 * SLOW, |group| group.leads(1)), "{seed}");
        let ends = |group: &Group| !group.leads(1);
        assert!(!group.within(5 * SLOW, ends), "seed {seed}");
        for status in group.statuses() {
            assert_eq!(status.term.get(), term + 1, "seed {seed}");
        }
    }
}

#[test]
fn a_leader_commits_all_its_entries_before_it_hands_over() {
    // Only the heir has a fast disk, so it has the entry before a majority does.
    let mut group = Group::new(0, [3, 0, 3]);
    let entry = group.propose();

    group.first().transfer_to(ReplicaId::new(2)).unwrap();
    group.exchange();

    assert!(group.leads(0), "the outcome of the entry would be unknown");
    assert!(group.within(election_ticks(), |group| !group.leads(0)));
    assert!(group.first().committed() >= entry);
    assert!(group.within(election_ticks(), |group| group.leads(1)));
}

#[test]
fn a_leader_whose_disk_hangs_can_hand_over() {
    let mut group = Group::new(0, [HANGS, 0, 0]);
    group.propose();

    group.first().transfer_to(ReplicaId::new(2)).unwrap();
    group.exchange();

    assert!(group.leads(1));
}
