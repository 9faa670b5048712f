//! Publishes to many queues that share commands.

use futures::future::join_all;
use millrace_types::ErrorCode;

use super::bound_queues::commands;
use super::host::TestHost;
use super::simulated::World;
use super::starts::{change, declare_topic};
use super::*;
use crate::base::pipeline::Pipeline;

const QUEUES: usize = 40;

fn name(number: usize) -> String {
    format!("queue/test/q{number}")
}

/// Publishes each batch to the queue with its number.
async fn together(broker: &Broker, all: Vec<(usize, Batch)>) -> Vec<Result<(), ErrorCode>> {
    let publish = |(to, batch)| broker.publish(&address(&name(to)), vec![batch]);
    let sent: Vec<_> = broker
        .bundled(async { all.into_iter().map(publish).collect() })
        .await;
    let results = join_all(sent).await.into_iter().flatten();
    results
        .map(|it| it.map(drop).map_err(|it| it.code))
        .collect()
}

async fn held(broker: &Broker, number: usize) -> Vec<String> {
    let received = broker.receive(receive(&name(number), 10, Duration::ZERO));
    texts(&received.await.unwrap())
}

#[test]
fn many_queues_share_a_command_and_a_body_which_a_replay_gives_to_each() {
    let long = "x".repeat(5_000);
    let text = move |number: usize| match number % 8 {
        0 => number.to_string(),
        _ => long.clone(),
    };
    let (mut world, sent) = (World::new(55), text.clone());
    world.live(move |host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        change(&broker, (0..QUEUES).map(|it| queue(&name(it))).collect()).await;
        let journal = || broker.core.disk.journal.stats().bytes;
        let before = (commands(&broker).await, journal());

        let all = (0..QUEUES).map(|it| (it, batch(&[message(&sent(it), "")])));
        assert_eq!(together(&broker, all.collect()).await, [Ok(()); QUEUES]);

        let shards = u64::from(broker.core.data_shards());
        assert_eq!(commands(&broker).await - before.0, shards);
        let written = journal() - before.1;
        assert!(written < shards * 15_000, "{written} bytes");
    });
    world.live(move |_: TestHost, broker| async move {
        for number in 0..QUEUES {
            assert_eq!(held(&broker, number).await, [text(number)]);
        }
    });
}

#[test]
fn a_batch_that_is_refused_leaves_the_others_of_its_command() {
    World::new(56).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        let small = queue_with(&name(0), |queue| queue.limits.messages_max = Some(2));
        change(&broker, vec![small]).await;
        let broken = Pipeline::default();
        broken.refused(&Refusal::new(ErrorCode::Overloaded, "an earlier batch"));
        let of = |texts: &[&str]| batch(&Vec::from_iter(texts.iter().map(|it| message(it, ""))));
        let overtaking = Batch {
            pipeline: Some(broken),
            ..of(&["overtaking"])
        };

        let all = [of(&["a"]), overtaking, of(&["too", "many"]), of(&["b"])];
        let results = together(&broker, all.map(|it| (0, it)).into()).await;

        let refused = [ErrorCode::NotLeader, ErrorCode::QueueFull].map(Err);
        assert_eq!(results, [Ok(()), refused[0], refused[1], Ok(())]);
        assert_eq!(held(&broker, 0).await, ["a", "b"]);
    });
}
