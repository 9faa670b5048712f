//! Raises the limit for open files and sockets as far as the system allows. The usual limit of 1024
//! is too low for connections and segments. It exists for old programs that use `select`.

use rustix::process::{Resource, getrlimit, setrlimit};

/// The limit after [`raise`].
pub(super) fn limit() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

/// Raises the soft limit to the hard limit.
pub(super) fn raise() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}
