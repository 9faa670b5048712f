//! Decides how long workers wait for a requester whose reply inbox is full. One that has stopped
//! reading must not stop a worker that others need too.

use std::time::{Duration, Instant};

use millrace_types::Refusal;

/// Time in which a requester has to read `PROGRESS_BYTES`, or all its replies. RabbitMQ closes the
/// connection of a client that reads nothing for this long.
const PATIENCE: Duration = Duration::from_secs(30);
const PROGRESS_BYTES: usize = 1 << 20;
/// A reply counts as at least this size.
const REPLY_BYTES_MIN: usize = 512;
/// The key in a refusal that is worth waiting for.
const BEHIND: &str = "requester_behind";

/// True if a reply was refused for lack of room, and its requester still has time to read.
#[must_use]
pub fn is_requester_behind(refusal: &Refusal) -> bool {
    refusal.metadata.contains_key(BEHIND)
}

#[derive(Default)]
pub(super) struct Patience {
    /// The first refusal since the requester has last made progress.
    since: Option<Instant>,
    read_bytes: usize,
}

impl Patience {
    pub(super) fn refuse(&mut self, refusal: Refusal, now: Instant) -> Refusal {
        match now < *self.since.get_or_insert(now) + PATIENCE {
            true => refusal.with(BEHIND, "true"),
            false => refusal,
        }
    }

    /// Notes that the requester has read a reply, behind which `left` more wait.
    pub(super) fn read(&mut self, reply: &[u8], left: usize) {
        self.read_bytes += reply.len().max(REPLY_BYTES_MIN);
        if left == 0 || self.read_bytes >= PROGRESS_BYTES {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::ErrorCode;

    use super::*;

    #[test]
    fn workers_wait_only_for_a_requester_that_makes_progress() {
        let (mut patience, start) = (Patience::default(), Instant::now());
        let waits = |patience: &mut Patience, now| {
            is_requester_behind(&patience.refuse(Refusal::new(ErrorCode::QueueFull, ""), now))
        };
        assert!(waits(&mut patience, start));
        patience.read(b"little", 9);
        assert!(!waits(&mut patience, start + PATIENCE));
        patience.read(&vec![0; PROGRESS_BYTES], 8);
        assert!(waits(&mut patience, start + PATIENCE));
    }
}
