//! The changes of the records of backups. Variants keep their positions. Each command can be
//! repeated after an unknown outcome.

use alloc::string::String;

use millrace_types::NodeId;
use serde::{Deserialize, Serialize};

use super::run::{BackupOrder, BackupProgress, BackupRunner};

/// A change of the records of backups. Its outcome is their revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Begins a run, unless the order has begun one. Refused while another run is alive.
    Begin {
        /// What was ordered.
        order: BackupOrder,
        /// The node that carries out the run.
        node: NodeId,
        /// The call that does so.
        runner: BackupRunner,
    },
    /// Records progress, which also shows that the run is alive. Ignored if the run has ended.
    Note {
        /// Id of the run.
        run: u64,
        /// The work that is done so far.
        progress: BackupProgress,
    },
    /// Ends a run. It has succeeded if its backup is complete, even if it was given up before.
    End {
        /// Id of the run.
        run: u64,
        /// The work that was done; `None` if another node than its runner ends it.
        progress: Option<BackupProgress>,
        /// What has failed; empty if nothing has.
        cause: String,
    },
    /// Records an order that a node has refused as a failure of its series.
    Refuse {
        /// What was ordered.
        order: BackupOrder,
        /// The node that has refused.
        node: NodeId,
        /// Why it has.
        cause: String,
    },
    /// Ends the run of a series, if there is one.
    Cancel {
        /// Name of the series.
        series: String,
        /// A random number of the call, by which it learns whether it has ended a run.
        ticket: u64,
        /// Whether the series is removed, too.
        forget: bool,
    },
}
