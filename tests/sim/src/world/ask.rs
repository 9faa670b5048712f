//! Sends the requests of clients and the operator. Most go to the node that leads the shard, as far
//! as the clients know, and some to any other node.

use std::time::Duration;

use super::World;
use crate::client::{Client, ConsumerLimits, TakeOptions};
use crate::plan::{End, Step};

/// Percentage of calls that go to a random node. A node that does not lead the shard must refuse
/// them.
const ASTRAY_PERCENT: u64 = 15;
/// How long a client waits if no node runs.
const NOBODY_UP_MS: u64 = 100;

impl World<'_> {
    /// Chooses the node for the request of a step.
    pub(super) fn choose(&mut self, step: &Step) -> usize {
        let astray = self.random.percent(ASTRAY_PERCENT);
        let leader = self.shard_of(step).and_then(|shard| self.net.leader(shard));
        let leader = leader.filter(|leader| self.client(*leader).is_some());
        match leader {
            Some(leader) if !astray => leader,
            _ => self.anybody(),
        }
    }

    /// A node that runs, if there is one.
    pub(super) fn anybody(&mut self) -> usize {
        let up = |node: &usize| self.nodes[*node].life.is_some();
        let up: Vec<usize> = (0..self.nodes.len()).filter(up).collect();
        match up.is_empty() {
            true => 0,
            false => *self.random.pick(&up),
        }
    }

    /// The shard that a step refers to.
    fn shard_of(&self, step: &Step) -> Option<u32> {
        let (object, dead, partition) = match step {
            Step::Publish { to, partition, .. } => (*to, false, *partition),
            Step::Receive { from, dead, .. } => (*from, *dead, 0),
            Step::Read {
                topic, partition, ..
            } => (*topic, false, *partition),
            Step::Peek { queue, .. }
            | Step::Attach { queue, .. }
            | Step::Intervene { queue, .. } => (*queue, false, 0),
            Step::Declare { .. } | Step::Remove { .. } => return Some(0),
            Step::Group { call, .. } => {
                return self
                    .clients()
                    .next()?
                    .shard_of_call(*call, self.plan.node.shards);
            }
            _ => return None,
        };
        let client = self.clients().next()?;
        client.shard(&client.queue(object, dead), partition)
    }

    /// Repeats the calls that have to go to another node.
    pub(super) fn call_again(&mut self, now: Duration) {
        while let Some(again) = self.state.due(now) {
            let hinted = again.to.filter(|node| self.client(*node).is_some());
            let node = hinted.unwrap_or_else(|| self.anybody());
            match self.client(node) {
                Some(client) => (again.call)(client),
                None => {
                    let at = now + Duration::from_millis(NOBODY_UP_MS);
                    self.state.again(at, None, again.call);
                }
            }
        }
    }

    /// Starts the request of a step.
    pub(super) fn ask(&self, node: usize, step: &Step) {
        let Some(client) = self.client(node) else {
            return;
        };
        match step {
            Step::Publish {
                to,
                partition,
                counts,
            } => client.publish(*to, *partition, counts),
            Step::Receive {
                from,
                dead,
                messages_max,
                wait_ms,
                lease_ms,
                give_up_ms,
            } => {
                let options = TakeOptions {
                    messages_max: *messages_max,
                    wait_ms: *wait_ms,
                    lease_ms: *lease_ms,
                    give_up_ms: *give_up_ms,
                };
                client.receive(*from, *dead, options);
            }
            Step::Settle { count, end, at } => client.settle(*count, *end, *at),
            Step::SettleStale { count } => client.settle_stale(*count),
            Step::Read {
                topic,
                partition,
                from,
                messages_max,
            } => client.read(*topic, *partition, *from, *messages_max),
            Step::Peek {
                queue,
                messages_max,
            } => client.peek(*queue, *messages_max),
            Step::Declare { object, shape } => {
                client.declare(vec![(*object, Some(shape.clone()))]);
            }
            Step::Remove { object } => {
                client.declare(vec![(*object, None)]);
            }
            Step::ByClient { queue, change } => client.change_own(*queue, *change),
            Step::Intervene { queue, what } => client.intervene(*queue, *what),
            Step::Route(call) => client.route(*call),
            Step::Group { member, call } => client.call_group(*member, *call),
            Step::Device { device, call } => client.call_device(*device, *call),
            Step::Backup(call) => client.call_backup(*call),
            Step::Look => client.look(),
            _ => self.ask_consumer(client, step),
        }
    }

    fn ask_consumer(&self, client: &Client, step: &Step) {
        let consumers = &self.consumers;
        match step {
            Step::Attach {
                consumer,
                queue,
                window,
                credit,
            } => {
                let wants = ConsumerLimits {
                    window: *window,
                    credit: *credit,
                };
                client.attach(consumers, *consumer, *queue, wants);
            }
            Step::Credit { consumer, more } => {
                client.credit(consumers, *consumer, *more);
                // A client that grants more credit has handled some messages.
                let count = usize::try_from(more / 2).unwrap_or(0);
                client.settle_here(consumers, *consumer, count, End::Accept);
            }
            Step::Detach { consumer } => client.detach(consumers, *consumer),
            Step::Close { consumer } => client.close(consumers, *consumer),
            _ => {}
        }
    }
}
