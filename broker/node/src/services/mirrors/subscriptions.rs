//! Copies the SNS subscriptions whose queues are missing at the source. All other bindings come
//! with their destinations.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_engine::catalogue::{CopyCommand, DELTA_OBJECTS_MAX, LinkCommand, link_matches};
use millrace_engine::exchange::ExchangeBinding;
use millrace_proto::v1::UncopiedState;
use millrace_types::{ErrorCode, Refusal};

use super::remote::{GATHERED_BYTES_MAX, RemoteSource};
use super::state_calls::StateCall;
use super::wire::{NAMES_MAX, ObjectPage, PAGE_BYTES, SourceCall, encoded_bytes};
use super::{LinkRight, LinkRights, Mirrors, invalid, uncopied};

type Subscriptions = Vec<Arc<ExchangeBinding>>;

impl Mirrors {
    /// Answers `StateCall::Subscriptions`. It includes those whose queues exist, since a queue may
    /// be newer than the receiver's list of objects.
    pub(super) async fn offer_subscriptions(
        &self,
        patterns: &[String],
        after: Option<&ExchangeBinding>,
        rights: &dyn LinkRights,
    ) -> Result<Subscriptions, Refusal> {
        let (view, mut page, mut bytes) = (self.current_view().await?, Vec::new(), 0);
        for it in view.topology()?.lasting_routes(after) {
            if page.len() == NAMES_MAX || bytes > PAGE_BYTES {
                break;
            } else if link_matches(patterns, &it.destination)
                && (rights.has(LinkRight::Browse(it.destination.clone()))).await?
            {
                bytes += encoded_bytes(it);
                page.push(Arc::clone(it));
            }
        }
        Ok(page)
    }
}

impl RemoteSource {
    /// Makes and removes such subscriptions here. Returns those for which there is no room.
    pub(super) async fn follow_subscriptions(
        &self,
        offer: &ObjectPage,
    ) -> Result<Option<UncopiedState>, Refusal> {
        let Some(there) = self.subscriptions().await? else {
            return Ok(None);
        };
        let view = self.mirrors.current_view().await?;
        let topology = view.topology()?;
        let shown = BTreeSet::from_iter(offer.objects.iter().map(|it| &it.object.declared.address));
        let lacks_queue = |it: &&Arc<ExchangeBinding>| {
            self.link.matches(&it.destination) && !shown.contains(&it.destination)
        };
        let is_new = |it: &&Arc<ExchangeBinding>| {
            topology.exchange(&it.source).is_some() && !topology.exchange_bindings().contains(it)
        };
        let is_gone = |it: &&Arc<ExchangeBinding>| {
            let is_own =
                |queue| topology.lookup(queue).is_some() && !self.is_mirror(topology, queue);
            shown.contains(&it.source)
                && self.is_mirror(topology, &it.source)
                && !is_own(&it.destination)
                && !there.contains(*it)
        };
        let made = Vec::from_iter(there.iter().filter(lacks_queue).filter(is_new).cloned());
        let here = topology.lasting_routes(None).filter(lacks_queue);
        let mut removed = Vec::new();
        for it in Vec::from_iter(here.filter(is_gone).cloned()) {
            // A subscription that is hidden now is not known to be removed.
            if (self.call(SourceCall::MayBrowse(vec![it.destination.clone()]))).await? {
                removed.push(it);
            }
        }
        for some in removed.chunks(DELTA_OBJECTS_MAX / 2) {
            self.order_subscriptions(&[], some).await?;
        }
        let mut refused = Vec::new();
        for some in made.chunks(DELTA_OBJECTS_MAX / 2) {
            match self.order_subscriptions(some, &[]).await {
                Err(it) if it.code == ErrorCode::LimitReached => refused.extend(some),
                done => drop(done?),
            }
        }
        let refused = refused.iter().map(|it| &it.destination);
        let advice = "remove bindings of exchanges here, which have reached their limit";
        let kind = "SNS subscriptions whose queues are deleted";
        Ok(uncopied::counted(kind, refused, advice))
    }

    /// `None` while one of the clusters is too old.
    async fn subscriptions(&self) -> Result<Option<BTreeSet<Arc<ExchangeBinding>>>, Refusal> {
        let (mut all, mut bytes) = (BTreeSet::new(), 0);
        while bytes <= GATHERED_BYTES_MAX {
            let call = StateCall::Subscriptions(all.last().cloned());
            let Some(page): Option<Subscriptions> = self.state_if_known(call).await? else {
                return Ok(None);
            };
            let known = all.len();
            bytes += encoded_bytes(&page);
            all.extend(page);
            if all.len() == known {
                return Ok(Some(all));
            }
        }
        Err(self.blame(&invalid("it has too many SNS subscriptions")))
    }

    async fn order_subscriptions(
        &self,
        made: &[Arc<ExchangeBinding>],
        removed: &[Arc<ExchangeBinding>],
    ) -> Result<u64, Refusal> {
        let command = CopyCommand::Subscriptions {
            epoch: self.link.epoch,
            made: made.to_vec(),
            removed: removed.to_vec(),
        };
        self.mirrors.order_link(LinkCommand::Copies(command)).await
    }
}
