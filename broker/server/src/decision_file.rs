//! Keeps the rights that the API server has granted on the disk, so that a broker that restarts
//! while the operator or the API server is away goes on serving its clients.
//!
//! Promises: a restart makes no right last longer than `failStaticFor` after its last confirmation.
//! A withdrawn right and a deleted ServiceAccount are written at once. A file that cannot be read
//! grants nothing, and one that cannot be replaced is removed.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use millrace_access::{Access, KeptDecisions, Moment};
use millrace_cluster::{Kind, Stop, Tasks};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::private_file;

/// Name of the file in the data directory.
const FILE: &str = "access-decisions.json";
/// Version of the file's format.
const VERSION: u32 = 1;
/// Time after the start in which the kept rights do not count. An operator that runs calls within
/// five seconds, and then decides anew about rights that were withdrawn while the broker was down.
const OPERATOR_CALLS_WITHIN: Duration = Duration::from_secs(6);
/// Interval at which new and confirmed rights are written.
const WRITE_EVERY: Duration = Duration::from_secs(30);
/// The interval grows by `WRITE_EVERY` for each this many rights. The file is replaced as a whole,
/// and a large fleet must not take more of the disk's time than a small one.
const RIGHTS_PER_INTERVAL: usize = 20_000;

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct DecisionFile {
    version: u32,
    decisions: KeptDecisions,
}

/// What the file has now.
struct Written {
    decisions: KeptDecisions,
    /// One moment for all conversions between the clocks, so that equal decisions give equal files.
    moment: Moment,
}

impl Written {
    fn new(decisions: KeptDecisions) -> Self {
        let moment = Moment::now();
        Self { decisions, moment }
    }
}

/// Uses the decisions in the file, and keeps it up to date until the tasks end.
pub(crate) fn start(data_dir: &Path, access: &Access, tasks: &Tasks) {
    let path = data_dir.join(FILE);
    let kept = read(&path).unwrap_or_else(|error| {
        warn!(
            ?path,
            error, "the kept decisions about rights cannot be used"
        );
        KeptDecisions::default()
    });
    access.restore_deleted_accounts(&kept, Moment::now());
    let keeping = keep(path, access.clone(), kept, tasks.stop().clone());
    tasks.spawn(Kind::Vital, "kept decisions", keeping);
}

async fn keep(
    path: PathBuf,
    access: Access,
    mut kept: KeptDecisions,
    stop: Stop,
) -> Result<(), Infallible> {
    let mut withdrawals = access.changes();
    if kept.has_rights() {
        tokio::select! {
            biased;
            () = stop.ended() => {}
            () = sleep(OPERATOR_CALLS_WITHIN) => {}
        }
        let access = access.clone();
        let restoring = spawn_blocking(move || (access.restore_rights(&kept, Moment::now()), kept));
        let rights;
        (rights, kept) = restoring.await.unwrap_or_default();
        info!(
            rights,
            "rights from before the restart count until the operator decides anew"
        );
    }
    let mut written = Written::new(kept);
    let mut is_over = false;
    loop {
        let (path, access) = (path.clone(), access.clone());
        let updated = spawn_blocking(move || update(&path, &access, written)).await;
        written = updated.unwrap_or_else(|_| Written::new(KeptDecisions::default()));
        if is_over {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = stop.ended() => is_over = true,
            Ok(()) = withdrawals.changed() => {}
            () = sleep(write_interval(written.decisions.right_count())) => {}
        }
    }
}

fn write_interval(rights: usize) -> Duration {
    let intervals = rights.div_ceil(RIGHTS_PER_INTERVAL).max(1);
    WRITE_EVERY.saturating_mul(intervals.try_into().unwrap_or(u32::MAX))
}

/// Replaces the file if the decisions have changed. Blocks for a time that grows with their number.
fn update(path: &Path, access: &Access, written: Written) -> Written {
    if access.kept_decisions(written.moment) == written.decisions {
        return written;
    }
    drop(written);
    let moment = Moment::now();
    let (version, decisions) = (VERSION, access.kept_decisions(moment));
    let file = DecisionFile { version, decisions };
    let text = serde_json::to_vec(&file).map_err(io::Error::from);
    if let Err(error) = text.and_then(|text| private_file::replace(path, &text)) {
        warn!(?path, %error, "decisions about rights cannot be kept");
        // The next start must not bring back a right that was withdrawn.
        drop(fs::remove_file(path));
        return Written::new(KeptDecisions::default());
    }
    let decisions = file.decisions;
    Written { decisions, moment }
}

/// No decisions if there is no file.
fn read(path: &Path) -> Result<KeptDecisions, String> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(KeptDecisions::default());
        }
        text => text.map_err(|error| error.to_string())?,
    };
    let file: DecisionFile = serde_json::from_slice(&text)
        .map_err(|error| format!("it is damaged at byte {}", error.column()))?;
    match file.version {
        VERSION => Ok(file.decisions),
        other => Err(format!("its format {other} is not known")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_file_is_written_less_often() {
        let seconds = [0, 20_000, 20_001, 200_000].map(|rights| write_interval(rights).as_secs());
        assert_eq!(seconds, [30, 30, 60, 300]);
    }
}
