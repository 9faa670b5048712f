//! Decides whether a node of a cluster applies its topology file. A restart must not undo what
//! another node has applied since, so each node remembers the last file that it had, and the
//! cluster remembers the files that it has replaced.

use std::path::{Path, PathBuf};
use std::{fs, io};

use millrace_engine::catalogue::FileDigest;
use tracing::warn;

use crate::private_file;

/// Name of the record in the data directory.
const FILE: &str = "topology-file.sha256";

/// The digest of the last topology file that this node had, on its disk.
#[derive(Clone, Debug)]
pub(super) struct Record(PathBuf);

impl Record {
    pub(super) fn in_dir(data_dir: &Path) -> Self {
        Self(data_dir.join(FILE))
    }

    /// Why a file must not be applied; `None` if it is news. `applied` has the files that the
    /// cluster remembers, the present one last.
    pub(super) fn skips(&self, file: &FileDigest, applied: &[FileDigest]) -> Option<&'static str> {
        match self.read() {
            Some(last) => (last == *file).then_some("this node has had the same file before"),
            None => {
                let (_, replaced) = applied.split_last()?;
                let why = "the cluster has replaced this file by another one";
                replaced.contains(file).then_some(why)
            }
        }
    }

    /// Remembers a file. After a failure, the node has an earlier record or none.
    pub(super) async fn write(&self, file: FileDigest) {
        if self.read() == Some(file) {
            return;
        }
        let path = self.0.clone();
        let written = tokio::task::spawn_blocking(move || private_file::replace(&path, &file));
        if let Err(error) = written.await.unwrap_or_else(|it| Err(io::Error::other(it))) {
            warn!(path = %self.0.display(), %error, "the topology file cannot be remembered");
        }
    }

    /// A record that cannot be read counts as none.
    fn read(&self) -> Option<FileDigest> {
        fs::read(&self.0).ok()?.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_skips_its_last_file_and_without_a_record_one_that_was_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let record = Record::in_dir(dir.path());
        let (old, present, new) = ([1; 32], [2; 32], [3; 32]);
        let skipped = || [old, present, new].map(|it| record.skips(&it, &[old, present]).is_some());
        assert_eq!(skipped(), [true, false, false]);
        record.write(present).await;
        assert_eq!(skipped(), [false, true, false]);
    }
}
