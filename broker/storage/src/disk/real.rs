//! Files of the operating system.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::io::Errno;

use super::{Disk, DiskFile, Lock, OpenMode};

/// Upper bound of the buffers in one call (`IOV_MAX` of Linux).
const SLICES_MAX: usize = 1024;

/// How long opening a file waits for a free descriptor. Connections use descriptors, too, and
/// release them when clients disconnect. Without the wait, many clients could stop the node.
const DESCRIPTOR_WITHIN: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const DESCRIPTOR_RETRY: Duration = Duration::from_millis(20);

/// Opens a file or directory, and waits while the process or the machine has no free descriptor.
fn open_when_free<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let start = Instant::now();
    loop {
        let opened = open();
        let errno = opened.as_ref().err().and_then(Errno::from_io_error);
        let has_none = matches!(errno, Some(Errno::MFILE | Errno::NFILE));
        if !has_none || start.elapsed() >= DESCRIPTOR_WITHIN {
            return opened;
        }
        thread::sleep(DESCRIPTOR_RETRY);
    }
}

/// The file system of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Write => {
                options.write(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        let file = open_when_free(|| options.open(path))?;
        Ok(Arc::new(RealFile(file)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.is_dir()).collect();
        for path in missing.into_iter().rev() {
            if path.as_os_str().is_empty() {
                continue;
            }
            fs::create_dir(path)?;
            let parent = path.parent().unwrap_or(path);
            self.sync_dir(parent)?;
        }
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        // The parent of a bare name is the empty path, which means the current directory.
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        open_when_free(|| File::open(path))?.sync_all()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in open_when_free(|| fs::read_dir(path))? {
            // The broker uses no names that are not valid text, and a converted name matches none
            // of its own.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(path)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn capacity_bytes(&self, path: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(path)?;
        Ok(found.f_blocks.saturating_mul(found.f_frsize))
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        let path: PathBuf = path.into();
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

struct RealFile(File);

impl DiskFile for RealFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let group = &buffers[..buffers.len().min(SLICES_MAX)];
        Ok(rustix::io::retry_on_intr(|| {
            rustix::io::pwritev(&self.0, group, offset)
        })?)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// The kernel skips pages that are dirty, being written, locked by another reader at the
    /// moment, or mapped by another process (`invalidate_mapping_pages`), and does not report it.
    /// After a sync only the last two are possible, and the broker maps no files.
    fn drop_cached(&self) -> io::Result<()> {
        let advice = rustix::fs::Advice::DontNeed;
        Ok(rustix::fs::fadvise(&self.0, 0, None, advice)?)
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn created(&self) -> io::Result<Option<u64>> {
        // Some file systems do not keep the time, and some kernels cannot be asked for it.
        let created = self.0.metadata()?.created().ok();
        let since = created.and_then(|created| created.duration_since(UNIX_EPOCH).ok());
        Ok(since.and_then(|since| u64::try_from(since.as_nanos()).ok()))
    }

    fn set_bytes(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let flags = rustix::fs::FallocateFlags::empty();
        match rustix::io::retry_on_intr(|| rustix::fs::fallocate(&self.0, flags, 0, bytes)) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            allocated => Ok(allocated?),
        }
    }
}
