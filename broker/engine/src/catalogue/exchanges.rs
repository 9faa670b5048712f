//! The bindings of exchanges in the catalogue. They concern no data shard: the node that takes a
//! publish routes it by its view of the topology.
//!
//! The bindings of clients are stored. Those in the declarations of their destinations join them
//! in the index, which is computed. A binding has one owner, and goes with its exchange or its
//! destination. Only a subscription of SNS stays without its queue.

mod commands;
mod homes;
mod listeners;
mod problems;
mod routing;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::Address;
use millrace_types::sns::LASTING_LEVEL;

use super::Catalogue;
use super::clients::Origin;
use super::declared::{DeclaredBinding, DeclaredSpec};
use super::placed::Placed;
use super::topology::Topology;
use crate::exchange::{BindingIndex, DeclaredExchange, ExchangeBinding};

pub use commands::{EXCHANGE_BINDINGS_MAX, ExchangeCommand, NAMESPACE_BINDINGS_MAX, not_stored};
pub(super) use commands::{check_declared, check_kind, check_name};
pub use homes::{HomeStep, SessionHomes};
pub(super) use listeners::ListenerEntry;
pub use listeners::{EXCHANGE_LISTENERS_MAX, ExchangeListener, ListenerChange};
pub(super) use problems::{unmatchable, unused_settings};

/// The exchange that is at an address, given the object that is declared there. A stored topic
/// hides a built-in exchange of the same name.
pub(super) fn exchange_at<'a>(
    address: &Address,
    placed: Option<&'a Placed>,
) -> Option<&'a DeclaredExchange> {
    match placed.map(|placed| &*placed.spec) {
        Some(DeclaredSpec::Exchange(exchange)) => Some(exchange),
        Some(DeclaredSpec::Queue(_) | DeclaredSpec::Topic(_)) => None,
        None => DeclaredExchange::builtin(address),
    }
}

fn indexed(queue: &Placed, binding: &DeclaredBinding) -> Arc<ExchangeBinding> {
    Arc::new(ExchangeBinding {
        destination: Address::clone(&queue.address),
        source: binding.topic.clone(),
        selector: (&binding.filter).into(),
    })
}

impl Topology {
    /// The exchange with an address, which may be built in or an orphan.
    #[must_use]
    pub fn exchange(&self, address: &Address) -> Option<&DeclaredExchange> {
        self.exchange_of(address, self.objects.get(address).map(|placed| &**placed))
    }

    /// As `exchange_at`, with what policies give a built-in exchange.
    fn exchange_of<'a>(
        &'a self,
        address: &Address,
        placed: Option<&'a Placed>,
    ) -> Option<&'a DeclaredExchange> {
        match placed {
            Some(_) => exchange_at(address, placed),
            None => (self.builtins.get(address)).or_else(|| exchange_at(address, None)),
        }
    }

    /// The revision that created the exchange with an address; 0 if it is built in.
    #[must_use]
    pub fn born(&self, address: &Address) -> Option<u64> {
        let placed = self.objects.get(address).map(|placed| &**placed);
        exchange_at(address, placed).map(|_| placed.map_or(0, |placed| placed.born))
    }

    /// The bindings of all exchanges.
    #[must_use]
    pub const fn exchange_bindings(&self) -> &BindingIndex {
        &self.routes
    }

    /// The bindings that clients have made from exchanges to a destination.
    pub fn client_routes_to(
        &self,
        destination: &Address,
    ) -> impl Iterator<Item = &Arc<ExchangeBinding>> {
        let from = self.client_routes.seek(|it| it.destination < *destination);
        from.take_while(|it| it.destination == *destination)
    }

    /// The subscriptions of SNS after one of them, in order.
    pub fn lasting_routes(
        &self,
        after: Option<&ExchangeBinding>,
    ) -> impl Iterator<Item = &Arc<ExchangeBinding>> {
        let from = self.client_routes.seek(move |it| Some(&**it) <= after);
        from.filter(|it| it.outlives_queue())
    }

    /// Computes the index from the stored state.
    pub(super) fn index_exchanges(&mut self) {
        let declared = self.objects.iter().flat_map(|it| self.routes_of(it));
        let mut routes = BindingIndex::default();
        for binding in declared.chain(self.client_routes.iter().cloned()) {
            routes.insert(binding);
        }
        self.routes = routes;
    }

    /// The bindings of a queue's own list that name an exchange.
    fn routes_of(&self, queue: &Placed) -> Vec<Arc<ExchangeBinding>> {
        let all = queue.all_bindings();
        let own = all.filter(|binding| self.exchange(&binding.topic).is_some());
        own.map(|binding| indexed(queue, binding)).collect()
    }

    /// Adds the bindings of a queue's own list. They take over equal ones of clients.
    fn add_routes_of(&mut self, queue: &Placed) {
        for binding in self.routes_of(queue) {
            self.client_routes.remove(&binding);
            self.routes.insert(binding);
        }
    }

    /// True for a built-in exchange that no declared object hides.
    #[must_use]
    pub fn is_builtin(&self, address: &Address) -> bool {
        self.objects.get(address).is_none() && DeclaredExchange::builtin(address).is_some()
    }

    /// The clients' bindings that a link copies with an object: those to it, and, since built-in
    /// exchanges are not copied, those from it to these, and those among the ones that lead to it.
    pub(super) fn linked_routes(&self, placed: &Placed) -> BTreeSet<Arc<ExchangeBinding>> {
        let mut all = BTreeSet::from_iter(self.client_routes_to(&placed.address).cloned());
        let inward = all.iter().cloned().chain(self.routes_of(placed));
        let mut next = Vec::from_iter(inward.map(|it| it.source.clone()));
        while let Some(builtin) = next.pop() {
            if self.is_builtin(&builtin) {
                for binding in self.client_routes_to(&builtin) {
                    if self.is_builtin(&binding.source) && all.insert(Arc::clone(binding)) {
                        next.push(binding.source.clone());
                    }
                }
            }
        }
        let outward = self.routes.of(&placed.address);
        all.extend(
            outward
                .filter(|it| self.is_builtin(&it.destination))
                .cloned(),
        );
        all
    }

    /// Replaces the `linked_routes` of an object. Returns true if that changes any.
    pub(super) fn set_linked_routes(
        &mut self,
        address: &Address,
        wanted: &BTreeSet<&Arc<ExchangeBinding>>,
    ) -> bool {
        let present = self.objects.get(address).map(|it| self.linked_routes(it));
        let present = present.unwrap_or_default();
        // A binding among built-in exchanges may serve other objects, unless this one still
        // depends on its destination.
        let is_ours = |it: &ExchangeBinding| {
            it.destination == *address
                || it.source == *address
                || wanted.iter().any(|own| own.source == it.destination)
        };
        let gone = present
            .iter()
            .filter(|it| !wanted.contains(it) && is_ours(it));
        let new = wanted.iter().filter(|it| !self.routes.contains(it));
        self.change_routes(Vec::from_iter(new.copied()), gone)
    }

    /// Makes and removes bindings of clients. Returns false if it is given none.
    fn change_routes<'a>(
        &mut self,
        new: impl IntoIterator<Item = &'a Arc<ExchangeBinding>>,
        gone: impl IntoIterator<Item = &'a Arc<ExchangeBinding>>,
    ) -> bool {
        let mut has_any = false;
        for binding in gone {
            self.remove_route(binding);
            has_any = true;
        }
        for binding in new {
            self.client_routes.insert(Arc::clone(binding));
            self.routes.insert(Arc::clone(binding));
            has_any = true;
        }
        has_any
    }

    fn remove_route(&mut self, binding: &Arc<ExchangeBinding>) {
        self.client_routes.remove(binding);
        self.routes.remove(binding);
    }

    /// Whether an address is that of a client's auto-delete exchange without bindings.
    pub(super) fn is_left_unused(&self, address: &Address) -> bool {
        let placed = self.objects.get(address);
        placed.is_some_and(|placed| placed.origin == Origin::Client)
            && self.exchange(address).is_some_and(|it| it.auto_delete)
            && self.routes.of(address).next().is_none()
    }
}

impl Catalogue {
    /// Adjusts the bindings of exchanges after the object at an address was replaced. Returns the
    /// exchanges that may have lost their last binding.
    pub(super) fn rebind(&mut self, address: &Address, old: Option<&Placed>) -> Vec<Address> {
        let keeps_subscriptions = self.roster.feature_level() >= LASTING_LEVEL;
        let topology = &mut self.topology;
        let new = topology.objects.get(address).cloned();
        let mut gone = old.map(|old| topology.routes_of(old)).unwrap_or_default();
        if new.is_none() {
            let all = topology.client_routes_to(address).cloned();
            gone.extend(all.filter(|it| !(keeps_subscriptions && it.outlives_queue())));
        }
        let was_exchange = exchange_at(address, old).is_some();
        let is_exchange = topology.exchange(address).is_some();
        if was_exchange && !is_exchange {
            gone.extend(topology.routes.of(address).cloned());
            topology.unwatch_deleted(address);
        }
        for binding in &gone {
            topology.remove_route(binding);
        }
        if let Some(new) = &new {
            topology.add_routes_of(new);
        }
        if is_exchange && !was_exchange {
            for queue in self.index.referrers(address) {
                if let Some(queue) = topology.objects.get(queue).cloned() {
                    topology.add_routes_of(&queue);
                }
            }
        }
        gone.iter().map(|binding| binding.source.clone()).collect()
    }
}
