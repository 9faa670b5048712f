//! The changes that clients make to exchanges, and the checks of declarations that concern them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, Refusal, SUBJECT_BYTES_MAX, Wall};
use serde::{Deserialize, Serialize};

use super::super::check::wrong;
use super::super::clients::{DeletionStep, of_resource, within_call};
use super::super::declared::{Declared, DeclaredSpec, DeletionPolicy};
use super::super::placed::PlacedState;
use super::super::room::within;
use super::super::{Catalogue, ClusterLink, DELTA_OBJECTS_MAX};
use super::ListenerChange;
use crate::codec::fields::Needs;
use crate::exchange::{DeclaredExchange, ExchangeBinding, ExchangeType, WEIGHT_MAX};

/// Upper bound of the bindings of all exchanges in a namespace, for those that clients make.
pub const NAMESPACE_BINDINGS_MAX: usize = 100_000;
/// The same for the whole cluster. A usual binding takes about 400 bytes on each node.
pub const EXCHANGE_BINDINGS_MAX: usize = 500_000;

/// A client's change of exchanges. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExchangeCommand {
    /// Makes and removes bindings: all of them, or none. Bindings that exist already or are gone
    /// already are ignored.
    Bind {
        /// The bindings to make.
        made: Vec<Arc<ExchangeBinding>>,
        /// The bindings to remove. They are removed first.
        removed: Vec<Arc<ExchangeBinding>>,
    },
    /// Deletes a client's exchange with its bindings. An unknown address is ignored.
    Delete {
        /// Address of the exchange.
        exchange: Address,
        /// Refuses if the exchange has bindings.
        if_unused: bool,
    },
    /// Changes which nodes and inboxes get the messages of exchanges.
    Listen(ListenerChange),
    /// As `Bind`, but refused with `REVISION_CONFLICT` unless `removed` has exactly the bindings
    /// that clients have made between the named exchanges and destinations.
    Replace {
        /// The bindings that these pairs have afterwards.
        made: Vec<Arc<ExchangeBinding>>,
        /// The bindings that the client has read.
        removed: Vec<Arc<ExchangeBinding>>,
    },
}

impl ExchangeCommand {
    pub(in super::super) const fn needs(&self) -> Option<Needs> {
        let (level, field) = match self {
            Self::Replace { .. } => (millrace_types::SELECTORS_LEVEL, "replacing bindings"),
            Self::Listen(ListenerChange::Home { .. }) => (
                millrace_types::SESSION_HOMES_LEVEL,
                "the shards of sessions",
            ),
            _ => return None,
        };
        Some(Needs { level, field })
    }
}

impl Catalogue {
    pub(in super::super) fn change_exchanges(
        &mut self,
        command: &ExchangeCommand,
        now: Wall,
    ) -> Result<bool, Refusal> {
        match command {
            ExchangeCommand::Bind { made, removed } => self.bind_exchanges(made, removed, now),
            ExchangeCommand::Replace { made, removed } => {
                self.check_unchanged(made, removed)?;
                self.bind_exchanges(made, removed, now)
            }
            ExchangeCommand::Listen(change) => self.change_listeners(change, now),
            ExchangeCommand::Delete {
                exchange,
                if_unused,
            } => {
                let topology = &self.topology;
                match (topology.objects.get(exchange), topology.exchange(exchange)) {
                    (None, Some(_)) => return Err(built_in(exchange)),
                    (Some(_), None) => return Err(not_exchange(exchange)),
                    _ => {}
                }
                if *if_unused && topology.routes.of(exchange).next().is_some() {
                    let refusal =
                        Refusal::new(ErrorCode::InUse, format!("{exchange} has bindings"));
                    return Err(refusal.with("address", exchange.to_string()));
                }
                self.delete(core::slice::from_ref(exchange), DeletionStep::Remove, now)
            }
        }
    }

    fn bind_exchanges(
        &mut self,
        made: &[Arc<ExchangeBinding>],
        removed: &[Arc<ExchangeBinding>],
        now: Wall,
    ) -> Result<bool, Refusal> {
        within_call("bindings", made.len() + removed.len(), DELTA_OBJECTS_MAX)?;
        let (routes, by_clients) = (&self.topology.routes, &self.topology.client_routes);
        let mut gone = BTreeSet::new();
        for binding in removed.iter().filter(|binding| routes.contains(binding)) {
            if !by_clients.contains(binding) {
                return Err(of_resource(&binding.destination));
            }
            gone.insert(binding);
        }
        let mut new = BTreeSet::new();
        // A subscription whose queue is missing can still be changed.
        let lasting = gone.iter().copied().filter(|it| it.outlives_queue());
        let lasting = BTreeSet::from_iter(lasting.map(|it| (&it.source, &it.destination)));
        for binding in made {
            let is_change = binding.outlives_queue()
                && lasting.contains(&(&binding.source, &binding.destination));
            match is_change && self.topology.objects.get(&binding.destination).is_none() {
                true => binding.check()?,
                false => self.check_route(binding)?,
            }
            gone.remove(binding);
            new.extend(Some(binding).filter(|binding| !routes.contains(binding)));
        }
        self.check_route_room(&new)?;
        let unbound = gone.iter().map(|binding| binding.source.clone());
        Ok(self.topology.change_routes(new, gone.iter().copied())
            && self.change_for_client(now, |change| change.rebound(unbound)))
    }

    /// Applies `CopyCommand::Subscriptions`.
    pub(in super::super) fn follow_subscriptions(
        &mut self,
        link: &ClusterLink,
        made: &[Arc<ExchangeBinding>],
        removed: &[Arc<ExchangeBinding>],
        now: Wall,
    ) -> Result<bool, Refusal> {
        within_call("bindings", made.len() + removed.len(), DELTA_OBJECTS_MAX)?;
        made.iter().try_for_each(|binding| binding.check())?;
        let topology = &self.topology;
        let is_linked =
            |it: &&Arc<ExchangeBinding>| it.outlives_queue() && link.matches(&it.destination);
        let new = made.iter().filter(is_linked);
        let new = new.filter(|it| topology.exchange(&it.source).is_some());
        let new = BTreeSet::from_iter(new.filter(|it| !topology.routes.contains(it)));
        let gone = removed.iter().filter(is_linked);
        let gone = Vec::from_iter(gone.filter(|it| topology.client_routes.contains(it)));
        self.check_route_room(&new)?;
        Ok(self.topology.change_routes(new, gone)
            && self.change_for_client(now, |change| change.rebound(core::iter::empty())))
    }

    /// The bindings of a link's source whose exchanges this cluster has.
    pub(in super::super) fn check_followed_routes<'a>(
        &self,
        owner: &Address,
        all: &'a [Arc<ExchangeBinding>],
    ) -> Result<BTreeSet<&'a Arc<ExchangeBinding>>, Refusal> {
        all.iter().try_for_each(|binding| binding.check())?;
        let usable = all
            .iter()
            .filter(|it| it.source == *owner || self.topology.exchange(&it.source).is_some())
            .filter(|it| it.destination == *owner || self.topology.is_builtin(&it.destination));
        let new = usable
            .clone()
            .filter(|it| !self.topology.routes.contains(it));
        self.check_route_room(&new.collect())?;
        Ok(usable.collect())
    }

    fn check_unchanged(
        &self,
        made: &[Arc<ExchangeBinding>],
        removed: &[Arc<ExchangeBinding>],
    ) -> Result<(), Refusal> {
        let named = made.iter().chain(removed);
        let mut present = BTreeSet::new();
        for (source, to) in BTreeSet::from_iter(named.map(|it| (&it.source, &it.destination))) {
            let routes = self.topology.client_routes_to(to);
            present.extend(routes.filter(|it| it.source == *source));
        }
        // A repeated command finds what it has made.
        if present == BTreeSet::from_iter(removed) || present == BTreeSet::from_iter(made) {
            return Ok(());
        }
        let text = "another client has changed these bindings meanwhile";
        Err(Refusal::new(ErrorCode::RevisionConflict, text))
    }

    fn check_route(&self, binding: &ExchangeBinding) -> Result<(), Refusal> {
        binding.check()?;
        for address in [&binding.source, &binding.destination] {
            let is_there = match self.topology.objects.get(address) {
                Some(placed) => placed.state == PlacedState::Active,
                None => DeclaredExchange::builtin(address).is_some(),
            };
            if !is_there {
                let code = match address.is_queue() {
                    true => ErrorCode::NoSuchQueue,
                    false => ErrorCode::NoSuchTopic,
                };
                let refusal = Refusal::new(code, format!("{address} is not declared"));
                return Err(refusal.with("address", address.to_string()));
            }
        }
        let source = self.topology.exchange(&binding.source);
        let source = source.ok_or_else(|| not_exchange(&binding.source))?;
        if source.kind == ExchangeType::ConsistentHash && binding.weight().is_none() {
            let text = format!("is not a weight of 1 to {WEIGHT_MAX}");
            return Err(binding.wrong("pattern", text));
        }
        Ok(())
    }

    fn check_route_room(&self, new: &BTreeSet<&Arc<ExchangeBinding>>) -> Result<(), Refusal> {
        let routes = &self.topology.routes;
        let mut added: BTreeMap<&str, usize> = BTreeMap::new();
        for binding in new {
            *added.entry(binding.source.namespace()).or_default() += 1;
        }
        for (namespace, added) in added {
            let what = format!("bindings of exchanges in namespace {namespace}");
            let count = routes.len_in(namespace) + added;
            let refused = within(&what, count, NAMESPACE_BINDINGS_MAX);
            refused.map_err(|refusal| refusal.with("namespace", namespace))?;
            let what = "bindings of exchanges in the cluster";
            within(what, routes.len() + new.len(), EXCHANGE_BINDINGS_MAX)?;
        }
        Ok(())
    }
}

/// Checks what a declaration says about exchanges.
pub(in super::super) fn check_declared(declared: &Declared) -> Result<(), Refusal> {
    let address = &declared.address;
    let (field, target) = match &declared.spec {
        DeclaredSpec::Topic(_) => return Ok(()),
        DeclaredSpec::Exchange(exchange) => {
            check_name(address)?;
            if exchange.alternate.as_ref().is_some_and(Address::is_queue) {
                return Err(wrong(address, "alternate", "is no topic"));
            }
            ("alternate", exchange.alternate.as_ref())
        }
        DeclaredSpec::Queue(queue) => {
            let Some(route) = &queue.dead_letter.route else {
                return Ok(());
            };
            if queue.dead_letter.queue.is_some() {
                return Err(wrong(address, "dead letter", "has two targets"));
            }
            if route
                .subject
                .as_ref()
                .is_some_and(|it| it.len() > SUBJECT_BYTES_MAX)
            {
                let text = format!("has a subject of more than {SUBJECT_BYTES_MAX} bytes");
                return Err(wrong(address, "dead letter", text));
            }
            ("dead letter", Some(&route.to))
        }
    };
    match target.filter(|target| target.namespace() != address.namespace()) {
        Some(target) => {
            let text = format!("goes to {target}, which is in another namespace");
            Err(wrong(address, field, text))
        }
        None => Ok(()),
    }
}

/// Refuses the name of a built-in exchange for a new object.
pub(in super::super) fn check_name(address: &Address) -> Result<(), Refusal> {
    DeclaredExchange::builtin(address).map_or(Ok(()), |_| Err(built_in(address)))
}

/// Refuses a declaration that turns a stored topic into an exchange, or the other way round. `gone`
/// has the addresses whose resources are removed before.
pub(in super::super) fn check_kind(
    catalogue: &Catalogue,
    declared: &Declared,
    gone: &BTreeSet<&Address>,
) -> Result<(), Refusal> {
    let address = &declared.address;
    let Some(old) = catalogue.topology.objects.get(address) else {
        return Ok(());
    };
    let is_exchange = |spec: &DeclaredSpec| matches!(spec, DeclaredSpec::Exchange(_));
    let is_deleted = gone.contains(address) && old.spec.deletion() == DeletionPolicy::Delete;
    if is_deleted || is_exchange(&old.spec) == is_exchange(&declared.spec) {
        return Ok(());
    }
    let text = "cannot be changed: remove the topic with deletionPolicy Delete first";
    Err(wrong(address, "storage", text))
}

/// The refusal of a call for stored topics at an exchange.
#[must_use]
pub fn not_stored(address: &Address) -> Refusal {
    let text = format!(
        "{address} is an exchange: it keeps no messages and has no partitions; bind a queue to it, \
         and consume that"
    );
    Refusal::new(ErrorCode::WrongKind, text).with("address", address.to_string())
}

fn not_exchange(address: &Address) -> Refusal {
    let text = format!("{address} keeps its messages, and is no exchange");
    Refusal::new(ErrorCode::WrongKind, text).with("address", address.to_string())
}

fn built_in(address: &Address) -> Refusal {
    let text = format!("{address} is built in: it cannot be declared or deleted");
    Refusal::new(ErrorCode::NotAllowed, text).with("address", address.to_string())
}
