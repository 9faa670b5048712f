//! The manifest makes a backup exist. It is JSON, so that people and scripts can read it.
//!
//! Its first field is the SHA-256 of all bytes behind that field's value. Every later format keeps
//! this beginning and the field `format`, so that a reader can tell a later version from damage.

use millrace_types::{SHARDS_MAX, ShardId, Wall};
use serde::{Deserialize, Serialize};

use crate::layout::{Part, PartSizes};
use crate::object::{ObjectFacts, check_size, sha256_hex};
use crate::{BackupError, BackupName, Provenance};

/// The format that this version writes, and the latest that it reads.
pub const BACKUP_FORMAT: u32 = 1;

/// Upper bound of a manifest. One with the most shards has about 100 KiB.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 1 << 20;
const VERSION_BYTES_MAX: usize = 64;
const OPENING: &str = "{\n  \"sha256\": \"";

/// Describes a backup. With the objects that it names it is all that a restore needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    /// Version of the format of all objects of this backup.
    pub format: u32,
    /// `CLUSTER-ID/TIME`.
    pub name: String,
    /// Orders the backups of a cluster in a bucket, whatever the clocks said: later is greater.
    pub sequence: u64,
    /// The backup has everything that was acknowledged before this time.
    pub moment: Wall,
    /// Id of the cut at which it was made.
    pub cut: u64,
    /// Version of the broker that made it.
    pub version: String,
    /// The cluster's feature level at the moment.
    pub feature_level: u32,
    /// The backup with which it shares packs, for information. A restore does not need that one.
    pub base: Option<String>,
    /// Size of all its objects but the manifest, with the packs that it shares.
    pub bytes: u64,
    /// The part of `bytes` that was uploaded for it.
    pub bytes_sent: u64,
    /// `None` in backups of version 0.3.0, which ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provenance: Option<Provenance>,
    /// The last pack that was read back. The next backup goes on behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_until: Option<String>,
    /// The list of its packs.
    pub packs: ObjectFacts,
    /// All shards in order, from the metadata shard on.
    pub shards: Vec<ShardManifest>,
}

/// Describes one shard of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardManifest {
    /// Its number.
    pub shard: ShardId,
    /// Number of its live messages.
    pub messages: u64,
    /// Size of its chunks, which is what a restore downloads of the packs.
    pub chunk_bytes: u64,
    /// The engine's snapshot.
    pub state: ObjectFacts,
    /// The live offsets, and where their messages are.
    pub outline: ObjectFacts,
}

/// What all formats have in common.
#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

impl BackupManifest {
    /// Number of live messages in all shards.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let messages = self.shards.iter().map(|shard| shard.messages);
        messages.fold(0, u64::saturating_add)
    }

    /// Number of shards without the metadata shard.
    #[must_use]
    pub fn data_shards(&self) -> u32 {
        u32::try_from(self.shards.len().saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// Name of its series.
    #[must_use]
    pub fn series(&self) -> Option<&str> {
        Some(&self.provenance.as_ref()?.series)
    }

    /// Names the queues and topics whose messages it lacks.
    #[must_use]
    pub fn missing(&self) -> Option<String> {
        let absent = self.provenance.as_ref()?.absent.iter();
        let named =
            absent.filter_map(|(shard, it)| Some(format!("{} in shard {shard}", it.as_ref()?)));
        named.reduce(|all, next| format!("{all}; {next}"))
    }

    pub(crate) fn shard(&self, shard: ShardId) -> Result<&ShardManifest, BackupError> {
        let found = self.shards.get(shard.get() as usize);
        found.ok_or(BackupError::NoShard(shard.get()))
    }

    /// The other objects in the backup's directory.
    pub(crate) fn parts(&self) -> Vec<(Part, &ObjectFacts)> {
        let mut parts = vec![(Part::PackList, &self.packs)];
        for shard in &self.shards {
            parts.push((Part::State(shard.shard), &shard.state));
            parts.push((Part::Outline(shard.shard), &shard.outline));
        }
        parts
    }

    /// Checks that a listing of the backup's directory has all of these with their sizes.
    pub(crate) fn check_parts(
        &self,
        name: &BackupName,
        listed: &PartSizes,
    ) -> Result<(), BackupError> {
        self.parts().into_iter().try_for_each(|(part, facts)| {
            check_size(&name.key(part), facts.bytes, listed.get(&part).copied())
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string_pretty(self).expect("a manifest has only plain fields");
        seal(format!("{json}\n").as_bytes())
    }

    pub(crate) fn decode(name: &BackupName, content: &[u8]) -> Result<Self, BackupError> {
        let key = name.key(Part::Manifest);
        let opened = content.strip_prefix(OPENING.as_bytes());
        let Some((sum, covered)) = opened.and_then(|rest| rest.split_at_checked(64)) else {
            return Err(BackupError::damaged(
                &key,
                "it does not begin as a manifest",
            ));
        };
        if sha256_hex(covered).as_bytes() != sum {
            return Err(BackupError::altered(&key));
        }
        // The parser's own text would repeat the content.
        let invalid = |error: serde_json::Error| {
            BackupError::damaged(&key, format!("line {} is not valid", error.line()))
        };
        let Versioned { format: found } = serde_json::from_slice(content).map_err(invalid)?;
        if found > BACKUP_FORMAT {
            return Err(BackupError::LaterFormat { key, found });
        }
        let manifest: Self = serde_json::from_slice(content).map_err(invalid)?;
        match manifest.flaw(name) {
            Some(flaw) => Err(BackupError::damaged(&key, flaw)),
            None => Ok(manifest),
        }
    }

    fn flaw(&self, name: &BackupName) -> Option<&'static str> {
        let mut numbered = self.shards.iter().zip(0..);
        let is_printable = self.version.bytes().all(|byte| byte.is_ascii_graphic());
        let base = self.base.as_deref().map(str::parse::<BackupName>);
        if self.name != name.to_string() {
            Some("it is the manifest of another backup")
        } else if self.format == 0 || !is_printable || self.version.len() > VERSION_BYTES_MAX {
            Some("its format or version is not valid")
        } else if matches!(base, Some(Err(_))) {
            Some("its base is not the name of a backup")
        } else if !numbered.all(|(shard, number)| shard.shard.get() == number)
            || !(1..=SHARDS_MAX).contains(&self.data_shards())
        {
            Some("its shards are not those of a cluster")
        } else if !self.parts().iter().all(|(_, facts)| facts.is_sound()) {
            Some("the size or checksum of an object is not valid")
        } else {
            None
        }
    }
}

/// Puts the checksum into a JSON object as its first field.
pub(crate) fn seal(json: &[u8]) -> Vec<u8> {
    let covered = [b"\",", json.get(1..).unwrap_or_default()].concat();
    let sum = sha256_hex(&covered);
    [OPENING.as_bytes(), sum.as_bytes(), &covered].concat()
}
