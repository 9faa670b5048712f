//! Sends a publish of a stream through an exchange. The copies take the lanes of their shards, so
//! each target gets the messages of the stream in order.

use std::pin::pin;
use std::sync::atomic::Ordering;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millrace_node::{CatalogueView, Pipeline};
use millrace_types::Refusal;

use super::{Decided, Decision, Publisher};
use crate::publish::fanout::{Copies, Fanout};
use crate::publish::request::CopyResults;
use crate::publish::tally::Tally;

/// Resolves to the results of one target, and the reason if the stream cannot continue.
type CopyDecision = BoxFuture<'static, (CopyResults, Option<Refusal>)>;

impl Publisher {
    pub(super) async fn send_routed(
        &self,
        view: &CatalogueView,
        fanout: &Fanout,
        mut tally: Tally,
    ) -> Decision {
        let passed = self.0.cluster.pass_entries(view, &fanout.listened).await;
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
            is_delayed,
            publish,
            entries,
        } = copies;
        let decision: Decision = match publish {
            Ok(copies) if is_delayed => {
                let results = Box::pin(cluster.delay(&self.0.caller, copies)).await;
                let mut refusals = results.iter().filter_map(|it| it.as_ref().err());
                let broken = refusals.find(|it| Pipeline::is_broken_by(it)).cloned();
                self.0
                    .is_broken
                    .fetch_or(broken.is_some(), Ordering::Relaxed);
                Box::pin(std::future::ready(Decided { results, broken }))
            }
            Ok(copies) => self.send_planned(cluster.plan_copies(copies)).await,
            Err(refusal) => self.refuse(refusal, entries.len()),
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
