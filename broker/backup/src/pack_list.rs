//! The list of all packs that a backup needs.
//!
//! ```text
//! list = magic 8 | postcard | SHA-256 of all before 32
//! ```
//!
//! It has a checksum of its own, because pruning also reads it where the manifest is damaged or
//! already deleted. It is not part of the manifest, so that listing stays quick with many packs.

use millrace_types::Wall;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::layout::{PackId, PackListing, PackSizes, Part};
use crate::object::check_size;
use crate::pack::{PACK_BYTES_MAX, PackDigest};
use crate::{BackupError, BackupName};

const MAGIC: [u8; 8] = *b"MRBKLST1";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PackList {
    /// The time in the name of its backup.
    pub(crate) time: Wall,
    /// The upload that made the backup. Packs of other runs are shared with earlier backups.
    pub(crate) run: u64,
    /// Ascending by id.
    pub(crate) packs: Vec<PackEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PackEntry {
    pub(crate) id: PackId,
    pub(crate) bytes: u32,
    pub(crate) digest: PackDigest,
}

impl PackEntry {
    pub(crate) fn is_in(&self, listed: &PackSizes) -> bool {
        listed.get(&self.id) == Some(&u64::from(self.bytes))
    }
}

impl PackList {
    pub(crate) fn find(&self, id: PackId) -> Option<&PackEntry> {
        let at = self.packs.binary_search_by_key(&id, |pack| pack.id).ok()?;
        self.packs.get(at)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.packs.iter().map(|pack| u64::from(pack.bytes)).sum()
    }

    /// Checks that a listing has all these packs with their sizes.
    pub(crate) fn check(&self, name: &BackupName, listed: &PackSizes) -> Result<(), BackupError> {
        let Some(pack) = self.packs.iter().find(|pack| !pack.is_in(listed)) else {
            return Ok(());
        };
        let key = name.cluster.pack_key(pack.id);
        check_size(&key, pack.bytes.into(), listed.get(&pack.id).copied())
    }

    /// Like `check`, and refuses packs that are marked as damaged. A restore still tries those.
    pub(crate) fn check_trusted(
        &self,
        name: &BackupName,
        listed: &PackListing,
    ) -> Result<(), BackupError> {
        self.check(name, &listed.sizes)?;
        let marked = listed.damaged.iter().find(|id| self.find(**id).is_some());
        marked.map_or(Ok(()), |id| {
            Err(BackupError::altered(&name.cluster.pack_key(*id)))
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        seal(&postcard::to_vec(self).expect("a list has only plain fields"))
    }

    pub(crate) fn decode(name: &BackupName, content: &[u8]) -> Result<Self, BackupError> {
        let key = name.key(Part::PackList);
        let covered = match content.split_last_chunk::<32>() {
            Some((covered, sum)) if PackDigest::from(Sha256::digest(covered)) == *sum => covered,
            _ => return Err(BackupError::altered(&key)),
        };
        let decoded = covered.strip_prefix(&MAGIC).map(postcard::take_from_bytes);
        match decoded {
            Some(Ok((list, []))) if Self::is_sound(&list, name) => Ok(list),
            _ => Err(BackupError::damaged(&key, "it is not this backup's list")),
        }
    }

    fn is_sound(&self, name: &BackupName) -> bool {
        self.time == name.time()
            && self.packs.is_sorted_by(|one, next| one.id < next.id)
            && self.packs.iter().all(|pack| pack.bytes <= PACK_BYTES_MAX)
    }
}

/// Adds magic and checksum.
pub(crate) fn seal(encoded: &[u8]) -> Vec<u8> {
    let mut content = [&MAGIC, encoded].concat();
    let sum = Sha256::digest(&content);
    content.extend(sum);
    content
}
