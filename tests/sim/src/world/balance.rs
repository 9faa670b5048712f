//! A scenario without a generated plan: nine nodes, and steady load that differs between shards.
//! It measures the work of each node by the messages that it has acknowledged as a leader, which is
//! not the figure by which the cluster decides. All invariants apply as in any other run.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::{EndOfRun, Report, World};
use crate::clock::Drift;
use crate::plan::{
    Asking, Cluster, Fleet, FounderStart, NodeShape, Plan, Shape, Step, TopicShape, Weather,
};

const NODES: usize = 9;
const SHARDS: u32 = 18;
/// Messages to a shard in one period, by its number modulo 3. Spreading by count gives each node
/// two shards of the same kind.
const WEIGHTS: [usize; 3] = [1, 6, 2];
/// Time between two messages. A period takes 54 of these.
const GAP_MS: u64 = 10;
/// Exactly a period. Otherwise each round would miss other messages, and loads would not be steady.
const LOAD_INTERVAL: Duration = Duration::from_millis(54 * GAP_MS);
/// Less than half of this scenario's load.
const BUSY_LOAD: u64 = 4_000;
/// Periods in which work is measured: too few for a first move.
const MEASURED_PERIODS: usize = 4;
/// Periods until the loads have to be even.
const BALANCING_PERIODS: usize = 80;
/// Periods after a restart: the node leads again after five seconds.
const RESTART_PERIODS: usize = 16;
/// Time in which all shards go to their preferred leaders.
const PREFERRED_MS: u64 = 8_000;
/// Time in which smoothed loads fall to those of an idle cluster.
const IDLE_MS: u64 = 12_000;

/// What each node does at one stage of the scenario.
#[derive(Debug, Default)]
struct NodeShares {
    /// Number of data shards that each node leads.
    shards: Vec<usize>,
    /// Messages that each node has acknowledged.
    messages: Vec<u64>,
}

impl NodeShares {
    /// True if each node has acknowledged its equal share of the messages, within a half.
    fn is_even(&self) -> bool {
        let all: u64 = self.messages.iter().sum();
        let is_share = |messages: &u64| (NODES as u64 * messages).abs_diff(all) <= all / 2;
        all > 0 && self.messages.iter().all(is_share)
    }

    /// The least number of leaders that have moved.
    fn moves_since(&self, before: &Self) -> usize {
        let counts = self.shards.iter().zip(&before.shards);
        counts.map(|(now, then)| now.saturating_sub(*then)).sum()
    }
}

/// The stages of the scenario.
#[derive(Debug, Default)]
struct BalanceStages {
    /// When the load begins.
    by_count: NodeShares,
    /// When it has lasted for a while.
    by_load: NodeShares,
    /// After a restart of the node that led the catalogue.
    restarted: NodeShares,
    /// Number of data shards that each node leads when the load has ended.
    idle: Vec<usize>,
}

impl BalanceStages {
    fn print(&self) {
        for (stage, shares) in [
            ("by count", &self.by_count),
            ("by load", &self.by_load),
            ("restarted", &self.restarted),
        ] {
            let NodeShares { shards, messages } = shares;
            println!("{stage}: shards {shards:?}, messages {messages:?}");
        }
        println!("idle: shards {:?}", self.idle);
    }

    /// The first expectation that is not met.
    fn fault(&self) -> Option<&'static str> {
        if self.by_count.is_even() {
            Some("the work is even from the start, so the scenario shows nothing")
        } else if !self.by_load.is_even() {
            Some("the work does not become even")
        } else if !self.restarted.is_even() {
            Some("the work is uneven after the restart")
        } else if self.restarted.moves_since(&self.by_load) > 1 {
            // Loads are estimated anew, so a node that was near the limit may give a shard away.
            Some("the restart has spread the leaders anew")
        } else if self.idle == self.restarted.shards {
            Some("the idle cluster does not spread its leaders by count")
        } else {
            None
        }
    }
}

/// Runs the scenario, and prints the shares of the nodes. The seed determines ids, delays, and the
/// order of everything.
pub(crate) fn run(seed: u64) -> Report {
    let (plan, mut stages) = (plan(seed), BalanceStages::default());
    let mut world = World::new(&plan, false);
    world.tune = |options| {
        options.load_interval = LOAD_INTERVAL;
        options.busy_load = BUSY_LOAD;
    };
    world.guarded(|world| world.play_balance(&mut stages));
    stages.print();
    world.into_report()
}

fn plan(seed: u64) -> Plan {
    Plan {
        seed,
        schedule: seed,
        cluster: Cluster {
            drifts: vec![Drift::default(); NODES],
            found: vec![FounderStart::default(); NODES],
            weather: Weather::CALM,
        },
        node: NodeShape {
            shards: SHARDS,
            workers: 1,
            journal_file_bytes: 256 << 10,
            links: false,
            batch_records_max: 64,
            checkpoint_journal_bytes: 1 << 20,
            checkpoint_entries: 1_000,
            memory_bytes_max: 64 << 20,
            session_ttl_ms: 10_000,
            lost_effects_percent: 0,
            message_bytes_max: 20,
        },
        asking: Asking::default(),
        objects: vec![Shape::Topic(TopicShape {
            partitions: SHARDS,
            messages_max: None,
            age_ms_max: None,
            deletes: true,
            compaction: None,
        })],
        fleet: Fleet::default(),
        steps: Vec::new(),
    }
}

impl World<'_> {
    fn play_balance(&mut self, stages: &mut BalanceStages) -> Result<(), EndOfRun> {
        self.found()?;
        self.declare_all()?;
        self.wait(PREFERRED_MS)?;
        stages.by_count = self.measure_shares()?;
        self.publish_unevenly(BALANCING_PERIODS)?;
        stages.by_load = self.measure_shares()?;
        let leader = self.leader_of(0);
        self.restart(leader)?;
        self.publish_unevenly(RESTART_PERIODS)?;
        stages.restarted = self.measure_shares()?;
        self.wait(IDLE_MS)?;
        stages.idle = self.shards_led();
        if let Some(fault) = stages.fault() {
            return Err(self.violated("balance", fault));
        }
        self.drain()
    }

    fn publish_unevenly(&mut self, periods: usize) -> Result<(), EndOfRun> {
        let client = self.clients().next().ok_or(EndOfRun)?;
        let mut period = Vec::new();
        for partition in 0..SHARDS {
            let shard = client.shard(&client.address(0), partition);
            let weight = WEIGHTS[shard.ok_or(EndOfRun)? as usize % WEIGHTS.len()];
            period.extend(std::iter::repeat_n(partition, weight));
        }
        for partition in period.repeat(periods) {
            self.step(&Step::Publish {
                to: 0,
                partition,
                counts: vec![1],
            })?;
            self.wait(GAP_MS)?;
        }
        self.stop_at_violation()
    }

    fn measure_shares(&mut self) -> Result<NodeShares, EndOfRun> {
        let before = self.acknowledged()?;
        self.publish_unevenly(MEASURED_PERIODS)?;
        let after = self.acknowledged()?.into_iter().zip(before);
        Ok(NodeShares {
            shards: self.shards_led(),
            messages: after.map(|(after, before)| after - before).collect(),
        })
    }

    fn shards_led(&self) -> Vec<usize> {
        let led = self.clients().map(|client| client.broker.led_shards());
        led.map(|shards| shards.len()).collect()
    }

    /// Messages that each node has acknowledged since its start.
    fn acknowledged(&mut self) -> Result<Vec<u64>, EndOfRun> {
        let counts = Arc::new(Mutex::new(vec![0; NODES]));
        for client in self.clients() {
            let (broker, node) = (client.broker.clone(), client.place.node);
            let counts = Arc::clone(&counts);
            client.run(async move {
                let published = broker.stats(0).await.published_messages;
                counts.lock().unwrap_or_else(PoisonError::into_inner)[node] = published;
            });
        }
        self.wait(GAP_MS)?;
        let counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(counts.clone())
    }
}
