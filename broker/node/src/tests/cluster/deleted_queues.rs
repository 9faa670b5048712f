//! Tests that a deleted queue keeps its dead letters for as long as they have to wait.

use millrace_engine::catalogue::{DeadRoute, DeletionPolicy};
use millrace_engine::spec::Overflow;
use millrace_engine::{Exit, LEAVING_MAX};
use millrace_types::ErrorCode;

use super::*;
use crate::tests::bound_queues::commands;
use crate::{DeletedOutbox, LetterWait};

const SOURCE: &str = "queue/test/source";
const TARGET: &str = "queue/test/target";
const EXCHANGE: &str = "topic/test/amq.topic";
const TOPIC: &str = "topic/test/stored";
const LONG: Duration = Duration::from_secs(90);

/// `SOURCE`, whose dead letters go to a queue, exchange or topic.
fn source(to: &str, change: impl FnOnce(&mut DeclaredQueue)) -> Declared {
    queue_with(SOURCE, |queue| {
        queue.deletion = DeletionPolicy::Delete;
        match address(to) {
            to if to.is_queue() => queue.dead_letter.queue = Some(to),
            to => queue.dead_letter.route = Some(DeadRoute { to, subject: None }),
        }
        change(queue);
    })
}

fn limited(messages_max: u64) -> Declared {
    queue_with(TARGET, |queue| {
        queue.limits.messages_max = Some(messages_max);
        queue.deletion = DeletionPolicy::Delete;
        queue.bindings.push(binding(EXCHANGE, "#"));
    })
}

impl Cluster {
    async fn leader_of(&self, queue: &str) -> usize {
        self.leader(self.shard(queue), &self.alive()).await
    }

    async fn fill(&self, count: u64) -> Result<Acknowledged, Refusal> {
        let messages = Vec::from_iter((0..count).map(|n| message(&n.to_string(), "k")));
        let broker = self.broker(self.leader_of(SOURCE).await);
        let sent = vec![batch(&messages)];
        broker.publish(&address(SOURCE), sent).await.remove(0)
    }

    async fn reject(&self, count: u32) {
        let broker = self.broker(self.leader_of(SOURCE).await);
        let taken = broker.receive(receive(SOURCE, count, SOON)).await.unwrap();
        let reject = |it| settle_tag(it, Settle::Reject { note: "no".into() });
        let settled = broker
            .settle(None, taken.iter().map(reject).collect())
            .await;
        assert_eq!(settled, vec![Ok(()); count as usize]);
    }

    async fn remove(&self, queues: &[&str]) {
        let removed = |it: &&str| Removed {
            address: address(it),
            uid: format!("uid-{it}"),
        };
        let before = self.host.elapsed();
        (self.change_topology(Vec::new(), queues.iter().map(removed).collect())).await;
        let waited = self.host.elapsed().saturating_sub(before);
        assert!(
            waited < Duration::from_secs(2),
            "a deletion has waited {waited:?}"
        );
    }

    async fn outboxes(&self) -> Vec<DeletedOutbox> {
        self.host.sleep(SOON).await;
        self.broker(0).all_deleted_outboxes().await.unwrap()
    }

    async fn waiting(&self) -> Vec<(u64, LetterWait)> {
        Vec::from_iter(
            self.outboxes()
                .await
                .iter()
                .map(|it| (it.messages, it.wait)),
        )
    }

    async fn arrived(&self) -> Vec<String> {
        self.host.sleep(SOON).await;
        self.take(self.leader_of(TARGET).await, TARGET).await
    }

    /// Declares objects once the feature level is known and the leaders have settled.
    async fn prepare(&self, objects: Vec<Declared>) {
        self.has_exchanges().await;
        self.declare(objects).await;
        self.host.sleep(SOON).await;
    }
}

fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|it| it.to_string()).collect()
}

#[test]
fn letters_outlast_a_full_disk_and_the_deletion_of_their_queue() {
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    for (seed, to) in [(1, TARGET), (2, EXCHANGE)] {
        live(seed, reserve, move |cluster| async move {
            cluster.prepare(vec![source(to, |_| {}), limited(99)]).await;
            cluster.fill(20).await.unwrap();
            let full = (cluster.leader_of(SOURCE).await + 1) % 3;
            cluster.disk(full).set_capacity(Some(0));
            cluster.host.sleep(SOON).await;
            cluster.reject(15).await;

            let leader = cluster.leader(ShardId::METADATA, &[0, 1, 2]).await;
            let delta = TopologyDelta {
                cluster_id: None,
                base_revision: cluster.broker(leader).metadata().await.unwrap().revision,
                upserts: Vec::new(),
                removals: vec![Removed {
                    address: address(SOURCE),
                    uid: format!("uid-{SOURCE}"),
                }],
            };
            cluster.broker(leader).apply_topology(delta).await.unwrap();
            cluster.host.sleep(LONG).await;
            assert_eq!(cluster.waiting().await, [(15, LetterWait::DiskFull)]);

            cluster.disk(full).set_capacity(None);
            cluster.host.sleep(LONG).await;
            assert_eq!(cluster.arrived().await, numbers(0..15));
            assert_eq!(cluster.waiting().await, []);
        });
    }
}

#[test]
fn an_outbox_frees_its_name_counts_for_its_namespace_and_survives_restarts() {
    live(
        3,
        |_| {},
        |cluster| async move {
            cluster
                .prepare(vec![source(TARGET, |_| {}), limited(1)])
                .await;
            cluster.fill(700).await.unwrap();
            cluster.reject(600).await;
            cluster.host.sleep(SOON).await;
            let shard = cluster.shard(SOURCE);
            cluster.remove(&[SOURCE]).await;
            cluster.declare(vec![queue(SOURCE)]).await;

            let outbox = cluster.outboxes().await.remove(0);
            assert_eq!(
                (outbox.address, outbox.target),
                (address(SOURCE), address(TARGET))
            );
            assert_eq!(
                (outbox.messages, outbox.wait),
                (599, LetterWait::TargetFull)
            );
            let leader = cluster.broker(cluster.leader(shard, &[0, 1, 2]).await);
            let usage = leader.services().usage.usage().await.kept;
            let used = usage.iter().find(|it| it.0 == shard).unwrap().1[0].1;
            assert!(used >= outbox.bytes && outbox.bytes > 599, "{used}");
            drop(leader);

            for node in 0..3 {
                cluster.kill(node);
                cluster.host.sleep(SOON).await;
                cluster.start(node);
                cluster.host.sleep(SOON).await;
            }
            cluster.declare(vec![limited(1_000)]).await;
            assert_eq!(cluster.arrived().await, numbers(0..600));
            assert_eq!(cluster.waiting().await, []);
            let leader = cluster.leader_of(SOURCE).await;
            assert_eq!(cluster.take(leader, SOURCE).await, numbers(0..0));
        },
    );
}

#[test]
fn an_outbox_follows_a_target_that_is_declared_late_or_anew() {
    live(
        4,
        |_| {},
        |cluster| async move {
            cluster.prepare(vec![source(TARGET, |_| {})]).await;
            cluster.fill(5).await.unwrap();
            cluster.reject(5).await;
            cluster.remove(&[SOURCE]).await;
            assert_eq!(cluster.waiting().await, [(5, LetterWait::TargetMissing)]);

            cluster.declare(vec![limited(2)]).await;
            assert_eq!(cluster.arrived().await, numbers(0..2));
            cluster.remove(&[TARGET]).await;
            assert_eq!(cluster.waiting().await, [(3, LetterWait::TargetMissing)]);

            cluster.declare(vec![limited(9)]).await;
            assert_eq!(cluster.arrived().await, numbers(2..5));
        },
    );
}

#[test]
fn an_outbox_ends_when_it_is_discarded_or_deleted_together_with_its_target() {
    alone(5, |cluster| async move {
        for is_together in [false, true] {
            cluster
                .prepare(vec![source(TARGET, |_| {}), limited(1)])
                .await;
            cluster.fill(5).await.unwrap();
            cluster.reject(5).await;
            cluster.host.sleep(SOON).await;
            if is_together {
                cluster.remove(&[SOURCE, TARGET]).await;
            } else {
                cluster.remove(&[SOURCE]).await;
                let (outbox, broker) = (cluster.outboxes().await.remove(0), cluster.broker(0));
                assert_eq!(broker.discard_outbox(&outbox).await, Ok(4));
                assert_eq!(broker.discard_outbox(&outbox).await, Ok(0));
                cluster.declare(vec![limited(9)]).await;
                assert_eq!(cluster.arrived().await, numbers(0..1));
            }
            assert_eq!(cluster.waiting().await, []);
        }
    });
}

#[test]
fn letters_that_wait_for_a_full_target_cost_no_entries() {
    for to in [TARGET, EXCHANGE] {
        alone(6, move |cluster| async move {
            cluster.prepare(vec![source(to, |_| {}), limited(1)]).await;
            cluster.fill(5).await.unwrap();
            cluster.reject(5).await;
            cluster.host.sleep(LONG).await;
            let before = commands(&cluster.broker(0)).await;
            cluster.host.sleep(LONG).await;
            assert_eq!(commands(&cluster.broker(0)).await, before, "{to}");

            cluster.declare(vec![limited(9)]).await;
            assert_eq!(cluster.arrived().await, numbers(0..5));
        });
    }
}

#[test]
fn only_a_missing_exchange_makes_a_queue_drop_its_oldest_letters() {
    let cases = [(TOPIC, None), (TOPIC, Some(false)), (TARGET, None)];
    for (to, drops_if_missing) in cases {
        alone(7, move |cluster| async move {
            let small = source(to, |queue| {
                queue.limits.messages_max = Some(1_000);
                queue.rules.overflow = Overflow::DeadLetter;
                queue.rules.drops_if_missing = drops_if_missing;
            });
            cluster.prepare(vec![small, limited(1)]).await;
            let mut last = Ok(());
            for _ in 0..LEAVING_MAX / 1_000 + 5 {
                last = cluster.fill(1_000).await.map(drop).map_err(|it| it.code);
            }
            let (broker, shard) = (cluster.broker(0), cluster.shard(SOURCE));
            let log = broker
                .core
                .view()
                .require_queue(&address(SOURCE))
                .unwrap()
                .1;
            let look = move |it: &millrace_engine::Shard| {
                let queue = it.queue(log).unwrap();
                (
                    queue.exits().by(Exit::Dropped),
                    queue.spec().rules.sheds_dead,
                )
            };
            let (dropped, _) = broker.core.ask(shard, look).await.unwrap();
            match (to, drops_if_missing) {
                (TOPIC, None) => assert_eq!((last, dropped), (Ok(()), 4_001)),
                _ => assert_eq!((last, dropped), (Err(ErrorCode::QueueFull), 0)),
            }
            cluster.declare(vec![topic(TOPIC, 1)]).await;
            assert_eq!(broker.core.ask(shard, look).await, Ok((dropped, false)));
        });
    }
}

#[test]
fn letters_for_a_missing_exchange_take_no_room_in_a_queue_that_rejects() {
    alone(8, |cluster| async move {
        let small = source(TOPIC, |queue| queue.limits.messages_max = Some(5));
        cluster.prepare(vec![small]).await;
        for _ in 0..3 {
            cluster.fill(5).await.unwrap();
            assert_eq!(
                cluster.fill(1).await.unwrap_err().code,
                ErrorCode::QueueFull
            );
            cluster.reject(5).await;
        }
        (cluster.declare(vec![topic(TOPIC, 1), bound(TARGET, TOPIC, "#")])).await;
        assert_eq!(cluster.arrived().await.len(), 15);
    });
}
