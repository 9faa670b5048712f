//! The interface between storage and the disk. All file access goes through it, so that the same
//! code runs on a file system, on a model that loses unsynced writes, and on one that fails on
//! purpose.
//!
//! A write is durable when `sync_data` of its file has returned, a name when `sync_dir` of its
//! directory has. After a failed write or sync it is unknown what is on the disk, and callers must
//! not repeat it. Only a write that failed because the disk is full may be repeated.

use std::any::Any;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

#[cfg(test)]
mod conformance;
mod counted;
#[cfg(any(test, feature = "test-util"))]
mod faulty;
#[cfg(any(test, feature = "test-util"))]
mod memory;
mod real;

pub use counted::{Area, CountedDisk, Traffic};
#[cfg(any(test, feature = "test-util"))]
pub use faulty::{Fault, FaultyDisk, Operation};
#[cfg(any(test, feature = "test-util"))]
pub use memory::{Crash, MemoryDisk};
pub use real::RealDisk;

/// Bytes written at a time when a file is filled with zeros.
const ZEROS_BYTES: usize = 1 << 20;
/// A write of zeros repeats this buffer, so that it allocates nothing large.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// Large files are synced each time this many bytes were written. A sync of the journal has to wait
/// for everything that the system was given before. This way it waits some milliseconds; without
/// it, hundreds.
pub(crate) const SYNC_EVERY_BYTES: u64 = 2 << 20;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A file that must not exist yet, for reading and writing.
    CreateNew,
}

/// Holds a lock until it is dropped.
pub type Lock = Box<dyn Any + Send + Sync>;

/// A file system, or a model of one.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// `AlreadyExists` for `CreateNew` of an existing file; otherwise the error of the system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a directory and its missing parents. Their names are durable when it returns.
    ///
    /// # Errors
    /// The error of the system.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Syncs a directory: names that were created, renamed or removed in it are durable when this
    /// returns.
    ///
    /// # Errors
    /// The error of the system. It is unknown then which of these names are durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Names in a directory, sorted.
    ///
    /// # Errors
    /// `NotFound` if there is no such directory; otherwise the error of the system.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Renames a file, replacing the target.
    ///
    /// # Errors
    /// The error of the system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// The error of the system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// The error of the system.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    /// Bytes that may still be written below `path`.
    ///
    /// # Errors
    /// The error of the system.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// Locks a file, and creates it if needed. No other process and no other call can lock it then.
    ///
    /// # Errors
    /// `WouldBlock` if the file is locked; otherwise the error of the system.
    fn lock(&self, path: &Path) -> io::Result<Lock>;

    /// Size of the file system of `path`, without what it needs for itself.
    ///
    /// # Errors
    /// The error of the system.
    fn capacity_bytes(&self, path: &Path) -> io::Result<u64>;

    /// What was written and synced so far; `None` if the disk does not count it.
    fn traffic(&self) -> Option<&Traffic> {
        None
    }
}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before; otherwise the error of the system.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes some of the buffers' bytes, in their order, from `offset` on. Returns their number,
    /// which is at least one if there are any and the disk has room.
    ///
    /// # Errors
    /// The error of the system.
    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;

    /// Writes all of the buffers' bytes. Continues after a short write: if the disk refuses the
    /// rest, the next write reports the reason (`docs/internals/storage.md`).
    ///
    /// # Errors
    /// The error of the system; `WriteZero` if nothing is written and no reason given. Some of the
    /// bytes may have been written.
    fn write_all_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        let bytes: usize = buffers.iter().map(|slice| slice.len()).sum();
        let mut written = self.write_at(buffers, offset)?;
        if written == bytes {
            return Ok(());
        }
        let mut slices = buffers.to_vec();
        let mut rest = slices.as_mut_slice();
        let (mut step, mut at) = (written, offset);
        loop {
            if step == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut rest, step);
            at += step as u64;
            if written == bytes {
                return Ok(());
            }
            step = self.write_at(rest, at)?;
            written += step;
        }
    }

    /// Makes everything that was written durable, and the length of the file.
    ///
    /// # Errors
    /// The error of the system. It is unknown then what was written since the last sync.
    fn sync_data(&self) -> io::Result<()>;

    /// Drops the file from the page cache, so that reads return what is on the disk.
    ///
    /// After a failed sync, Linux keeps the pages that it could not write, and marks them as clean.
    /// Until they are dropped, reads return bytes that never reached the disk, and a later sync
    /// succeeds without writing them. Pages that still wait to be written are not dropped: call
    /// `sync_data` before.
    ///
    /// # Errors
    /// The error of the system.
    fn drop_cached(&self) -> io::Result<()>;

    /// Simulates the effect of a failed sync on the file. On a real disk, the system causes it.
    #[cfg(any(test, feature = "test-util"))]
    fn fail_sync(&self) {}

    /// Length of the file in bytes.
    ///
    /// # Errors
    /// The error of the system.
    fn bytes(&self) -> io::Result<u64>;

    /// When the file was created, in nanoseconds since 1970. A copy of a file was created at
    /// another time, and a renamed file was not. `None` if the file system does not tell.
    ///
    /// # Errors
    /// The error of the system.
    fn created(&self) -> io::Result<Option<u64>>;

    /// Cuts the file, or extends it with zeros.
    ///
    /// # Errors
    /// The error of the system.
    fn set_bytes(&self, bytes: u64) -> io::Result<()>;

    /// Gives an empty file this length and the space for it, without writing. It reads as zeros.
    /// The first sync of each part takes longer than after [`Self::fill_zeros`].
    ///
    /// # Errors
    /// `Unsupported` if the file system cannot do this; otherwise the error of the system.
    fn allocate(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fills a range with zeros, so that later writes there neither allocate room nor extend the
    /// file.
    ///
    /// # Errors
    /// The error of the system, as for [`Self::write_all_at`].
    fn fill_zeros(&self, range: Range<u64>) -> io::Result<()> {
        write_zeros(self, range)
    }
}

/// Writes zeros like any other data.
pub(crate) fn write_zeros(file: &(impl DiskFile + ?Sized), range: Range<u64>) -> io::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let rest = usize::try_from(range.end - at);
        let step = rest.map_or(ZEROS_BYTES, |rest| rest.min(ZEROS_BYTES));
        let piece = |start: usize| IoSlice::new(&ZEROS[..ZEROS.len().min(step - start)]);
        let slices: Vec<IoSlice<'_>> = (0..step).step_by(ZEROS.len()).map(piece).collect();
        file.write_all_at(&slices, at)?;
        at += step as u64;
    }
    Ok(())
}
