//! Tells each node how the bindings of exchanges have matched on the others. A publisher that comes
//! back with another subject often connects to another node, which has seen no change by itself.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use millrace_node::{Counted, EventCounts};
use millrace_types::{Address, Refusal};
use prost::Message;
use tokio::time::{MissedTickBehavior, interval};

use crate::admin::AdminLayer;
use crate::admin::overview::Reporters;
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::forward::operation::Operation;

/// Upper bound of the exchanges that a node reports.
pub(super) const EXCHANGES_MAX: usize = 1_000;
/// Nodes below this feature level do not know the operation.
const MATCHES_LEVEL: u32 = 5;

/// Returns what the exchanges with lasting subscribers have routed in the last sample of a node.
pub(crate) struct ReportMatches;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeMatches {
    /// By the address of the exchange.
    #[prost(btree_map = "string, message", tag = "1")]
    pub(super) exchanges: BTreeMap<String, Matches>,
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

impl Operation for ReportMatches {
    const NAME: &'static str = "ReportMatches";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ();
    type Reply = NodeMatches;

    async fn run(cluster: &AdminLayer, _: &Caller, (): ()) -> Result<NodeMatches, Refusal> {
        Ok(cluster.watched().matches.clone())
    }
}

/// Asks the other nodes once for each sample. This is a task of its own, so that a silent node
/// delays no sample.
pub(super) async fn run(cluster: AdminLayer, every: Duration) -> Result<(), Infallible> {
    let stop = cluster.tasks().stop().clone();
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let next = async {
            ticks.tick().await;
            collect(&cluster).await;
        };
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = next => {}
        }
    }
}

async fn collect(cluster: &AdminLayer) {
    if cluster.broker().feature_level() < MATCHES_LEVEL {
        return;
    }
    let reporters = Reporters::new(cluster);
    let mut replies = reporters.ask_all::<ReportMatches>(()).await;
    replies.remove(&cluster.broker().node_id());
    let mut all = BTreeMap::<Address, Matches>::new();
    for (exchange, more) in replies.into_values().flatten().flat_map(|it| it.exchanges) {
        if let Ok(exchange) = exchange.parse() {
            let sum = all.entry(exchange).or_default();
            sum.matched += more.matched;
            sum.unrouted += more.unrouted;
        }
    }
    *lock(&cluster.samples().elsewhere) = all;
}
