//! Memory for requests that arrive and answers that clients have not read.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Unit in which memory is counted.
const UNIT_BYTES: u64 = 1 << 10;
/// Upper bound of the time that a request waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The memory of the front. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Room {
    units: Arc<Semaphore>,
    all: u32,
}

/// A part of the memory, which is free again when this is dropped.
pub(crate) type Part = OwnedSemaphorePermit;

impl Room {
    pub(crate) fn new(bytes: u64) -> Self {
        let all = units(bytes).max(1);
        Self {
            units: Arc::new(Semaphore::new(all as usize)),
            all,
        }
    }

    /// Waits for memory; `None` if there is none in time. A request that is larger than the whole
    /// memory gets all of it.
    pub(crate) async fn take(&self, bytes: u64) -> Option<Part> {
        let wanted = units(bytes).min(self.all);
        let part = Arc::clone(&self.units).acquire_many_owned(wanted);
        timeout(WAIT_MAX, part).await.ok()?.ok()
    }

    /// Takes as much of the wanted memory as is free now. Also returns its size in bytes.
    pub(crate) fn take_some(&self, bytes: u64) -> (Option<Part>, u64) {
        let free = u32::try_from(self.units.available_permits()).unwrap_or(u32::MAX);
        let wanted = units(bytes).min(free);
        match Arc::clone(&self.units).try_acquire_many_owned(wanted) {
            Ok(part) => (Some(part), (u64::from(wanted) * UNIT_BYTES).min(bytes)),
            // Another request has taken the memory meanwhile.
            Err(_) => (None, 0),
        }
    }
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES))
        .unwrap_or(u32::MAX >> 4)
        .min(u32::MAX >> 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn memory_is_free_again_when_its_user_has_gone() {
        let room = Room::new(10 << 10);
        let first = room.take(1 << 30).await.unwrap();
        assert_eq!(room.take_some(5000).1, 0);
        drop(first);
        let (part, bytes) = room.take_some(5000);
        assert_eq!(bytes, 5000);
        assert_eq!(room.take_some(1 << 20).1, 5 << 10);
        drop(part);
    }
}
