//! Locks, random numbers and times, in the forms that this crate needs.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use millrace_types::{ErrorCode, Refusal, Wall};

/// Ignores poisoning: no code panics while it holds one of this crate's locks.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn random<const BYTES: usize>() -> Result<[u8; BYTES], Refusal> {
    let mut random = [0; BYTES];
    getrandom::fill(&mut random).map_err(|error| {
        let text = format!("the system gives no random numbers: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })?;
    Ok(random)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn wall_now() -> Wall {
    Wall::from_millis(millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()))
}
