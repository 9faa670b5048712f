//! Locks state that the tasks of a connection share.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// No code of this crate panics while it holds a lock, so a poisoned one has a valid state.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
