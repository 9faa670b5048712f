//! Admits consumers to a queue, and decides when it is abandoned: after its last consumer has
//! gone, or after a time without use. That time is shard time, which neither an outage nor a wrong
//! clock advances. A session without a connection still counts as a consumer here.
//!
//! An abandoned queue takes no consumer, so that none can lose it, until the catalogue removes it
//! or a resource adopts it.

use alloc::format;

use millrace_types::{Elapsed, ErrorCode, Refusal, SessionId};

use super::Queue;
use crate::command::{Sharing, Usage};
use crate::mirror::Demotion;
use crate::outcome::Outcome;
use crate::refusal;
use crate::shared_subscription::GROUP_UNUSED_MS;

/// How long an auto-delete queue waits for a consumer after a restore or its hold. Clients that
/// have failed to connect for a long time try again only every few minutes.
const CONSUMER_RETURN_MS: u64 = 10 * 60_000;

impl Queue {
    /// True if the queue waits for the catalogue to remove it.
    #[must_use]
    pub const fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// True if a session is cancelled, and can only settle.
    #[must_use]
    pub fn is_cancelled(&self, session: SessionId) -> bool {
        self.sessions.get(session).is_some_and(|it| it.is_cancelled)
    }

    /// For the queue of a shared subscription's group: since when it has had no consumer and no
    /// other use. `None` for all other queues, once it is abandoned, and while a former member
    /// holds messages.
    #[must_use]
    pub fn unused_group_since(&self) -> Option<Elapsed> {
        (self.memberless_since()).filter(|_| self.ledger.leased() == 0)
    }

    /// Decides about `Usage::Unneeded`, in the same way in all versions.
    fn memberless_since(&self) -> Option<Elapsed> {
        let until = self
            .unused_until
            .filter(|_| self.spec.rules.is_of_group())?;
        let since = until.as_millis().saturating_sub(GROUP_UNUSED_MS);
        Some(Elapsed::from_millis(since))
    }

    /// Applies `Command::NoteUse`.
    pub(crate) fn note_use(&mut self, usage: Usage, now: Elapsed) -> Outcome {
        let noted = match usage {
            Usage::Declared => self.touch(now),
            Usage::Cancelled(session) => self.cancel_session(session, now),
            Usage::Unneeded { since } => {
                if self.memberless_since() == Some(since) {
                    self.abandon();
                }
                return Outcome::Numbered(self.is_abandoned.into());
            }
        };
        noted.map_or_else(Outcome::Refused, |()| Outcome::Done)
    }

    /// Begins the time without use anew, or refuses if the queue is abandoned.
    pub(super) fn touch(&mut self, now: Elapsed) -> Result<(), Refusal> {
        self.check_kept()?;
        if self.unused_until.is_some() {
            self.begin_unused(now);
        }
        Ok(())
    }

    /// Checks that the queue takes one more consumer, and ends its time without use.
    pub(super) fn admit_consumer(&mut self, sharing: Sharing) -> Result<(), Refusal> {
        self.check_kept()?;
        let obstacle = match sharing.is_exclusive {
            _ if self.sessions.has_exclusive() => "an exclusive consumer",
            true if self.sessions.has_consumers() => "consumers, so none can be exclusive",
            true | false => {
                (self.unused_until, self.awaits_consumer) = (None, false);
                return Ok(());
            }
        };
        let text = format!("{} has {obstacle}", self.address);
        Err(Refusal::new(ErrorCode::InUse, text)
            .with("address", format!("{}", self.address))
            .with("reason", "consumer"))
    }

    /// Notes that a consumer was cancelled, or that its session has ended.
    pub(super) fn consumer_gone(&mut self, now: Elapsed) {
        match self.sessions.has_consumers() {
            true => {}
            false if self.spec.rules.auto_delete && !self.is_kept() => self.abandon(),
            false => {
                self.awaits_consumer = self.spec.rules.auto_delete;
                self.begin_unused(now);
            }
        }
    }

    /// Abandons the queue if its time without use is over.
    pub(super) fn expire_unused(&mut self, now: Elapsed) {
        if self.unused_until.is_some_and(|until| until <= now) {
            self.abandon();
        }
    }

    /// Follows a new configuration, which counts as a use.
    pub(super) fn configure_usage(&mut self, now: Elapsed) {
        let rules = &self.spec.rules;
        self.is_abandoned &= rules.auto_delete || rules.unused_ttl_ms.is_some();
        if !self.is_abandoned && !self.sessions.has_consumers() {
            self.begin_unused(now);
        }
    }

    fn cancel_session(&mut self, id: SessionId, now: Elapsed) -> Result<(), Refusal> {
        let session = self.sessions.get(id);
        let session = session.ok_or_else(|| refusal::session_expired(id))?;
        if !session.is_cancelled {
            self.sessions.change(id, |it| it.is_cancelled = true);
            self.consumer_gone(now);
        }
        Ok(())
    }

    fn begin_unused(&mut self, now: Elapsed) {
        let rules = &self.spec.rules;
        let return_ms = (self.awaits_consumer && rules.auto_delete).then_some(CONSUMER_RETURN_MS);
        let ttl_ms = rules.unused_ttl_ms.into_iter().chain(return_ms).min();
        let ttl_ms = ttl_ms.filter(|_| !self.is_kept());
        self.unused_until = ttl_ms.map(|ttl_ms| now.plus_millis(ttl_ms));
    }

    /// True while consumers have no reason to come, or to stay.
    fn is_kept(&self) -> bool {
        self.is_on_hold || self.has_reached(Demotion::Draining)
    }

    fn abandon(&mut self) {
        (self.is_abandoned, self.unused_until) = (true, None);
        self.notes().abandoned = true;
    }

    fn check_kept(&self) -> Result<(), Refusal> {
        match self.is_abandoned {
            true => Err(refusal::abandoned(&self.address)),
            false => Ok(()),
        }
    }
}
