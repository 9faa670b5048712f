//! Waits for a condition, with a time limit.

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

/// Pause between two checks.
const PAUSE: Duration = Duration::from_millis(20);

/// Calls `look` until it returns a value.
///
/// # Errors
/// When there is no value after `limit`; the error names `what`. Also when `look` fails.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    look: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    until_every(PAUSE, what, limit, look).await
}

/// Like [`until`], with this pause between two checks.
pub(crate) async fn until_every<T>(
    pause: Duration,
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = Instant::now() + limit;
    loop {
        if let Some(seen) = look().await? {
            return Ok(seen);
        }
        if Instant::now() >= end {
            bail!("waited {limit:?} in vain for {what}");
        }
        tokio::time::sleep(pause).await; // polls
    }
}
