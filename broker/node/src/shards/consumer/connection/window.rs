//! The upper bound of the messages that a session may have in flight, which follows from what its
//! client asks for and what its queue allows.

use millrace_engine::command::Window;
use millrace_engine::spec::in_flight_of_one;
use millrace_types::Count;

use super::Connection;

impl Connection {
    /// What the session may have in flight now.
    pub(crate) fn room(&self) -> Window {
        let state = self.lock();
        Window {
            messages: state.open,
            ..state.window
        }
    }

    /// Upper bound of what the session may have in flight.
    pub(crate) fn window(&self) -> Window {
        self.lock().window
    }

    /// Adapts the window to a queue whose consumers may have `queue_max` messages in flight
    /// together. Returns whether the session's window in the engine must be changed, because it is
    /// smaller than before.
    pub(crate) fn fit(&self, queue_max: Count) -> bool {
        let mut state = self.lock();
        state.queue_max = queue_max;
        let messages = in_flight_max(state.asked, queue_max);
        let grows = messages > state.window.messages;
        state.window.messages = messages;
        let shrinks = state.open > messages;
        state.open = state.open.min(messages);
        drop(state);
        if grows {
            self.changed.notify_one();
        }
        shrinks
    }

    /// Replaces the client's own upper bound of messages in flight. Returns the same as `fit`.
    pub(crate) fn ask_for(&self, messages: Count) -> bool {
        let mut state = self.lock();
        state.asked = messages;
        let queue_max = state.queue_max;
        drop(state);
        self.fit(queue_max)
    }
}

/// Upper bound of what one session may have in flight when all consumers of its queue together may
/// have `queue_max` messages, and the client asked for at most `asked` (0: as many as allowed).
pub(super) fn in_flight_max(asked: Count, queue_max: Count) -> Count {
    let allowed = in_flight_of_one(queue_max);
    match asked {
        0 => allowed,
        asked => asked.min(allowed),
    }
}

/// Number of messages that a client may have in flight if it has `held` messages and this credit.
/// Rounded up by at most a quarter, because each change of this number takes a command.
pub(super) fn in_flight(held: usize, credit: u64) -> Count {
    let exact = u64::try_from(held)
        .unwrap_or(u64::MAX)
        .saturating_add(credit);
    let exact = Count::try_from(exact).unwrap_or(Count::MAX);
    let step = 1 << exact.checked_ilog2().unwrap_or(0).saturating_sub(2);
    exact.checked_next_multiple_of(step).unwrap_or(Count::MAX)
}
