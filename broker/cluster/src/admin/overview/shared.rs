//! Shares the result of a computation among equal calls, while it runs and for a second afterwards.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

const SHARED_FOR: Duration = Duration::from_secs(1);
/// Upper bound for the results that are kept. Further calls compute their own.
const RESULTS_MAX: usize = 64;

/// A result with the time at which it was complete.
type SharedCell<T> = Arc<OnceCell<(Instant, T)>>;

#[derive(Debug)]
pub(super) struct SharedResults<T>(Mutex<HashMap<Vec<u8>, SharedCell<T>>>);

impl<T> Default for SharedResults<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> SharedResults<T> {
    /// Runs `compute` unless a call with the same key does or just did. If that call is dropped,
    /// a waiting one takes over.
    pub(super) async fn share(&self, key: Vec<u8>, compute: impl Future<Output = T>) -> T {
        let cell = self.cell(key);
        let stamped = async {
            let result = compute.await;
            (Instant::now(), result)
        };
        cell.get_or_init(|| stamped).await.1.clone()
    }

    fn cell(&self, key: Vec<u8>) -> SharedCell<T> {
        let mut cells = self.0.lock();
        cells.retain(|_, cell| match cell.get() {
            Some((at, _)) => at.elapsed() < SHARED_FOR,
            None => Arc::strong_count(cell) > 1,
        });
        if cells.len() >= RESULTS_MAX && !cells.contains_key(&key) {
            return Arc::default();
        }
        Arc::clone(cells.entry(key).or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn calls_with_one_key_share_a_result_and_outlive_the_call_that_computes() {
        let shared = SharedResults::default();
        let mut first = Box::pin(shared.share(vec![1], pending()));
        let mut second = Box::pin(shared.share(vec![1], ready(2)));
        let mut third = Box::pin(shared.share(vec![1], ready(3)));
        for call in [(&mut first).now_or_never(), (&mut second).now_or_never()] {
            assert_eq!(call, None);
        }
        assert_eq!((&mut third).now_or_never(), None);
        assert_eq!(shared.share(vec![9], ready(9)).await, 9);

        drop(first);
        assert_eq!((second.await, third.await), (2, 2));
    }
}
