//! Keeps a copy of the operator's access file in the data directory while its mode is `Enforce`.
//! An older operator writes no access file, and older resource definitions drop `spec.auth`: by the
//! copy, the broker goes on refusing clients until a file names another mode.

use std::path::{Path, PathBuf};
use std::{fs, io};

use millrace_access::{AccessFile, Author, Mode};
use tracing::warn;

use crate::private_file;

/// Name of the copy in the data directory.
const FILE: &str = "access-enforced.json";

/// The last access file of the operator, if that had the mode `Enforce`.
#[derive(Debug)]
pub(crate) struct EnforcedFile {
    path: PathBuf,
    file: Option<AccessFile>,
    /// False while the disk has another state than `file`.
    is_stored: bool,
}

impl EnforcedFile {
    /// Reads the copy. One that cannot be read stands for a file that lets nobody in.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let read = match fs::read_to_string(&path) {
            Ok(text) => {
                Some(AccessFile::read(&text, Author::Operator).map_err(|it| it.to_string()))
            }
            // A data directory that cannot be used is reported when it is opened.
            Err(_) if !path.exists() => None,
            Err(error) => Some(Err(error.to_string())),
        };
        let file = read.map(|read| {
            read.unwrap_or_else(|error| {
                warn!(?path, error, "the kept access file cannot be used");
                AccessFile::default()
            })
        });
        Self {
            path,
            file,
            is_stored: true,
        }
    }

    /// The file that holds while the operator provides none.
    pub(crate) fn fallback(&self) -> Option<&AccessFile> {
        let file = self.file.as_ref()?;
        warn!(
            path = ?self.path,
            "the cluster names no access mode, so the broker keeps enforcing the last rights; \
             spec.auth.mode changes that"
        );
        Some(file)
    }

    /// Notes a file of the operator, and returns the one that holds.
    pub(crate) fn choose(&mut self, new: AccessFile) -> AccessFile {
        if new.mode != Mode::Enforce
            && new.mode_is_assumed
            && let Some(kept) = self.fallback()
        {
            let mut kept = kept.clone();
            // The keys come from the API server, not from the settings that were lost.
            kept.service_accounts.issuers = new.service_accounts.issuers;
            return kept;
        }
        let file = (new.mode == Mode::Enforce).then(|| new.clone());
        self.is_stored &= self.file == file;
        self.file = file;
        new
    }

    /// Writes or removes the copy, if it has changed. The data directory has to be open.
    ///
    /// # Errors
    /// If the disk refuses. The next call tries again.
    pub(crate) fn store(&mut self) -> io::Result<()> {
        if self.is_stored {
            return Ok(());
        }
        match &self.file {
            Some(file) => private_file::replace(&self.path, &serde_json::to_vec(file)?)?,
            None if self.path.exists() => fs::remove_file(&self.path)?,
            None => {}
        }
        self.is_stored = true;
        Ok(())
    }
}
