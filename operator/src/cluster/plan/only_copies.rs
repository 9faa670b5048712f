//! Gives up the shards that only one node had, if a person confirms it. Pure.
//!
//! Promises: a confirmation is valid for one node and exactly the shards that status has named. It
//! allows both the deletion of the node's claim, and that the shards begin empty afterwards.

use super::recover::command;
use super::repair::{numbers, steerable};
use super::roll::listed;
use super::{Plan, Record, Source, Step, Waiting};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Answer, Blocker, Observed, Question};
use crate::cluster::losses::{is_gone, lost_shards};
use crate::{hash, reasons};

/// Feature level from which brokers can begin a lost shard of one replica empty.
const BEGIN_EMPTY_LEVEL: u32 = 5;

/// Shards of which no other node has a copy.
pub(super) struct OnlyCopies<'a> {
    pub(super) node_id: &'a str,
    pub(super) shards: Vec<u32>,
}

impl OnlyCopies<'_> {
    pub(super) fn is_confirmed(&self, desired: &Desired) -> bool {
        let order = desired.recover.as_ref();
        order.is_some_and(|it| it.confirm == self.confirm())
    }

    /// The command that confirms the loss.
    pub(super) fn command(&self, desired: &Desired) -> String {
        command(desired, None, &self.confirm())
    }

    /// Records a confirmed loss, unless status has it.
    pub(super) fn record(&self, observed: &Observed) -> Option<Step> {
        let confirm = self.confirm();
        let last = observed.status.as_ref().and_then(|it| it.recovery.as_ref());
        let is_new = !self.shards.is_empty() && last.is_none_or(|it| it.confirm != confirm);
        let message = format!(
            "all messages of shards {} are lost with node {}",
            self.numbers(),
            self.node_id
        );
        is_new.then_some(Step::Record(Record::LossConfirmed { confirm, message }))
    }

    pub(super) fn numbers(&self) -> String {
        numbers(self.shards.iter().copied())
    }

    fn confirm(&self) -> String {
        hash::of_json(&(self.node_id, &self.shards))
    }
}

/// The brokers' answer names the queues and topics of the lost shards.
pub(super) fn question(desired: &Desired, observed: &Observed) -> Option<Question> {
    renewable(desired, observed).map(|lost| Question::CanStop(lost.node_id.to_owned()))
}

/// Begins lost shards empty, or reports them; an empty plan if there are none.
pub(super) fn renew(desired: &Desired, observed: &Observed) -> Plan {
    let waits = |reason, message| Plan::waiting(Waiting { reason, message });
    let Some((lost, host)) = renewable(desired, observed).zip(host(observed)) else {
        let shards = lost_shards(desired, observed);
        if shards.is_empty() {
            return Plan::default();
        }
        let message = format!(
            "no broker has a copy of shards {}, so their queues and topics do not work. Bring a \
             lost volume back, or restore a backup into a new BrokerCluster with spec.restore. \
             From feature level {BEGIN_EMPTY_LEVEL} on, a shard of one replica can begin empty",
            numbers(shards)
        );
        return waits(reasons::DATA_LOST, message);
    };
    if lost.is_confirmed(desired) {
        let mut steps = Vec::from_iter(lost.record(observed));
        steps.push(Step::BeginEmpty(host, lost.shards));
        return Plan::of(steps);
    }
    let mut message = format!(
        "node {} is gone with the only copy of shards {}. Bring its volume back or, to begin their \
         queues and topics empty: {}",
        lost.node_id,
        lost.numbers(),
        lost.command(desired)
    );
    if let Some((_, Answer::No(blockers))) = &observed.answer {
        let mut named = blockers.clone();
        named.retain(|it| matches!(it, Blocker::OnlyCopy(shard, _) if lost.shards.contains(shard)));
        message.extend((!named.is_empty()).then(|| format!(" ({})", listed(&named))));
    }
    waits(reasons::LOSS_UNCONFIRMED, message)
}

/// Lost shards that the brokers can begin empty: their only voter is cordoned or replaced. Those
/// with a confirmation come first.
pub(super) fn renewable<'a>(desired: &Desired, observed: &'a Observed) -> Option<OnlyCopies<'a>> {
    let view = steerable(observed).filter(|it| it.feature_level >= BEGIN_EMPTY_LEVEL)?;
    let lost = lost_shards(desired, observed);
    let nodes = view.nodes.iter();
    let gone = nodes.filter(|(id, node)| node.is_cordoned && is_gone(desired, observed, id));
    let all = gone.filter_map(|(node_id, _)| {
        let is_its = |shard: &u32| view.shards[shard].voters == [node_id.as_str()];
        let shards: Vec<u32> = lost.iter().copied().filter(is_its).collect();
        (!shards.is_empty()).then_some(OnlyCopies { node_id, shards })
    });
    all.min_by_key(|it| !it.is_confirmed(desired))
}

/// The first broker that may get replicas.
fn host(observed: &Observed) -> Option<Source> {
    observed.brokers.iter().find_map(|(pod, said)| {
        let (pod, node_id) = (pod.clone(), said.node_id()?.to_owned());
        let node = observed.view.as_ref()?.nodes.get(&node_id)?;
        (!node.is_cordoned).then_some(Source { pod, node_id })
    })
}
