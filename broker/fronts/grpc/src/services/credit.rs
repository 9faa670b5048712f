//! Credit of a publisher on its stream, in messages and bytes. The first grant is made when the
//! stream opens. Frames use credit up, and it is granted again when their batches have results.

use millrace_cluster::Amount;
use millrace_proto::v1;
use millrace_types::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ErrorCode, Refusal};

/// Upper bound for undecided messages of one stream, twice the largest batch.
pub(super) const STREAM_MESSAGES_MAX: u32 = 20_000;
/// Upper bound for undecided bytes of one stream. The largest batch fits, and several streams stay
/// below the limit at which a shard refuses messages.
pub(super) const STREAM_BYTES_MAX: u64 = 17 << 20;
/// Credit is granted again once a quarter of the whole has been decided. It is also granted if
/// nothing is undecided and the largest frame does not fit into the rest. So one grant covers many
/// frames, and no client waits for a grant forever.
const GRANT_SHARE: u32 = 4;

/// Credit of one stream.
#[derive(Debug)]
pub(super) struct Account {
    left: Amount,
    decided: Amount,
}

impl Account {
    /// Returns an account with the full credit, and the grant that tells the client of it.
    pub(super) fn open() -> (Self, v1::PublishCredit) {
        let left = Amount {
            messages: STREAM_MESSAGES_MAX,
            bytes: STREAM_BYTES_MAX,
        };
        let account = Self {
            left,
            decided: Amount::default(),
        };
        (account, grant(left))
    }

    /// Subtracts a frame from the credit.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the frame exceeds the credit.
    pub(super) fn spend(&mut self, frame: Amount) -> Result<(), Refusal> {
        let left = (
            self.left.messages.checked_sub(frame.messages),
            self.left.bytes.checked_sub(frame.bytes),
        );
        let (Some(messages), Some(bytes)) = left else {
            let text = format!(
                "the frame has {} messages and {} bytes, the credit left is {} and {}",
                frame.messages, frame.bytes, self.left.messages, self.left.bytes
            );
            return Err(Refusal::new(ErrorCode::InvalidArgument, text).with("field", "credit"));
        };
        self.left = Amount { messages, bytes };
        Ok(())
    }

    /// Records that a frame has its results. Returns the next grant if one is due.
    pub(super) fn decide(&mut self, frame: Amount, idle: Idle) -> Option<v1::PublishCredit> {
        self.decided.messages = self.decided.messages.saturating_add(frame.messages);
        self.decided.bytes = self.decided.bytes.saturating_add(frame.bytes);
        let due = self.decided.messages >= STREAM_MESSAGES_MAX / GRANT_SHARE
            || self.decided.bytes >= STREAM_BYTES_MAX / u64::from(GRANT_SHARE);
        let is_stuck = idle == Idle::Yes
            && (self.left.messages < BATCH_MESSAGES_MAX
                || self.left.bytes < u64::from(BATCH_BYTES_MAX));
        if !due && !is_stuck {
            return None;
        }
        let decided = std::mem::take(&mut self.decided);
        self.left.messages += decided.messages;
        self.left.bytes += decided.bytes;
        Some(grant(decided))
    }
}

/// Whether all other frames of the stream are decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Idle {
    Yes,
    No,
}

const fn grant(amount: Amount) -> v1::PublishCredit {
    v1::PublishCredit {
        messages: amount.messages,
        bytes: amount.bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(messages: u32, bytes: u64) -> Amount {
        Amount { messages, bytes }
    }

    #[test]
    fn what_is_spent_and_decided_is_granted_again() {
        let (mut account, first) = Account::open();
        assert_eq!(
            (first.messages, first.bytes),
            (STREAM_MESSAGES_MAX, STREAM_BYTES_MAX)
        );
        account.spend(amount(STREAM_MESSAGES_MAX, 10)).unwrap();
        account.spend(amount(1, 1)).unwrap_err();
        assert!(account.decide(amount(1, 5), Idle::No).is_none());
        let grant = account.decide(amount(2, 5), Idle::Yes).unwrap();
        assert_eq!((grant.messages, grant.bytes), (3, 10));
        account.spend(amount(3, 10)).unwrap();
    }

    #[test]
    fn while_every_frame_has_room_nothing_is_granted() {
        let (mut account, _) = Account::open();
        account.spend(amount(1, 1000)).unwrap();
        assert!(account.decide(amount(1, 1000), Idle::Yes).is_none());
        account.spend(amount(1, 2 << 20)).unwrap();
        let grant = account.decide(amount(1, 2 << 20), Idle::Yes).unwrap();
        assert_eq!(grant.bytes, 1000 + (2 << 20));
    }

    #[test]
    fn a_quarter_decided_is_granted_while_others_are_under_way() {
        let (mut account, _) = Account::open();
        account.spend(amount(10, STREAM_BYTES_MAX)).unwrap();
        let grant = account.decide(amount(1, STREAM_BYTES_MAX / 4), Idle::No);
        assert_eq!(grant.unwrap().bytes, STREAM_BYTES_MAX / 4);
    }
}
