//! What this crate asks of a [`Host`]: threads for hashing, time and chance.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::channel::oneshot;
use millrace_host::Host;
use millrace_types::Wall;

use crate::BackupError;

/// Runs a job that takes too long for an async thread. It starts at once.
pub(crate) fn off_thread<T, Job>(
    host: &Arc<dyn Host>,
    job: Job,
) -> impl Future<Output = Result<T, BackupError>> + Send + use<T, Job>
where
    T: Send + 'static,
    Job: FnOnce() -> Result<T, BackupError> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    host.blocking(Box::new(move || {
        // The caller may have been cancelled.
        sender.send(job()).ok();
    }));
    async {
        let lost = |_| BackupError::Internal("the process is stopping".into());
        receiver.await.map_err(lost)?
    }
}

pub(crate) fn wall(host: &Arc<dyn Host>) -> Wall {
    let since = host.wall().duration_since(SystemTime::UNIX_EPOCH);
    Wall::from_millis(millis(since.unwrap_or_default()))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn random(host: &Arc<dyn Host>) -> Result<u64, BackupError> {
    let failed = |error| BackupError::Internal(format!("cannot get a random number: {error}"));
    host.random().map_err(failed)
}
