//! Replaces a discarded object by a new copy. Queues outside the link may be bound to a topic, and
//! must not get its records twice.

use millrace_engine::catalogue::{CopyCommand, LinkCommand, SourceObject};
use millrace_engine::mirror::{COPIES_LEVEL, MirrorFacts, MirrorFault};
use millrace_types::{Offset, Refusal};

use super::book::LogPair;
use super::remote::RemoteSource;
use crate::base::refusals::not_yet;

impl RemoteSource {
    pub(super) async fn copy_anew(&self, object: Box<SourceObject>) -> Result<(), Refusal> {
        let (name, epoch) = (self.link.name.clone(), self.link.epoch);
        let is_topic = !object.declared.address.is_queue() && !object.logs.is_empty();
        let command = if is_topic && self.mirrors.has_level(COPIES_LEVEL) {
            let shared_ends = self.shared_ends(&object).await?;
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
            return Ok(vec![Offset::default(); pairs.len()]);
        }
        let here = self.mirrors.own_facts(&pairs).await;
        let there = self.facts(&pairs).await?;
        let end_of = |pair: &LogPair| {
            let both = here.get(&pair.here.1).zip(there.get(&pair.there.1));
            both.map(|(own, source)| self.shared_end(own, source))
                .ok_or_else(|| not_yet(format!("a shard of {} has not answered", pair.address)))
        };
        pairs.iter().map(end_of).collect()
    }

    /// The end of the history that both logs are known to share; 0 if one of them was restored.
    fn shared_end(&self, own: &MirrorFacts, source: &MirrorFacts) -> Offset {
        let has_same_source =
            (own.role.mirror()).is_none_or(|it| it.cluster == self.link.source_cluster);
        let has_same_life =
            (source.mark.former.as_ref()).is_some_and(|it| it.life == own.mark.life);
        match own.check_source(&source.mark, &self.mirrors.cluster_id()) {
            _ if own.is_unused || !has_same_source => Offset::default(),
            Ok(()) | Err(MirrorFault::TombstoneMissed) if own.end <= source.end => own.end,
            Err(MirrorFault::Diverged(start)) if has_same_life => start,
            _ => Offset::default(),
        }
    }
}
