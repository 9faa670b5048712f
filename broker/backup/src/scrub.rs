//! Finds the packs of a base that a new backup must not use: those that are too old, archived or
//! damaged. Each backup reads a share of them back, and the next one goes on from there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};

use crate::hosted::{millis, wall};
use crate::layout::PackId;
use crate::listing::SMALL_REQUESTS_IN_FLIGHT;
use crate::pack_list::PackEntry;
use crate::plan::share;
use crate::take::unless_damaged;
use crate::verify::read_pack;
use crate::{Backup, BackupError, BucketError, TakeOptions};

/// Each backup reads at least as many bytes as so many full packs have.
const PACKS_MIN: u64 = 2;
/// All packs are read so many times within their greatest age.
const ROUNDS: u32 = 2;
/// Reading may take one in so many parts of the backup's timeout.
const TIMEOUT_PARTS: u32 = 4;

/// What the check of a base has found.
#[derive(Default)]
pub(crate) struct Scrub {
    /// The packs that may be used again.
    pub(crate) fit: BTreeSet<PackId>,
    /// The last pack that was read.
    pub(crate) checked_until: Option<PackId>,
    /// Damage seldom comes alone, so after any, only packs that were read are fit.
    has_damage: bool,
    read: BTreeSet<PackId>,
}

impl Scrub {
    pub(crate) async fn of(base: &Backup, options: &TakeOptions) -> Result<Self, BackupError> {
        let Some(list) = unless_damaged(base.pack_list().await)? else {
            return Ok(Self::default());
        };
        let listed = base.name().cluster.list_packs(&*base.bucket).await?;
        let (now, mut packs) = (wall(&base.host), list.packs.clone());
        packs.retain(|pack| {
            pack.is_in(&listed.sizes)
                && !listed.damaged.contains(&pack.id)
                && !pack.id.is_too_old(now, options.pack_age_max)
        });
        drop_archived(base, &mut packs).await?;
        let mut scrub = Self {
            fit: packs.iter().map(|pack| pack.id).collect(),
            checked_until: base
                .manifest()
                .checked_until
                .as_deref()
                .and_then(PackId::parse),
            has_damage: listed.damaged.iter().any(|id| list.find(*id).is_some()),
            read: BTreeSet::new(),
        };
        let done = packs.partition_point(|pack| Some(pack.id) <= scrub.checked_until);
        packs.rotate_left(done);
        let passed = now
            .as_millis()
            .saturating_sub(base.manifest().moment.as_millis());
        let due = share(list.bytes(), passed, millis(options.pack_age_max / ROUNDS));
        let due = due.max(PACKS_MIN * options.pack_bytes);
        let reading = scrub.read_back(base, packs, due, options);
        base.host
            .within(options.timeout / TIMEOUT_PARTS, reading)
            .await
            .transpose()?;
        if scrub.has_damage {
            scrub.fit.clone_from(&scrub.read);
        }
        Ok(scrub)
    }

    async fn read_back(
        &mut self,
        base: &Backup,
        packs: Vec<PackEntry>,
        bytes_due: u64,
        options: &TakeOptions,
    ) -> Result<(), BackupError> {
        let (began, mut bytes) = (base.host.now(), 0_u64);
        for pack in packs {
            if bytes >= bytes_due && !self.has_damage {
                break;
            }
            if let Some(due) = (bytes * 1000).checked_div(options.bytes_per_second_max) {
                let passed = base.host.now().saturating_duration_since(began);
                base.host
                    .sleep(Duration::from_millis(due).saturating_sub(passed))
                    .await;
            }
            let key = base.name().cluster.pack_key(pack.id);
            match read_pack(base.clone(), key, pack, Vec::new()).await {
                Ok(_) => _ = self.read.insert(pack.id),
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => {
                    self.has_damage = true;
                    base.mark_damage(&error).await?;
                }
            }
            bytes += u64::from(pack.bytes);
            self.checked_until = Some(pack.id);
        }
        Ok(())
    }
}

/// An archived object is listed like any other, but cannot be read. Lifecycle rules go by age and
/// spare small objects, so one byte of an upload's largest pack tells about all of its packs.
async fn drop_archived(base: &Backup, packs: &mut Vec<PackEntry>) -> Result<(), BackupError> {
    let mut largest = BTreeMap::new();
    for pack in &*packs {
        let known = largest.entry(pack.id.run).or_insert((0, pack.id));
        *known = (pack.bytes, pack.id).max(*known);
    }
    let mut reads = Vec::new();
    for (run, (_, id)) in largest {
        let (base, key) = (base.clone(), base.name().cluster.pack_key(id));
        reads.push(async move { (run, base.bucket.get(&key, Some(0..1)).await) }.boxed());
    }
    let mut reads = stream::iter(reads).buffered(SMALL_REQUESTS_IN_FLIGHT);
    while let Some((run, read)) = reads.next().await {
        match read {
            Ok(_) => {}
            Err(error @ BucketError::Unavailable(_)) => return Err(error.into()),
            Err(_) => packs.retain(|pack| pack.id.run != run),
        }
    }
    Ok(())
}
