//! Keeps the order of batches that a publisher sends without waiting for answers. If a batch is not
//! stored and its publisher will send it again, all batches behind it are refused, too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millrace_engine::QUEUE_FULL_RETRY_MS;
use millrace_engine::marks::StreamId;
use millrace_types::{Applied, ErrorCode, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};

use super::deadline::Timer;
use super::options::RETRY_AFTER_MS;
use super::retry::{Obstacle, RetryPolicy};

/// Tracks whether a publisher's stream of batches to one shard is broken. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Pipeline(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_broken: AtomicBool,
    stream: Mutex<Option<Stream>>,
    spare_timer: Mutex<Option<Timer>>,
}

/// The id under which ordered queues know the batches of this pipeline. A queue that was full or
/// paused for a key refuses that key for as long as the id stays.
#[derive(Clone, Copy, Debug)]
struct Stream {
    id: StreamId,
    /// Batches from this time on get a new id: their publisher has heard of the refusal.
    ends: Option<Instant>,
}

impl Pipeline {
    /// Records that a batch was refused.
    pub fn refused(&self, refusal: &Refusal) {
        if Self::is_broken_by(refusal) {
            self.0.is_broken.store(true, Ordering::Release);
        }
    }

    /// The id for a batch that is proposed now.
    pub(crate) fn stream(&self, now: Instant, new: impl FnOnce() -> StreamId) -> StreamId {
        let mut stream = self.lock();
        stream.take_if(|stream| stream.ends.is_some_and(|ends| ends <= now));
        let new = || Stream {
            id: new(),
            ends: None,
        };
        stream.get_or_insert_with(new).id
    }

    /// Records that a queue has refused a batch. Later ones count as under way until the publisher
    /// may try again.
    pub(crate) fn declined(&self, refusal: &Refusal, now: Instant) {
        if matches!(refusal.code, ErrorCode::QueueFull | ErrorCode::Paused)
            && let Some(stream) = &mut *self.lock()
        {
            let ends = now + Duration::from_millis(QUEUE_FULL_RETRY_MS);
            stream.ends.get_or_insert(ends);
        }
    }

    /// Leaves a timer for the next publish, or takes it.
    pub(crate) fn swap_timer(&self, timer: Option<Timer>) -> Option<Timer> {
        std::mem::replace(&mut self.0.spare_timer.lock(), timer)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Stream>> {
        self.0.stream.lock()
    }

    /// Whether an earlier batch was refused and will be sent again, so that a new one would
    /// overtake it.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.0.is_broken.load(Ordering::Acquire)
    }

    /// Whether publishers automatically send a batch again after this refusal: the reason is
    /// temporary, or the outcome is unknown.
    #[must_use]
    pub fn is_broken_by(refusal: &Refusal) -> bool {
        // Rights are decided before a batch takes its place in the stream.
        let is_of_rights = Obstacle::of(refusal) == Some(Obstacle::Rights);
        (RetryPolicy::PATIENT.covers(refusal) && !is_of_rights)
            || refusal.applied == Applied::Unknown
    }

    /// The refusal for a batch that would overtake an earlier one.
    #[must_use]
    pub fn overtaking(shard: ShardId) -> Refusal {
        let text = "a message before this one of the stream was not stored; send this one after it";
        Refusal::new(ErrorCode::NotLeader, text)
            .with("shard", shard.to_string())
            .retry_after_millis(RETRY_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_keeps_its_id_until_its_publisher_may_try_again() {
        let (pipeline, start) = (Pipeline::default(), Instant::now());
        let after = |millis| start + Duration::from_millis(millis);
        let id = |millis| pipeline.stream(after(millis), || StreamId(millis)).0;
        assert_eq!((id(1), id(5_000)), (1, 1));
        let full = Refusal::new(ErrorCode::QueueFull, "no");
        pipeline.declined(&full, after(6_000));
        pipeline.declined(&full, after(6_150));
        assert_eq!((id(6_199), id(6_200), id(9_000)), (1, 6_200, 6_200));
    }

    #[test]
    fn nothing_overtakes_what_is_sent_again() {
        let breaks = |refusal| {
            let pipeline = Pipeline::default();
            pipeline.refused(&refusal);
            pipeline.is_broken()
        };
        let refused = |code| Refusal::new(code, "no");
        for code in [
            ErrorCode::NotLeader,
            ErrorCode::Overloaded,
            ErrorCode::Draining,
        ] {
            assert!(breaks(refused(code)), "{code:?}");
        }
        for code in [ErrorCode::ShardUnavailable, ErrorCode::QuotaExceeded] {
            assert!(breaks(refused(code).retry_after_millis(1)), "{code:?}");
        }
        // After these refusals, publishers do not automatically send a batch again.
        for code in [
            ErrorCode::ShardUnavailable,
            ErrorCode::QueueFull,
            ErrorCode::QuotaExceeded,
            ErrorCode::DiskFull,
            ErrorCode::AuthorizationUnavailable,
        ] {
            assert!(!breaks(refused(code)), "{code:?}");
        }
        assert!(breaks(refused(ErrorCode::QueueFull).unknown()));
        assert!(breaks(refused(ErrorCode::RetryTooLate).unknown()));
    }
}
