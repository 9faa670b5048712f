//! The node's part in backups: one moment across all shards, access to their states and bodies at
//! that moment, and the catalogue's records. `docs/replication.md` says why the moment is sound.
//! This module knows no bucket.

pub(crate) mod records;

use std::sync::OnceLock;
use std::time::Duration;

use millrace_engine::Needs;
use millrace_types::{BACKUP_LEVEL, ErrorCode, Refusal};

use crate::node::Node;

pub(crate) const NEEDS: Needs = Needs {
    level: BACKUP_LEVEL,
    field: "a backup",
};

/// What a node has in memory for backups.
#[derive(Default)]
pub(crate) struct Backups {
    /// Tells this process from the node's earlier ones. It is chosen when it first begins a backup.
    pub(crate) process: OnceLock<u64>,
}

impl Node {
    /// A random number other than 0.
    fn random_id(&self) -> Result<u64, Refusal> {
        let random = self.host.random().map_err(|error| {
            let text = format!("the system has no random numbers: {error}");
            Refusal::new(ErrorCode::Internal, text)
        })?;
        Ok(random.max(1))
    }

    /// The result of some work; `None` if it takes longer than `time`.
    async fn within<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let late = self.host.sleep(time);
        tokio::select! {
            biased;
            result = work => Some(result),
            () = late => None,
        }
    }
}
