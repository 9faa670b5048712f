//! Reuses the memory of large published batches. With `MALLOC_MMAP_THRESHOLD_` set, the allocator
//! maps each of them anew, and the page faults cost several times as much as the copy.
//!
//! Spare buffers are kept in proportion to those in use, so none is left when the last body is
//! gone.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

/// Smaller buffers come from the allocator's own heap.
pub(crate) const POOLED_BYTES_MIN: usize = 128 << 10;
/// Number of buffer sizes from one power of two to the next, so a buffer is at most an eighth
/// larger than its batch.
const SIZES_PER_DOUBLING: usize = 8;
/// Upper bound of the spare bytes for each byte in use. A checkpoint frees most buffers at once.
const SPARE_FACTOR: usize = 8;

/// Clones share the buffers.
#[derive(Clone, Default)]
pub(crate) struct BufferPool(Arc<Mutex<PoolState>>);

#[derive(Default)]
struct PoolState {
    /// By capacity. No list is empty.
    spare: BTreeMap<usize, Vec<Vec<u8>>>,
    spare_bytes: usize,
    spare_bytes_max: usize,
    used_bytes: usize,
}

/// A buffer that returns to its pool when it is dropped.
struct PooledBuffer {
    bytes: Vec<u8>,
    pool: BufferPool,
}

impl BufferPool {
    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.0.lock()
    }

    pub(crate) fn copy(&self, batch: &[u8], spare_bytes_max: usize) -> Bytes {
        let step = batch.len().next_power_of_two() / 2 / SIZES_PER_DOUBLING;
        let capacity = batch.len().next_multiple_of(step.max(1));
        let mut state = self.lock();
        state.spare_bytes_max = spare_bytes_max;
        let excess = state.take_excess();
        let spare = state.take(capacity);
        let mut bytes = spare.unwrap_or_else(|| Vec::with_capacity(capacity));
        state.used_bytes += bytes.capacity();
        drop(state);
        drop(excess);
        bytes.extend_from_slice(batch);
        let pool = self.clone();
        Bytes::from_owner(PooledBuffer { bytes, pool })
    }
}

impl PoolState {
    fn take(&mut self, capacity: usize) -> Option<Vec<u8>> {
        let buffers = self.spare.get_mut(&capacity)?;
        let buffer = buffers.pop();
        if buffers.is_empty() {
            self.spare.remove(&capacity);
        }
        self.spare_bytes -= capacity;
        buffer
    }

    /// Takes the buffers beyond the limits, from the size that has the most spare bytes.
    fn take_excess(&mut self) -> Vec<Vec<u8>> {
        let mut excess = Vec::new();
        while self.spare_bytes > self.spare_bytes_max.min(SPARE_FACTOR * self.used_bytes) {
            let sizes = self.spare.iter();
            let most = sizes.map(|(size, it)| (size * it.len(), *size)).max();
            excess.extend(most.and_then(|(_, size)| self.take(size)));
        }
        excess
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        let capacity = bytes.capacity();
        let mut state = self.pool.lock();
        state.used_bytes -= capacity;
        state.spare_bytes += capacity;
        state.spare.entry(capacity).or_default().push(bytes);
        let excess = state.take_excess();
        // Freeing is slow, so it happens without the lock.
        drop(state);
        drop(excess);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_buffer_serves_the_next_batch_of_a_similar_size() {
        let pool = BufferPool::default();
        let _held = pool.copy(&vec![0; MIB], MIB);
        drop(pool.copy(&vec![1; 270_000], MIB));
        assert_eq!(pool.lock().spare_bytes, 288 << 10);

        let batch = vec![2; 265_000];
        let copy = pool.copy(&batch, MIB);

        assert_eq!(copy, batch);
        assert_eq!(pool.lock().spare_bytes, 0);
    }

    #[test]
    fn spare_buffers_keep_to_their_limit_and_go_with_the_last_body() {
        let (pool, batch) = (BufferPool::default(), vec![0; MIB]);
        let copies = |count| Vec::from_iter((0..count).map(|_| pool.copy(&batch, 3 * MIB)));
        let held = copies(1);
        drop(copies(5));
        assert_eq!(pool.lock().spare_bytes, 3 * MIB);
        drop(pool.copy(&batch, 0));
        assert_eq!(pool.lock().spare_bytes, 0);
        drop(copies(5));

        drop(held);

        assert!(pool.lock().spare.is_empty());
    }
}
