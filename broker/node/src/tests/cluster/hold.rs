//! Tests of a restored cluster: its hold, and the objects that wait for their resources.

use std::collections::VecDeque;

use millrace_engine::Restored;
use millrace_engine::catalogue::Refounding;
use millrace_engine::command::Change;
use millrace_engine::group::GroupName;
use millrace_engine::spec::Paused;
use millrace_storage::{Covered, FrameChunk, ShardBuilder, ShardOutline};
use millrace_types::{ErrorCode, Offset};

use super::*;
use crate::api::declare::Deletion;
use crate::model::groups::calls::{MemberCall, MemberClaim};
use crate::model::requests::{Position, Read};
use crate::services::backups::cut_shard::CutShard;

const QUEUE: &str = "queue/test/orders";
const FAILED: &str = "queue/test/failed";
const TOPIC: &str = "topic/test/events";
const LIFE_MS: u64 = 2_000;
/// Longer than retention waits for a bound queue.
pub(super) const LONG: Duration = Duration::from_secs(8);

/// All that a backup has of one shard.
struct Copied {
    outline: ShardOutline,
    state: Bytes,
    chunks: Vec<FrameChunk>,
}

async fn copied(shard: &CutShard) -> Copied {
    let outline = shard.outline().clone();
    let ranges = outline.logs.iter().flat_map(|log| log.uncovered([]));
    let (mut ranges, mut chunks) = (VecDeque::from_iter(ranges), Vec::new());
    while !ranges.is_empty() {
        let read = shard.read(ranges.make_contiguous(), 1 << 20).await.unwrap();
        read.advance(&mut ranges);
        chunks.extend(read.chunks);
    }
    let state = shard.state().await.unwrap();
    Copied {
        outline,
        state,
        chunks,
    }
}

/// Makes an empty data directory the only node of a restored cluster.
fn fill(dir: &DataDir, shards: Vec<Copied>, restored: &Restored) {
    let (node, peer) = (dir.node(), format!("{}:1", dir.node()));
    let refounding = |founding: &Founding| Refounding {
        node,
        peer_address: peer.clone(),
        replicas: BTreeMap::from_iter((0..=SHARDS).map(ShardId::new).map(|shard| {
            let replica = founding.replica(shard, node).unwrap();
            (shard, replica)
        })),
        replication: 3,
        nodes: 1,
        at: restored.moment,
    };
    let draft = FoundingDraft {
        cluster_id: "restored".into(),
        shards: SHARDS,
        replication: 3,
        founders: vec![Founder {
            node,
            peer: peer.clone(),
        }],
    };
    let founding: Founding = draft.try_into().unwrap();
    let refounding = refounding(&founding);
    let record = millrace_storage::RestoreRecord {
        source: "here".into(),
        cluster_id: "restored".into(),
    };
    dir.begin_restore(record, "recipe").unwrap();
    for copy in shards {
        let shard = copy.outline.shard;
        let mut state = restored.apply_to(shard, &copy.state).unwrap();
        if shard == ShardId::METADATA {
            let mut catalogue = millrace_engine::Catalogue::restore(&state).unwrap();
            catalogue.refound(&refounding).unwrap();
            state = catalogue.snapshot();
        }
        let covered = Covered {
            index: copy.outline.index,
            term: copy.outline.term,
            members: millrace_replica::Members::sole_encoded(refounding.replicas[&shard], node)
                .unwrap(),
        };
        let mut builder = ShardBuilder::new(dir, copy.outline).unwrap();
        copy.chunks.iter().for_each(|it| builder.add(it).unwrap());
        builder.finish(covered, state.into()).unwrap();
    }
    dir.finish_restore(&founding, &[]).unwrap();
}

impl Cluster {
    /// Replaces all nodes by one that is restored from their present state.
    pub(super) async fn restore(&self, from: Restored) {
        let cut = self.broker(0).cut(self.host.now() + SOON).await.unwrap();
        let mut shards = Vec::new();
        for shard in &cut.shards {
            shards.push(copied(shard).await);
        }
        let moment = cut.moment;
        drop(cut);
        self.alive().into_iter().for_each(|node| self.kill(node));
        let restored = Restored { moment, ..from };
        let member = Member::new(&self.host, |dir| fill(dir, shards, &restored));
        *self.members() = vec![member];
        self.start(0);
        self.is_configured(0).await;
    }

    pub(super) async fn restore_held(&self) {
        let held = Restored {
            is_held: true,
            ..Restored::default()
        };
        self.restore(held).await;
    }

    /// Declares objects at the present revision, as their resources do.
    pub(super) async fn declare_again(&self, upserts: Vec<Declared>) {
        let leader = self.leader(ShardId::METADATA, &self.alive()).await;
        let broker = self.broker(leader);
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision: broker.metadata().await.unwrap().revision,
            upserts,
            removals: Vec::new(),
        };
        broker.apply_topology(delta).await.unwrap();
        self.is_configured(leader).await;
    }

    async fn is_configured(&self, node: usize) {
        let mut views = self.broker(node).catalogue();
        let is_done = |view: &Arc<CatalogueView>| view.applied_revision() == view.revision().max(1);
        views.wait_for(is_done).await.unwrap();
    }

    async fn messages_in(&self, object: &str) -> u64 {
        self.broker(0).messages_in(&address(object)).await.unwrap()
    }

    async fn warnings_of(&self, object: &str) -> Vec<String> {
        let described = self.broker(0).describe(&address(object)).await.unwrap();
        Vec::from_iter(described.warnings.into_iter().map(|it| it.reason))
    }

    async fn take_at_leader(&self, queue: &str) -> Vec<String> {
        let leader = self.leader(self.shard(queue), &self.alive()).await;
        self.take(leader, queue).await
    }
}

fn short_lived_topic() -> Declared {
    topic_with(TOPIC, 1, |spec| spec.age_ms_max = Some(LIFE_MS))
}

#[test]
fn a_held_cluster_keeps_and_shows_what_time_would_remove_also_after_a_crash() {
    alone(301, |cluster| async move {
        cluster.has_exchanges().await;
        let expiring = queue_with(QUEUE, |queue| queue.rules.ttl_ms = Some(LIFE_MS));
        let objects = vec![expiring, short_lived_topic()];
        cluster.declare(objects.clone()).await;
        for to in [QUEUE, TOPIC] {
            cluster.publish(0, to, "old").await.unwrap();
        }
        cluster.restore_held().await;
        cluster.declare_again(objects).await;
        cluster.host.sleep(LONG).await;
        cluster.kill(0);
        cluster.start(0);
        cluster.host.sleep(LONG).await;

        let broker = cluster.broker(0);
        assert!(broker.is_held());
        assert_eq!(cluster.take(0, QUEUE).await, [""; 0]);
        assert_eq!(cluster.messages_in(QUEUE).await, 1);
        assert_eq!(cluster.warnings_of(QUEUE).await, ["ClusterHeld"]);
        let read = broker.read(Read {
            address: address(TOPIC),
            partition: 0,
            from: Position::Offset(Offset::default()),
            messages_max: 10,
            bytes_max: 1 << 20,
        });
        assert_eq!(read.await.unwrap().records.len(), 1);
        let group = GroupName::new("test", "readers").unwrap();
        let heartbeat = || MemberCall::Heartbeat(MemberClaim::default());
        let refused = broker.member_call(&group, heartbeat()).await.unwrap_err();
        assert!(refused.message.contains("resume --all"), "{refused}");

        assert_eq!(broker.resume_all().await, Ok(true));
        assert_eq!(broker.resume_all().await, Ok(false));
        let unknown = broker.member_call(&group, heartbeat()).await.unwrap_err();
        assert_ne!(unknown.code, ErrorCode::Paused);
        cluster.host.sleep(LONG).await;
        assert_eq!(cluster.messages_in(QUEUE).await, 0);
        assert_eq!(cluster.messages_in(TOPIC).await, 0);
        assert!(broker.restored_from().is_some_and(|it| !it.is_held));
    });
}

#[test]
fn the_hold_reaches_new_nodes_leaders_and_shards_and_any_node_ends_it() {
    const LATER: &str = "queue/test/later";
    alone(302, |cluster| async move {
        cluster.has_exchanges().await;
        cluster.declare(vec![queue(QUEUE)]).await;
        cluster.publish(0, QUEUE, "old").await.unwrap();
        cluster.restore_held().await;
        for _ in 0..2 {
            cluster.add(0, None).await;
        }
        cluster.settles(&[0, 1, 2]).await;
        let later = queue_with(LATER, |queue| queue.class.replication = Some(5));
        cluster.declare_again(vec![queue(QUEUE), later]).await;
        cluster.settles(&[0, 1, 2]).await;
        assert!(cluster.shard(LATER).get() > SHARDS);
        let leader = cluster.leader(cluster.shard(LATER), &[0, 1, 2]).await;
        cluster.publish(leader, LATER, "new").await.unwrap();

        cluster.kill(0);
        for queue in [QUEUE, LATER] {
            assert_eq!(cluster.take_at_leader(queue).await, [""; 0]);
        }
        let follower = 3 - cluster.leader(ShardId::METADATA, &[1, 2]).await;
        cluster.follows(follower, ShardId::METADATA).await;
        assert_eq!(cluster.broker(follower).resume_all().await, Ok(true));
        assert_eq!(cluster.take_at_leader(QUEUE).await, ["old"]);
        assert_eq!(cluster.take_at_leader(LATER).await, ["new"]);
    });
}

#[test]
fn a_queue_that_comes_long_after_its_topic_misses_nothing() {
    alone(303, |cluster| async move {
        cluster.has_exchanges().await;
        let orders = queue_with(QUEUE, |queue| {
            queue.bindings.push(binding(TOPIC, "#"));
            queue.deliveries_max = 1;
            queue.lease_ms = LIFE_MS;
        });
        let objects = vec![short_lived_topic(), orders.clone()];
        cluster.declare(objects).await;
        cluster.publish(0, TOPIC, "leased").await.unwrap();
        assert_eq!(cluster.take(0, QUEUE).await, ["leased"]);
        let (queue, pause) = (address(QUEUE), Change::Pause);
        let broker = cluster.broker(0);
        broker
            .manage(&queue, pause(Paused::Publishing))
            .await
            .unwrap();
        cluster.publish(0, TOPIC, "not copied").await.unwrap();
        drop(broker);

        cluster.restore(Restored::default()).await;
        let refused = cluster.publish(0, TOPIC, "early").await.unwrap_err();
        assert!(refused.message.contains("restore"), "{refused}");
        cluster.broker(0).expect_topology();
        let refused = cluster.publish(0, TOPIC, "early").await.unwrap_err();
        assert!(refused.code.is_retryable(), "{refused}");
        cluster.broker(0).topology_came();
        cluster.declare_again(vec![short_lived_topic()]).await;
        cluster.host.sleep(LONG).await;
        assert_eq!(cluster.warnings_of(QUEUE).await, ["AwaitsResource"]);
        assert_eq!(cluster.warnings_of(TOPIC).await, ["AwaitsBoundQueue"]);

        cluster.declare_again(vec![orders]).await;
        let broker = cluster.broker(0);
        broker.manage(&queue, pause(Paused::Nothing)).await.unwrap();
        cluster.host.sleep(LONG).await;
        assert_eq!(cluster.take(0, QUEUE).await, ["leased", "not copied"]);
        assert_eq!(cluster.messages_in(TOPIC).await, 0);
    });
}

#[test]
fn dead_letters_wait_for_their_queue_and_a_person_deletes_what_stays_behind() {
    alone(304, |cluster| async move {
        cluster.has_exchanges().await;
        let orders = queue_with(QUEUE, |it| it.dead_letter.queue = Some(address(FAILED)));
        let objects = vec![orders.clone(), queue(FAILED), topic(TOPIC, 1)];
        cluster.declare(objects).await;
        for to in [QUEUE, TOPIC] {
            cluster.publish(0, to, "bad").await.unwrap();
        }
        cluster.restore(Restored::default()).await;
        let broker = cluster.broker(0);

        cluster.declare_again(vec![orders]).await;
        let got = broker.receive(receive(QUEUE, 1, LONG)).await.unwrap();
        let note = String::new();
        let reject = settle_tag(&got[0], Settle::Reject { note });
        assert_eq!(broker.settle(None, vec![reject]).await, [Ok(())]);
        cluster.host.sleep(LONG).await;
        cluster.declare_again(vec![queue(FAILED)]).await;
        assert_eq!(cluster.take(0, FAILED).await, ["bad"]);

        let topic = [address(TOPIC)];
        let refused = broker.delete(&topic, Deletion::IfEmpty).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::NotEmpty);
        let deleted = broker.delete(&topic, Deletion::WithMessages).await;
        assert_eq!(deleted.unwrap(), topic);
    });
}
