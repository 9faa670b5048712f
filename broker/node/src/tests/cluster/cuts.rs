//! Tests of the one moment across all shards: what a cut has, what clients notice of it, and when
//! it is void.

mod keepers;
mod records;
mod vacant;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use millrace_engine::{Catalogue, Shard};
use millrace_storage::ShardCheck;
use millrace_types::{BACKUP_LEVEL, ErrorCode};

use super::*;
use crate::model::cuts::LogEnd;
use crate::services::backups::calls::CutCall;
use crate::services::backups::cut::Cut;
use crate::services::backups::cut_shard::CutShard;
use crate::shards::shard_replica::cutting::PAUSE_MAX;

const FIRST: &str = "queue/test/first";
const SECOND: &str = "queue/test/second";
/// A queue with a single replica.
const SINGLE: &str = "queue/test/single";
/// Nodes do not hand their leaderships back during a test.
const STEADY: fn(&mut NodeOptions) = |options| options.lead_at_least = Duration::from_secs(3_600);

fn single() -> Declared {
    queue_with(SINGLE, |queue| queue.class.replication = Some(1))
}

/// A client that publishes to `FIRST` and, when that is acknowledged, to `SECOND`, again and again.
struct Relay {
    is_over: Arc<AtomicBool>,
    longest_wait: oneshot::Receiver<Duration>,
}

impl Relay {
    /// Panics if a publish was refused.
    async fn stop(self) -> Duration {
        self.is_over.store(true, Ordering::Relaxed);
        self.longest_wait.await.unwrap()
    }
}

impl Cluster {
    /// Node 0 leads the catalogue, node 1 the shard of `FIRST`, and node 2 that of `SECOND`.
    async fn two_queues(&self) {
        self.declare(vec![queue(FIRST), queue(SECOND)]).await;
        let shards = [ShardId::METADATA, self.shard(FIRST), self.shard(SECOND)];
        assert_ne!(shards[1], shards[2]);
        for (node, shard) in shards.into_iter().enumerate() {
            self.lead(node, shard).await;
        }
        self.has_backups().await;
    }

    /// Waits until all nodes know that the cluster can make backups, and elections are over.
    pub(super) async fn has_backups(&self) {
        let since = self.host.elapsed();
        let knows = |node: &usize| self.broker(*node).core.has_level(BACKUP_LEVEL);
        while !self.alive().iter().all(knows) {
            self.wait(since, "the cluster has the level").await;
        }
        self.host.sleep(20 * HOP).await;
    }

    pub(super) async fn cut(&self, node: usize, within: Duration) -> Result<Cut, Refusal> {
        self.broker(node).cut(self.host.now() + within).await
    }

    fn delay_calls(&self, to: usize, delay: Duration) {
        let id = self.id(to);
        self.net.state().call_delays.insert(id, delay);
    }

    fn relay(&self, rest: Duration) -> Relay {
        let is_over = Arc::new(AtomicBool::new(false));
        let (sender, longest_wait) = oneshot::channel();
        let (cluster, over) = (self.clone(), Arc::clone(&is_over));
        self.host.spawn(Box::pin(async move {
            let mut longest = Duration::ZERO;
            while !over.load(Ordering::Relaxed) {
                for (node, to) in [(1, FIRST), (2, SECOND)] {
                    let began = cluster.host.elapsed();
                    cluster.publish(node, to, "x").await.unwrap();
                    longest = longest.max(cluster.host.elapsed() - began);
                }
                cluster.host.sleep(rest).await;
            }
            sender.send(longest).ok();
        }));
        Relay {
            is_over,
            longest_wait,
        }
    }

    fn shard_in<'a>(&self, cut: &'a Cut, queue: &str) -> &'a CutShard {
        let part = &cut.shards[self.shard(queue).get() as usize];
        assert_eq!(part.shard(), self.shard(queue));
        part
    }

    /// Number of shards that a node keeps for cuts.
    fn kept_shards(&self, node: usize) -> usize {
        self.broker(node).services().backups.keeper.len()
    }

    /// Makes a call of a coordinator on the node that it is meant for.
    async fn call<T: serde::de::DeserializeOwned>(
        &self,
        node: usize,
        call: CutCall,
    ) -> Result<T, Refusal> {
        let broker = self.broker(node);
        broker
            .services()
            .backups
            .call_for_cut(self.id(node), 7, call)
            .await
    }

    async fn pause(&self, node: usize, shard: ShardId) -> Result<Vec<LogEnd>, Refusal> {
        let term = self.status(node, shard).await.term;
        self.call(node, CutCall::Pause(vec![(shard, term)])).await
    }
}

/// Reads a whole shard, checks that no live message is missing, and returns their frames.
async fn frames(shard: &CutShard) -> Result<Vec<u8>, Refusal> {
    let logs = shard.outline().logs.iter();
    let mut ranges: VecDeque<_> = logs.flat_map(|log| log.uncovered([])).collect();
    let mut check = ShardCheck::new(shard.outline().clone()).unwrap();
    let mut all = Vec::new();
    while !ranges.is_empty() {
        let read = shard.read(ranges.make_contiguous(), u64::MAX).await?;
        for chunk in &read.chunks {
            check.add(chunk).unwrap();
            all.extend_from_slice(&chunk.bytes);
        }
        read.advance(&mut ranges);
    }
    check.finish().unwrap();
    Ok(all)
}

fn has(frames: &[u8], text: &str) -> bool {
    frames.windows(text.len()).any(|it| it == text.as_bytes())
}

#[test]
fn a_cut_has_what_was_acknowledged_before_it_whatever_happens_later() {
    live(701, STEADY, |cluster| async move {
        cluster.two_queues().await;
        cluster.publish(1, FIRST, "before").await.unwrap();

        let cut = cluster.cut(2, SOON).await.unwrap();
        cluster.publish(1, FIRST, "later").await.unwrap();
        let broker = cluster.broker(1);
        let taken = broker.receive(receive(FIRST, 2, SOON)).await.unwrap();
        let tags = taken.iter().map(|one| settle_tag(one, Settle::Accept));
        let settled = broker.settle(None, tags.collect()).await;
        assert_eq!(settled, [Ok(()), Ok(())]);
        cluster.catches_up(2, 1, cluster.shard(FIRST)).await;

        assert_eq!(
            (cut.shards.len(), cut.feature_level),
            (3, broker.feature_level())
        );
        assert!(cut.shards.iter().all(|it| it.keeper() == cluster.id(2)));
        let part = cluster.shard_in(&cut, FIRST);
        let frames = frames(part).await.unwrap();
        assert!(has(&frames, "before") && !has(&frames, "later"));
        let state = Shard::restore(&part.state().await.unwrap()).unwrap();
        assert_eq!(state.applied(), part.outline().index);
        assert_eq!(state.queues().map(|it| it.stats().ready).sum::<u64>(), 1);
        let catalogue = Catalogue::restore(&cut.shards[0].state().await.unwrap()).unwrap();
        assert!(catalogue.topology().lookup(&address(SECOND)).is_some());
    });
}

#[test]
fn no_cut_has_an_effect_without_its_cause_although_calls_reach_one_leader_late() {
    live(702, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let relay = cluster.relay(5 * HOP);
        for late in [1, 2, 1, 2] {
            cluster.delay_calls(late, 30 * HOP);
            let cut = cluster.cut(0, SOON).await.unwrap();
            cluster.delay_calls(late, Duration::ZERO);

            let count = |queue| cluster.shard_in(&cut, queue).outline().messages();
            let (first, second) = (count(FIRST), count(SECOND));
            assert!(
                second > 0 && (second..=second + 1).contains(&first),
                "{first}, {second}"
            );
            assert!((30 * HOP..70 * HOP).contains(&cut.pause), "{cut:?}");
        }
        assert!(relay.stop().await < 100 * HOP);
    });
}

#[test]
fn clients_do_not_wait_for_slow_commits_of_a_cut() {
    live(703, STEADY, |cluster| async move {
        cluster.two_queues().await;
        cluster.net.state().append_delay = 2 * PAUSE_MAX;

        let began = cluster.host.elapsed();
        let cut = cluster.cut(0, SOON).await.unwrap();

        assert!(cluster.host.elapsed() - began > 2 * PAUSE_MAX);
        assert!(cut.pause <= 3 * HOP, "{cut:?}");
    });
}

#[test]
fn a_leader_goes_on_by_itself_and_the_cut_is_void_until_all_pause_in_time() {
    live(704, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let relay = cluster.relay(100 * HOP);
        cluster.delay_calls(2, PAUSE_MAX + 20 * HOP);

        let refusal = cluster.cut(0, 7 * PAUSE_MAX).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::ShardUnavailable);
        let cause = "it went on after 250 ms, before all leaders had paused";
        assert!(refusal.message.ends_with(cause), "{refusal}");

        let mended = async {
            cluster.host.sleep(4 * PAUSE_MAX).await;
            cluster.delay_calls(2, Duration::ZERO);
        };
        let (cut, ()) = futures::join!(cluster.cut(0, SOON), mended);
        assert!(cut.unwrap().pause <= 3 * HOP);
        assert!((PAUSE_MAX / 2..PAUSE_MAX + 10 * HOP).contains(&relay.stop().await));
    });
}

#[test]
fn a_leader_that_was_replaced_without_knowing_it_commits_no_cut() {
    live(705, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let shard = cluster.shard(FIRST);
        let ends = cluster.pause(1, shard).await.unwrap();
        cluster.isolate(1);

        let appended = cluster.call::<Duration>(1, CutCall::Append(ends)).await;

        assert_eq!(appended.unwrap_err().code, ErrorCode::NotLeader);
        cluster.cut(0, SOON).await.unwrap();
    });
}

#[test]
fn a_pause_keeps_the_order_of_commands_and_a_late_call_begins_none() {
    live(706, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let shard = cluster.shard(FIRST);
        cluster.pause(1, shard).await.unwrap();
        let began = cluster.host.elapsed();
        let sent = ["a", "b", "c"].map(|text| cluster.publish(1, FIRST, text));
        let resumed = async {
            cluster.host.sleep(50 * HOP).await;
            cluster.call::<()>(1, CutCall::Resume(vec![shard])).await
        };

        let (sent, resumed) = futures::join!(futures::future::join_all(sent), resumed);

        assert!(
            sent.iter().all(Result::is_ok) && resumed.is_ok(),
            "{sent:?}"
        );
        assert!((50 * HOP..60 * HOP).contains(&(cluster.host.elapsed() - began)));
        assert_eq!(cluster.take(1, FIRST).await, ["a", "b", "c"]);
        let late = cluster.pause(1, shard).await.unwrap_err();
        assert!(late.message.ends_with("the pause is over"), "{late}");
    });
}

#[test]
fn a_shard_without_a_leader_is_named_and_a_node_that_leads_nothing_is_not_missed() {
    live(707, STEADY, |cluster| async move {
        cluster.declare(vec![single()]).await;
        cluster.has_backups().await;
        let shard = cluster.shard(SINGLE);
        let owner = cluster.leader(shard, &[0, 1, 2]).await;
        let (other, third) = ((owner + 1) % 3, (owner + 2) % 3);
        cluster.kill(owner);
        cluster.host.sleep(ELECTION).await;

        let absent = cluster.cut(other, SOON).await.unwrap().absent;
        assert!(absent.keys().eq([&shard]), "{absent:?}");

        cluster.start(owner);
        cluster.kill(third);
        let cut = cluster.cut(other, SOON).await.unwrap();
        assert_eq!(cluster.shard_in(&cut, SINGLE).keeper(), cluster.id(owner));
    });
}

#[test]
fn a_cut_has_all_shards_of_its_catalogue_although_one_is_added_meanwhile() {
    live(708, STEADY, |cluster| async move {
        cluster.has_backups().await;
        cluster.cut(0, SOON).await.unwrap();
        let leader = cluster.leader(ShardId::METADATA, &[0, 1, 2]).await;
        let began = cluster.host.elapsed();
        // The coordinator has counted the shards when the catalogue adds one.
        let cut = cluster.cut((leader + 1) % 3, SOON);

        let (cut, ()) = futures::join!(cut, cluster.declare(vec![single()]));

        assert_eq!(cut.unwrap().shards.len(), SHARDS as usize + 2);
        let took = cluster.host.elapsed() - began;
        assert!(
            took > 4 * PAUSE_MAX,
            "the first attempt was void after its pause"
        );
    });
}

#[test]
fn a_shard_that_was_put_back_does_not_continue_a_cut_that_it_has_lost() {
    alone(709, |cluster| async move {
        cluster.declare(vec![queue(FIRST)]).await;
        cluster.has_backups().await;
        let early = cluster.cut(0, SOON).await.unwrap().id;
        let copy = cluster.disk(0).duplicate();
        let lost = cluster.cut(0, SOON).await.unwrap().id;
        cluster.kill(0);
        cluster.members()[0].disk = copy;
        cluster.start(0);
        cluster.has_backups().await;
        assert_eq!(cluster.kept_shards(0), 0, "a replay keeps nothing");

        let cut = cluster.cut(0, SOON).await.unwrap();

        let part = cluster.shard_in(&cut, FIRST);
        assert!(part.continues(early) && !part.continues(lost));
    });
}

#[test]
fn backups_are_refused_until_every_broker_knows_them() {
    let older = |options: &mut NodeOptions| options.feature_level_max = BACKUP_LEVEL - 1;
    founded(710, (1, older), |cluster| async move {
        let cut = cluster.cut(0, SOON).await.unwrap_err();
        let broker = cluster.broker(0);
        let begun = broker
            .begin_backup(millrace_engine::catalogue::BackupOrder::default())
            .await;
        for refusal in [cut, begun.unwrap_err()] {
            assert_eq!(refusal.code, ErrorCode::InvalidArgument);
            let text = "a backup needs feature level 4, and the cluster has 3";
            assert!(refusal.message.starts_with(text), "{refusal}");
        }
    });
}
