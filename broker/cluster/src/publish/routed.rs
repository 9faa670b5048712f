//! Publishes to an exchange: routes each message, and waits until all targets have their copies.
//! Rights and quotas are checked once, at the exchange.

use futures::future::join_all;
use millrace_engine::catalogue::not_stored;
use millrace_node::ANSWER_WAIT_MAX;
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::time::{Instant, timeout_at};

use super::fanout::{Copies, Fanout};
use super::tally::Tally;
use super::{Pace, Publish, Published, Unplanned, unanswered};
use crate::base::caller::Caller;
use crate::publish::PublishLayer;

/// Approximate upper bound of the copies that a call has in memory at a time.
const BYTES_AT_ONCE: u64 = 32 << 20;
/// Upper bound of the targets that a call publishes to at a time.
const TARGETS_AT_ONCE: usize = 256;

/// The results of batches, each with the entries of its messages.
pub(crate) type CopyResults = Vec<(Vec<usize>, Published)>;

impl PublishLayer {
    /// `publish` for an exchange, with a caller that was admitted.
    pub(super) async fn publish_routed(&self, caller: &Caller, publish: Publish) -> Vec<Published> {
        let (count, bytes) = (publish.entries.len(), publish.entries.amount().bytes);
        let (fanout, mut tally) = match self.fan_out(caller, publish).await {
            Ok(routed) => routed,
            Err(refusal) => return vec![Err(refusal); count],
        };
        let deadline = (!fanout.listened.is_empty()).then(|| listeners_deadline(caller));
        let mut passed = Ok(Vec::new());
        if let Some(deadline) = deadline {
            let passing = self.pass_entries(fanout.view(), &fanout.listened);
            passed = Box::pin(timeout_at(deadline, passing)).await;
        }
        let at_once = usize::try_from(BYTES_AT_ONCE / bytes.max(1)).unwrap_or(usize::MAX);
        for targets in fanout.targets().chunks(at_once.clamp(1, TARGETS_AT_ONCE)) {
            let mut copying = Vec::new();
            for target in targets {
                copying.push(self.copy(caller, fanout.copies(target)));
            }
            let copied = self.broker().bundled(join_all(copying)).await;
            for (entries, result) in copied.into_iter().flatten() {
                tally.add(&entries, &result);
            }
        }
        if let Some(deadline) = deadline {
            let answered = async { timeout_at(deadline, tally.add_subscribers(passed?)).await };
            if Box::pin(answered).await.is_err() {
                for listened in &fanout.listened {
                    tally.refuse(listened.entry, unanswered());
                }
            }
        }
        tally.results()
    }

    /// Routes a publish by a view that has all bindings, and charges it to its namespace.
    pub(crate) async fn fan_out(
        &self,
        caller: &Caller,
        publish: Publish,
    ) -> Result<(Fanout, Tally), Refusal> {
        let leased = || self.broker().routing_view();
        let view = self.awaiting_catalogue(caller, leased).await?;
        let scope = self.subject_scope(caller, &view, &publish.address).await?;
        let (fanout, tally) = Fanout::new(&view, publish, &scope)?;
        let mut amount = fanout.amount();
        for (target, messages) in fanout.routes() {
            amount.bytes += self.copied_bytes(target, messages);
        }
        self.charge_amount(caller, fanout.exchange(), amount)
            .await?;
        self.count_routed(fanout.exchange(), fanout.counts);
        Ok((fanout, tally))
    }

    /// Publishes to one target, in order.
    async fn copy(&self, caller: &Caller, all: Vec<Copies>) -> CopyResults {
        let mut done = Vec::new();
        for Copies {
            target,
            publish,
            entries,
        } in all
        {
            let results = match self
                .plan_copies(publish, Pace::of(caller), entries.len())
                .await
            {
                Ok((plan, target, batches)) => self.store(caller, plan, target, batches).await,
                Err(results) => results,
            };
            done.append(&mut self.unless_gone(&target, entries, results).await);
        }
        done
    }

    /// `plan` for the `count` batches of one target.
    pub(crate) async fn plan_copies(
        &self,
        publish: Result<Publish, Refusal>,
        pace: Pace,
        count: usize,
    ) -> Result<super::Planned, Vec<Published>> {
        let publish = publish.map_err(|refusal| vec![Err(refusal); count])?;
        match self.plan(publish, pace).await {
            Ok(planned) => Ok(planned),
            Err(Unplanned::Decided(results)) => Err(results),
            // The stored topic was replaced since the message was routed.
            Err(Unplanned::Exchange(it)) => Err(vec![Err(not_stored(&it.address)); count]),
        }
    }

    /// Pairs the results of a target with their entries, and leaves out the refusals of a target
    /// that was deleted meanwhile.
    pub(crate) async fn unless_gone(
        &self,
        target: &Address,
        entries: Vec<Vec<usize>>,
        results: Vec<Published>,
    ) -> CopyResults {
        let is_missing = |result: &Published| {
            let code = result.as_ref().err().map(|refusal| refusal.code);
            matches!(code, Some(ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic))
        };
        let mut paired: CopyResults = entries.into_iter().zip(results).collect();
        // Another node gives the same answer if it hides the target from the caller.
        if paired.iter().any(|(_, result)| is_missing(result))
            && let Ok(view) = self.broker().current_catalogue().await
            && view.lookup(target).is_none()
        {
            paired.retain(|(_, result)| !is_missing(result));
        }
        paired
    }
}

/// How long a call waits for subscribers: a little less than its caller does.
fn listeners_deadline(caller: &Caller) -> Instant {
    let left = caller.left().map(|left| left - left / 10);
    Instant::now() + left.unwrap_or(ANSWER_WAIT_MAX).min(ANSWER_WAIT_MAX)
}
