//! The shards that have lasting sessions of an exchange. Its messages need no other shard.
//!
//! A shard leaves in two steps. It is marked first, and a session that subscribes then enters it
//! again. Once all nodes know the mark, a shard without lasting sessions has none that relies on
//! the old entry, and is removed.

use alloc::sync::Arc;

use millrace_types::{Address, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use super::super::topology::Topology;
use super::ExchangeListener;

/// The shards that get the messages of an exchange for their inboxes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionHomes {
    /// One bit for each shard id.
    listed: u32,
    /// One bit for each listed shard that is marked.
    leaving: u32,
    /// The topology revision at which a shard has last entered.
    since: u64,
}

/// A change of one shard's entry. Each can be repeated. Variants keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HomeStep {
    /// Lists the shard, and removes its mark.
    Enter,
    /// Marks the shard, if it is listed.
    Mark,
    /// Removes the shard if it is marked, and no shard has entered after this revision.
    Remove {
        /// A revision with the mark, which all nodes knew before the shard was found empty.
        seen: u64,
    },
}

impl SessionHomes {
    /// What `ExchangeListener::Sessions` stands for.
    pub(super) const ALL: Self = Self {
        listed: u32::MAX,
        leaving: 0,
        since: 0,
    };

    /// True if the shard gets the messages.
    #[must_use]
    pub fn lists(self, shard: ShardId) -> bool {
        self.listed & bit(shard) != 0
    }

    /// True if every shard is listed, and none is marked.
    #[must_use]
    pub const fn is_all(self) -> bool {
        self.listed == u32::MAX && self.leaving == 0
    }

    /// True if the shard is about to be removed.
    #[must_use]
    pub fn is_leaving(self, shard: ShardId) -> bool {
        self.leaving & bit(shard) != 0
    }

    /// A node that knows this revision knows all listed shards.
    #[must_use]
    pub const fn since(self) -> u64 {
        self.since
    }
}

impl Topology {
    /// `None` if an exchange has never had a lasting session with an inbox.
    #[must_use]
    pub fn session_homes(&self, exchange: &Address) -> Option<SessionHomes> {
        self.listeners(exchange).find_map(ExchangeListener::homes)
    }

    /// The exchanges from which a shard may be removed. Examines all listeners.
    pub fn homed_in(&self, shard: ShardId) -> impl Iterator<Item = (&Address, SessionHomes)> {
        let all = self.listeners.iter();
        let all = all.filter_map(|(exchange, it)| Some((&**exchange, it.homes()?)));
        all.filter(move |(exchange, homes)| homes.lists(shard) && !self.is_copied(exchange))
    }

    /// A link stores sessions without entering their shards.
    fn is_copied(&self, exchange: &Address) -> bool {
        self.links()
            .any(|it| !it.is_promoted() && it.matches(exchange))
    }

    pub(super) fn change_homes(
        &mut self,
        exchange: &Address,
        shard: ShardId,
        step: HomeStep,
    ) -> Result<bool, Refusal> {
        let old = self.session_homes(exchange).unwrap_or_default();
        let (mut new, bit, next) = (old, bit(shard), self.revision.saturating_add(1));
        match step {
            HomeStep::Enter if !old.lists(shard) || old.is_leaving(shard) => {
                self.check_watchable(exchange)?;
                (new.listed, new.leaving, new.since) = (old.listed | bit, old.leaving & !bit, next);
            }
            HomeStep::Mark if old.lists(shard) && !self.is_copied(exchange) => new.leaving |= bit,
            HomeStep::Remove { seen } if old.is_leaving(shard) && old.since <= seen => {
                (new.listed, new.leaving) = (old.listed & !bit, old.leaving & !bit);
            }
            HomeStep::Enter | HomeStep::Mark | HomeStep::Remove { .. } => return Ok(false),
        }
        if self.session_homes(exchange).is_none() {
            return self.add_listener(exchange, ExchangeListener::Homes(new));
        }
        self.replace_homes(exchange, new);
        Ok(old != new)
    }

    /// Applies `ListenerChange::Sessions`.
    pub(super) fn enter_all(&mut self, exchange: &Address) -> Result<bool, Refusal> {
        self.check_watchable(exchange)?;
        match self.session_homes(exchange) {
            None => self.add_listener(exchange, ExchangeListener::Sessions),
            Some(homes) => Ok(self.list_all(exchange, homes)),
        }
    }

    /// Lists all shards after a restore: their state may be later than the catalogue's.
    pub(in super::super) fn list_all_homes(&mut self) {
        for (exchange, listener) in self.listeners.clone().iter() {
            if let Some(homes) = listener.homes() {
                self.list_all(exchange, homes);
            }
        }
    }

    fn list_all(&mut self, exchange: &Address, old: SessionHomes) -> bool {
        if !old.is_all() {
            let since = self.revision.saturating_add(1);
            self.replace_homes(
                exchange,
                SessionHomes {
                    since,
                    ..SessionHomes::ALL
                },
            );
        }
        !old.is_all()
    }

    fn replace_homes(&mut self, exchange: &Address, new: SessionHomes) {
        let old = self.listeners(exchange).find(|it| it.homes().is_some());
        if let Some(old) = old {
            let exchange = Arc::new(exchange.clone());
            self.listeners.remove(&(Arc::clone(&exchange), old));
            self.listeners
                .insert((exchange, ExchangeListener::Homes(new)));
        }
    }
}

/// Only the first 16 data shards can hold sessions.
fn bit(shard: ShardId) -> u32 {
    1_u32.checked_shl(shard.get()).unwrap_or(0)
}
