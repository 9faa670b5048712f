//! Tests which messages stay in the journal's files instead of being copied.

use millrace_types::STREAMS_LEVEL;

use super::older::copy;
use super::*;

const TOPIC: &str = "topic/test/events";
const QUEUE: &str = "queue/test/orders";
const MESSAGES: usize = 48;

fn large(number: usize) -> String {
    format!("{number:04}").repeat(50_000)
}

/// A node at this feature level that has got a few journal files of large messages, with a
/// checkpoint after each eight.
async fn filled(level: u32, object: Declared, to: &str) -> Running {
    let running = running_with(|options| {
        options.feature_level_max = level;
        options.journal.file_bytes = 4 << 20;
    });
    running.declare(vec![object]).await;
    let has_level = || async { running.broker.core.has_level(level) };
    until("the cluster has its level", has_level).await;
    for number in 0..MESSAGES {
        running.publish(to, &[&large(number)]).await;
        if number % 8 == 7 {
            running.broker.checkpoint();
            let is_written = || async { running.broker.core.slots.resident_bytes() < 200_000 };
            until("the bodies are written", is_written).await;
        }
    }
    running
}

fn links(running: &Running) -> usize {
    let names = (1..=2).flat_map(|shard| {
        let directory = running.dir.path().join(format!("shards/{shard}/segments"));
        let entries = std::fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap())
    });
    names.filter(|name| name.contains(".in-journal-")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_of_a_topic_are_linked_and_survive_a_kill() {
    let running = filled(STREAMS_LEVEL, topic(TOPIC, 1), TOPIC).await;
    assert!(links(&running) >= 4);

    assert_whole(&running.killed().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn linked_messages_survive_starts_on_an_incomplete_copy() {
    let Running {
        broker,
        options,
        dir,
    } = filled(STREAMS_LEVEL, topic(TOPIC, 1), TOPIC).await;
    in_time(broker.drain()).await;
    drop(broker);
    let (shards, rest) = (dir.path().join("shards"), dir.path().join("rest"));
    let refusal = || format!("{:?}", Broker::start(options.clone()).err());

    std::fs::rename(&shards, &rest).unwrap();
    assert!(refusal().contains("shards/0/checkpoint-"));

    let folders = ["0", "1", "2"].map(|shard| shards.join(shard));
    for folder in &folders {
        std::fs::create_dir_all(folder).unwrap();
    }
    assert!(refusal().contains("shards/0/checkpoint-"));

    // A file that has just begun to arrive looks like damage.
    for folder in &folders {
        std::fs::write(folder.join("checkpoint-0"), "").unwrap();
    }
    let broker = Broker::start(options.clone()).unwrap();
    let damage = broker.total_damage().unwrap();
    assert!(damage.contains("shards/0/checkpoint-0"), "{damage}");
    in_time(broker.drain()).await;
    drop(broker);

    std::fs::remove_dir_all(&shards).unwrap();
    std::fs::rename(&rest, &shards).unwrap();
    let broker = Broker::start(options.clone()).unwrap();
    assert_whole(&Running {
        broker,
        options,
        dir,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_that_arrive_after_a_start_from_the_journal_alone_replace_nothing() {
    let running = running();
    running.declare(vec![queue(QUEUE)]).await;
    running.publish(QUEUE, &["old"]).await;
    let Running {
        broker,
        options,
        dir,
    } = running;
    in_time(broker.drain()).await;
    drop(broker);
    let (shards, rest) = (dir.path().join("shards"), dir.path().join("rest"));
    std::fs::rename(&shards, &rest).unwrap();
    let broker = Broker::start(options.clone()).unwrap();
    let running = Running {
        broker,
        options,
        dir,
    };
    running.publish(QUEUE, &["new"]).await;
    let running = running.restarted().await;

    copy(&rest, &shards);

    let running = running.restarted().await;
    assert_eq!(texts(&running.receive(QUEUE, 2).await), ["old", "new"]);
}

async fn assert_whole(running: &Running) {
    running.declare(vec![bound(QUEUE, TOPIC, "#")]).await;
    for number in 0..MESSAGES {
        let delivered = running.receive(QUEUE, 1).await;
        assert!(texts(&delivered) == [large(number)], "message {number}");
        running.accept(&delivered).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_linked_for_a_queue_or_below_the_feature_level() {
    let older = filled(STREAMS_LEVEL - 1, topic(TOPIC, 1), TOPIC).await;
    assert_eq!(links(&older), 0);
    let queued = filled(STREAMS_LEVEL, queue(QUEUE), QUEUE).await;
    assert_eq!(links(&queued), 0);
}
