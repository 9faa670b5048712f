//! Tells each node what it cannot see by itself. A publisher that comes back with another subject
//! often connects to another node, so all learn how the bindings of exchanges have matched. And any
//! node may lead a queue next, so all learn what queues have lost.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use millrace_node::{Counted, EventCounts};
use millrace_types::{Address, LogId, Refusal, Wall};
use prost::Message;
use tokio::time::{MissedTickBehavior, interval};

use super::timing::Timing;
use crate::admin::AdminLayer;
use crate::admin::overview::Reporters;
use crate::base::caller::Caller;
use crate::base::system::wall_now;
use crate::forward::operation::Operation;

/// Upper bound of the exchanges, and of the queues, that a node reports.
pub(super) const REPORTED_MAX: usize = 1_000;
/// Nodes below this feature level do not know the operation.
const SHARING_LEVEL: u32 = 5;

/// Returns a part of the last sample of a node.
pub(crate) struct ShareSample;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SharedPart {
    /// The exchanges with lasting subscribers, by address.
    #[prost(btree_map = "string, message", tag = "1")]
    pub(super) exchanges: BTreeMap<String, Matches>,
    /// The queues with recent losses, by log id.
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub(super) losses: BTreeMap<u64, ReportedLosses>,
}

/// What the leader of a queue knows of its losses.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ReportedLosses {
    /// By cause, in the order of `losses::CAUSES`.
    #[prost(uint64, repeated, tag = "1")]
    pub(super) messages: Vec<u64>,
    /// The time of the last one, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(super) last_ms: u64,
}

/// Messages of one exchange in one sample.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Matches {
    #[prost(uint64, tag = "1")]
    pub(super) matched: u64,
    #[prost(uint64, tag = "2")]
    pub(super) unrouted: u64,
}

impl Matches {
    /// A message that was refused for want of a route is in neither number.
    pub(super) fn of(counts: &EventCounts) -> Self {
        let unroutable = counts[Counted::Unroutable];
        Self {
            matched: counts[Counted::Published].saturating_sub(unroutable),
            unrouted: unroutable.saturating_sub(counts[Counted::Refused]),
        }
    }

    pub(super) const fn is_empty(self) -> bool {
        self.matched == 0 && self.unrouted == 0
    }
}

impl Operation for ShareSample {
    const NAME: &'static str = "ShareSample";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ();
    type Reply = SharedPart;

    async fn run(cluster: &AdminLayer, _: &Caller, (): ()) -> Result<SharedPart, Refusal> {
        Ok(cluster.watched().shared.clone())
    }
}

/// Asks the other nodes once for each sample. This is a task of its own, so that a silent node
/// delays no sample.
pub(super) async fn run(cluster: AdminLayer, timing: Timing) -> Result<(), Infallible> {
    let stop = cluster.tasks().stop().clone();
    let mut ticks = interval(Duration::from_millis(timing.every));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let next = async {
            ticks.tick().await;
            collect(&cluster, timing).await;
        };
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = next => {}
        }
    }
}

async fn collect(cluster: &AdminLayer, timing: Timing) {
    if cluster.broker().feature_level() < SHARING_LEVEL {
        return;
    }
    let reporters = Reporters::new(cluster);
    let mut replies = reporters.ask_all::<ShareSample>(()).await;
    let (mut losses, now) = (cluster.samples().losses.lock(), wall_now());
    let reported = replies.values().flatten().flat_map(|it| &it.losses);
    losses.extend(reported.map(|(log, it)| (LogId::new(*log), it.clone())));
    let last = |it: &ReportedLosses| Some(Wall::from_millis(it.last_ms));
    losses.retain(|_, it| timing.is_within(timing.missed, last(it), now));
    while losses.len() > REPORTED_MAX * replies.len() {
        losses.pop_first();
    }
    drop(losses);
    replies.remove(&cluster.broker().node_id());
    let mut all = BTreeMap::<Address, Matches>::new();
    for (exchange, more) in replies.into_values().flatten().flat_map(|it| it.exchanges) {
        if let Ok(exchange) = exchange.parse() {
            let sum = all.entry(exchange).or_default();
            sum.matched += more.matched;
            sum.unrouted += more.unrouted;
        }
    }
    *cluster.samples().elsewhere.lock() = all;
}
