//! What a node may ask of its environment.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::future::BoxFuture;
use millrace_storage::Routine;
use tokio::sync::oneshot;

pub(crate) type IdleJob = Box<dyn FnOnce() + Send>;

/// The environment of a node.
pub trait Host: Send + Sync + 'static {
    /// Monotonic time.
    fn now(&self) -> Instant;

    /// The time of day, by this machine's clock.
    fn wall(&self) -> SystemTime;

    /// Unpredictable bits, for session ids and nonces.
    ///
    /// # Errors
    /// If the system has no random bits.
    fn random(&self) -> io::Result<u64>;

    /// Runs a future to its end, unless the host is dropped before.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns a future that is ready after this time.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    /// Runs a job that may block on the disk.
    fn blocking(&self, job: Box<dyn FnOnce() + Send>);

    /// Runs a routine to its end.
    ///
    /// # Errors
    /// If the system cannot start a thread.
    fn routine(&self, name: &str, routine: Box<dyn Routine>) -> io::Result<Box<dyn Join>>;

    /// Whether tasks may run the short turns of workers. This needs threads that run nothing but
    /// tasks, so that no caller which waits for a worker blocks them.
    fn shares_turns(&self) -> bool {
        false
    }

    /// Says that the caller has appended a few records to the journal. If that goes on, the host
    /// may keep all tasks on one thread. This thread runs `job` as soon as it has no task; the job
    /// may block for a short sync. Otherwise the host drops it.
    fn small_write(&self, _job: Option<IdleJob>) {}

    /// Whether to drop the next effect. A node has to work even if effects are lost, so a
    /// simulation drops some.
    fn loses_effect(&self) -> bool {
        false
    }
}

/// A routine that a host runs.
pub trait Join: Send {
    /// Waits until the routine has ended. Returns whether it ended without a panic. A host that
    /// runs everything on one thread cannot wait, and returns at once.
    fn join(self: Box<Self>) -> bool;
}

/// Runs a job that may block on the disk, and returns its result; `None` if the job panicked or the
/// host has ended.
pub async fn blocking<T: Send + 'static>(
    host: &Arc<dyn Host>,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    host.blocking(Box::new(move || {
        // The caller may have been cancelled.
        sender.send(job()).ok();
    }));
    receiver.await.ok()
}
