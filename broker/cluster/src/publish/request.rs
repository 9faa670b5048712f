//! Plans a request with entries, for a call or a stream: as batches for its own address, or as
//! copies for the targets of an exchange.

use millrace_engine::catalogue::FORMER_LAYOUTS_LEVEL;
use millrace_node::{ANSWER_WAIT_MAX, CatalogueView, Movable, PUBLISH_WAIT_MAX, PublishOptions};
use millrace_types::{Address, Refusal};

use super::fanout::Fanout;
use super::plan::Plan;
use super::prepare::{Lookup, Publishable, Router};
use super::tally::Tally;
use super::{
    Amount, Answers, OutgoingBatch, Partitioning, Publish, PublishLayer, Published, Target,
};
use crate::base::reply_subject::ReplySubject;
use crate::base::retry::is_missing;

pub(super) enum RequestPlan {
    Stored(Planned),
    Routed(Box<Fanout>, Tally),
}

/// The batches for a queue or topic, and the source of each entry's result.
pub(super) struct Planned {
    pub(super) plan: Plan,
    pub(super) target: Target,
    pub(super) batches: Vec<OutgoingBatch>,
}

/// The results of batches, each with the entries of its messages.
pub(crate) type CopyResults = Vec<(Vec<usize>, Published)>;

impl Publishable for Publish {
    type Plan = RequestPlan;

    fn reply_subjects(&self) -> Vec<ReplySubject> {
        self.entries.reply_subjects()
    }

    fn has_received_ticket(&self) -> bool {
        self.entries.has_received_ticket()
    }

    fn is_enlisted(&self) -> bool {
        self.entries.is_enlisted
    }

    fn lookup(&self) -> Lookup {
        Lookup::Catalogue(self.partitioning.named())
    }

    async fn unpack(&mut self, cluster: &PublishLayer) -> Result<(), Refusal> {
        match self.entries.needs_unpacking() {
            true => Box::pin(cluster.check_packed(&mut self.entries)).await,
            false => Ok(()),
        }
    }

    fn plan(
        self,
        cluster: &PublishLayer,
        view: &CatalogueView,
    ) -> Result<(RequestPlan, Amount), Refusal> {
        let planned = Planned::new(view, self);
        let amount = cluster.amount_with_copies(&planned.target.address, &planned.batches);
        Ok((RequestPlan::Stored(planned), amount))
    }

    fn route(
        self,
        cluster: &PublishLayer,
        router: &mut Router<'_>,
    ) -> Result<(RequestPlan, Amount), Refusal> {
        let (fanout, tally) = Fanout::new(router, &self);
        let listened = fanout.listened.iter().flat_map(|it| &it.messages);
        let mut exchanges = Vec::from_iter(listened.flat_map(|it| &it.exchanges));
        exchanges.dedup();
        if !exchanges.is_empty() {
            cluster.broker().check_inboxes(&exchanges)?;
        }
        let mut amount = fanout.amount();
        for (target, messages) in fanout.routes() {
            amount.bytes += cluster.copied_bytes(target, messages);
        }
        Ok((RequestPlan::Routed(Box::new(fanout), tally), amount))
    }
}

impl Planned {
    fn new(view: &CatalogueView, publish: Publish) -> Self {
        let (address, acknowledge) = (publish.address, publish.acknowledge);
        let mut plan = Plan::new(view, &address, &publish.entries, publish.partitioning);
        let can_move = !address.is_queue() && view.roster().feature_level() >= FORMER_LAYOUTS_LEVEL;
        let target = Target {
            options: PublishOptions {
                patience: PUBLISH_WAIT_MAX,
                answer_within: ANSWER_WAIT_MAX,
                acknowledge: acknowledge.here(view, &address),
                movable: match publish.partitioning {
                    Partitioning::ByKey | Partitioning::Forwarded(_) if can_move => Movable::All,
                    Partitioning::Unkeyed(named) if can_move => Movable::AllBut(named),
                    _ => Movable::Nothing,
                },
            },
            address,
            acknowledge: acknowledge.elsewhere(view),
            ignore_keys: matches!(publish.partitioning, Partitioning::All(_)),
        };
        Self {
            batches: plan.take_batches(),
            plan,
            target,
        }
    }
}

impl PublishLayer {
    /// Plans the copies of a prepared publish for one target. That is done as they are sent,
    /// because all copies together may not fit in memory.
    pub(super) fn plan_copies(&self, copies: Publish) -> Planned {
        let view = self.broker().catalogue().borrow().clone();
        Planned::new(&view, copies)
    }

    /// Converts the results of the batches to one result for each entry.
    pub(crate) fn results(&self, plan: Plan, mut answers: Answers) -> Vec<Published> {
        for answer in &mut answers {
            if let Some(Err(refusal)) = answer.take_if(|it| it.is_err()) {
                *answer = Some(Err(self.broker().hint(refusal)));
            }
        }
        plan.results(&answers)
    }

    /// Pairs the results of a target with their entries, and leaves out the refusals of a target
    /// that was deleted meanwhile.
    pub(crate) async fn unless_gone(
        &self,
        target: &Address,
        entries: Vec<Vec<usize>>,
        results: Vec<Published>,
    ) -> CopyResults {
        let is_missing = |result: &Published| result.as_ref().is_err_and(is_missing);
        let mut paired: CopyResults = entries.into_iter().zip(results).collect();
        // Another node gives the same answer if it hides the target from the caller.
        if paired.iter().any(|(_, result)| is_missing(result))
            && let Ok(view) = self.broker().current_catalogue().await
            && view.lookup(target).is_none()
        {
            let gone = paired.extract_if(.., |(_, result)| is_missing(result));
            self.count_deleted(target, gone.map(|(entries, _)| entries.len()).sum());
        }
        paired
    }
}
