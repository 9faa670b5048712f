//! How far a backup or a verification has come, for another task to read.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use millrace_types::Wall;

use crate::BackupError;

/// Shared between the work and whoever reports on it.
#[derive(Debug, Default)]
pub struct Progress {
    now: Mutex<ProgressSnapshot>,
    is_cancelled: AtomicBool,
    waker: AtomicWaker,
}

/// The progress at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProgressSnapshot {
    /// What is being done.
    pub stage: Stage,
    /// Bytes that were uploaded or verified.
    pub bytes_done: u64,
    /// An estimate of `bytes_done` at the end, and never less than `bytes_done`.
    pub bytes_total: u64,
    /// The backup's moment, once there is one.
    pub moment: Option<Wall>,
    /// How long the shards took no commands, for the moment.
    pub pause: Duration,
}

/// What a backup or a verification is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The bucket is listed, and the shards agree on the moment.
    #[default]
    Cutting,
    /// Objects are written.
    Uploading,
    /// Objects are read.
    Verifying,
}

impl Progress {
    /// The progress now.
    #[must_use]
    pub fn snapshot(&self) -> ProgressSnapshot {
        *self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the backup fail and delete what it has written, unless it is writing its manifest.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    pub(crate) async fn unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let mut work = pin!(work);
        let ended = std::future::poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_cancelled.load(Ordering::SeqCst) {
                return Poll::Ready(Err(BackupError::Cancelled));
            }
            work.as_mut().poll(context)
        });
        ended.await
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut ProgressSnapshot)) {
        let mut now = self.now.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut now);
        now.bytes_total = now.bytes_total.max(now.bytes_done);
    }

    pub(crate) fn advance(&self, bytes: u64) {
        self.change(|now| now.bytes_done = now.bytes_done.saturating_add(bytes));
    }
}
