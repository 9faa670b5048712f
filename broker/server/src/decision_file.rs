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

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct DecisionFile {
    version: u32,
    decisions: KeptDecisions,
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
    mut written: KeptDecisions,
    stop: Stop,
) -> Result<(), Infallible> {
    let mut withdrawals = access.changes();
    if written.has_rights() {
        tokio::select! {
            biased;
            () = stop.ended() => {}
            () = sleep(OPERATOR_CALLS_WITHIN) => {}
        }
        let rights = access.restore_rights(&written, Moment::now());
        info!(
            rights,
            "rights from before the restart count until the operator decides anew"
        );
    }
    // One moment for all conversions between the clocks, so that equal decisions give equal files.
    let mut moment = Moment::now();
    let mut is_over = false;
    loop {
        if access.kept_decisions(moment) != written {
            moment = Moment::now();
            written = store(&path, access.kept_decisions(moment)).await;
        }
        if is_over {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = stop.ended() => is_over = true,
            Ok(()) = withdrawals.changed() => {}
            () = sleep(WRITE_EVERY) => {}
        }
    }
}

/// Replaces the file, and returns what it has now.
async fn store(path: &Path, decisions: KeptDecisions) -> KeptDecisions {
    let path = path.to_owned();
    let storing = tokio::task::spawn_blocking(move || {
        let version = VERSION;
        let file = DecisionFile { version, decisions };
        let text = serde_json::to_vec(&file).map_err(io::Error::from);
        if let Err(error) = text.and_then(|text| private_file::replace(&path, &text)) {
            warn!(?path, %error, "decisions about rights cannot be kept");
            // The next start must not bring back a right that was withdrawn.
            drop(fs::remove_file(&path));
            return KeptDecisions::default();
        }
        file.decisions
    });
    storing.await.unwrap_or_default()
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
