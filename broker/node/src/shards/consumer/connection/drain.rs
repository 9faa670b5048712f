//! The state that a connection shares with its dispatcher: when there is work, and how far a drain
//! has come.

use super::{Connection, ConnectionState, Next};

/// The progress of a drain that the client has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainStage {
    /// The session is leased what is ready.
    Leasing,
    /// The session's window is being closed.
    Closing,
    /// The connection has all leases of the session, and sends those that it has credit for.
    Sending,
}

impl Connection {
    /// Ignored while a drain is under way.
    pub(crate) fn begin_drain(&self) {
        let mut state = self.lock();
        if state.drain.is_none() {
            state.widen();
            state.drain = Some(DrainStage::Leasing);
        }
        drop(state);
        self.wake_dispatcher();
    }

    pub(crate) fn drain_stage(&self) -> Option<DrainStage> {
        self.lock().drain
    }

    /// Moves a drain to a stage in which the session gets no more leases.
    pub(crate) fn advance_drain(&self, stage: DrainStage) {
        let mut state = self.lock();
        (state.drain, state.open) = (Some(stage), 0);
        drop(state);
        self.changed.notify_one();
    }

    /// True if a drain has used up the credit, and needs no more messages.
    pub(crate) fn is_drain_satisfied(&self) -> bool {
        let state = self.lock();
        state.drain.is_some() && !state.has_credit()
    }

    /// True if the connection will never send another message.
    pub(crate) fn is_over(&self) -> bool {
        let state = self.lock();
        state.closed || state.abandoned || state.draining
    }

    pub(crate) fn wake_dispatcher(&self) {
        self.dispatch.notify_one();
    }

    /// Returns at once if `wake_dispatcher` was called since the last time.
    pub(crate) async fn dispatcher_woken(&self) {
        self.dispatch.notified().await;
    }
}

impl ConnectionState {
    /// Ends a drain that has nothing more to send, and with it the credit for messages.
    pub(super) fn end_drain(&mut self) -> Option<Next> {
        let can_send = self.leases.is_waiting() && self.has_credit();
        (self.drain).take_if(|stage| *stage == DrainStage::Sending && !can_send)?;
        (self.messages, self.stuck_since, self.dry_since) = (0, None, None);
        Some(Next::CaughtUp(self.leases.return_all()))
    }
}
