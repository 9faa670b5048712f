//! Clients that follow Kafka's protocol, among crashes, refused proposals and new leaders.

use millrace_engine::group::{Committer, GenerationStage, GroupChange, GroupFault};

use super::{Leader, REBALANCE_MS, SESSION_MS, claim, join, lost, name, sync};
use crate::model::groups::calls::{MemberCall, MemberReply};
use crate::model::groups::coordinator::CallTicket;

const INSTANCES: [Option<&str>; 4] = [None, None, Some("A"), Some("B")];

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Phase {
    #[default]
    Joining,
    Syncing,
    Reading,
}

#[derive(Debug, Default)]
struct Client {
    instance: Option<&'static str>,
    joined: MemberReply,
    phase: Phase,
    waiting: Option<CallTicket>,
}

struct Walk {
    leader: Leader,
    clients: [Client; 4],
    /// Everybody who has ever had an assignment.
    readers: Vec<Committer>,
    random: u64,
}

impl Walk {
    fn below(&mut self, bound: u32) -> u32 {
        self.random = (self.random)
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) as u32 % bound
    }

    /// Lets a client take its reply, or make its next call.
    fn act(&mut self, at: usize) {
        let client = &mut self.clients[at];
        let (id, instance) = (&client.joined.member, client.instance);
        let Some(ticket) = client.waiting else {
            client.waiting = Some(self.leader.send(match client.phase {
                Phase::Joining => MemberCall::Join(join(id, instance)),
                Phase::Syncing => sync(&client.joined, instance),
                Phase::Reading => {
                    MemberCall::Heartbeat(claim(id, instance, client.joined.generation))
                }
            }));
            return;
        };
        let Some(reply) = self.leader.reply(ticket) else {
            return;
        };
        client.waiting = None;
        match (client.phase, reply) {
            (Phase::Joining, Ok(joined)) => {
                (client.joined, client.phase) = (joined, Phase::Syncing)
            }
            (Phase::Syncing, Ok(synced)) => {
                let generation = client.joined.generation;
                let suffix = format!(" {generation}");
                assert!(synced.assignment.ends_with(suffix.as_bytes()), "{synced:?}");
                client.phase = Phase::Reading;
                self.readers.push(Committer {
                    member: client.joined.member.clone(),
                    instance: instance.map(str::to_owned),
                    generation,
                });
            }
            (Phase::Reading, Ok(_) | Err(None)) => {}
            (_, Err(Some(GroupFault::UnknownMember))) => self.restart(at),
            (_, Err(Some(GroupFault::Fenced))) => panic!("{client:?} is the newest instance"),
            (_, Err(_)) => client.phase = Phase::Joining,
        }
    }

    fn restart(&mut self, at: usize) {
        self.clients[at] = Client {
            instance: INSTANCES[at],
            ..Client::default()
        };
    }

    fn disturb(&mut self) {
        let at = self.below(4) as usize;
        match self.below(40) {
            0 => self.restart(at),
            1 => {
                let id = &self.clients[at].joined.member;
                self.leader.send(MemberCall::Leave(claim(id, None, 0)));
            }
            2 => {
                if let Some(change) = self.leader.log.pop_front().filter(|_| at < 2) {
                    self.leader.apply(change).unwrap();
                }
                self.leader.fail_over();
                assert!(self.leader.log.is_empty());
            }
            3 if self.leader.log.pop_front().is_some() => {
                self.leader
                    .step(|it, at| it.stored(&name(), Err(lost()), at));
            }
            4 => self.clients[at].waiting = None,
            5 => drop(self.leader.apply(GroupChange::Delete)),
            6..10 => {
                let millis = self.below(SESSION_MS * 2 / 3);
                self.leader.pass(millis);
            }
            10..12 => self.commit(),
            12..18 => self.leader.flush(),
            _ => self.act(at),
        }
    }

    /// Nobody commits after a later generation, or a later self, has got an assignment.
    fn commit(&mut self) {
        for (at, reader) in self.readers.clone().iter().enumerate().rev().take(8) {
            let is_successor = |it: &Committer| {
                let is_self = it.instance.is_some() && it.instance == reader.instance;
                it.generation > reader.generation || (is_self && it.member != reader.member)
            };
            let is_replaced = self.readers[at..].iter().any(is_successor);
            let committed = self.leader.apply(GroupChange::Commit {
                by: Some(reader.clone()),
                cursors: Default::default(),
                removed: Vec::new(),
            });
            assert!(
                !is_replaced || committed.is_err(),
                "{reader:?} has committed"
            );
        }
    }

    /// Lets all clients work undisturbed.
    fn work(&mut self, millis: u32) {
        for _ in 0..millis / 2_000 {
            (0..8).for_each(|turn| self.act(turn / 2));
            self.leader.pass(2_000);
        }
    }
}

#[test]
fn a_group_settles_after_any_disturbance_and_no_new_leader_unsettles_it() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut walk = Walk {
            leader: Leader::new(),
            clients: Default::default(),
            readers: Vec::new(),
            random: seed,
        };
        (0..4).for_each(|at| walk.restart(at));
        (0..600).for_each(|_| walk.disturb());
        walk.work(REBALANCE_MS);
        let settled = walk.leader.stored();
        assert_eq!(
            (settled.stage, settled.members.len()),
            (GenerationStage::Stable, 4)
        );
        for _ in 0..3 {
            walk.leader.pass(SESSION_MS / 2);
            walk.leader.fail_over();
            walk.leader.pass(SESSION_MS / 2);
            walk.work(SESSION_MS);
        }
        assert_eq!(walk.leader.stored(), settled);
        assert!(walk.clients.iter().all(|it| it.phase == Phase::Reading));
        assert!(walk.leader.calls.values().all(Option::is_some));
    }
}
