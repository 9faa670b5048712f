//! The delayed exchanges that are part of a link: the source tells what waits, and the receiver
//! keeps copies apart from its own messages until the promotion.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, Offset, Refusal, Stamp};
use serde::{Deserialize, Serialize};

use super::Delays;
use crate::balance::{Fate, Intake};
use crate::chunks::Chunks;
use crate::held::HeldBodies;
use crate::limits::{DEDUP_IDS_MAX, PURGED_MAX};
use crate::mirror::{
    DelayChange, DelayFacts, DelayKey, DelaySource, DelayStep, DelayedIds, ExchangeStage,
};
use crate::outcome::Outcome;
use crate::refusal;
use crate::shard::Changes;

/// Upper bound of the source's shards for one exchange, each counted once for each restore.
const SOURCES_MAX: usize = 4_096;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct LinkedExchange {
    stage: ExchangeStage,
    /// The shard's own messages below this body are another cluster's now.
    handed_over: Option<Offset>,
    copies: BTreeMap<DelaySource, Copies>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Copies {
    /// The source's bodies below this offset have been copied, or have left.
    end: Offset,
    /// The body and size of each copy.
    waiting: Chunks<DelayKey, (Offset, u32)>,
    bytes: u64,
}

impl LinkedExchange {
    /// True if the shard's own messages must not become due.
    pub(super) fn rests(&self) -> bool {
        self.stage != ExchangeStage::Mirror || self.handed_over.is_some()
    }

    pub(super) fn bodies(&self) -> impl Iterator<Item = Offset> {
        let waiting = self.copies.values().flat_map(|it| it.waiting.values());
        waiting.map(|(body, _)| *body)
    }

    pub(super) fn adds_up(&self) -> bool {
        let sum = |of: &Copies| of.waiting.values().map(|it| u64::from(it.1)).sum::<u64>();
        self.copies.values().all(|it| sum(it) == it.bytes)
    }

    pub(super) fn messages(&self) -> u64 {
        self.copies.values().map(|it| it.waiting.len() as u64).sum()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.copies.values().map(|it| it.bytes).sum()
    }
}

impl Delays {
    /// The first and the newest of the shard's own messages in an exchange.
    #[must_use]
    pub fn span(&self, exchange: &Address) -> Option<(DelayKey, Offset)> {
        let own = self.exchanges.get(exchange)?;
        own.waiting.first_key().zip(own.by_body.last_key())
    }

    /// The shard's own messages in an exchange from a body on, with their sizes.
    pub fn newer(&self, exchange: &Address, body: Offset) -> impl Iterator<Item = (DelayKey, u32)> {
        self.exchanges
            .get(exchange)
            .into_iter()
            .flat_map(move |own| {
                let keys = own.by_body.from(body).map(|(body, due)| (*due, *body));
                keys.filter_map(move |key| Some((key, *own.waiting.get(&key)?)))
            })
    }

    /// The newest of the shard's own messages in an exchange that is older than a body.
    #[must_use]
    pub fn newest_below(&self, exchange: &Address, body: Offset) -> Option<DelayKey> {
        let last = Offset::new(body.get().checked_sub(1)?);
        let (body, due) = self.exchanges.get(exchange)?.by_body.last_upto(&last)?;
        Some((*due, *body))
    }

    /// True if the shard has a copy of this message of a source.
    #[must_use]
    pub fn has_copy(&self, exchange: &Address, source: &DelaySource, key: DelayKey) -> bool {
        let copies = self
            .linked
            .get(exchange)
            .and_then(|it| it.copies.get(source));
        copies.is_some_and(|it| it.waiting.contains_key(&key))
    }

    /// What the shard has copied.
    pub fn copies(&self) -> impl Iterator<Item = DelayFacts> {
        self.linked.iter().flat_map(|(exchange, linked)| {
            linked.copies.iter().map(move |(source, it)| DelayFacts {
                exchange: exchange.clone(),
                source: source.clone(),
                first: it.waiting.first_key(),
                last: None,
                end: it.end,
            })
        })
    }

    /// The copies in an exchange that come after one of them, each with its body.
    pub fn copied(
        &self,
        exchange: &Address,
        after: Option<&(DelaySource, DelayKey)>,
    ) -> impl Iterator<Item = ((DelaySource, DelayKey), Offset)> {
        let all = (self.linked.get(exchange).into_iter()).flat_map(|it| &it.copies);
        let later = all.filter(move |(source, _)| after.is_none_or(|it| it.0 <= **source));
        later.flat_map(move |(source, copies)| {
            let key = after.filter(|it| it.0 == *source).map(|it| it.1);
            (copies.waiting.after(key)).map(|(key, (body, _))| ((source.clone(), *key), *body))
        })
    }

    /// The ids of the source's own pumps are left out, since those of the receiver may be equal.
    pub(crate) fn ids(&self, exchange: &Address, place: u64, max: usize, now: Stamp) -> DelayedIds {
        let page = self.exchanges.get(exchange).map(|own| {
            let (ids, next) = own.seen.export_messages(place, max, now);
            let window_ms = own.dedup_ms;
            DelayedIds {
                next,
                window_ms,
                ids,
            }
        });
        page.unwrap_or_default()
    }

    /// `None` if the exchange is no mirror. `release` has to follow.
    pub(crate) fn copy_ids(
        &mut self,
        exchange: &Address,
        page: &DelayedIds,
        now: Stamp,
    ) -> Option<()> {
        let linked = self.linked.get(exchange);
        linked.filter(|it| it.stage == ExchangeStage::Mirror)?;
        let own = self.exchanges.entry(exchange.clone()).or_default();
        own.dedup_ms = own.dedup_ms.max(page.window_ms);
        if own.seen.len() < DEDUP_IDS_MAX {
            let (all, time) = (
                Offset::default()..Offset::new(u64::MAX),
                own.time(now.elapsed),
            );
            own.seen.import(&page.ids, all, time, now.wall);
        }
        Some(())
    }

    /// Refuses a client's message for an exchange that is served by another cluster.
    pub(super) fn check_writable(&self, exchange: &Address) -> Result<(), Refusal> {
        let reason = match self.linked.get(exchange).map(|it| it.stage) {
            None => return Ok(()),
            Some(ExchangeStage::Mirror) => "mirror",
            Some(ExchangeStage::Sealed | ExchangeStage::Stopped) => "demoted",
        };
        let text = format!("{exchange} is read-only here: another cluster serves it");
        let refusal = Refusal::new(ErrorCode::NotAllowed, text).with("reason", reason);
        Err(refusal.with("address", format!("{exchange}")))
    }

    /// Follows a fence, at the end of the held bodies. The copies of a promoted exchange become
    /// its own messages, all at once, since promotions are rare. `release` has to follow.
    pub(crate) fn set_stages(&mut self, stages: &BTreeMap<Address, ExchangeStage>, end: Offset) {
        let mut before = core::mem::take(&mut self.linked);
        for (exchange, &stage) in stages {
            let old = before.get_mut(exchange);
            let known = old.as_ref().and_then(|it| it.handed_over);
            let handed_over = match stage {
                ExchangeStage::Sealed => None,
                ExchangeStage::Stopped => known.or(Some(end)),
                ExchangeStage::Mirror => known,
            };
            let kept = old.filter(|_| stage == ExchangeStage::Mirror);
            let copies = kept.map(|it| core::mem::take(&mut it.copies));
            let linked = LinkedExchange {
                stage,
                handed_over,
                copies: copies.unwrap_or_default(),
            };
            self.linked.insert(exchange.clone(), linked);
        }
        for (exchange, linked) in before {
            for copies in linked.copies.into_values() {
                let own = self.exchanges.entry(exchange.clone()).or_default();
                for (&(due, _), &(body, bytes)) in copies.waiting.iter() {
                    own.insert((due, body), bytes);
                }
            }
        }
    }

    /// Applies a step of the link; `None` if the exchange is no mirror. `release` has to follow.
    pub(crate) fn follow(
        &mut self,
        change: &DelayChange,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) -> Option<Outcome> {
        let linked = self.linked.get_mut(&change.exchange);
        let linked = linked.filter(|it| it.stage == ExchangeStage::Mirror)?;
        let mut gone = Vec::new();
        match &change.step {
            DelayStep::Append {
                source,
                from,
                to,
                messages,
            } => {
                let mut bodies = messages.iter().map(|((_, body), _)| *body);
                let next = bodies.try_fold(*from, |next, it| {
                    (next <= it && it < *to).then(|| it.plus(1))
                });
                let has_room = linked.copies.len() < SOURCES_MAX;
                if next.is_none() || from > to || !(has_room || linked.copies.contains_key(source))
                {
                    let text = "the source has sent delayed messages that are out of order";
                    return Some(Outcome::Refused(refusal::invalid(text)));
                }
                let copies = linked.copies.entry(source.clone()).or_default();
                if copies.end != *from {
                    return Some(Outcome::Cursor(copies.end));
                }
                copies.end = *to;
                copies.append(messages, held, changes);
                let namespace = change.exchange.namespace();
                changes.enter(namespace, Intake::Mirrored, messages.len() as u64);
            }
            DelayStep::Remove { source, first, end } => {
                let copies = linked.copies.get_mut(source);
                gone.extend(copies.into_iter().flat_map(|it| it.remove(*first, *end)));
            }
            DelayStep::DropHandedOver => {
                let end = linked.handed_over.unwrap_or_default();
                let own = self.exchanges.get_mut(&change.exchange);
                gone.extend(own.into_iter().flat_map(|it| it.take_below(end)));
                linked.handed_over.take_if(|_| gone.len() < PURGED_MAX);
            }
        }
        gone.iter().for_each(|body| held.release(*body, changes));
        changes.leave(&change.exchange, Fate::LeftAtSource, gone.len() as u64);
        Some(match gone.len() < PURGED_MAX {
            true => Outcome::Done,
            false => Outcome::Cursor(Offset::default()),
        })
    }
}

impl Copies {
    fn append(&mut self, new: &[(DelayKey, u32)], held: &mut HeldBodies, changes: &mut Changes) {
        let first = held.append(new.iter().map(|it| it.1), changes);
        for (at, &(key, bytes)) in (0..).zip(new) {
            held.hold(first.plus(at));
            self.waiting.insert(key, (first.plus(at), bytes));
            self.bytes += u64::from(bytes);
        }
        held.drop_unheld(first..held.end(), changes);
    }

    /// Removes some copies that come before `first` and are older than `end`. Returns their bodies.
    fn remove(&mut self, first: Option<DelayKey>, end: Offset) -> Vec<Offset> {
        let keys = self.waiting.keys().copied();
        let before = keys.take_while(|key| first.is_none_or(|first| *key < first));
        let keys = Vec::from_iter(before.filter(|key| key.1 < end).take(PURGED_MAX));
        let mut bodies = Vec::new();
        for (body, bytes) in keys.iter().filter_map(|key| self.waiting.remove(key)) {
            self.bytes = self.bytes.saturating_sub(bytes.into());
            bodies.push(body);
        }
        bodies
    }
}
