//! Persistent sessions on their way to another cluster. A copy takes no connection and has no
//! timers until its link ends; then its client gets the whole time to return, as after a restore.
//!
//! A copy is always replaced as a whole. It names its messages by their offsets at the source, so a
//! body crosses the link once for each shard, however many inboxes have it and however often they
//! change.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use millrace_types::{Address, Elapsed, ErrorCode, Offset, Refusal, SessionLimits, ShardId};
use serde::{Deserialize, Serialize};

use super::limits::{CLIENT_ID_BYTES_MAX, NAMESPACE_CLIENTS_MAX};
use super::session::{Presence, Will};
use super::table::namespace_full;
use super::{ClientTable, StoredSession, Work};
use crate::balance::{Fate, Intake};
use crate::chunks::Chunks;
use crate::held::HeldBodies;
use crate::mirror::{DELETED_EPOCH, VERSION_IN_USE, VERSION_OWN, Versioned, version_of};
use crate::refusal::invalid;

/// The client of a copy counts as having left at this time, which never comes.
const NEVER: Elapsed = Elapsed::from_millis(u64::MAX / 4);
/// Number of known bodies that a command checks, besides two for each that it brings.
const SWEPT_MIN: usize = 256;

/// A body at a source: the origin, its shard there, and its offset.
type SourceBody = (u64, ShardId, Offset);

/// A session as its source has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedSession {
    session: StoredSession,
    limits: SessionLimits,
    version: u64,
}

/// Sessions of one exchange and one shard of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedSessions {
    /// The exchange of the sessions.
    pub exchange: Address,
    /// A revision of this cluster's topology at which the exchange exists.
    pub revision: u64,
    /// Names the source and its history.
    pub origin: u64,
    /// Their shard at the source.
    pub shard: ShardId,
    /// One that lacks a body is stored without that message, and without its version.
    pub sessions: Vec<CopiedSession>,
    /// The client ids whose sessions have ended.
    pub removed: Vec<String>,
    /// The offset at the source and the size of each record in the entry's data.
    pub bodies: Vec<(Offset, u32)>,
}

/// Whether the open packet ids of clients are copied. One that is out of date would make the broker
/// drop a new message, so only a planned promotion takes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PacketIds {
    /// A message with QoS 2 may be taken twice.
    LeftOut,
    /// It is taken once.
    Copied,
}

/// Which sessions of a shard are copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionCopies {
    /// By session number.
    sessions: Chunks<u64, CopyMark>,
    /// The local body of each that has arrived. It holds no reference, so the body may be gone.
    bodies: Chunks<SourceBody, Offset>,
    /// The last of these that was checked.
    swept: Option<SourceBody>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CopyMark {
    epoch: u64,
    origin: u64,
    /// The source's, or with `DELETED_EPOCH` the session's `local_version` when its link ended.
    version: u64,
}

impl CopyMark {
    const fn has_link(&self) -> bool {
        self.epoch != DELETED_EPOCH
    }

    /// False if the session has changed since its link was deleted, or its client is here.
    fn describes(&self, session: &StoredSession) -> bool {
        self.has_link() || (session.link().is_none() && session.local_version() == self.version)
    }
}

impl CopiedSession {
    /// Unique among the sessions of its exchange.
    #[must_use]
    pub fn client_id(&self) -> &str {
        self.session.client_id()
    }

    /// The held bodies of its inbox.
    pub fn inbox(&self) -> impl Iterator<Item = Offset> {
        self.session.inbox.bodies()
    }
}

impl StoredSession {
    /// True while a link keeps the session for another cluster's client.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.presence == Presence::Absent(NEVER)
    }

    /// The held bodies of its inbox and will.
    pub fn bodies(&self) -> impl Iterator<Item = Offset> {
        self.inbox.bodies().chain(self.will_body())
    }

    /// Differs from each version of a source, whose metadata shard has no sessions.
    fn local_version(&self) -> u64 {
        self.version(ShardId::METADATA, SessionLimits::FIXED, PacketIds::Copied)
    }

    fn version(&self, shard: ShardId, limits: SessionLimits, ids: PacketIds) -> u64 {
        let open =
            (ids == PacketIds::Copied && !self.packet_ids.is_empty()).then_some(&self.packet_ids);
        let settings = (self.number, &self.user, self.expiry_ms, limits, self.will);
        let subscribed = (&self.subscriptions, &self.shared);
        version_of(&(shard, settings, subscribed, open, self.inbox.outline()))
    }
}

impl ClientTable {
    /// The persistent sessions of an exchange after a client id, in order. With an `origin`, the
    /// versions are those that were copied from there; otherwise those of this shard as a source.
    #[must_use]
    pub fn versions(
        &self,
        (shard, exchange): (ShardId, &Address),
        after: Option<&str>,
        (origin, ids): (Option<u64>, PacketIds),
        max: usize,
    ) -> Vec<Versioned> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let versioned = |it: &StoredSession| {
            let version = match (origin, self.copies.sessions.get(&it.number)) {
                (None, _) if it.expiry_ms == 0 => return None,
                (None, _) => it.version(shard, self.limits_of(it.number), ids),
                (Some(origin), Some(mark)) if mark.origin == origin && mark.describes(it) => {
                    mark.version
                }
                (Some(_), _) if it.link().is_some() => VERSION_IN_USE,
                (Some(_), _) => VERSION_OWN,
            };
            Some((String::from(it.client_id()), version))
        };
        let sessions = self.sessions_from(exchange, from);
        sessions.filter_map(versioned).take(max).collect()
    }

    /// A persistent session for a link.
    #[must_use]
    pub fn export(
        &self,
        (shard, exchange): (ShardId, &Address),
        client_id: &str,
        ids: PacketIds,
    ) -> Option<CopiedSession> {
        let found = self.session(exchange, client_id);
        let mut session = found.filter(|it| it.expiry_ms > 0)?.clone();
        let limits = self.limits_of(session.number);
        let version = session.version(shard, limits, ids);
        if ids == PacketIds::LeftOut {
            session.packet_ids.clear();
        }
        Some(CopiedSession {
            session,
            limits,
            version,
        })
    }

    /// The offsets at the source of the bodies that these sessions have, and this shard lacks.
    #[must_use]
    pub fn lacking(&self, new: &CopiedSessions, held: &HeldBodies) -> BTreeSet<Offset> {
        let all = new.sessions.iter().flat_map(|it| it.session.bodies());
        all.filter(|it| self.copies.body(new, *it, held).is_none())
            .collect()
    }

    /// Refuses a connection to a copy, so that the client tries its next address.
    pub(super) fn check_not_copy(&self, session: &StoredSession) -> Result<(), Refusal> {
        let mark = self.copies.sessions.get(&session.number);
        if !mark.is_some_and(CopyMark::has_link) {
            return Ok(());
        }
        let id = session.client_id();
        let text = format!("a link copies the session {id:?} from another cluster; use that one");
        Err(Refusal::new(ErrorCode::ShardUnavailable, text).with("reason", "mirror"))
    }

    /// Applies `CopyStep::Sessions`.
    pub(crate) fn import(
        &mut self,
        epoch: u64,
        new: &CopiedSessions,
        mut work: Work<'_>,
    ) -> Result<(), Refusal> {
        let sizes = new.bodies.iter().map(|it| it.1);
        let first = work.held.append(sizes, work.changes);
        let mut end = first;
        for (offset, _) in &new.bodies {
            let bodies = &mut self.copies.bodies;
            bodies.insert((new.origin, new.shard, *offset), end);
            end = end.plus(1);
        }
        let mut sessions = new.sessions.iter();
        let result = sessions.try_for_each(|it| self.replace(epoch, new, it, &mut work));
        for client_id in &new.removed {
            let found = self.session(&new.exchange, client_id);
            if let Some(number) = found.filter(|it| it.link().is_none()).map(|it| it.number) {
                self.edit(number, |session| session.cancel_will(&mut work));
                self.end_session(number, Fate::LeftAtSource, &mut work);
            }
        }
        work.held.drop_unheld(first..end, work.changes);
        self.copies
            .sweep(SWEPT_MIN + 2 * new.bodies.len(), work.held);
        self.finish(work);
        result
    }

    /// Makes ordinary sessions of the copies whose link is promoted or deleted. Those of the
    /// `abandoned` epochs lose their wills, and keep their origin for the next link.
    pub(crate) fn release_copies(
        &mut self,
        epochs: &BTreeSet<u64>,
        abandoned: &BTreeSet<u64>,
        mut work: Work<'_>,
    ) {
        let marks = self.copies.sessions.iter();
        let ended = marks.filter(|(_, mark)| mark.has_link() && !epochs.contains(&mark.epoch));
        let now = work.stamp.elapsed;
        for (number, mut mark) in Vec::from_iter(ended.map(|it| (*it.0, *it.1))) {
            self.copies.remove(number);
            self.edit(number, |session| {
                if abandoned.contains(&mark.epoch) {
                    session.cancel_will(&mut work);
                    (mark.epoch, mark.version) = (DELETED_EPOCH, session.local_version());
                } else {
                    session.presence = Presence::Awaited(now);
                }
                session.restart_times(now);
                session.inbox.resume_sweeps(now);
            });
            if !mark.has_link() {
                self.copies.sessions.insert(number, mark);
            }
        }
        if !self.copies.sessions.values().any(CopyMark::has_link) {
            (self.copies.bodies, self.copies.swept) = (Chunks::new(), None);
        }
        self.finish(work);
    }

    fn replace(
        &mut self,
        epoch: u64,
        new: &CopiedSessions,
        copied: &CopiedSession,
        work: &mut Work<'_>,
    ) -> Result<(), Refusal> {
        let (mut session, namespace) = (copied.session.clone(), new.exchange.namespace());
        let old = self.session(&new.exchange, session.client_id());
        let limit = NAMESPACE_CLIENTS_MAX;
        if old.is_some_and(|it| it.link().is_some()) {
            return Ok(());
        } else if old.is_none() && self.index.is_at(namespace, limit, |it| it.sessions) {
            return Err(namespace_full(namespace, "client sessions", limit));
        }
        let (old, mut is_whole) = (old.map(|it| it.number), true);
        let mut local = |offset: Offset| {
            let body = self.copies.body(new, offset, work.held);
            is_whole &= body.is_some();
            body
        };
        session.will = session.will.and_then(|will| {
            let (body, bytes) = local(will.body)?;
            Some(Will {
                body,
                bytes,
                ..will
            })
        });
        let is_sound = session.inbox.adopt(local).is_ok()
            && (1..=CLIENT_ID_BYTES_MAX).contains(&session.client_id.len())
            && (session.subscriptions).is_sorted_by(|a, b| a.filter < b.filter);
        if !is_sound {
            return Err(invalid("the source has sent a malformed session"));
        }
        session.bodies().for_each(|body| work.held.hold(body));
        let (before, kept) = old.map_or((0, 0), |it| self.take_replaced(it, &session, work));
        let (changes, entered) = (&mut *work.changes, session.inbox.len() as u64 - kept);
        changes.leave(&new.exchange, Fate::LeftAtSource, before - kept);
        changes.enter(namespace, Intake::Mirrored, entered);

        self.stored.epoch += 1;
        let number = self.stored.epoch;
        (session.number, session.presence) = (number, Presence::Absent(NEVER));
        session.exchange = self.enter_exchange(&new.exchange, new.revision);
        session.weigh_subscriptions();
        self.index.add(&session);
        self.stored.sessions.push(number, Arc::new(session));
        if copied.limits != SessionLimits::FIXED {
            self.limits.insert(number, copied.limits);
        }
        // Any other version than the source's has the session read again.
        let version = match is_whole {
            true => copied.version,
            false => version_of(&copied.version),
        };
        let origin = new.origin;
        let mark = CopyMark {
            epoch,
            origin,
            version,
        };
        self.copies.sessions.insert(number, mark);
        Ok(())
    }

    /// Removes a session without a word to the balance. Returns the number of its messages, and of
    /// those that its successor has too.
    fn take_replaced(
        &mut self,
        number: u64,
        successor: &StoredSession,
        work: &mut Work<'_>,
    ) -> (u64, u64) {
        let Some(old) = self.stored.sessions.remove(&number) else {
            return (0, 0);
        };
        self.limits.remove(&number);
        self.retained.remove(&number);
        self.copies.remove(number);
        self.unindex(&old);
        old.bodies().for_each(|body| work.release(body));
        let mut before = BTreeSet::from_iter(old.inbox.bodies());
        let kept = successor.inbox.bodies().filter(|it| before.remove(it));
        (old.inbox.len() as u64, kept.count() as u64)
    }
}

impl SessionCopies {
    pub(super) fn remove(&mut self, number: u64) {
        self.sessions.remove(&number);
    }

    /// The local offset and the size of a body of the source.
    fn body(&self, of: &CopiedSessions, at: Offset, held: &HeldBodies) -> Option<(Offset, u32)> {
        let body = *self.bodies.get(&(of.origin, of.shard, at))?;
        Some((body, held.size(body)?))
    }

    /// Checks the next known bodies, and forgets those that are gone.
    fn sweep(&mut self, count: usize, held: &HeldBodies) {
        let next = self.bodies.after(self.swept).take(count);
        let next = Vec::from_iter(next.map(|(key, body)| (*key, *body)));
        self.swept = next.get(count - 1).map(|it| it.0);
        for (key, _) in next.iter().filter(|it| held.size(it.1).is_none()) {
            self.bodies.remove(key);
        }
    }
}
