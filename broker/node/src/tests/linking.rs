//! Tests which messages stay in the journal's files instead of being copied.

use millrace_types::STREAMS_LEVEL;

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
    let has_level = || async { running.broker.node.has_level(level) };
    until("the cluster has its level", has_level).await;
    for number in 0..MESSAGES {
        running.publish(to, &[&large(number)]).await;
        if number % 8 == 7 {
            running.broker.checkpoint();
            let is_written = || async { running.broker.node.slots.resident_bytes() < 200_000 };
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

    let running = running.killed().await;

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
