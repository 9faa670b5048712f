//! Exit codes of `millrace serve`. Supervisors and tests depend on them, so a code never changes
//! its meaning.

/// The node was asked to stop, and has drained.
pub const OK: u8 = 0;
/// Any error without a code of its own.
pub const FAILURE: u8 = 1;
/// The command line or the configuration is wrong.
pub const USAGE: u8 = 2;
/// An address to listen on is in use or does not belong to this machine.
pub const LISTEN: u8 = 10;
/// The data directory cannot be read or written.
pub const DATA_DIR: u8 = 11;
/// Another process uses the data directory.
pub const DATA_DIR_LOCKED: u8 = 12;
/// The data directory belongs to another cluster or node.
pub const DATA_DIR_FOREIGN: u8 = 13;
/// A newer version wrote the data directory.
pub const DATA_DIR_NEWER: u8 = 14;
/// The data directory is damaged.
pub const DATA_DIR_DAMAGED: u8 = 15;
/// The topology file is wrong, or the topology cannot be applied.
pub const TOPOLOGY: u8 = 16;
/// The backup cannot be restored: because of its bucket, an object, its version or its size.
pub const RESTORE: u8 = 17;
/// The disk failed while the node was serving. All acknowledged messages are on disk. The same as
/// `EX_SOFTWARE` of sysexits.
pub const FAILED: u8 = 70;
/// The node has to be started again to carry out a restore or recovery. The same as `EX_TEMPFAIL`
/// of sysexits.
pub const RESTART: u8 = 75;
/// A second SIGINT arrived while the node was draining. 128 + the signal, as in a shell.
pub const INTERRUPTED: u8 = 130;
/// A second SIGTERM arrived while the node was draining. 128 + the signal.
pub const TERMINATED: u8 = 143;

/// The code of a node that has stopped by itself, for the reason that `Running::failed` gives.
#[must_use]
pub fn of_failure(reason: &str) -> u8 {
    match reason {
        millrace_node::Failure::RESTART => RESTART,
        _ => FAILED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_for_a_restore_is_no_failure_of_the_disk() {
        assert_eq!(of_failure(millrace_node::Failure::RESTART), RESTART);
        assert_ne!(of_failure("cannot sync the journal"), RESTART);
    }
}
