//! Writes to stdout and observes its reader: how many bytes it has taken, and whether it has ended.
//! For pipes and sockets, the kernel reports this. A file or terminal takes all bytes at once.
//!
//! A separate thread writes the lines, because a full pipe blocks it, while a consumer has to
//! extend its leases.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::FileTypeExt as _;
use std::sync::{Arc, mpsc};
use std::thread;

use tokio::sync::watch;

use crate::exit::Failure;

/// Waiting lines are written together, up to about this many bytes.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// The stdout of this process, written line by line.
pub(crate) struct Stdout {
    lines: mpsc::Sender<Vec<u8>>,
    state: watch::Receiver<WriterProgress>,
    kind: Kind,
    /// Bytes that were passed to the writing thread.
    handed: u64,
    /// Bytes that the reader has certainly taken.
    taken: u64,
}

#[derive(Clone, Debug, Default)]
struct WriterProgress {
    /// Bytes that were written to stdout.
    written: u64,
    closed: bool,
    /// The error that ended the writing thread, except for a closed pipe.
    error: Option<(io::ErrorKind, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Pipe,
    Socket,
    /// A file, terminal or device.
    File,
}

impl Stdout {
    /// Starts the threads that write, and that wait for the end of the reader.
    pub(crate) fn open() -> Result<Self, Failure> {
        let cannot = |error: io::Error| Failure::local("cannot write to stdout", &error);
        let (state, watched) = watch::channel(WriterProgress::default());
        let state = Arc::new(state);
        let (lines, waiting) = mpsc::channel();
        let writer = Arc::clone(&state);
        let write = move || write_all(&waiting, &writer);
        thread::Builder::new().spawn(write).map_err(cannot)?;
        let watch = move || {
            wait_closed();
            state.send_modify(|state| state.closed = true);
        };
        thread::Builder::new().spawn(watch).map_err(cannot)?;
        Ok(Self {
            lines,
            state: watched,
            kind: kind().map_err(cannot)?,
            handed: 0,
            taken: 0,
        })
    }

    /// Passes bytes to the writing thread. Returns the position of their end in the output, to be
    /// compared with [`Self::taken`].
    pub(crate) fn write(&mut self, bytes: Vec<u8>) -> u64 {
        self.handed += bytes.len() as u64;
        // Sending fails if the thread has ended. `is_closed` or `check` tells why.
        self.lines.send(bytes).ok();
        self.handed
    }

    /// Number of bytes that the reader has taken so far.
    pub(crate) fn taken(&mut self) -> u64 {
        // Read this before the kernel's counter: bytes that are written in between then only
        // increase the rest.
        let written = self.state.borrow().written;
        let taken = match self.kind {
            Kind::File => written,
            Kind::Pipe => written.saturating_sub(asked(libc::FIONREAD).unwrap_or(0)),
            // For sockets, the kernel counts memory, not bytes, and resets the counter when the
            // reader ends.
            Kind::Socket => match asked(libc::TIOCOUTQ) {
                Some(1..) => self.taken,
                Some(0) | None if is_closed(0) => self.taken,
                Some(0) | None => written,
            },
        };
        self.taken = self.taken.max(taken);
        self.taken
    }

    /// Whether the reader has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.borrow().closed
    }

    /// Returns the error if stdout cannot be written, for instance because a disk is full.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match &self.state.borrow().error {
            Some((kind, text)) => {
                let error = io::Error::new(*kind, text.clone());
                Err(Failure::local("cannot write to stdout", &error))
            }
            None => Ok(()),
        }
    }

    /// Waits until more bytes are written or the reader has ended. Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        // An error means that both threads have ended, so that nothing changes any more.
        if self.state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Waits until the reader of stdout has ended; for ever if stdout is not a pipe. Cancel-safe.
pub(crate) async fn closed() {
    let (closed, heard) = tokio::sync::oneshot::channel();
    let watch = move || {
        wait_closed();
        closed.send(()).ok();
    };
    let started = thread::Builder::new().spawn(watch);
    if started.is_err() || heard.await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn write_all(lines: &mpsc::Receiver<Vec<u8>>, state: &watch::Sender<WriterProgress>) {
    while let Ok(mut bytes) = lines.recv() {
        while bytes.len() < WRITE_BYTES_MAX
            && let Ok(more) = lines.try_recv()
        {
            bytes.extend(more);
        }
        let mut stdout = io::stdout().lock();
        let shown = crate::terminal::for_stdout(&bytes);
        let written = stdout.write_all(&shown).and_then(|()| stdout.flush());
        drop(stdout);
        let is_over = written.is_err();
        state.send_modify(|state| match written {
            Ok(()) => state.written += bytes.len() as u64,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => state.closed = true,
            Err(error) => state.error = Some((error.kind(), error.to_string())),
        });
        if is_over {
            return;
        }
    }
}

fn kind() -> io::Result<Kind> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let kind = stdout.metadata()?.file_type();
    Ok(match kind {
        kind if kind.is_fifo() => Kind::Pipe,
        kind if kind.is_socket() => Kind::Socket,
        _ => Kind::File,
    })
}

/// Blocks until the reader of stdout has ended.
fn wait_closed() {
    while !is_closed(-1) {}
}

/// Whether the reader of stdout has ended. Waits for it for up to `wait_ms` milliseconds; -1 means
/// for ever.
#[allow(unsafe_code, reason = "the standard library cannot poll")]
fn is_closed(wait_ms: i32) -> bool {
    // `poll` always reports errors and hang-ups, so no events have to be requested.
    let mut stdout = libc::pollfd {
        fd: io::stdout().as_raw_fd(),
        events: 0,
        revents: 0,
    };
    // SAFETY: the pointer refers to one valid entry, which is also the given length.
    let count = unsafe { libc::poll(&raw mut stdout, 1, wait_ms) };
    count > 0 && stdout.revents != 0
}

/// Asks the kernel for a counter of stdout; `None` if stdout does not have it.
#[allow(unsafe_code, reason = "the standard library has no ioctl")]
fn asked(question: libc::Ioctl) -> Option<u64> {
    let mut answer: libc::c_int = 0;
    // SAFETY: both requests that this module uses write one int.
    let result = unsafe { libc::ioctl(io::stdout().as_raw_fd(), question, &raw mut answer) };
    (result == 0).then(|| u64::try_from(answer).unwrap_or(0))
}
