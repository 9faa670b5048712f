//! Replaces a discarded object by a new copy. Queues outside the link may be bound to a topic, and
//! must not get its records twice.

use futures::{StreamExt as _, TryStreamExt as _};
use millrace_engine::catalogue::{CopyCommand, LinkCommand, SourceObject};
use millrace_engine::mirror::{COPIES_LEVEL, MirrorFacts, MirrorFault};
use millrace_types::{Offset, Refusal};

use super::book::LogPair;
use super::remote::RemoteSource;
use super::rollback::{OUT_OF_REACH, check_history, was_rolled_back};
use super::state_calls::{LastRestore, StateCall};
use crate::base::refusals::not_yet;

/// Number of partitions that are compared with the source at a time.
const SEARCHES_AT_ONCE: usize = 32;

impl RemoteSource {
    pub(super) async fn copy_anew(&self, object: Box<SourceObject>) -> Result<(), Refusal> {
        let (name, epoch) = (self.link.name.clone(), self.link.epoch);
        let is_topic = !object.declared.address.is_queue() && !object.logs.is_empty();
        let command = if is_topic && self.mirrors.has_level(COPIES_LEVEL) {
            let mut shared_ends = self.shared_ends(&object).await?;
            // The source may add the partitions again that only this cluster has.
            let beyond = LogPair::beyond(&object, self.mirrors.view().topology()?);
            shared_ends.extend(beyond.iter().map(|_| Offset::default()));
            LinkCommand::Copies(CopyCommand::Replace {
                epoch,
                object,
                shared_ends,
            })
        } else {
            LinkCommand::Follow {
                name,
                epoch,
                object,
                anew: true,
            }
        };
        self.mirrors.order_link(command).await.map(drop)
    }

    async fn shared_ends(&self, topic: &SourceObject) -> Result<Vec<Offset>, Refusal> {
        let pairs = LogPair::all_of(topic, self.mirrors.view().topology()?);
        if self.is_kafka() {
            // A restored Kafka gives its offsets and leader epochs again.
            return Ok(vec![Offset::default(); pairs.len()]);
        }
        let here = self.mirrors.own_facts(&pairs).await;
        let there = self.checked_facts(&pairs, &here).await?;
        let lineage = Lineage {
            own_cluster: self.mirrors.cluster_id(),
            source_cluster: self.link.source_cluster.clone(),
            restore: self.last_restore().await?,
        };
        let mut logs = Vec::new();
        for pair in &pairs {
            let both = here.get(&pair.here.1).zip(there.get(&pair.there.1));
            let silent = || not_yet(format!("a shard of {} has not answered", pair.address));
            logs.push(both.ok_or_else(silent)?);
        }
        let mut searches = Vec::new();
        for ((pair, (own, source)), end) in pairs.iter().zip(&logs).zip(lineage.shared_ends(&logs))
        {
            let copied = own.role.mirror().and_then(|it| it.logs.first());
            let is_related = copied == Some(&pair.there.1)
                || was_rolled_back(own, &source.mark, &lineage.own_cluster);
            // Where the lineage proves nothing, the records themselves may.
            let is_open = end == Offset::default() && is_related;
            searches.push(async move {
                match is_open {
                    true => self.last_shared(pair, own).await,
                    false => Ok(end),
                }
            });
        }
        let searches = futures::stream::iter(searches).buffered(SEARCHES_AT_ONCE);
        Box::pin(searches.try_collect()).await
    }

    /// `None` also while one of the clusters is below `COPIES_LEVEL`.
    pub(super) async fn last_restore(&self) -> Result<Option<LastRestore>, Refusal> {
        let asked = self.state_if_known::<Option<LastRestore>>(StateCall::LastRestore);
        Ok(asked.await?.flatten())
    }
}

/// How the two clusters are related.
struct Lineage {
    own_cluster: String,
    source_cluster: String,
    restore: Option<LastRestore>,
}

impl Lineage {
    /// Takes each partition here with the source's. One that has gone back unexplained puts those
    /// in doubt that no restore explains, since they may have gone back too, and have grown again.
    fn shared_ends(&self, logs: &[(&MirrorFacts, &MirrorFacts)]) -> Vec<Offset> {
        let ends: Option<Vec<Offset>> = logs.iter().map(|it| self.shared_end(it.0, it.1)).collect();
        let certain = |(own, source): &(&MirrorFacts, &MirrorFacts)| match self
            .is_restored_original(own, source)
        {
            true => own.end,
            false => Offset::default(),
        };
        ends.unwrap_or_else(|| logs.iter().map(certain).collect())
    }

    /// Below this end, the source has no record that the log here has not had.
    fn shared_end(&self, own: &MirrorFacts, source: &MirrorFacts) -> Option<Offset> {
        let has_same_source =
            (own.role.mirror()).is_none_or(|it| it.cluster == self.source_cluster);
        let has_same_life =
            (source.mark.former.as_ref()).is_some_and(|it| it.life == own.mark.life);
        match check_history(own, &source.mark, &self.own_cluster) {
            _ if own.is_unused => Some(Offset::default()),
            _ if self.is_restored_original(own, source) => Some(own.end),
            _ if !has_same_source => None,
            Ok(()) | Err(MirrorFault::TombstoneMissed) if own.end <= source.end => Some(own.end),
            Err(MirrorFault::Diverged(start)) if has_same_life => Some(start),
            Err(MirrorFault::Diverged(_)) => Some(Offset::default()),
            _ => None,
        }
    }

    /// True if the source has an earlier state of the log that was copied, and has skipped the rest
    /// of its offsets. If the copy has skipped some too, the backup may have records there.
    fn is_restored_original(&self, own: &MirrorFacts, source: &MirrorFacts) -> bool {
        let (Some(copied), Some(restore)) = (own.role.mirror(), &self.restore) else {
            return false;
        };
        let backup = restore.backup.as_deref().and_then(|it| it.split_once('/'));
        let is_same_cluster = copied.cluster == self.source_cluster
            || backup.is_some_and(|it| it.0 == copied.cluster);
        // A restore skips no offsets in a mirror.
        let was_mirror = (source.role.source.as_ref()).is_some_and(|it| it.since >= restore.at);
        is_same_cluster
            && !was_mirror
            && copied.logs.first() == Some(&source.mark.log)
            && own.lost == 0
            && own.end.get() < OUT_OF_REACH.min(source.mark.life)
    }
}

#[cfg(test)]
mod tests {
    use millrace_engine::mirror::MirrorSource;
    use millrace_types::{LogId, Wall};

    use super::*;

    const LIFE: u64 = 1 << 50;

    fn log(life: u64, end: u64) -> MirrorFacts {
        let mut facts = MirrorFacts::default();
        (facts.mark.life, facts.end) = (life, Offset::new(end));
        facts
    }

    fn copy_of_east(end: u64) -> MirrorFacts {
        let mut facts = log(0, end);
        facts.followed = Some(0);
        facts.role.source = Some(MirrorSource {
            link: "dr".into(),
            cluster: "east".into(),
            epoch: 1,
            logs: vec![facts.mark.log],
            since: Wall::default(),
            promoted: None,
        });
        facts
    }

    fn lineage(source: &str, backup: Option<&str>) -> Lineage {
        Lineage {
            own_cluster: "west".into(),
            source_cluster: source.into(),
            restore: backup.map(|it| LastRestore {
                at: Wall::from_millis(LIFE / 1_000),
                backup: Some(it.into()),
            }),
        }
    }

    #[test]
    fn only_a_backup_of_the_copied_cluster_continues_a_copy_that_has_skipped_nothing() {
        for (backup, end, life, shared) in [
            ("east/noon", 9, LIFE, 9),
            ("north/noon", 9, LIFE, 0),
            ("east/noon", LIFE / 2, LIFE, 0),
            ("east/noon", 9, 0, 0),
        ] {
            let (own, source) = (copy_of_east(end), log(life, LIFE));
            let ends = lineage("new", Some(backup)).shared_ends(&[(&own, &source)]);
            assert_eq!(ends, [Offset::new(shared)], "{backup} {end} {life}");
        }
    }

    #[test]
    fn a_partition_that_is_newer_than_the_backup_puts_no_restored_one_in_doubt() {
        let (own, restored, mut new) = (copy_of_east(9), log(LIFE, LIFE), log(LIFE, LIFE));
        new.mark.log = LogId::new(77);
        let ends =
            lineage("new", Some("east/noon")).shared_ends(&[(&own, &restored), (&own, &new)]);
        assert_eq!(ends, [Offset::new(9), Offset::default()]);
    }

    #[test]
    fn a_partition_that_has_gone_back_puts_a_longer_one_in_doubt() {
        let (own, shorter, longer) = (copy_of_east(9), log(0, 5), log(0, 12));
        let ends = lineage("east", None).shared_ends(&[(&own, &shorter), (&own, &longer)]);
        assert_eq!(ends, [Offset::default(); 2]);
    }
}
