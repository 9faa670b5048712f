//! The receivers of an exchange's messages besides its bindings: the nodes that have watchers, and
//! the inboxes of lasting sessions. The catalogue knows no filter and no single subscriber.

use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, NodeId, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::super::Catalogue;
use super::super::room::within;
use super::super::topology::Topology;
use super::homes::{HomeStep, SessionHomes};
use crate::exchange::ExchangeType;

/// Upper bound of the listeners of all exchanges: ten for each of 20 000 exchanges.
pub const EXCHANGE_LISTENERS_MAX: usize = 200_000;

/// A receiver of all messages of an exchange. Variants keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ExchangeListener {
    /// All shards that can hold sessions. The entry outlasts the exchange, because sessions survive
    /// if it is declared again before their shard has noticed.
    Sessions,
    /// A node with watchers.
    Node {
        /// Id of the node.
        node: NodeId,
        /// The topology revision that entered the node. If it changes, the node was not listed for
        /// a while, and may have missed messages.
        since: u64,
    },
    /// Takes the place of `Sessions`, and names the shards.
    Homes(SessionHomes),
}

impl ExchangeListener {
    /// The shards that the listener stands for; `None` for a node.
    #[must_use]
    pub const fn homes(self) -> Option<SessionHomes> {
        match self {
            Self::Sessions => Some(SessionHomes::ALL),
            Self::Homes(homes) => Some(homes),
            Self::Node { .. } => None,
        }
    }
}

/// A change of the listeners. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerChange {
    /// Records that any shard may have lasting sessions of an exchange.
    Sessions {
        /// Address of the exchange.
        exchange: Address,
    },
    /// Enters a node, unless it is listed.
    Watch {
        /// Address of the exchange.
        exchange: Address,
        /// The node with watchers.
        node: NodeId,
    },
    /// Removes a node that has no watchers, or does not answer.
    Unwatch {
        /// `None`: from all exchanges.
        exchange: Option<Address>,
        /// The node to remove.
        node: NodeId,
        /// The revision by which the proposer has decided. Later entries stay.
        seen: u64,
    },
    /// Records whether one shard has lasting sessions. Needs `SESSION_HOMES_LEVEL`.
    Home {
        /// Address of the exchange.
        exchange: Address,
        /// One of the shards that can hold sessions.
        shard: ShardId,
        /// What becomes of its entry.
        step: HomeStep,
    },
}

/// A listener with its exchange, as it is stored.
pub(in super::super) type ListenerEntry = (Arc<Address>, ExchangeListener);

impl Topology {
    /// The listeners of an exchange.
    pub fn listeners(&self, exchange: &Address) -> impl Iterator<Item = ExchangeListener> {
        let from = self.listeners.seek(move |(of, _)| **of < *exchange);
        let own = from.take_while(move |(of, _)| **of == *exchange);
        own.map(|(_, listener)| *listener)
    }

    /// True if any exchange has a listener.
    #[must_use]
    pub fn has_listeners(&self) -> bool {
        self.listeners.iter().next().is_some()
    }

    /// The revision since which a node is a listener of an exchange.
    #[must_use]
    pub fn watched_since(&self, exchange: &Address, wanted: NodeId) -> Option<u64> {
        self.listeners(exchange).find_map(|it| match it {
            ExchangeListener::Node { node, since } if node == wanted => Some(since),
            _ => None,
        })
    }

    /// Checks that subscribers can use an address.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`; `WRONG_KIND` for anything but an exchange of the type `Topic`.
    pub fn check_watchable(&self, address: &Address) -> Result<(), Refusal> {
        let (code, why) = match self.exchange(address) {
            Some(exchange) if exchange.kind == ExchangeType::Topic => return Ok(()),
            None if !address.is_queue() && self.lookup(address).is_none() => {
                (ErrorCode::NoSuchTopic, "is not declared")
            }
            Some(_) | None => (ErrorCode::WrongKind, "is no exchange of the type Topic"),
        };
        Err(Refusal::new(code, format!("{address} {why}")).with("address", address.to_string()))
    }

    /// Removes the nodes from the listeners of an exchange that is deleted.
    pub(super) fn unwatch_deleted(&mut self, exchange: &Address) {
        let nodes = self.listeners(exchange);
        let nodes: Vec<_> = nodes.filter(|it| it.homes().is_none()).collect();
        for node in nodes {
            self.listeners.remove(&(Arc::new(exchange.clone()), node));
        }
    }

    pub(super) fn add_listener(
        &mut self,
        exchange: &Address,
        listener: ExchangeListener,
    ) -> Result<bool, Refusal> {
        self.check_watchable(exchange)?;
        let entry = (Arc::new(exchange.clone()), listener);
        if self.listeners.contains(&entry) {
            return Ok(false);
        }
        let count = self.listeners.len() + 1;
        within("listeners of exchanges", count, EXCHANGE_LISTENERS_MAX)?;
        Ok(self.listeners.insert(entry))
    }

    fn unwatch(&mut self, exchange: Option<&Address>, leaving: NodeId, seen: u64) -> bool {
        let from = (self.listeners).seek(|(of, _)| exchange.is_some_and(|it| **of < *it));
        let named = from.take_while(|(of, _)| exchange.is_none_or(|it| **of == *it));
        let gone = named.filter(|(_, listener)| {
            matches!(*listener, ExchangeListener::Node { node, since }
                if node == leaving && since <= seen)
        });
        let gone: Vec<ListenerEntry> = gone.cloned().collect();
        for entry in &gone {
            self.listeners.remove(entry);
        }
        !gone.is_empty()
    }
}

impl Catalogue {
    pub(super) fn change_listeners(
        &mut self,
        change: &ListenerChange,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let topology = &mut self.topology;
        let is_changed = match change {
            ListenerChange::Sessions { exchange } => topology.enter_all(exchange)?,
            ListenerChange::Home {
                exchange,
                shard,
                step,
            } => topology.change_homes(exchange, *shard, *step)?,
            ListenerChange::Watch { exchange, node } => {
                let (node, since) = (*node, topology.revision.saturating_add(1));
                topology.watched_since(exchange, node).is_none()
                    && topology.add_listener(exchange, ExchangeListener::Node { node, since })?
            }
            ListenerChange::Unwatch {
                exchange,
                node,
                seen,
            } => topology.unwatch(exchange.as_ref(), *node, *seen),
        };
        Ok(is_changed && self.change_for_client(now, |it| it.rebound(core::iter::empty())))
    }
}
