//! Tests of a leader that refuses commands for a moment, and then goes on leading.

use super::*;
use crate::base::pipeline::Pipeline;

#[test]
fn what_is_behind_a_refused_message_does_not_overtake_it() {
    live(|pair| async move {
        pair.join().await;
        let pipeline = Pipeline::default();
        let publish = async |text: &str, pipeline: Option<&Pipeline>| {
            let sent = Batch {
                pipeline: pipeline.cloned(),
                ..batch(&[message(text, "")])
            };
            let answer = pair.broker.publish(&address(QUEUE), vec![sent]);
            answer.await.remove(0)
        };
        pair.begin_failing_hand_over().await;
        let refusal = publish("first", Some(&pipeline)).await.unwrap_err();
        assert_not_leader(&refusal, Applied::No);
        pair.outlast_hand_over("of somebody else").await;

        let refusal = publish("behind it", Some(&pipeline)).await.unwrap_err();
        assert_not_leader(&refusal, Applied::No);

        let anew = Pipeline::default();
        publish("first", Some(&anew)).await.unwrap();
        publish("behind it", Some(&anew)).await.unwrap();
        assert_eq!(
            pair.take().await,
            ["of somebody else", "first", "behind it"]
        );
    });
}

#[test]
fn a_consumer_that_leaves_during_a_failed_hand_over_gets_no_more_messages() {
    live(|pair| async move {
        pair.join().await;
        let opened = pair.broker.open_consumer(open(QUEUE, plenty())).await;
        let consumer = opened.unwrap();
        pair.begin_failing_hand_over().await;

        drop(consumer);
        pair.outlast_hand_over("one").await;
        // Virtual time: several rounds of housekeeping, and far less than a lease.
        pair.host.sleep(Duration::from_secs(3)).await;

        assert_eq!(pair.take().await, ["one"]);
    });
}

impl Pair {
    /// Begins a hand-over in which the message that tells the other member to lead is lost.
    async fn begin_failing_hand_over(&self) {
        self.until("the other has everything", |replica| {
            let last = replica.last();
            replica.progress().iter().all(|p| p.matched == last)
        })
        .await;
        self.cut.store(true, Ordering::Relaxed);
        self.ask(|replica| replica.transfer_to(OTHER).unwrap())
            .await;
    }

    /// Publishes a message as soon as the leader has given the hand-over up.
    async fn outlast_hand_over(&self, text: &str) {
        self.host.sleep(Duration::from_millis(20)).await;
        self.cut.store(false, Ordering::Relaxed);
        while self.publish(text).await.is_err() {
            self.host.sleep(Duration::from_millis(10)).await;
        }
    }
}
