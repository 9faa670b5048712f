//! Follows a message through exchanges to the queues and stored topics that get it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use millrace_types::Address;

use super::super::declared::{DeadRoute, DeclaredSpec};
use super::super::placed::PlacedState;
use super::super::topology::Topology;
use super::exchange_at;
use crate::exchange::{Envelope, Passage};

impl Topology {
    /// The queues and stored topics that get a message which is sent to `start`: each one once, in
    /// order of their addresses. An exchange is passed once, which ends cycles. If `start` is no
    /// exchange, it is the only target.
    #[must_use]
    pub fn route<'a>(&'a self, start: &'a Address, message: Envelope<'_>) -> Vec<&'a Address> {
        self.trace(start, message, Passage::Direct).0
    }

    /// The targets as `route` has them, and the exchanges that the message passes.
    #[must_use]
    pub fn trace<'a>(
        &'a self,
        start: &'a Address,
        message: Envelope<'_>,
        passage: Passage,
    ) -> (Vec<&'a Address>, BTreeSet<&'a Address>) {
        let (mut targets, mut passed) = (Vec::new(), BTreeSet::new());
        let mut next = Vec::from([start]);
        while let Some(address) = next.pop() {
            let placed = self.objects.get(address).map(|placed| &**placed);
            let has_waited_here = passage == Passage::Due && address == start;
            match self.exchange_of(address, placed) {
                _ if self.has_lost_resource(address) && !has_waited_here => {}
                None => targets.extend(placed.map(|_| address)),
                Some(it) if it.is_delayed && passage == Passage::Delayed => targets.push(address),
                Some(exchange) if passed.insert(address) => {
                    let mut matched = self.routes.matches(address, exchange.kind, message);
                    matched.retain(|destination| !self.has_lost_resource(destination));
                    if matched.is_empty() {
                        next.extend(&exchange.alternate);
                    }
                    next.append(&mut matched);
                }
                Some(_) => {}
            }
        }
        targets.sort_unstable();
        targets.dedup();
        (targets, passed)
    }

    /// True if a built-in exchange has listeners, and would pass the message to its alternate.
    #[must_use]
    pub fn diverts_from_listeners(&self, address: &Address, message: Envelope<'_>) -> bool {
        self.builtins.get(address).is_some_and(|it| {
            self.listeners(address).next().is_some()
                && self.routes.matches(address, it.kind, message).is_empty()
        })
    }

    /// All that an exchange can pass a message to, also through other exchanges.
    #[must_use]
    pub fn reached_from<'a>(&'a self, start: &'a Address) -> BTreeSet<&'a Address> {
        let (mut reached, mut next) = (BTreeSet::new(), Vec::from([start]));
        while let Some(address) = next.pop() {
            let alternate = self.exchange(address).and_then(|it| it.alternate.as_ref());
            let bound = self.routes.of(address).map(|it| &it.destination);
            next.extend(bound.chain(alternate).filter(|it| reached.insert(*it)));
        }
        reached
    }

    /// The longest dedup window of the queues and stored topics that are bound to an exchange.
    #[must_use]
    pub fn bound_dedup_ms(&self, exchange: &Address) -> Option<u64> {
        let bound = self.routes.of(exchange);
        let windows = bound.filter_map(|it| match &*self.objects.get(&it.destination)?.spec {
            DeclaredSpec::Queue(queue) => Some(queue.dedup_ms),
            DeclaredSpec::Topic(topic) => Some(topic.partition.dedup_ms),
            DeclaredSpec::Exchange(_) => None,
        });
        windows.max()
    }

    /// Where a queue routes its dead letters; `None` if they go to a dead-letter queue.
    #[must_use]
    pub fn dead_route(&self, queue: &Address) -> Option<&DeadRoute> {
        match &*self.objects.get(queue)?.spec {
            DeclaredSpec::Queue(queue) => queue.dead_letter.route.as_ref(),
            DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_) => None,
        }
    }

    /// True if a queue sends its dead letters elsewhere than to its implicit dead-letter queue, and
    /// that target is not known to be missing. A built-in exchange always exists.
    #[must_use]
    pub fn has_outside_dead_letter_target(&self, queue: &Address) -> bool {
        let spec = self.objects.get(queue).map(|placed| &*placed.spec);
        let Some(DeclaredSpec::Queue(declared)) = spec else {
            return false;
        };
        let exists = |target: &Address| match self.lookup(target) {
            Some(object) => !object.orphaned,
            None => exchange_at(target, None).is_some(),
        };
        match &declared.dead_letter.route {
            Some(route) => route.to.is_queue() || exists(&route.to),
            None => declared.dead_letter.queue.as_ref().is_some_and(exists),
        }
    }

    /// Whether an object is an orphan of a resource. The frozen object of a client stays a target,
    /// because it is used again if its deletion fails. So does one that waits since a restore.
    #[must_use]
    pub fn has_lost_resource(&self, address: &Address) -> bool {
        let placed = self.objects.get(address);
        placed.is_some_and(|it| it.state != PlacedState::Active && it.follows_resource())
    }
}
