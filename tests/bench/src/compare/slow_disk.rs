//! A disk whose flushes take longer, like a cloud volume: ext4 in an image on the test kit's slow
//! volume. The delay is below the file system, so it meets every system and every way to sync, and
//! the page cache works as usual. Writes pass through FUSE, which costs processor time.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_test_kit::small_disk::{Kind, SmallDisk};
use millrace_test_kit::volume::Volume;
use tempfile::TempDir;

/// Size of the image. It is sparse.
const MEBIBYTES: u64 = 24 << 10;

/// The mounted disk. Dropping it unmounts and deletes it.
pub(super) struct SlowDisk {
    disk: Option<SmallDisk>,
    _volume: Volume,
    dir: TempDir,
}

impl SlowDisk {
    /// Creates a disk below `parent` whose flushes take longer by `delay`. Needs root.
    pub(super) fn mount(parent: &Path, delay: Duration) -> Result<Self> {
        let dir = TempDir::with_prefix_in("millrace-slow-", parent)?;
        let [at, below, backing] = ["disk", "volume", "backing"].map(|it| dir.path().join(it));
        let volume = Volume::mount(&below, &backing)?;
        let disk = SmallDisk::mount(&at, &below.join("image"), MEBIBYTES)?;
        ensure!(disk.kind() == Kind::Ext4, "no ext4 image can be mounted");
        // Otherwise the kernel would write empty inode tables during the measurement.
        let mut remount = Command::new("mount");
        remount.args(["-o", "remount,noinit_itable"]).arg(&at);
        ensure!(remount.status()?.success(), "{remount:?} has failed");
        volume.slow_down(delay);
        Ok(Self {
            disk: Some(disk),
            _volume: volume,
            dir,
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.path().join("disk")
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        self.disk = None;
        // The loop device may still hold the image for a moment.
        let volume = self.dir.path().join("volume");
        drop(Command::new("umount").arg("--lazy").arg(volume).status());
    }
}
