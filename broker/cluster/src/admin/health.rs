//! What the queues, topics, exchanges and groups of this node do: counters, rates, the last hour
//! and verdicts. A task samples the shards that the node leads, and publishes an immutable value.
//!
//! An idle queue or topic has no entry, so it costs neither memory nor time. Losses come from the
//! balance. Nothing else here is stored or replicated: a new leader begins anew.

mod course;
mod evidence;
mod flows;
mod groups;
mod hold;
mod holders;
mod leading;
mod losses;
mod namespace;
mod object;
mod observation;
mod queues;
mod rhythm;
mod sampler;
mod shard;
mod sums;
#[cfg(test)]
mod tests;
mod timing;
mod tracker;
mod transactions;
mod trend;
mod unrouted;
mod unstored;
mod verdict;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::spec::MetricsChoice;
use millrace_proto::v1;
use millrace_types::{Address, ShardId, Wall};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::admin::AdminLayer;
use crate::base::system::wall_now;
use crate::base::tasks::Kind;
pub(crate) use groups::{Uncommitted, uncommitted};
pub use namespace::{WatchedNamespace, WatchedShard};
pub use object::{ActivityDetail, WatchedName, WatchedObject};
pub(crate) use observation::INFLOWS_MAX;
pub(crate) use queues::declared_inflows;
pub use sums::add_activity;
pub(crate) use sums::{activity_rank, add_totals};
use timing::Timing;

/// A quota of bytes refuses a publish before it is used up to the last byte.
const QUOTA_FULL_PERCENT: u64 = 99;

/// The last sample of this node.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// The data shards that this node leads and has sampled.
    pub shards: BTreeMap<ShardId, WatchedShard>,
    /// What this node has routed, and what exchanges have lost in its shards. Has only topics and
    /// totals.
    pub exchanges: WatchedShard,
    /// The outboxes of deleted queues in these shards that do not drain, without their targets.
    pub stalled_outboxes: Vec<v1::DeletedOutbox>,
    /// By queue and the name of the cause: the losses that no object's verdict can show.
    deleted: BTreeMap<(Address, &'static str), u64>,
}

/// The queues that declare whether they have metrics of their own.
type MetricsChoices = Arc<BTreeMap<Address, v1::QueueMetrics>>;

/// What the sampling task shares with the rest of the node.
#[derive(Debug, Default)]
pub(crate) struct SharedSamples {
    last: watch::Sender<Arc<Watched>>,
    /// With the topology revision that they are of.
    choices: Mutex<(u64, MetricsChoices)>,
}

impl Watched {
    /// What a queue or group does, or the partitions of a topic in one shard. `None` if the sample
    /// does not cover the shard.
    #[must_use]
    pub fn activity(
        &self,
        shard: ShardId,
        name: &WatchedName,
        detail: ActivityDetail,
    ) -> Option<v1::Activity> {
        Some(self.shards.get(&shard)?.activity(name, detail))
    }

    /// What an exchange has routed on this node.
    #[must_use]
    pub fn exchange_activity(&self, exchange: &Address, detail: ActivityDetail) -> v1::Activity {
        let name = WatchedName::Address(exchange.clone());
        self.exchanges.activity(&name, detail)
    }

    /// The namespaces of all shards and of the exchanges. A name can come several times.
    pub fn namespaces(&self) -> impl Iterator<Item = (&str, &WatchedNamespace)> {
        let parts = self.shards.values().chain([&self.exchanges]);
        let all = parts.flat_map(|part| &part.namespaces);
        all.map(|(name, namespace)| (name.as_str(), &**namespace))
    }

    /// The messages that were lately lost with their queue or for want of one, by queue and cause.
    pub fn deletion_losses(&self) -> impl Iterator<Item = (&(Address, &'static str), u64)> {
        self.deleted.iter().map(|(key, messages)| (key, *messages))
    }

    /// Memory for the last hour of all objects and namespaces.
    #[must_use]
    pub fn history_bytes(&self) -> usize {
        self.namespaces().map(|(_, it)| it.history_bytes()).sum()
    }
}

impl AdminLayer {
    /// The last sample, about five seconds old at most. Empty below feature level 4.
    #[must_use]
    pub fn watched(&self) -> Arc<Watched> {
        Arc::clone(&self.samples().last.borrow())
    }

    /// Starts the task that takes samples. `hold` replaces the 30 seconds for which a cause has to
    /// hold, and scales the other times of verdicts.
    pub fn start_sampling(&self, hold: Option<Duration>) {
        let timing = hold.map_or_else(Timing::default, Timing::new);
        let sampling = sampler::run(self.clone(), timing);
        self.tasks().spawn(Kind::Vital, "samples", sampling);
    }

    /// A sentence for each namespace whose quota of bytes is used up.
    pub(crate) fn full_quotas(&self) -> BTreeMap<String, String> {
        let full = self.quota_use().into_iter().filter_map(|it| {
            let quota = it.limits.bytes?;
            let (used, all) = (words::bytes(it.bytes), words::bytes(quota));
            let text = format!("Its namespace keeps {used}, and the quota allows {all}.");
            (it.bytes >= quota / 100 * QUOTA_FULL_PERCENT).then_some((it.namespace, text))
        });
        full.collect()
    }

    /// The queues whose `spec.observability.metrics` is not `Auto`. They are searched once for each
    /// revision of the topology.
    #[must_use]
    pub fn metrics_choices(&self) -> Arc<BTreeMap<Address, v1::QueueMetrics>> {
        let view = self.broker().catalogue().borrow().clone();
        let mut known = self.samples().choices.lock();
        if let Ok(topology) = view.topology()
            && known.0 != view.revision()
        {
            let wire = |(address, choice): (&Address, MetricsChoice)| match choice {
                MetricsChoice::Auto => (address.clone(), v1::QueueMetrics::Unspecified),
                MetricsChoice::Always => (address.clone(), v1::QueueMetrics::Always),
                MetricsChoice::Never => (address.clone(), v1::QueueMetrics::Never),
            };
            let choices = topology.metrics_choices().map(wire).collect();
            *known = (view.revision(), Arc::new(choices));
        }
        Arc::clone(&known.1)
    }
}

fn earlier(time: Wall, by_ms: u64) -> Wall {
    Wall::from_millis(time.as_millis().saturating_sub(by_ms))
}
