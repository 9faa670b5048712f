//! Chooses the backups that pruning deletes.
//!
//! Each series is counted by itself, within one founding. A backup of version 0.3.0 names no
//! series. If the bucket has only one, it belongs to that. Otherwise it may belong to any, and goes
//! when each has all the later backups that it keeps.

use std::collections::{BTreeMap, BTreeSet};

use super::{PruneScope, Pruning};
use crate::{Backup, BackupError, BackupManifest, BackupName, Provenance};

/// An index into the survey's readable backups; a later backup has a greater one.
type Rank = usize;

impl Pruning<'_> {
    pub(super) async fn choose_old(&mut self) -> Result<BTreeSet<BackupName>, BackupError> {
        let mut newest_first = self.survey.readable.iter().rev();
        let reference = match &self.options.scope {
            PruneScope::Named(names) => return Ok(names.iter().cloned().collect()),
            PruneScope::SeriesOf(own) => match newest_first.find(|(name, _)| name == own) {
                Some((_, manifest)) => manifest.provenance.clone(),
                None => return Ok(BTreeSet::new()),
            },
            _ => newest_first.find_map(|(_, it)| it.provenance.clone()),
        };
        let reference = reference.unwrap_or_else(|| Provenance {
            inherits_from: Some(0),
            ..Provenance::default()
        });
        let ranks = 0..self.survey.readable.len();
        let (own, foreign): (Vec<Rank>, Vec<Rank>) =
            ranks.partition(|it| reference.owns(self.manifest(*it)));
        for rank in foreign {
            self.protect(rank, "another cluster with this id may have made it".into());
        }
        let mut old = self.beyond_their_series(&reference, &own).await?;
        self.spare_last_copies(&reference, &own, &mut old).await?;
        Ok(old
            .into_iter()
            .map(|it| self.survey.readable[it].0.clone())
            .collect())
    }

    async fn beyond_their_series(
        &mut self,
        reference: &Provenance,
        own: &[Rank],
    ) -> Result<BTreeSet<Rank>, BackupError> {
        let names = reference.series_here.iter().chain([&reference.series]);
        let mut all: BTreeMap<String, Vec<Rank>> =
            names.map(|it| (it.clone(), Vec::new())).collect();
        let mut nameless = Vec::new();
        for &rank in own {
            match self.manifest(rank).series() {
                Some(series) => all.entry(series.into()).or_default().push(rank),
                None => nameless.push(rank),
            }
        }
        if all.len() == 1 {
            all.insert(reference.series.clone(), own.to_vec());
            nameless.clear();
        }
        let mut old = BTreeSet::new();
        for (series, ranks) in all {
            let is_pruned = match &self.options.scope {
                PruneScope::Series(name) => *name == series,
                PruneScope::SeriesOf(_) => reference.series == series,
                PruneScope::EachSeries | PruneScope::Named(_) => true,
            };
            let latest = ranks
                .last()
                .and_then(|it| self.manifest(*it).provenance.as_ref());
            let keep_last = match is_pruned {
                true => self.options.keep_last,
                false => latest.map_or(0, |it| it.keep_last),
            } as usize;
            if !nameless.is_empty() || (is_pruned && ranks.len() > keep_last) {
                let first = self.first_kept(&ranks, keep_last).await?.unwrap_or(0);
                nameless.retain(|it| *it < first);
                old.extend(ranks.into_iter().filter(|it| is_pruned && *it < first));
            }
        }
        old.extend(nameless);
        Ok(old)
    }

    /// For each shard that is absent or was lost, keeps the last backup with its messages.
    async fn spare_last_copies(
        &mut self,
        reference: &Provenance,
        own: &[Rank],
        old: &mut BTreeSet<Rank>,
    ) -> Result<(), BackupError> {
        let mut losses: Vec<_> = reference
            .absent
            .keys()
            .map(|shard| (*shard, None))
            .collect();
        losses.extend(
            reference
                .emptied
                .iter()
                .map(|(shard, at)| (*shard, Some(*at))),
        );
        for (shard, emptied_at) in losses {
            let mut holders = own.to_vec();
            holders.retain(|rank| {
                let manifest = self.manifest(*rank);
                let both = manifest.provenance.as_ref().zip(emptied_at);
                let is_later = both.is_some_and(|(it, at)| it.emptied.contains(&(shard, at)));
                !is_later && manifest.shard(shard).is_ok_and(|it| it.messages > 0)
            });
            // If none is whole, a damaged or archived one is better than nothing.
            let last = self.first_kept(&holders, 1).await?;
            if let Some(last) = last.or(holders.pop()).filter(|it| old.remove(it)) {
                self.protect(last, format!("it has the last copy of lost shard {shard}"));
            }
        }
        Ok(())
    }

    /// The oldest of the last `keep_last` complete backups; `None` if all stay.
    async fn first_kept(
        &mut self,
        ranks: &[Rank],
        keep_last: usize,
    ) -> Result<Option<Rank>, BackupError> {
        if keep_last == 0 || ranks.len() < keep_last {
            return Ok(None);
        }
        let mut complete = 0;
        for &rank in ranks.iter().rev() {
            let (name, manifest) = self.survey.readable[rank].clone();
            // If its upload still runs after all, it takes the manifest back once the marker goes.
            if self.expired.iter().any(|marker| marker.time == name.time) {
                continue;
            }
            let backup = Backup::new(self.host, self.bucket, name, manifest);
            let mut checked = self.check_sizes(&backup).await;
            if checked.is_ok() && complete == 0 {
                checked = check_shards(&backup).await;
            }
            match checked {
                Ok(()) => complete += 1,
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => {
                    let warning = format!("{} does not count as kept: {error}", backup.name());
                    self.pruned.warnings.push(warning);
                }
            }
            if complete == keep_last {
                return Ok(Some(rank));
            }
        }
        Ok(None)
    }

    async fn check_sizes(&self, backup: &Backup) -> Result<(), BackupError> {
        self.survey.check_parts(backup.name(), backup.manifest())?;
        let list = backup.pack_list().await?;
        list.check_trusted(backup.name(), &self.unneeded)
    }

    fn manifest(&self, rank: Rank) -> &BackupManifest {
        &self.survey.readable[rank].1
    }

    fn protect(&mut self, rank: Rank, why: String) {
        let name = self.survey.readable[rank].0.clone();
        self.pruned.protected.push((name, why));
    }
}

/// Reads the state and outline of each shard.
async fn check_shards(backup: &Backup) -> Result<(), BackupError> {
    for shard in &backup.manifest().shards {
        backup.state(shard.shard).await?;
        backup.index(shard.shard).await?;
    }
    Ok(())
}
