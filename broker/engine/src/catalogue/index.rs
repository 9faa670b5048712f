//! Data that is computed from the declared objects because it would take long to find: which
//! objects refer to which, how many logs each shard has, and which changes each shard has not
//! applied yet. It is not stored, but computed again when a snapshot is restored.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::ops::Bound;

use millrace_types::{Address, LogId, ShardId, Wall};

use super::clients::Origin;
use super::placed::{Lane, Placed};
use super::topology::Topology;
use crate::counter::Counter as _;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TopologyIndex {
    /// For each address, the queues that are bound to it or send their dead letters to it, whether
    /// or not an object with this address exists. Implicit dead-letter queues are left out, because
    /// only their own queue refers to them.
    referrers: BTreeMap<Address, BTreeSet<Address>>,
    /// For each exchange, the queues that shed dead letters while it is missing.
    shedding: BTreeMap<Address, BTreeSet<Address>>,
    /// For each topic, the queues that name it and are barred. They are not among its referrers, so
    /// that they do not use up its limit of bound queues.
    barred: BTreeMap<Address, BTreeSet<Address>>,
    loads: BTreeMap<ShardId, usize>,
    /// Number of queues and topics that clients have declared, by namespace.
    by_clients: BTreeMap<String, usize>,
    /// Number of the partitions of these topics, by namespace.
    client_partitions: BTreeMap<String, usize>,
    /// Number of the queues of shared subscriptions, by namespace. They are not in `by_clients`.
    groups: BTreeMap<String, usize>,
    /// Orphans that are removed after some time, in the order of their removal.
    expiring: BTreeSet<(Wall, Arc<Address>)>,
    /// For each shard, the logs with changes that the shard has not applied yet.
    untold: BTreeMap<ShardId, BTreeMap<LogId, UnappliedChange>>,
}

/// A change of a log that its shard has not applied yet.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct UnappliedChange {
    /// Address of the queue or topic that the log belongs to.
    pub(super) owner: Arc<Address>,
    /// The topology revision that made the change.
    pub(super) told: u64,
}

impl TopologyIndex {
    pub(super) fn of(topology: &Topology) -> Self {
        let mut index = Self::default();
        for placed in topology.objects.iter() {
            index.add(placed);
            for lane in placed.lanes() {
                if lane.told > topology.done(lane.shard) {
                    index.tell(lane, &placed.address, lane.told);
                }
            }
        }
        index
    }

    pub(super) fn add(&mut self, placed: &Placed) {
        if let Some(exchange) = placed.sheds_without() {
            let queues = self.shedding.entry(exchange.clone()).or_default();
            queues.insert(Address::clone(&placed.address));
        }
        if let Some(at) = placed.expires_at() {
            self.expiring.insert((at, Arc::clone(&placed.address)));
        }
        if placed.origin == Origin::Client {
            let namespace = placed.address.namespace().to_string();
            if let count @ 1.. = placed.partitions().len() {
                *self.client_partitions.entry(namespace.clone()).or_default() += count;
            }
            *self.counts_of(placed).entry(namespace).or_default() += 1;
        }
        for to in placed
            .references()
            .into_iter()
            .filter(|it| it.is_compiled())
        {
            let from = self.list_of(placed, to.address());
            let from = from.entry(to.address().clone()).or_default();
            from.insert(Address::clone(&placed.address));
        }
        for lane in placed.lanes() {
            *self.loads.entry(lane.shard).or_default() += 1;
        }
    }

    pub(super) fn take(&mut self, placed: &Placed) {
        if let Some(exchange) = placed.sheds_without()
            && let Some(queues) = self.shedding.get_mut(exchange)
            && queues.remove(&placed.address)
            && queues.is_empty()
        {
            self.shedding.remove(exchange);
        }
        if let Some(at) = placed.expires_at() {
            self.expiring.remove(&(at, Arc::clone(&placed.address)));
        }
        let namespace = placed.address.namespace();
        if placed.origin == Origin::Client
            && let Some(count) = self.counts_of(placed).get_mut(namespace)
        {
            *count = count.minus(1);
            if *count == 0 {
                self.counts_of(placed).remove(namespace);
            }
        }
        if placed.origin == Origin::Client
            && let Some(count) = self.client_partitions.get_mut(namespace)
        {
            *count = count.minus(placed.partitions().len());
            if *count == 0 {
                self.client_partitions.remove(namespace);
            }
        }
        for to in placed.references() {
            let to = to.address();
            let list = self.list_of(placed, to);
            if let Some(from) = list.get_mut(to) {
                from.remove(&placed.address);
                if from.is_empty() {
                    list.remove(to);
                }
            }
        }
        for lane in placed.lanes() {
            if let Some(load) = self.loads.get_mut(&lane.shard) {
                *load = load.minus(1);
                if *load == 0 {
                    self.loads.remove(&lane.shard);
                }
            }
        }
    }

    fn counts_of(&mut self, placed: &Placed) -> &mut BTreeMap<String, usize> {
        match placed.spec.is_of_group() {
            true => &mut self.groups,
            false => &mut self.by_clients,
        }
    }

    fn list_of(
        &mut self,
        from: &Placed,
        to: &Address,
    ) -> &mut BTreeMap<Address, BTreeSet<Address>> {
        match from.barred.contains_key(to) {
            true => &mut self.barred,
            false => &mut self.referrers,
        }
    }

    /// The queues of other namespaces that a topic does not allow to subscribe.
    pub(super) fn barred(&self, topic: &Address) -> impl Iterator<Item = &Address> {
        self.barred.get(topic).into_iter().flatten()
    }

    /// The queues that shed dead letters while an exchange is missing.
    pub(super) fn shedding(&self, exchange: &Address) -> impl Iterator<Item = &Address> {
        self.shedding.get(exchange).into_iter().flatten()
    }

    /// The queues that refer to an address.
    pub(super) fn referrers(&self, address: &Address) -> impl Iterator<Item = &Address> {
        self.referrers.get(address).into_iter().flatten()
    }

    /// Whether the queue `from` refers to the address `to`.
    pub(super) fn refers(&self, from: &Address, to: &Address) -> bool {
        let referrers = self.referrers.get(to);
        referrers.is_some_and(|referrers| referrers.contains(from))
    }

    /// Number of queues that refer to an address.
    pub(super) fn referrers_len(&self, address: &Address) -> usize {
        self.referrers.get(address).map_or(0, BTreeSet::len)
    }

    /// Number of queues and topics that clients have declared in a namespace.
    pub(super) fn by_clients(&self, namespace: &str) -> usize {
        self.by_clients.get(namespace).copied().unwrap_or(0)
    }

    /// Number of the queues of shared subscriptions in a namespace.
    pub(super) fn groups(&self, namespace: &str) -> usize {
        self.groups.get(namespace).copied().unwrap_or(0)
    }

    /// Number of partitions of the topics that clients have declared in a namespace.
    pub(super) fn client_partitions(&self, namespace: &str) -> usize {
        self.client_partitions.get(namespace).copied().unwrap_or(0)
    }

    /// When the first orphan is to be removed.
    pub(super) fn first_expiry(&self) -> Option<Wall> {
        self.expiring.first().map(|(at, _)| *at)
    }

    /// The orphans whose retention time has ended at `now`, the earliest first.
    pub(super) fn due(&self, now: Wall) -> impl Iterator<Item = &Arc<Address>> {
        let due = self.expiring.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, address)| address)
    }

    /// Number of logs on a shard.
    pub(super) fn load(&self, shard: ShardId) -> usize {
        self.loads.get(&shard).copied().unwrap_or(0)
    }

    /// Number of logs on all shards.
    pub(super) fn logs(&self) -> usize {
        self.loads.values().sum()
    }

    /// Records that a shard must get the change that revision `told` made to a log.
    pub(super) fn tell(&mut self, lane: Lane, owner: &Arc<Address>, told: u64) {
        let owner = Arc::clone(owner);
        let untold = self.untold.entry(lane.shard).or_default();
        untold.insert(lane.log, UnappliedChange { owner, told });
    }

    /// Drops the changes of a log that was removed.
    pub(super) fn forget(&mut self, shard: ShardId, log: LogId) {
        if let Some(untold) = self.untold.get_mut(&shard) {
            untold.remove(&log);
            if untold.is_empty() {
                self.untold.remove(&shard);
            }
        }
    }

    /// Drops the changes that a shard has applied, up to a revision.
    pub(super) fn done(&mut self, shard: ShardId, revision: u64) {
        if let Some(untold) = self.untold.get_mut(&shard) {
            untold.retain(|_, change| change.told > revision);
            if untold.is_empty() {
                self.untold.remove(&shard);
            }
        }
    }

    /// The logs with changes that a shard has not applied yet, in order of log id, starting after
    /// `after`.
    pub(super) fn untold(
        &self,
        shard: ShardId,
        after: Option<LogId>,
    ) -> impl Iterator<Item = (LogId, &UnappliedChange)> {
        let from = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let untold = self.untold.get(&shard).into_iter();
        let untold = untold.flat_map(move |untold| untold.range(from));
        untold.map(|(log, change)| (*log, change))
    }
}
