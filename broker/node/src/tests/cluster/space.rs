//! Disk space comes back without traffic, on leaders and followers.

use millrace_engine::spec::Compaction;
use millrace_storage::{Area, CountedDisk, Disk, OpenMode};
use millrace_types::ErrorCode;

use super::last_values::plant;
use super::*;
use proptest::prelude::*;

const QUEUE: &str = "queue/test/jobs";
const TOPIC: &str = "topic/test/prices";
const MINUTE: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
/// The most that a message takes besides its payload, also as a dead letter.
const OVERHEAD_BYTES: usize = 300;

#[derive(Clone, Copy, Debug)]
enum Fate {
    Consumed,
    Expired,
    Delayed,
    Rejected,
    /// Stays until the next value of this subject.
    Retained(u8),
    /// Stays until the next message of this key.
    Compacted(u8),
}

fn sized(bytes: usize, subject: &str) -> Message {
    message(&"x".repeat(bytes), subject)
}

impl Cluster {
    async fn send_one(&self, to: &str, message: Message) -> Result<Acknowledged, Refusal> {
        let shard = match to {
            TOPIC => self.broker(0).partition_shard(&address(to), 0).await?,
            _ => self.shard(to),
        };
        let broker = self.broker(self.leader(shard, &self.alive()).await);
        let sent = broker.publish(&address(to), vec![batch(&[message])]);
        sent.await.remove(0)
    }

    /// Rejects or delays the messages whose subject says so, and accepts the others.
    async fn work_off(&self) {
        let broker = self.broker(self.leader(self.shard(QUEUE), &self.alive()).await);
        let settle = |one: &Delivered| match &*decoded(one).subject {
            "Rejected" => Settle::Reject { note: "no".into() },
            "Delayed" => Settle::Release {
                delay_ms: 3_600_000,
            },
            _ => Settle::Accept,
        };
        loop {
            let taken = broker
                .receive(receive(QUEUE, 100, Duration::ZERO))
                .await
                .unwrap();
            if taken.is_empty() {
                return;
            }
            let tags = taken.iter().map(|one| settle_tag(one, settle(one)));
            let settled = broker.settle(None, tags.collect()).await;
            assert!(settled.iter().all(Result::is_ok), "{settled:?}");
        }
    }

    fn segment_bytes(&self, node: usize) -> u64 {
        let (disk, mut bytes) = (self.disk(node), 0);
        for shard in 1..=SHARDS {
            let directory = PathBuf::from(format!("data/shards/{shard}/segments"));
            for name in disk.list(&directory).unwrap() {
                let file = disk.open(&directory.join(name), OpenMode::Read);
                bytes += file.unwrap().bytes().unwrap();
            }
        }
        bytes
    }
}

async fn frees_space(cluster: Cluster, messages: Vec<(Fate, usize)>) {
    let settings = Compaction {
        lag_ms_max: Some(10_000),
        ..Compaction::default()
    };
    let compacted = topic_with(TOPIC, 1, |spec| spec.compaction = Some(settings));
    cluster.has_exchanges().await;
    cluster
        .declare(vec![queue(QUEUE), compacted, plant()])
        .await;
    let mut alive = BTreeMap::new();
    for (number, (fate, bytes)) in messages.into_iter().enumerate() {
        let (name, mut sent) = (format!("{fate:?}"), sized(bytes, ""));
        match fate {
            Fate::Retained(subject) => {
                cluster
                    .keep(0, [format!("s{subject}={}", "x".repeat(bytes))])
                    .await;
                alive.insert(name, bytes);
            }
            Fate::Compacted(key) => {
                sent.key = key.to_string();
                cluster.send_one(TOPIC, sent).await.unwrap();
                alive.insert(name, bytes);
            }
            Fate::Consumed | Fate::Expired | Fate::Delayed | Fate::Rejected => {
                let ttl = Duration::from_secs(2).try_into().ok();
                (sent.subject, sent.ttl) = (name, ttl.filter(|_| matches!(fate, Fate::Expired)));
                cluster.send_one(QUEUE, sent).await.unwrap();
                // An expired message becomes a dead letter.
                let stays = !matches!(fate, Fate::Consumed);
                alive.extend(stays.then(|| (number.to_string(), bytes)));
            }
        }
        if number % 8 == 7 {
            cluster
                .alive()
                .iter()
                .for_each(|it| cluster.broker(*it).checkpoint());
        }
    }
    cluster.host.sleep(Duration::from_secs(3)).await;
    cluster.work_off().await;

    cluster.host.sleep(MINUTE).await;

    let live: usize = alive.values().map(|bytes| bytes + OVERHEAD_BYTES).sum();
    for node in cluster.alive() {
        let used = cluster.segment_bytes(node);
        assert!(
            used <= 2 * live as u64 + MIB / 2,
            "{live} bytes keep {used} on node {node}"
        );
    }
}

fn any_message() -> impl Strategy<Value = (Fate, usize)> {
    let size = |powers: std::ops::Range<u32>| powers.prop_map(|it| (5_usize << it).min(1_048_000));
    let lasting = prop_oneof![
        Just(Fate::Delayed),
        Just(Fate::Rejected),
        Just(Fate::Expired)
    ];
    let replaced = prop_oneof![
        (0..2_u8).prop_map(Fate::Retained),
        (0..2_u8).prop_map(Fate::Compacted)
    ];
    prop_oneof![
        3 => (Just(Fate::Consumed), size(12..19)),
        4 => (Just(Fate::Delayed), size(0..4)),
        1 => (lasting, size(0..19)),
        3 => (replaced, size(0..19)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, max_shrink_iters: 8, ..Default::default() })]

    #[test]
    fn each_replica_takes_at_most_twice_its_live_bytes_after_a_minute(
        messages in prop::collection::vec(any_message(), 30..70),
        nodes in prop_oneof![Just(1), Just(3)],
    ) {
        founded(161, (nodes, |_| {}), |cluster| frees_space(cluster, messages));
    }
}

#[test]
fn a_full_follower_takes_messages_again_when_a_quarter_of_the_queues_is_purged() {
    let change = |options: &mut NodeOptions| {
        options.disk_reserve_bytes = 6 * MIB;
        options.checkpoint_journal_bytes = MIB / 8;
    };
    live(162, change, |cluster| async move {
        let names = Vec::from_iter((0..16).map(|it| format!("queue/test/q{it:02}")));
        cluster
            .declare(names.iter().map(|it| queue(it)).collect())
            .await;
        for name in names.iter().cycle().take(96) {
            cluster.send_one(name, sized(60_000, "")).await.unwrap();
        }
        let mut leaders = Vec::new();
        for name in &names[..4] {
            let leader = cluster.leader(cluster.shard(name), &[0, 1, 2]).await;
            let (broker, name) = (cluster.broker(leader), address(name));
            broker.purge(&name, Default::default(), &[]).await.unwrap();
            leaders.push(leader);
        }
        cluster.host.sleep(MINUTE).await;

        // No entry follows that could cause a checkpoint.
        let disk = cluster.disk((leaders[0] + 1) % 3);
        let used = (1 << 40) - disk.free_bytes(Path::new("data")).unwrap();
        disk.set_capacity(Some(used + 5 * MIB));
        cluster.host.sleep(Duration::from_secs(3)).await;
        let refusal = cluster.send_one(&names[0], sized(5, "")).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DiskFull);

        cluster.host.sleep(SOON).await;
        cluster.send_one(&names[0], sized(5, "")).await.unwrap();
    });
}

#[test]
fn a_segment_of_an_incomplete_copy_is_set_aside_and_not_freed() {
    live(167, small_reserve, |cluster| async move {
        cluster.declare(vec![queue(QUEUE)]).await;
        let shard = cluster.shard(QUEUE);
        cluster.kill(2);
        let segment = format!("data/shards/{shard}/segments/0000000000000000.seg");
        let made = cluster
            .disk(2)
            .open(Path::new(&segment), OpenMode::CreateNew);
        drop(made.unwrap());

        cluster.start(2);
        cluster.send_one(QUEUE, sized(5, "")).await.unwrap();
        let leader = cluster.leader(shard, &cluster.alive()).await;
        cluster.catches_up(2, leader, shard).await;
        cluster.broker(2).checkpoint();
        cluster.host.sleep(SOON).await;
        cluster.kill(2);
        cluster.start(2);

        let aside = cluster.disk(2).list(Path::new("data/aside"));
        assert_eq!(aside.unwrap(), [format!("{shard}-0000000000000000.seg.0")]);
    });
}

fn small_reserve(options: &mut NodeOptions) {
    options.disk_reserve_bytes = 4 * MIB;
    options.journal.links = millrace_storage::LinkOptions::NEVER;
}

/// Fills one disk without a pause, which is a follower's if there is one.
async fn outlasts_burst(cluster: Cluster, publishers: usize) {
    cluster.declare(vec![topic(TOPIC, 1)]).await;
    cluster.host.sleep(SOON).await;
    let (nodes, name) = (cluster.alive(), address(TOPIC));
    let shard = cluster.broker(0).partition_shard(&name, 0).await.unwrap();
    let leader = cluster.leader(shard, &nodes).await;
    let full = (leader + 1) % nodes.len();
    let used = (1 << 40) - cluster.disk(full).free_bytes(Path::new("data")).unwrap();
    cluster.disk(full).set_capacity(Some(used + 23 * MIB));
    cluster.host.sleep(Duration::from_secs(1)).await;

    let mut refused = None;
    for _ in 0..120 / publishers {
        let mut sent = Vec::new();
        sent.resize_with(publishers, || cluster.send_one(TOPIC, sized(250_000, "")));
        let replies = futures::future::join_all(sent).await;
        refused = replies.into_iter().find_map(Result::err);
        if refused.is_some() {
            break;
        }
    }

    let store = cluster
        .broker(full)
        .core
        .slots
        .owned(shard)
        .store()
        .unwrap();
    let since = cluster.host.elapsed();
    while store.memory_bytes() > 0 {
        cluster.broker(full).checkpoint();
        cluster.wait(since, "a checkpoint fits").await;
    }
    assert_eq!(refused.unwrap().code, ErrorCode::DiskFull);
    cluster.broker(leader).trim(&name, 0, None).await.unwrap();
    while cluster.send_one(TOPIC, sized(5, "")).await.is_err() {
        cluster.wait(since, "publishes are taken again").await;
    }
}

#[test]
fn a_burst_of_concurrent_publishes_leaves_space_for_its_checkpoint() {
    founded(164, (1, small_reserve), |it| outlasts_burst(it, 120));
}

#[test]
fn a_burst_leaves_space_for_the_checkpoint_of_a_follower() {
    live(165, small_reserve, |it| outlasts_burst(it, 1));
}

#[test]
fn a_burst_gets_no_journal_file_that_takes_the_space_of_its_checkpoint() {
    let change: fn(&mut NodeOptions) = |it| {
        small_reserve(it);
        it.journal.file_bytes = 16 * MIB;
    };
    founded(166, (1, change), |it| outlasts_burst(it, 1));
}

#[test]
fn a_stream_under_retention_is_written_about_once() {
    const BYTES: usize = 250_000;
    let (host, disk) = (
        TestHost::new(163),
        Arc::new(CountedDisk::new(MemoryDisk::new())),
    );
    let mut options = options_at("data");
    (options.journal.file_bytes, options.checkpoint_journal_bytes) = (8 * MIB, 2 * MIB);
    let (on, runs) = (Arc::clone(&disk), Arc::new(host.clone()));
    let broker = Broker::start_on(on, runs, Arc::new(Alone), options).unwrap();
    let time = host.clone();
    host.run(async move {
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision: 0,
            upserts: vec![topic_with(TOPIC, 1, |it| it.bytes_max = Some(20 * MIB))],
            removals: Vec::new(),
        };
        broker.apply_topology(delta).await.unwrap();
        // A disk in memory has no `fallocate`, so its new journal files are filled with zeros.
        let written = || {
            let areas = disk.traffic().unwrap().seen().into_iter();
            let counted = areas.filter(|it| !matches!(it.0, Area::JournalZeros));
            counted.map(|it| it.1).sum::<u64>()
        };
        let mut before = 0;
        for number in 0..500 {
            if number == 200 {
                before = written();
            }
            time.sleep(Duration::from_millis(170)).await;
            let sent = broker.publish(&address(TOPIC), vec![batch(&[sized(BYTES, "")])]);
            sent.await.remove(0).unwrap();
        }
        let percent = 100 * (written() - before) / (300 * BYTES as u64);
        println!("{percent} bytes were written for 100");
        assert!((100..115).contains(&percent));
    });
    host.kill();
}
