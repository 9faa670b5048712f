//! Sends a publish of a stream through an exchange. The copies take the lanes of their shards, so
//! each target gets the messages of the stream in order.

use std::pin::pin;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millrace_types::Refusal;

use super::{Decided, Decision, Publisher};
use crate::publish::{Copies, CopyResults, Pace, Publish};

/// Resolves to the results of one target, and the reason if the stream cannot continue.
type CopyDecision = BoxFuture<'static, (CopyResults, Option<Refusal>)>;

impl Publisher {
    /// `send` for an exchange, after the check of rights.
    pub(super) async fn send_routed(&self, publish: Publish) -> Decision {
        let sending = Box::pin(self.send_to_targets(publish));
        self.0.cluster.broker().bundled(sending).await
    }

    async fn send_to_targets(&self, publish: Publish) -> Decision {
        let count = publish.entries.len();
        let routed = self.0.cluster.fan_out(&self.0.client, publish).await;
        let (fanout, mut tally) = match routed {
            Ok(routed) => routed,
            Err(refusal) => return self.refuse(refusal, count),
        };
        let mut passed = Vec::new();
        if !fanout.listened.is_empty() {
            passed = Box::pin(self.0.cluster.pass_entries(fanout.view(), &fanout.listened)).await;
        }
        let (mut undecided, mut decided) = (FuturesUnordered::new(), Vec::new());
        for target in fanout.targets() {
            for copies in fanout.copies(target) {
                let mut sending = pin!(self.send_copies(copies));
                // After a change of leader, a lane opens only when the earlier copies have left it.
                let sent = loop {
                    tokio::select! {
                        biased;
                        sent = &mut sending => break sent,
                        Some(one) = undecided.next() => decided.push(one),
                    }
                };
                undecided.push(sent);
            }
        }
        Box::pin(async move {
            decided.extend(undecided.collect::<Vec<_>>().await);
            let mut broken = None;
            for (results, reason) in decided {
                broken = broken.or(reason);
                for (entries, result) in results {
                    tally.add(&entries, &result);
                }
            }
            tally.add_subscribers(passed).await;
            let results = tally.results();
            Decided { results, broken }
        })
    }

    async fn send_copies(&self, copies: Copies) -> CopyDecision {
        let cluster = self.0.cluster.clone();
        let Copies {
            target: address,
            publish,
            entries,
        } = copies;
        let planned = cluster.plan_copies(publish, Pace::PATIENT, entries.len());
        let decision: Decision = match planned.await {
            Ok((plan, target, mut batches)) => {
                let mut answers = vec![None; batches.len()];
                let sent = self.dispatch(&target, &mut batches, &mut answers).await;
                self.decision(plan, sent, answers)
            }
            Err(results) => {
                let broken = None;
                Box::pin(std::future::ready(Decided { results, broken }))
            }
        };
        Box::pin(async move {
            let Decided { results, broken } = decision.await;
            (
                cluster.unless_gone(&address, entries, results).await,
                broken,
            )
        })
    }
}
