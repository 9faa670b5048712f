//! Copies the last values and persistent sessions of an exchange. The two clusters place them on
//! different shards, and the source has no list of changes. So both list versions by key, a page at
//! a time, and only a page whose digest differs crosses the link.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::CatalogueCommand;
use millrace_engine::catalogue::{ExchangeCommand, ListenerChange, SessionHomes};
use millrace_engine::client_sessions::{CopiedSession, CopiedSessions, PacketIds};
use millrace_engine::last_values::CopiedValue;
use millrace_engine::mirror::{CopyStep, VERSION_IN_USE, VERSION_OWN};
use millrace_storage::records::{framed_bytes, push_record};
use millrace_types::{Address, ErrorCode, Offset, Refusal, ShardId};
use serde::de::DeserializeOwned;

use super::delays::checked_size;
use super::invalid;
use super::state::StatePass;
use super::state_calls::{KeyKind, KeyPage, KeyRange, KeyRead, ListedKeys, StateCall, StateQuery};
use super::stuck::is_lack_of_space;
use super::wire::NAMES_MAX;
use crate::base::partition::shard_of;
use crate::base::refusals::not_yet;

/// Upper bound of the bodies that one call asks for.
const BODIES_MAX: usize = 4_000;
/// Upper bound of the keys that one command removes.
pub(super) const REMOVED_MAX: usize = 200;
/// Number of the source's shards that are read at a time, each with a page in memory.
const SHARDS_AT_ONCE: usize = 6;

/// What makes a page of this cluster equal to the source's.
#[derive(Default)]
struct KeyChanges {
    /// By their shard at the source.
    wanted: BTreeMap<ShardId, Vec<String>>,
    /// By their shard here.
    removed: BTreeMap<ShardId, Vec<String>>,
}

impl StatePass<'_> {
    /// Returns the number of keys on both sides. Adds the sessions that are left alone to `in_use`.
    pub(super) async fn copy_keys(
        &self,
        exchange: &Address,
        kind: KeyKind,
        in_use: &mut Vec<String>,
    ) -> Result<u32, Refusal> {
        let (source, mut count) = (&self.driver.source, 0_usize);
        let mut range = KeyRange {
            exchange: exchange.clone(),
            kind,
            ids: self.packet_ids(),
            after: None,
            upto: None,
        };
        loop {
            let listed = source.mirrors.list_keys(&range, Some(self.origin()));
            let (mut here, _) = listed.await?;
            let mut asked = range.clone();
            asked.upto.clone_from(&here.upto);
            let call = StateCall::List(asked, self.life, here.digest(VERSION_IN_USE + 1));
            let is_copy = |version: u64| version > VERSION_IN_USE;
            let there = match source.state_call(call).await? {
                ListedKeys::Page(page) => page,
                ListedKeys::Same => {
                    let (mut keys, upto) = (here.keys.clone(), here.upto.clone());
                    keys.retain(|_, it| is_copy(it.0));
                    KeyPage { keys, upto }
                }
                ListedKeys::NotOffered if here.keys.values().any(|it| is_copy(it.0)) => {
                    return Err(invalid(
                        "the source has deleted it, or the link may not browse all of its subjects",
                    ));
                }
                ListedKeys::NotOffered => return Ok(0),
            };
            if let Some(last) = &there.upto {
                here.end_at(last);
                here.trim();
            }
            if !self.follows_exchange(exchange)? {
                return Err(not_yet("its copying has just been stopped"));
            }
            count += here.keys.len().max(there.keys.len());
            let changes = self.compare_keys(exchange, &here, there.keys, in_use);
            self.note_wanted(&range, &changes);
            self.change_keys(&range, changes).await?;
            match here.upto {
                None => return Ok(u32::try_from(count).unwrap_or(u32::MAX)),
                upto if upto > range.after => range.after = upto,
                _ => return Err(invalid("the source has sent keys out of order")),
            }
        }
    }

    /// Counts the keys of a page as missing, unless a refusal has given a better figure.
    fn note_wanted(&self, range: &KeyRange, changes: &KeyChanges) {
        let wanted: u64 = changes.wanted.values().map(|it| it.len() as u64).sum();
        if wanted > 0 {
            self.driver.book.send_modify(|book| {
                let of = (range.exchange.clone(), range.kind);
                let known = book.state.missing.entry(of).or_default();
                if known.shortage.is_none() {
                    known.messages = wanted;
                }
            });
        }
    }

    fn note_refused(&self, messages: usize, refusal: Refusal) {
        let mut refused = self.refused.lock();
        refused.messages += messages as u64;
        refused.shortage = Some(refusal);
    }

    const fn packet_ids(&self) -> PacketIds {
        match self.is_promoting {
            true => PacketIds::Copied,
            false => PacketIds::LeftOut,
        }
    }

    fn compare_keys(
        &self,
        exchange: &Address,
        here: &KeyPage,
        there: BTreeMap<String, (u64, ShardId)>,
        in_use: &mut Vec<String>,
    ) -> KeyChanges {
        let (source, mut changes) = (&self.driver.source, KeyChanges::default());
        let view = source.mirrors.view();
        // On the way back, what this cluster has kept was handed over, and may have ended there.
        let handover = view.topology().ok().and_then(|it| it.handover(exchange));
        let was_handed = handover.is_some_and(|it| it.to == source.link.source_cluster)
            && source.options().follows_deletions;
        for (key, &(version, shard)) in &here.keys {
            let is_ours = version > VERSION_IN_USE || (version == VERSION_OWN && was_handed);
            if is_ours && !there.contains_key(key) {
                changes.removed.entry(shard).or_default().push(key.clone());
            }
        }
        for (key, (version, shard)) in there {
            match here.keys.get(&key).map(|it| it.0) {
                Some(VERSION_IN_USE) => in_use.push(key),
                known if known == Some(version) => {}
                _ => changes.wanted.entry(shard).or_default().push(key),
            }
        }
        changes
    }

    /// Reads the first of `count` keys or offsets. Returns how many, and what was found of them.
    async fn read<T: DeserializeOwned>(
        &self,
        (shard, exchange): (ShardId, &Address),
        read: KeyRead,
        count: usize,
    ) -> Result<(usize, Vec<T>), Refusal> {
        let call = StateCall::Read(shard, exchange.clone(), read);
        let (read, found): (u64, Vec<T>) = self.driver.source.state_call(call).await?;
        match usize::try_from(read) {
            Ok(read) if (1..=count).contains(&read) && found.len() <= read => Ok((read, found)),
            _ => Err(malformed()),
        }
    }

    /// Returns the refusal of a full quota or disk. The pass goes on, since later keys may free
    /// space. The quota is charged without the bytes that the step replaces.
    async fn store(
        &self,
        (shard, exchange): (ShardId, &Address),
        (step, body): (CopyStep, Bytes),
        replaced_bytes: u64,
    ) -> Result<Option<Refusal>, Refusal> {
        let transport = self.driver.source.transport()?;
        let bytes = (body.len() as u64).saturating_sub(replaced_bytes);
        let stored = async {
            let _memory = transport.admit(exchange.clone(), bytes).await?;
            self.apply(shard, step, body).await
        };
        match stored.await {
            Err(it) if is_lack_of_space(it.code) => Ok(Some(it)),
            stored => stored.map(|()| None),
        }
    }

    async fn change_keys(&self, range: &KeyRange, changes: KeyChanges) -> Result<(), Refusal> {
        let exchange = &range.exchange;
        for (shard, keys) in changes.removed {
            for some in keys.chunks(REMOVED_MAX) {
                let step = match range.kind {
                    KeyKind::Sessions => CopyStep::Sessions(CopiedSessions {
                        removed: some.to_vec(),
                        ..self.no_sessions((shard, exchange))
                    }),
                    KeyKind::Values => self.values(exchange, some.iter().map(removal).collect())?,
                };
                self.apply(shard, step, Bytes::new()).await?;
            }
        }
        if range.kind == KeyKind::Sessions && !changes.wanted.is_empty() {
            self.note_sessions(exchange).await?;
        }
        for some in Vec::from_iter(changes.wanted).chunks(SHARDS_AT_ONCE) {
            let mut copying = Vec::new();
            for (shard, keys) in some {
                copying.push(self.copy_from((*shard, exchange), range.kind, keys));
            }
            try_join_all(copying).await?;
        }
        Ok(())
    }

    async fn copy_from(
        &self,
        from: (ShardId, &Address),
        kind: KeyKind,
        mut keys: &[String],
    ) -> Result<(), Refusal> {
        while !keys.is_empty() {
            let some = keys[..keys.len().min(NAMES_MAX)].to_vec();
            let read = match kind {
                KeyKind::Sessions => self.copy_sessions(from, some).await?,
                KeyKind::Values => self.copy_values(from, some).await?,
            };
            keys = &keys[read..];
        }
        Ok(())
    }

    fn values(&self, exchange: &Address, values: Vec<CopiedValue>) -> Result<CopyStep, Refusal> {
        Ok(CopyStep::Values {
            exchange: self.driver.mirrors.life_of(exchange)?,
            origin: self.origin(),
            values,
        })
    }

    /// Copies the first of these subjects, and returns how many.
    async fn copy_values(
        &self,
        from: (ShardId, &Address),
        subjects: Vec<String>,
    ) -> Result<usize, Refusal> {
        let (count, shards) = (subjects.len(), self.driver.mirrors.ordinary_shards()?);
        let reading = self.read::<(CopiedValue, Bytes)>(from, KeyRead::Values(subjects), count);
        let (read, found) = reading.await?;
        let mut by_shard = BTreeMap::<ShardId, (Vec<CopiedValue>, Vec<u8>)>::new();
        for (mut value, record) in found {
            value.size = Some(checked_size(&record).ok_or_else(malformed)?);
            let home = shard_of(&value.subject, shards);
            let (values, body) = by_shard.entry(home).or_default();
            values.push(value);
            push_record(body, &record);
        }
        let mut storing = Vec::new();
        for (shard, (values, body)) in by_shard {
            let body = body.into_boxed_slice().into();
            storing.push(self.store_values((shard, from.1), values, body));
        }
        try_join_all(storing).await.map(|_| read)
    }

    /// A full quota takes values as far as they replace others, and a full disk lends for them.
    async fn store_values(
        &self,
        to: (ShardId, &Address),
        values: Vec<CopiedValue>,
        body: Bytes,
    ) -> Result<(), Refusal> {
        let change = (self.values(to.1, values.clone())?, body);
        if self.store(to, change.clone(), 0).await?.is_none() {
            return Ok(());
        }
        let replaced = self.own_bytes(to, &values).await?;
        let Some(refusal) = self.store(to, change.clone(), replaced).await? else {
            return Ok(());
        };
        let (step, body) = change;
        let may_borrow = refusal.code == ErrorCode::DiskFull && replaced > 0;
        let change = self.change_of(step);
        if !may_borrow || !self.driver.borrow_for(to.0, change, body).await {
            self.note_refused(values.len(), refusal);
        }
        Ok(())
    }

    /// The size of the records that a shard of this cluster has for the same subjects.
    async fn own_bytes(
        &self,
        (shard, exchange): (ShardId, &Address),
        mut values: &[CopiedValue],
    ) -> Result<u64, Refusal> {
        let mut bytes = 0;
        while !values.is_empty() {
            let subjects = values.iter().map(|it| it.subject.clone()).collect();
            let query = StateQuery::Read(exchange.clone(), KeyRead::Values(subjects));
            let (read, found): (usize, Vec<(CopiedValue, Bytes)>) =
                self.driver.mirrors.state_query(shard, query).await?;
            bytes += found
                .iter()
                .map(|it| framed_bytes(it.1.len()))
                .sum::<usize>();
            values = &values[read..];
        }
        Ok(bytes as u64)
    }

    fn no_sessions(&self, (shard, exchange): (ShardId, &Address)) -> CopiedSessions {
        CopiedSessions {
            exchange: exchange.clone(),
            revision: self.driver.mirrors.view().revision(),
            origin: self.origin(),
            shard,
            sessions: Vec::new(),
            removed: Vec::new(),
            bodies: Vec::new(),
        }
    }

    /// Lets the messages of an exchange reach its sessions, as their first connection would have.
    async fn note_sessions(&self, exchange: &Address) -> Result<(), Refusal> {
        let mirrors = &self.driver.mirrors;
        let homes = mirrors.view().topology()?.session_homes(exchange);
        if !homes.is_some_and(SessionHomes::is_all) {
            let exchange = exchange.clone();
            let exchange = Some(ExchangeCommand::Listen(ListenerChange::Sessions {
                exchange,
            }));
            let command = CatalogueCommand::Exchange { exchange };
            mirrors.change_catalogue(command).await?;
        }
        Ok(())
    }

    /// Copies the sessions of the first of these clients, and returns how many.
    async fn copy_sessions(
        &self,
        from: (ShardId, &Address),
        clients: Vec<String>,
    ) -> Result<usize, Refusal> {
        let (count, asked) = (clients.len(), KeyRead::Sessions(clients, self.packet_ids()));
        let (read, found) = self.read::<CopiedSession>(from, asked, count).await?;
        let mut by_home = BTreeMap::<ShardId, Vec<CopiedSession>>::new();
        for session in found {
            let home = self.driver.mirrors.home_shard(from.1, session.client_id());
            by_home.entry(home).or_default().push(session);
        }
        for (home, sessions) in by_home {
            let new = CopiedSessions {
                sessions,
                ..self.no_sessions(from)
            };
            self.store_sessions(home, new).await?;
        }
        Ok(read)
    }

    /// Stores sessions again with each page of bodies, until their home lacks none.
    async fn store_sessions(&self, home: ShardId, new: CopiedSessions) -> Result<(), Refusal> {
        let clients = Vec::from_iter(new.sessions.iter().map(|it| it.client_id().to_owned()));
        let (mut asked, mut is_stored) = (BTreeSet::new(), false);
        loop {
            let query = StateQuery::Lacking(new.clone());
            let lacking: BTreeSet<Offset> = self.driver.mirrors.state_query(home, query).await?;
            let offsets = Vec::from_iter(lacking.difference(&asked).take(BODIES_MAX).copied());
            let (mut change, mut body) = (new.clone(), Vec::new());
            if !offsets.is_empty() {
                let read = KeyRead::Bodies(clients.clone(), offsets.clone());
                let from = (new.shard, &new.exchange);
                let reading = self.read::<(Offset, Bytes)>(from, read, offsets.len());
                let (read, found) = reading.await?;
                asked.extend(offsets.into_iter().take(read));
                for (offset, record) in found {
                    let size = checked_size(&record).ok_or_else(malformed)?;
                    change.bodies.push((offset, size));
                    push_record(&mut body, &record);
                }
            } else if is_stored {
                return Ok(());
            }
            let change = (CopyStep::Sessions(change), body.into_boxed_slice().into());
            if let Some(refusal) = self.store((home, &new.exchange), change, 0).await? {
                self.note_refused(lacking.len(), refusal);
                // Without new bodies, the sessions still drop what their clients have acknowledged.
                let step = CopyStep::Sessions(new);
                return self.apply(home, step, Bytes::new()).await;
            }
            is_stored = true;
        }
    }
}

fn malformed() -> Refusal {
    invalid("the source has sent malformed sessions or retained messages")
}

pub(super) fn removal(subject: &impl ToString) -> CopiedValue {
    CopiedValue {
        subject: subject.to_string(),
        ..CopiedValue::default()
    }
}
