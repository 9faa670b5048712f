//! A volume with controllable faults: it can fail, be slow or be full. It is a FUSE file system
//! that passes all operations on to a directory, except for those that shall fail with EIO.
//!
//! Needs `/dev/fuse` and the permission to mount; the error names what is
//! missing. Reads are never answered from the kernel's cache, so a fault takes effect at once. A
//! killed broker loses no written data; for failures of a whole machine, see the tests in `power`.

mod passthrough;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use fuser::{BackgroundSession, Config, MountOption};

use passthrough::Passthrough;

/// Operations that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Reading a file.
    Read,
    /// Writing to a file.
    Write,
    /// Syncing a file.
    Sync,
}

/// A fault of certain files.
#[derive(Clone, Debug)]
struct FileFault {
    operation: Operation,
    /// Text that the path contains. Paths begin at the top of the volume.
    path_part: String,
}

/// The current faults, and how often each file was hit.
#[derive(Debug, Default)]
struct FaultsState {
    faults: Vec<FileFault>,
    /// Minimum duration of a sync.
    sync_takes: Duration,
    /// Whether no file can grow.
    is_full: bool,
    failed: BTreeMap<(Operation, PathBuf), u64>,
}

/// The faults, shared by the volume and its file system.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults(Arc<Mutex<FaultsState>>);

impl Faults {
    fn state(&self) -> MutexGuard<'_, FaultsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Minimum duration of a sync at the moment.
    pub(crate) fn sync_takes(&self) -> Duration {
        self.state().sync_takes
    }

    /// Whether the volume is full.
    pub(crate) fn is_full(&self) -> bool {
        self.state().is_full
    }

    /// Whether an operation on this file fails now. If so, it is counted.
    pub(crate) fn must_fail(&self, operation: Operation, path: &Path) -> bool {
        let mut state = self.state();
        let text = path.to_string_lossy();
        let mut faults = state.faults.iter();
        let fails = faults.any(|f| f.operation == operation && text.contains(f.path_part.as_str()));
        if fails {
            *state.failed.entry((operation, path.into())).or_default() += 1;
        }
        fails
    }
}

/// A mounted volume. Dropping it unmounts it.
#[derive(Debug)]
pub struct Volume {
    faults: Faults,
    session: Option<BackgroundSession>,
}

impl Volume {
    /// Mounts a volume at `at` that stores its files in `backing`. Both directories are created.
    ///
    /// # Errors
    /// When nothing can be mounted.
    pub fn mount(at: &Path, backing: &Path) -> Result<Self> {
        if !Path::new("/dev/fuse").exists() {
            bail!("there is no /dev/fuse: the kernel has no FUSE, or the container hides it",);
        }
        if !rustix::process::geteuid().is_root() {
            bail!("mounting a volume that fails needs root");
        }
        for directory in [at, backing] {
            std::fs::create_dir_all(directory)?;
        }
        let faults = Faults::default();
        let files = Passthrough::new(backing.to_owned(), faults.clone());
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("millrace-test".to_owned())];
        match fuser::spawn_mount(files, at, &config) {
            Ok(session) => Ok(Self {
                faults,
                session: Some(session),
            }),
            Err(error) => bail!("a FUSE volume cannot be mounted here: {error}"),
        }
    }

    /// Lets an operation fail with EIO for every file whose path contains `path_part`.
    pub fn fail(&self, operation: Operation, path_part: &str) {
        let path_part = path_part.to_owned();
        self.faults.state().faults.push(FileFault {
            operation,
            path_part,
        });
    }

    /// Sets the minimum duration of each sync.
    pub fn slow_down(&self, sync_takes: Duration) {
        self.faults.state().sync_takes = sync_takes;
    }

    /// Makes the volume full, as if others had filled the disk. Existing files can still be
    /// overwritten and deleted.
    pub fn fill(&self) {
        self.faults.state().is_full = true;
    }

    /// Gives the volume free space again.
    pub fn free(&self) {
        self.faults.state().is_full = false;
    }

    /// Ends all faults.
    pub fn heal(&self) {
        let mut state = self.faults.state();
        state.is_full = false;
        state.faults.clear();
        state.sync_takes = Duration::ZERO;
    }

    /// Number of failed operations for each file.
    #[must_use]
    pub fn failed_operations(&self, operation: Operation) -> Vec<(PathBuf, u64)> {
        let state = self.faults.state();
        let failed = state.failed.iter().filter(|((o, _), _)| *o == operation);
        failed.map(|((_, path), n)| (path.clone(), *n)).collect()
    }

    /// Unmounts the volume.
    ///
    /// # Errors
    /// When a file is still open.
    pub fn unmount(mut self) -> Result<()> {
        let session = self.session.take().context("it is mounted")?;
        Ok(session.umount_and_join()?)
    }
}
