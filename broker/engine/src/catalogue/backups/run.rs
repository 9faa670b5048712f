//! An order for a backup, and the record of the attempt to carry it out. These are stored formats.

use alloc::format;
use alloc::string::String;

use millrace_types::{NodeId, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::{BACKUP_NAME_BYTES_MAX, BACKUP_TEXT_BYTES_MAX};
use crate::refusal;

/// Begins the first line of `failure` in a success that lacks something.
const LACKS: &str = "the backup lacks ";

/// What the catalogue keeps of an order for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrder {
    /// Name of the series.
    pub series: String,
    /// Recognises a repeated order of the series; empty if the order is not repeated.
    pub order_id: String,
    /// The bucket's URL.
    pub url: String,
    /// The run has failed if it takes longer.
    pub timeout_ms: u64,
    /// When the next backup of the series is due; `None` without a schedule.
    pub next_due: Option<Wall>,
}

/// Identifies the call that carries out a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRunner {
    /// A random number that the node chooses anew at each start.
    pub process: u64,
    /// A random number of the call, by which it finds its run.
    pub ticket: u64,
}

/// How far a run has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupPhase {
    /// The shards agree on the moment.
    #[default]
    Cutting,
    /// States and messages are written to the bucket.
    Uploading,
    /// The backup is complete, and older ones are removed.
    Pruning,
    /// The run has ended with a complete backup.
    Succeeded,
    /// The run has ended without a backup.
    Failed,
}

/// What a run has done so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// The catalogue itself sets `Succeeded` or `Failed` when the run ends.
    pub phase: BackupPhase,
    /// The backup has everything that was acknowledged before this time.
    pub moment: Option<Wall>,
    /// How long shards took no commands, for the moment.
    pub pause_ms: u64,
    /// The backup's name in the bucket; empty until it is complete.
    pub backup: String,
    /// Bytes written to the bucket.
    pub bytes_sent: u64,
    /// An estimate of `bytes_sent` at the end.
    pub bytes_to_send: u64,
    /// Size of the backup, with what it shares with earlier ones.
    pub bytes: u64,
}

/// One attempt to make a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// Identifies the run within the cluster; later runs have higher ids.
    pub id: u64,
    /// Name of the series.
    pub series: String,
    /// The id of the order; may be empty.
    pub order_id: String,
    /// The bucket's URL.
    pub url: String,
    /// The node that took the order, and uploads.
    pub node: NodeId,
    /// `None` if the order was refused.
    pub runner: Option<BackupRunner>,
    /// When the order was recorded.
    pub started: Wall,
    /// When the run has failed at the latest.
    pub deadline: Wall,
    /// `None` while it runs.
    pub ended: Option<Wall>,
    /// Why the run failed; of a success, what [`Self::missing_and_cause`] reads. Otherwise empty.
    pub failure: String,
    /// What the node has reported last.
    pub progress: BackupProgress,
}

impl BackupOrder {
    /// Checks the texts of the order.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the text that is too long or has a control character.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.series.is_empty() {
            return Err(refusal::invalid(String::from("the series has no name")));
        }
        check_text(
            "the name of the series",
            &self.series,
            BACKUP_NAME_BYTES_MAX,
        )?;
        check_text("the id of the order", &self.order_id, BACKUP_NAME_BYTES_MAX)?;
        check_text("the URL of the bucket", &self.url, BACKUP_TEXT_BYTES_MAX)
    }
}

impl BackupRun {
    /// The `failure` of a success that lacks these queues and topics, up to pruning's own cause.
    #[must_use]
    pub fn lacking(missing: &str) -> String {
        let missing = &missing[..missing.floor_char_boundary(BACKUP_TEXT_BYTES_MAX / 2)];
        format!("{LACKS}{missing}\n")
    }

    /// What the backup lacks, and why the run or its pruning has failed. Either may be empty.
    #[must_use]
    pub fn missing_and_cause(&self) -> (&str, &str) {
        let both = self
            .failure
            .strip_prefix(LACKS)
            .and_then(|it| it.split_once('\n'));
        both.unwrap_or(("", &self.failure))
    }

    /// True if the run is for an order with the same series and id.
    pub(super) fn is_for(&self, order: &BackupOrder) -> bool {
        !order.order_id.is_empty() && self.order_id == order.order_id && self.series == order.series
    }
}

pub(super) fn check_text(what: &str, text: &str, bytes_max: usize) -> Result<(), Refusal> {
    if text.len() > bytes_max {
        let bytes = text.len();
        let message = format!("{what} has {bytes} bytes, and may have {bytes_max}");
        return Err(refusal::invalid(message));
    }
    if text.contains(char::is_control) {
        return Err(refusal::invalid(format!("{what} has a control character")));
    }
    Ok(())
}
