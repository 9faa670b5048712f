//! A real file system of limited size that a test creates and mounts: ext4 in an image file. If no
//! loop device is available, tmpfs is used, which can also become full, but cannot lose power.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};
use rustix::fs::OFlags;

/// The ioctl `EXT4_IOC_SHUTDOWN`. After it, the file system answers every call with EIO and no
/// longer writes anything.
const SHUTDOWN: rustix::ioctl::Opcode = rustix::ioctl::opcode::read::<u32>(b'X', 125);
/// Flag: not even the journal of the file system is written.
const WITHOUT_FLUSH: u32 = 2;

/// The kind of file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// ext4 in an image file. It can lose power.
    Ext4,
    /// tmpfs, in memory.
    Tmpfs,
}

/// A mounted file system. Dropping it unmounts it, but keeps the image.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
    image: PathBuf,
    kind: Kind,
}

impl SmallDisk {
    /// Creates a file system of `mebibytes` in the file `image`, and mounts it at the directory
    /// `at`, which is created.
    ///
    /// # Errors
    /// When nothing can be mounted.
    pub fn mount(at: &Path, image: &Path, mebibytes: u64) -> Result<Self> {
        if !rustix::process::geteuid().is_root() {
            bail!("mounting a disk of limited size needs root");
        }
        fs::create_dir_all(at)?;
        File::create(image)?.set_len(mebibytes << 20)?;
        let mut disk = Self {
            at: at.to_owned(),
            image: image.to_owned(),
            kind: Kind::Ext4,
        };
        // Reserve no blocks for root, so that the broker can use all free space.
        let mut make = Command::new("mkfs.ext4");
        make.args(["-q", "-F", "-m", "0"]).arg(image);
        if runs(&mut make) && disk.mount_again().is_ok() {
            return Ok(disk);
        }
        disk.kind = Kind::Tmpfs;
        let mut tmpfs = Command::new("mount");
        let size = format!("size={mebibytes}m");
        tmpfs.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at);
        if !runs(&mut tmpfs) {
            bail!("neither an ext4 image nor a tmpfs can be mounted here");
        }
        Ok(disk)
    }

    /// The kind of file system.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// Number of bytes that are free for ordinary processes.
    ///
    /// # Errors
    /// When the system call fails.
    pub fn free_bytes(&self) -> Result<u64> {
        let found = rustix::fs::statvfs(&self.at)?;
        Ok(found.f_bavail * found.f_frsize)
    }

    /// Fills the free space up to the last block with a file outside of the data directory.
    ///
    /// # Errors
    /// When writing fails for another reason than a full disk.
    pub fn fill(&self) -> Result<()> {
        let file = File::create(self.filler())?;
        let mut bytes = self.free_bytes()?;
        let mut at = 0;
        // Metadata needs space, too, so the last part is filled in smaller and smaller steps.
        while bytes >= 1 << 12 {
            let flags = rustix::fs::FallocateFlags::empty();
            match rustix::fs::fallocate(&file, flags, at, bytes) {
                Ok(()) => at += bytes,
                Err(rustix::io::Errno::NOSPC) => bytes /= 2,
                Err(error) => return Err(error.into()),
            }
            bytes = bytes.min(self.free_bytes()?);
        }
        Ok(())
    }

    /// Deletes that file.
    ///
    /// # Errors
    /// When the file does not exist.
    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler-of-the-test")
    }

    /// Simulates a power failure: everything that the file system has not written to its device is
    /// lost. Pages that the kernel still caches are dropped by the next mount.
    ///
    /// # Errors
    /// When the file system is a tmpfs, or the kernel refuses.
    pub fn cut_power(&self) -> Result<()> {
        if self.kind == Kind::Tmpfs {
            bail!("a tmpfs cannot lose power, and no ext4 image can be mounted here");
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let top = rustix::fs::open(&self.at, flags, rustix::fs::Mode::empty())?;
        shut_down(&top).context("the file system cannot be shut down")
    }

    /// Mounts the file system again, after its own recovery.
    ///
    /// # Errors
    /// When it is in use or cannot be mounted.
    pub fn remount(&self) -> Result<()> {
        if !runs(Command::new("umount").arg(&self.at)) {
            bail!("{} is in use", self.at.display());
        }
        self.mount_again()
    }

    fn mount_again(&self) -> Result<()> {
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]).arg(&self.image).arg(&self.at);
        if !runs(&mut mount) {
            bail!("{} cannot be mounted", self.image.display());
        }
        Ok(())
    }
}

#[allow(unsafe_code, reason = "an ioctl has no safe form")]
fn shut_down(top: &impl std::os::fd::AsFd) -> rustix::io::Result<()> {
    // SAFETY: the call reads one 32-bit number, and gets a pointer to one.
    unsafe {
        let setter = rustix::ioctl::Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSH);
        rustix::ioctl::ioctl(top, setter)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // `--lazy`: processes that still have files open end with the test.
        runs(Command::new("umount").arg("--lazy").arg(&self.at));
    }
}

fn runs(command: &mut Command) -> bool {
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}
