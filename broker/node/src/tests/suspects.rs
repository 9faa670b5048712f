//! Tests of clients that vanish: which messages have failed, and which are spared.

use super::*;
use crate::model::requests::Resume;

const QUEUE: &str = "queue/test/orders";

/// A node on which two failures make a dead letter and vanished clients are noticed soon.
async fn running_briefly() -> Running {
    let running = running_with(|options| options.session_ttl = Duration::from_millis(300));
    let brief = queue_with(QUEUE, |queue| {
        queue.deliveries_max = 2;
        queue.backoff_initial_ms = 1;
        queue.backoff_max_ms = 1;
    });
    running.declare(vec![brief]).await;
    until("the cluster knows suspects", || async {
        running.broker.feature_level() >= millrace_types::SUSPECTS_LEVEL
    })
    .await;
    running
}

/// A consumer with the messages that it has got.
type Holding = (Arc<Consumer>, ConsumerEvents, Vec<Delivered>);

/// Shows signs of life for a consumer until it is dropped, as a client does. Without them, a slow
/// sync would end its short session.
async fn keep_alive(consumer: std::sync::Weak<Consumer>) {
    let mut beat = tokio::time::interval(Duration::from_millis(20));
    while consumer.upgrade().map(|it| it.touch()).is_some() {
        beat.tick().await;
    }
}

/// Opens a session and receives `count` messages.
async fn take(running: &Running, count: usize) -> Holding {
    let (consumer, mut events) = running.open(QUEUE, plenty()).await;
    let consumer = Arc::new(consumer);
    tokio::spawn(keep_alive(Arc::downgrade(&consumer)));
    let mut got = Vec::new();
    while got.len() < count {
        got.extend(deliveries(&mut events).await);
    }
    (consumer, events, got)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_kills_its_consumers_dies_alone() {
    let running = running_briefly().await;
    let all = ["fine 1", "poison", "fine 2", "fine 3"];
    running.publish(QUEUE, &all).await;
    // The first loss makes no suspects.
    for _ in 0..2 {
        drop(take(&running, all.len()).await);
    }

    let (mut handled, mut killed) = (Vec::new(), 0);
    while handled.len() < 3 || killed < 2 {
        let (consumer, mut events, mut got) = take(&running, 1).await;
        loop {
            assert_eq!(got.len(), 1, "a suspect has company");
            if texts(&got) == ["poison"] {
                assert_eq!(got[0].attempts, killed);
                killed += 1;
                break;
            }
            assert_eq!(got[0].attempts, 0);
            running.accept(&got).await;
            handled.extend(texts(&got));
            if handled.len() == 3 {
                break;
            }
            got = deliveries(&mut events).await;
        }
        drop((consumer, events));
    }
    handled.sort_unstable();
    assert_eq!(handled, ["fine 1", "fine 2", "fine 3"]);
    let dead = running.receive("queue/test/orders/dead", 9).await;
    assert_eq!(texts(&dead), ["poison"]);
    let death = decoded(&dead[0]).death.unwrap();
    assert!(death.note.contains("lease ended"), "{death:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_lost_once_comes_back_together_and_in_order() {
    let running = running_briefly().await;
    let all = ["1", "2", "3", "4", "5"];
    running.publish(QUEUE, &all).await;
    drop(take(&running, all.len()).await);

    // The successor settles nothing before it has all of them.
    let (_consumer, _events, again) = take(&running, all.len()).await;
    assert_eq!(texts(&again), all);
    assert!(again.iter().all(|one| one.attempts == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_vanished_client_had_only_buffered_is_not_suspected() {
    let running = running_briefly().await;
    running.publish(QUEUE, &["begun", "buffered", "too"]).await;
    let (consumer, events, got) = take(&running, 3).await;
    consumer.begin(&[got[0].tag.clone()]);
    drop((consumer, events));
    let (_consumer, _events, again) = take(&running, 3).await;
    let mut attempts: Vec<_> = texts(&again).into_iter().zip(&again).collect();
    attempts.sort_by(|(a, _), (b, _)| a.cmp(b));
    let attempts = attempts
        .iter()
        .map(|(text, one)| (text.as_str(), one.attempts));
    let expected = [("begun", 1), ("buffered", 0), ("too", 0)];
    assert_eq!(attempts.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_to_blame_for_a_broker_that_passed_a_client_on() {
    let running = running_briefly().await;
    running.publish(QUEUE, &["one", "two"]).await;
    let taken = take(&running, 2).await;
    taken.0.relay();
    drop(taken);
    let together = take(&running, 2).await;
    assert!(together.2.iter().all(|one| one.attempts == 0));

    // The client disconnected from the broker that forwarded its requests, and that broker has
    // reported it. After the second time, each message may be the cause.
    let vanish = |taken: Holding| {
        taken.0.relay();
        taken.0.client_gone();
    };
    vanish(together);
    vanish(take(&running, 2).await);
    let (_consumer, mut events, alone) = take(&running, 1).await;
    assert_eq!(alone.len(), 1);
    running.accept(&alone).await;
    assert_eq!(deliveries(&mut events).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_late_is_heard_as_long_as_nobody_else_has_the_message() {
    let running = running_briefly().await;
    let lease = Some(Duration::from_secs(1));
    running.publish(QUEUE, &["slow"]).await;
    let wanted = Receive {
        lease,
        ..receive(QUEUE, 1, Duration::ZERO)
    };
    let got = in_time(running.broker.receive(wanted)).await.unwrap();
    until("its lease is over", || async {
        ready_here(&running.broker, QUEUE).await == 1
    })
    .await;
    running.accept(&got).await;
    assert!(running.look(QUEUE).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_consumer_keeps_its_turn_when_the_broker_that_passed_it_on_is_lost() {
    let running = running_with(|_| {});
    let has_level = || async { running.broker.feature_level() >= millrace_types::RULES_LEVEL };
    until("the cluster has the present rules", has_level).await;
    let single = queue_with(QUEUE, |queue| queue.rules.single_consumer = true);
    running.declare(vec![single]).await;
    running.publish(QUEUE, &["one"]).await;
    let (consumer, events, got) = take(&running, 1).await;
    let session = consumer.session();
    consumer.relay();
    drop((consumer, events));

    let (_successor, mut waiting) = running.open(QUEUE, plenty()).await;
    let held = vec![got[0].tag.clone()];
    let back = OpenConsumer {
        resume: Some(Resume { session, held }),
        ..open(QUEUE, plenty())
    };
    drop(in_time(running.broker.open_consumer(back)).await.unwrap());
    let handed_over = deliveries(&mut waiting).await;
    assert_eq!((handed_over[0].acquired, handed_over[0].attempts), (2, 1));
}
