//! Keeps the access keys of ServiceAccounts on the disk, so that a broker that restarts knows them
//! without the operator. The file has no password, only keys that are derived from them.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use millrace_access::{Access, AccountKey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::private_file;

/// Name of the file in the data directory.
const FILE: &str = "access-keys.json";
/// Version of the file's format.
const VERSION: u32 = 1;

/// The file with the access keys.
pub(crate) struct AccessKeyStore {
    path: PathBuf,
    access: Access,
    /// What the file has; `None` if there is no usable file.
    written: Mutex<Option<Vec<AccountKey>>>,
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct KeptKeys {
    version: u32,
    keys: Vec<AccountKey>,
}

impl AccessKeyStore {
    /// Uses the keys in the file, if there is one. A file that cannot be used is logged, and the
    /// operator brings the keys again.
    pub(crate) fn open(data_dir: &Path, access: &Access) -> Self {
        let path = data_dir.join(FILE);
        let written = read(&path).unwrap_or_else(|error| {
            warn!(?path, error, "the kept access keys cannot be used");
            None
        });
        if let Some(keys) = &written {
            access.replace_account_keys(keys);
        }
        Self {
            path,
            access: access.clone(),
            written: Mutex::new(written),
        }
    }

    /// Uses these keys and no others. Waits for the disk if they have changed.
    ///
    /// # Errors
    /// If the file cannot be written. The keys are in use nevertheless.
    pub(crate) fn replace(&self, keys: Vec<AccountKey>) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.as_ref() == Some(&keys) {
            return Ok(());
        }
        self.access.replace_account_keys(&keys);
        *written = None;
        let version = VERSION;
        let kept = KeptKeys { version, keys };
        if let Err(error) = private_file::replace(&self.path, &serde_json::to_vec(&kept)?) {
            // The next start must not bring back a key that was withdrawn.
            drop(fs::remove_file(&self.path));
            return Err(error);
        }
        *written = Some(kept.keys);
        Ok(())
    }
}

impl fmt::Debug for AccessKeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessKeyStore")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// `None` if there is no file. The error shows nothing of its content.
fn read(path: &Path) -> Result<Option<Vec<AccountKey>>, String> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let kept: KeptKeys = serde_json::from_slice(&text)
        .map_err(|error| format!("it is damaged at byte {}", error.column()))?;
    match kept.version {
        VERSION => Ok(Some(kept.keys)),
        other => Err(format!("its format {other} is not known")),
    }
}
