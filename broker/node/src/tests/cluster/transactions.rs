//! Tests of transactions: what readers and bound queues get, and that each one ends.

use millrace_engine::command::{Dedup, DedupId, OrderedBatch};
use millrace_engine::group::{GroupCursor, GroupName};
use millrace_engine::transaction::{
    Decision, Enlisting, EpochRule, Participant, ProducerEpoch, Ticket,
};
use millrace_types::{ErrorCode, Offset};

use super::*;
use crate::model::requests::{Isolation, Position, Read};

const TOPIC: &str = "topic/test/events";
/// Two of them share a shard, and so a pump.
const QUEUES: [&str; 3] = ["queue/test/a", "queue/test/b", "queue/test/c"];
const TIMEOUT: Duration = Duration::from_secs(20);

fn id() -> GroupName {
    GroupName::new("test", "copier").unwrap()
}

pub(super) async fn declare(cluster: &Cluster) {
    let queues = QUEUES.map(|queue| bound(queue, TOPIC, "#"));
    cluster
        .declare([topic(TOPIC, 1)].into_iter().chain(queues).collect())
        .await;
    for shard in 1..=SHARDS {
        cluster.leader(ShardId::new(shard), &cluster.alive()).await;
    }
}

async fn topic_leader(cluster: &Cluster) -> usize {
    let (broker, topic) = (cluster.broker(cluster.alive()[0]), address(TOPIC));
    let shard = broker.partition_shard(&topic, 0).await.unwrap();
    cluster.leader(shard, &cluster.alive()).await
}

/// Begins the transaction of a new producer with one message.
pub(super) async fn begin(cluster: &Cluster, text: &str) -> (ProducerEpoch, Ticket) {
    let (broker, id) = (cluster.broker(0), id());
    let producer = broker
        .init_producer(&id, TIMEOUT.as_secs() * 1_000, None)
        .await
        .unwrap();
    let participants = vec![Participant::Partition(address(TOPIC), 0)];
    let ticket = broker
        .enlist(&id, producer, participants, Enlisting::Add)
        .await
        .unwrap();
    write(cluster, ticket, producer.epoch, text).await;
    (producer, ticket)
}

async fn write(cluster: &Cluster, ticket: Ticket, epoch: u16, text: &str) {
    let ordered = OrderedBatch {
        producer: ticket.key,
        epoch: epoch.into(),
        sequence: 0,
        continues: false,
    };
    let (id, mut sent) = (
        DedupId::Transactional(ordered, ticket),
        batch(&[message(text, "")]),
    );
    sent.dedup = Some(Dedup { id, age_ms: 0 });
    let broker = cluster.broker(topic_leader(cluster).await);
    broker
        .publish(&address(TOPIC), vec![sent])
        .await
        .remove(0)
        .unwrap();
}

async fn end(cluster: &Cluster, producer: ProducerEpoch, decision: Decision) {
    let (broker, id) = (cluster.broker(0), id());
    broker
        .end_transaction(&id, producer, decision, EpochRule::Raise)
        .await
        .unwrap();
}

/// The offsets of one read at the leader, and where the reader goes on.
async fn read(cluster: &Cluster, from: Position, isolation: Isolation) -> (Vec<u64>, u64) {
    let read = Read {
        address: address(TOPIC),
        partition: 0,
        from,
        messages_max: 10,
        bytes_max: 1 << 20,
    };
    let broker = cluster.broker(topic_leader(cluster).await);
    let answer = broker.read_isolated(read, isolation).await.unwrap();
    assert_eq!(answer.available.start.get(), 0, "a gap is no loss");
    let offsets = answer.records.iter().map(|it| it.offset.get());
    (offsets.collect(), answer.next.get())
}

async fn committed(cluster: &Cluster, from: u64) -> (Vec<u64>, u64) {
    read(
        cluster,
        Position::Offset(Offset::new(from)),
        Isolation::Committed,
    )
    .await
}

pub(super) async fn until_stable(cluster: &Cluster, end: u64) {
    let (broker, since) = (cluster.broker(cluster.alive()[0]), cluster.host.elapsed());
    while broker.held(&address(TOPIC), 0).map(|it| it.end.get()) != Some(end) {
        cluster.wait(since, "the last stable offset moves").await;
    }
}

#[test]
fn readers_and_bound_queues_get_only_what_is_committed_and_pass_a_gap_at_the_end() {
    live(
        81,
        |_| {},
        |cluster| async move {
            declare(&cluster).await;
            let (producer, ticket) = begin(&cluster, "kept").await;
            cluster.publish_to(0, "plain").await;
            assert_eq!(committed(&cluster, 0).await, (vec![], 0));
            assert_eq!(committed(&cluster, 2).await, (vec![], 2));
            for from in [Position::Latest, Position::LastProduced] {
                assert_eq!(
                    read(&cluster, from, Isolation::Committed).await,
                    (vec![], 0)
                );
            }
            assert_eq!(
                read(&cluster, Position::Earliest, Isolation::Uncommitted).await,
                (vec![0, 1], 2)
            );
            let (broker, topic) = (cluster.broker(1), address(TOPIC));
            let open = broker.open_transactions(&topic, 0).await.unwrap();
            assert_eq!((open[0].0.ticket, open[0].1.get()), (ticket, 0));
            let trimmed = broker.trim(&topic, 0, Some(Offset::new(1))).await;
            assert_eq!(trimmed.unwrap_err().code, ErrorCode::InUse);
            end(&cluster, producer, Decision::Commit).await;
            assert_eq!(committed(&cluster, 0).await, (vec![0, 1], 2));

            let (producer, _) = begin(&cluster, "dropped").await;
            end(&cluster, producer, Decision::Abort).await;
            assert_eq!(committed(&cluster, 2).await, (vec![], 3));
            let (shard, log) = broker
                .catalogue()
                .borrow()
                .require_partition(&topic, 0)
                .unwrap();
            let ends = broker.partition_ends([(shard, log)].into()).await;
            let cursor = |offset| GroupCursor {
                log,
                offset: Offset::new(offset),
                ..GroupCursor::default()
            };
            assert_eq!([1, 2].map(|it| ends.lag(&cursor(it))), [Some(1), Some(0)]);
            let since = cluster.host.elapsed();
            while broker.core.catalogue.logs.lowest_cursor(log) != Some(Offset::new(3)) {
                cluster.wait(since, "all bindings pass the gap").await;
            }
            for queue in QUEUES {
                assert_eq!(texts(&cluster.collect(queue, 2).await), ["kept", "plain"]);
            }
        },
    );
}

#[test]
fn a_transaction_ends_near_its_time_limit_although_its_coordinator_dies_just_before() {
    live(
        82,
        |_| {},
        |cluster| async move {
            declare(&cluster).await;
            let (_, ticket) = begin(&cluster, "abandoned").await;
            let since = cluster.host.elapsed();
            cluster.host.sleep(TIMEOUT - Duration::from_secs(1)).await;
            assert_eq!(committed(&cluster, 0).await, (vec![], 0));
            cluster.kill(cluster.leader(ticket.coordinator, &[0, 1, 2]).await);

            until_stable(&cluster, 1).await;
            assert!(cluster.host.elapsed() < since + TIMEOUT + Duration::from_secs(6));
            assert_eq!(committed(&cluster, 0).await, (vec![], 1));
        },
    );
}

#[test]
fn a_write_that_its_coordinator_does_not_know_is_aborted() {
    alone(83, |cluster| async move {
        declare(&cluster).await;
        let (producer, ticket) = begin(&cluster, "known").await;
        let serial = ticket.serial - 1;
        write(&cluster, Ticket { serial, ..ticket }, 9, "stray").await;
        end(&cluster, producer, Decision::Commit).await;
        until_stable(&cluster, 2).await;
        assert_eq!(committed(&cluster, 0).await, (vec![0], 1));
    });
}

#[test]
fn a_removed_binding_still_copies_the_messages_that_were_undecided() {
    alone(84, |cluster| async move {
        declare(&cluster).await;
        let (producer, _) = begin(&cluster, "late").await;
        cluster.host.sleep(Duration::from_secs(1)).await;
        let broker = cluster.broker(0);
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision: broker.metadata().await.unwrap().revision,
            upserts: vec![queue(QUEUES[0])],
            removals: Vec::new(),
        };
        broker.apply_topology(delta).await.unwrap();
        cluster.host.sleep(Duration::from_secs(5)).await;
        end(&cluster, producer, Decision::Commit).await;
        assert_eq!(texts(&cluster.collect(QUEUES[0], 1).await), ["late"]);
    });
}

#[test]
fn a_transaction_commits_while_a_disk_is_full() {
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    live(85, reserve, |cluster| async move {
        declare(&cluster).await;
        let (producer, _) = begin(&cluster, "kept").await;
        let (leader, since) = (topic_leader(&cluster).await, cluster.host.elapsed());
        cluster.disk(leader).set_capacity(Some(0));
        let refusal = loop {
            match cluster.publish(leader, TOPIC, "more").await {
                Ok(_) => cluster.wait(since, "a publish is refused").await,
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refusal.code, ErrorCode::DiskFull);
        end(&cluster, producer, Decision::Commit).await;
        assert_eq!(committed(&cluster, 0).await.0.first(), Some(&0));
    });
}

#[test]
fn an_idle_queue_gets_all_that_a_transaction_has_held_up_beyond_retention() {
    live(
        71,
        |_| {},
        |cluster| async move {
            cluster.has_exchanges().await;
            let brief = topic_with(TOPIC, 1, |spec| {
                (spec.age_ms_max, spec.messages_max) = (Some(2_000), Some(5));
            });
            let small = |max| {
                queue_with(QUEUES[0], |queue| {
                    queue.limits.messages_max = Some(max);
                    queue.bindings.push(binding(TOPIC, "#"));
                })
            };
            cluster.declare(vec![brief, small(1)]).await;
            cluster.host.sleep(SOON).await;
            let (producer, _) = begin(&cluster, "open").await;
            let sent = Vec::from_iter((0..40).map(|n| n.to_string()));
            for text in &sent {
                cluster
                    .publish(topic_leader(&cluster).await, TOPIC, text)
                    .await
                    .unwrap();
            }
            cluster.host.sleep(TIMEOUT / 2).await;

            end(&cluster, producer, Decision::Abort).await;
            // Retention gets its turn before the queue has copied everything.
            cluster.host.sleep(Duration::from_millis(2_500)).await;
            cluster.declare(vec![small(99)]).await;
            cluster.host.sleep(SOON).await;

            let leader = cluster.leader(cluster.shard(QUEUES[0]), &[0, 1, 2]).await;
            assert_eq!(cluster.take(leader, QUEUES[0]).await, sent);
            let held = cluster.broker(leader).held(&address(TOPIC), 0).unwrap();
            assert!(held.is_empty(), "retention goes on: {held:?}");
        },
    );
}

#[test]
fn retention_passes_an_open_transaction_unless_the_topic_is_old_or_says_no() {
    let at_level_5: fn(&mut NodeOptions) = |options| options.feature_level_max = 5;
    let latest: fn(&mut NodeOptions) = |_| {};
    for (options, passes, first) in [
        (latest, None, 16),
        (latest, Some(false), 0),
        (at_level_5, None, 0),
    ] {
        live(72, options, move |cluster| async move {
            cluster.has_exchanges().await;
            let short = topic_with(TOPIC, 1, |spec| {
                (spec.messages_max, spec.passes_transactions) = (Some(5), passes);
            });
            cluster.declare(vec![short]).await;
            cluster.host.sleep(SOON).await;
            let (producer, _) = begin(&cluster, "open").await;
            let leader = topic_leader(&cluster).await;
            for _ in 0..20 {
                cluster.publish(leader, TOPIC, "plain").await.unwrap();
            }
            cluster.host.sleep(TIMEOUT / 4).await;

            let held = cluster.broker(leader).held(&address(TOPIC), 0).unwrap();
            assert_eq!((held.start.get(), held.end.get()), (first, first));
            end(&cluster, producer, Decision::Abort).await;
            until_stable(&cluster, 21).await;
        });
    }
}
