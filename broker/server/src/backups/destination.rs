//! Checks that a node can keep backups in a bucket, before the cluster is asked for anything.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use millrace_backup::{Bucket, probe};
use millrace_bucket::BucketSettings;
use millrace_node::{Host, SystemHost};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The caller waits for the check. A request to S3 gives up earlier, and names the cause.
const CHECK_WITHIN: Duration = Duration::from_secs(10);

/// Opens a bucket, and writes, reads and deletes a small object there.
///
/// # Errors
/// Why the bucket cannot be used, without any secret.
pub(super) async fn check(
    settings: BucketSettings,
    data_dir: &Path,
) -> Result<Arc<dyn Bucket>, String> {
    let (url, data_dir) = (settings.shown_url(), data_dir.to_owned());
    let checked = timeout(CHECK_WITHIN, async {
        // Opening reads the system's certificates, and a directory may be on a slow file system.
        let opened = spawn_blocking(move || open(&settings, &data_dir)).await;
        let bucket = opened.map_err(|_| "the bucket could not be opened".to_owned())??;
        let host: Arc<dyn Host> = Arc::new(SystemHost::current());
        let probed = probe(&host, &bucket).await;
        probed.map(|()| bucket).map_err(|error| error.to_string())
    });
    let seconds = CHECK_WITHIN.as_secs();
    let late = |_| Err(format!("{url} has not answered within {seconds} s"));
    checked.await.unwrap_or_else(late)
}

fn open(settings: &BucketSettings, data_dir: &Path) -> Result<Arc<dyn Bucket>, String> {
    let bucket = millrace_bucket::open(settings).map_err(|error| error.to_string())?;
    match bucket.url().strip_prefix("file://") {
        Some(directory) if resolved(directory.as_ref()).starts_with(resolved(data_dir)) => Err(
            format!("{directory} is inside the broker's data directory, and would be lost with it"),
        ),
        _ => Ok(bucket),
    }
}

/// The absolute path without `..` and symbolic links. Its last parts need not exist.
fn resolved(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut real = PathBuf::new();
    for part in absolute.components() {
        if part == Component::ParentDir {
            real.pop();
        } else {
            real.push(part);
            real = real.canonicalize().unwrap_or(real);
        }
    }
    real
}
