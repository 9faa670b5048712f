//! Sessions of clients that buffer many messages and never say which they have begun, as those of
//! AMQP 1.0 do. Such a session
//!
//! - ends with its client's connection, whatever its failure policy is;
//! - leaves an eighth of the places in flight that other sessions do not hold, so that busy
//!   sessions approach equal shares, and a new one finds a place;
//! - marks the messages that its client may have handled, so that the next client can tell;
//! - if it is exclusive, replaces an exclusive session that has lost its connection.

use millrace_types::{Offset, SessionId, Stamp};

use super::ledger::Exception;
use super::{Queue, SessionOwner};
use crate::session::Connection;

impl Queue {
    /// Number of further messages that the queue may have in flight.
    pub(super) fn free_places(&self) -> u64 {
        match self.has_free_place() {
            true => u64::from(self.spec.in_flight_max).saturating_sub(self.counted()),
            false => 0,
        }
    }

    /// Notes that the owner of a lease may have handled its message.
    pub(super) fn note_seen(&mut self, offset: Offset, owner: SessionId) {
        if self.sessions.get(owner).is_some_and(|it| it.prefetches)
            && let Some((exception, _)) = self.lease_of(offset).filter(|it| it.1.owner == owner)
        {
            let seen = Exception {
                may_be_seen: true,
                ..exception
            };
            self.ledger.put(offset, seen);
        }
    }

    /// Ends the session that a client had before its broker died, if it is in the client's way.
    pub(crate) fn replace_lost(&mut self, owner: &SessionOwner<'_>, stamp: Stamp) {
        if !owner.prefetches || !owner.sharing.is_exclusive || self.spec.rules.auto_delete {
            return;
        }
        let is_lost = |id: &SessionId| {
            self.sessions.get(*id).is_some_and(|it| {
                it.prefetches && it.sharing.is_exclusive && it.connection != Connection::Attached
            })
        };
        let lost = self.sessions.ids().find(is_lost);
        if let Some(id) = lost {
            self.end_session(id, stamp);
        }
    }
}
