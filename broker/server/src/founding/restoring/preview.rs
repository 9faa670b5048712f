//! The dry run of a restore. Writes nothing, and opens no port.

use std::path::Path;
use std::sync::Arc;

use millrace_backup::{Backup, RestoreError, RestoreForecast, forecast};
use millrace_node::{Host, SystemHost};
use millrace_storage::{Disk as _, RealDisk};

use super::{RestoreFailure, Restorer};
use crate::config::Config;
use crate::lifecycle::node_options;

/// What `--restore-from` would do with a configuration.
#[derive(Debug)]
pub struct RestorePreview {
    /// The backup that would be restored.
    pub backup: Backup,
    /// Its content, and the part that would expire.
    pub forecast: RestoreForecast,
    /// Free space of the disk that the data directory is or would be on, if the system tells it.
    pub free_bytes: Option<u64>,
    /// Why the restore would be refused.
    pub refusal: Option<RestoreFailure>,
}

/// Says what a node with this configuration would restore.
///
/// # Errors
/// If the configuration names no backup, or the backup cannot be found or read.
pub async fn preview_restore(config: &Config) -> Result<RestorePreview, RestoreFailure> {
    let reserve_bytes = node_options(config).free_bytes_min();
    let restorer = Restorer::of(config, reserve_bytes);
    let restorer = restorer.ok_or_else(|| RestoreFailure::Settings("it is missing".into()))?;
    let host: Arc<dyn Host> = Arc::new(SystemHost::current());
    let backup = restorer.choose(&host).await?;
    let forecast = forecast(&host, &backup).await;
    let forecast = forecast.map_err(|error| restorer.failure(error))?;
    let free_bytes = free_bytes(&config.data_dir);
    let original = backup.name().cluster();
    // Opening the directory would create files. Every directory that has served has a journal.
    let refusal = if config.data_dir.join("journal").exists() {
        Some(RestoreFailure::OntoData {
            wanted: restorer.source(),
            path: config.data_dir.clone(),
            found: "has data".into(),
        })
    } else if config.cluster_id.as_deref() == Some(original) {
        Some(restorer.failure(RestoreError::SameCluster(original.into())))
    } else {
        let needed = forecast.disk_bytes.saturating_add(reserve_bytes);
        let fits = RestoreError::check_room(needed, free_bytes.unwrap_or(u64::MAX));
        fits.err().map(|error| restorer.failure(error))
    };
    Ok(RestorePreview {
        backup,
        forecast,
        free_bytes,
        refusal,
    })
}

/// Free space below a directory, or below the nearest one above it that exists.
fn free_bytes(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let existing = directory.ancestors().find(|path| path.exists())?;
    RealDisk.free_bytes(existing).ok()
}
