//! The messages of the conformance suite. The number of a message determines its payload, and what
//! a handler does with it. So drivers need no other instructions, and a damaged payload is noticed.

use serde::Deserialize;

/// Number of actions. Every driver has the same table; see `proto/clients/conformance/README.md`.
const ACTIONS: u64 = 16;
/// Number of different keys.
const KEYS: u64 = 8;

/// What a handler does with a message, by the remainder of the message's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Action {
    /// Rejects the message, which becomes a dead letter at once.
    Reject = 0,
    /// Fails each time, until the message becomes a dead letter.
    Fail = 1,
    /// Fails the first time.
    FailOnce = 2,
    /// Releases the message the first time that this process gets it.
    Release = 3,
    /// Works for longer than several leases.
    Slow = 4,
    /// Works for as long as `Slow`, but never yields its thread or event loop.
    Block = 5,
    /// Kills its own process.
    Kill = 6,
    /// Works for a second.
    Linger = 7,
    /// Accepts at once, as for the remainders from 12 on.
    Accept = 8,
    /// The first time, gives the message to a commit that is never sent, and returns.
    Unsent = 9,
    /// The first time, ignores the refusal of its commit, and returns.
    Swallow = 10,
    /// The first time, ends neither by returning nor with an ordinary error.
    Abort = 11,
}

impl Action {
    /// The action for a message number.
    #[must_use]
    pub const fn of(number: u64) -> Self {
        match number % ACTIONS {
            0 => Self::Reject,
            1 => Self::Fail,
            2 => Self::FailOnce,
            3 => Self::Release,
            4 => Self::Slow,
            5 => Self::Block,
            6 => Self::Kill,
            7 => Self::Linger,
            9 => Self::Unsent,
            10 => Self::Swallow,
            11 => Self::Abort,
            _ => Self::Accept,
        }
    }

    /// The n-th message number with this action.
    #[must_use]
    pub const fn number(self, n: u64) -> u64 {
        n * ACTIONS + self as u64
    }
}

/// The key of a message.
#[must_use]
pub fn key(number: u64) -> String {
    format!("key-{}", number / ACTIONS % KEYS)
}

/// The payload of a message: its number and a space, repeated.
#[must_use]
pub fn payload(number: u64, bytes: usize) -> Vec<u8> {
    let piece = format!("{number} ");
    piece.bytes().cycle().take(bytes).collect()
}

/// The number of the message with this payload; `None` if the payload is damaged.
#[must_use]
pub fn number(found: &[u8]) -> Option<u64> {
    let digits = found.split(|byte| *byte == b' ').next()?;
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (payload(number, found.len()) == found).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_tells_its_number_and_a_damaged_one_does_not() {
        let mut whole = payload(1234, 40);
        assert_eq!(&whole[..12], b"1234 1234 12");
        assert_eq!(number(&whole), Some(1234));
        whole[30] ^= 1;
        assert_eq!(number(&whole), None);
    }

    #[test]
    fn a_number_has_the_action_that_it_was_made_for() {
        for action in [Action::Reject, Action::Kill, Action::Linger, Action::Accept] {
            assert_eq!(Action::of(action.number(77)), action);
        }
        assert_eq!(Action::of(15), Action::Accept);
    }
}
