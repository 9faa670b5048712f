//! The client sessions of a shard that is on hold. Clients connect and publish, but no message
//! enters a window or expires, no will is sent, and no session that has anything to lose ends.

use alloc::vec::Vec;

use millrace_types::Elapsed;

use super::limits::DRAIN_GRACE_MS;
use super::session::Presence;
use super::{ClientTable, StoredSession, Work};

impl ClientTable {
    /// Gives absent clients their whole time to return, as after a drain, and connected ones their
    /// messages.
    pub(crate) fn end_hold(&mut self, mut work: Work<'_>) {
        let now = work.stamp.elapsed;
        for number in self.stored.sessions.keys().copied().collect::<Vec<u64>>() {
            self.edit(number, |session| {
                if !session.is_copy() {
                    session.restart_times(now);
                }
                session.fill_window(&mut work);
            });
        }
        self.finish(work);
    }
}

impl StoredSession {
    /// True if the session has ended with its connection, and leaves nothing behind.
    pub(super) fn is_blank(&self) -> bool {
        self.link().is_none() && self.expiry_ms == 0 && self.will.is_none() && self.inbox_len() == 0
    }

    pub(super) fn restart_times(&mut self, now: Elapsed) {
        if let Presence::Absent(from) | Presence::Awaited(from) = &mut self.presence {
            *from = now.plus_millis(self.will.map_or(0, |_| DRAIN_GRACE_MS));
        }
        self.inbox.sweep_soon(now);
    }
}
