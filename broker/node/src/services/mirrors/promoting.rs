//! A planned promotion: stops the source step by step, copies the rest, and raises the epoch. After
//! any failure it begins again, and the source ignores the steps that it has taken.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join3;
use millrace_engine::catalogue::{LinkCommand, LinkStage};
use millrace_engine::mirror::{Demotion, MirrorFacts, Promotion};
use millrace_types::{Address, Refusal};

use super::driver::LinkDriver;
use super::invalid;
use super::remote::RemoteSource;
use super::rounds::AppliedProgress;
use super::status::{left_behind, members};
use super::wire::{FlushFor, FlushReply, NAMES_MAX, SourceCall};
use crate::base::refusals::not_yet;

/// How long workers may take for the messages that they hold.
const FINISH_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl RemoteSource {
    /// Refuses if the source would refuse a step. The permissions of objects that it does not show
    /// count too: only with them is it certain that these are deleted.
    pub(super) async fn check_promotion(&self) -> Result<(), Refusal> {
        let mut all = members(self.mirrors.view().topology()?, &self.link);
        all.retain(|it| self.link.matches(it));
        try_join3(self.demote(&all, None), self.flush(), self.check_groups())
            .await
            .map(drop)
    }

    pub(super) async fn set_stage(&self, from: LinkStage, to: LinkStage) -> Result<(), Refusal> {
        let name = self.link.name.clone();
        self.mirrors
            .order_link(LinkCommand::SetStage { name, from, to })
            .await
            .map(drop)
    }

    /// Lets the source serve again, and the link copy.
    pub(super) async fn cancel_promotion(&self) -> Result<(), Refusal> {
        self.confirm(LinkStage::Cancelling).await?;
        self.call::<u64>(SourceCall::Reinstate).await?;
        self.set_stage(LinkStage::Cancelling, LinkStage::Copying)
            .await
    }

    /// Keeps a driver that has been deposed from giving orders to the source.
    async fn confirm(&self, stage: LinkStage) -> Result<(), Refusal> {
        self.set_stage(stage, stage).await
    }

    async fn demote(&self, addresses: &[Address], stage: Option<Demotion>) -> Result<(), Refusal> {
        for some in addresses.chunks(NAMES_MAX) {
            self.call::<()>(SourceCall::Demote(some.to_vec(), stage))
                .await?;
        }
        Ok(())
    }

    async fn flush(&self) -> Result<(), Refusal> {
        let call = SourceCall::Flush(FlushFor::Promotion, BTreeSet::new());
        self.call::<FlushReply>(call).await.map(drop)
    }
}

impl LinkDriver {
    pub(super) async fn promote(&self) -> Result<(), Refusal> {
        // The source serves until the backlog is here.
        self.flush_source().await?;
        self.pass(|it| it.stable_end).await?;
        if !self.book.borrow().busy_groups.is_empty() {
            self.round(&mut AppliedProgress::default()).await?;
        }
        let copied = self.copied()?;
        self.source.check_promotion().await?;
        self.demote(&copied, Demotion::Draining).await?;
        let until = self.mirrors.host.now() + FINISH_WITHIN;
        while let Some(busy) = self.find(|it| it.leased > 0).await?
            && self.mirrors.host.now() < until
        {
            self.wait(format!(
                "workers at the source still hold messages of {busy}"
            ))
            .await;
        }
        self.demote(&copied, Demotion::Sealed).await?;
        self.source.flush().await?;
        let is_busy = |it: &MirrorFacts| it.role.has_reached(Demotion::Sealed) && !it.is_drained;
        while let Some(busy) = self.find(is_busy).await? {
            let what = "dead letters, commits, transactions or removed bindings";
            self.wait(format!("{busy} still has {what} to finish at the source"))
                .await;
            self.source.flush().await?;
        }
        self.source.flush().await?;
        self.demote(&copied, Demotion::Stopped).await?;
        let pairs = self.book.borrow().pairs();
        if self.round(&mut AppliedProgress::default()).await? {
            return Err(not_yet(
                "the source still has a transaction on offsets, or has lost a queue",
            ));
        }
        let serving = self
            .find(|it| !it.role.has_reached(Demotion::Stopped))
            .await?;
        if serving.is_some() || self.copied()? != copied || self.book.borrow().pairs() != pairs {
            return Err(not_yet(
                "the source's objects have changed during the promotion",
            ));
        }
        let link = &self.source.link;
        let mut incomplete = members(self.mirrors.view().topology()?, link);
        incomplete.retain(|it| copied.binary_search(it).is_err());
        tracing::info!(
            link = link.name,
            "the source has stopped, and the link is promoted"
        );
        let (name, epoch, promotion) = (link.name.clone(), link.epoch, Promotion::Planned);
        let command = LinkCommand::Promote {
            name,
            epoch,
            promotion,
            incomplete,
        };
        self.mirrors.order_link(command).await.map(drop)
    }

    async fn demote(&self, addresses: &[Address], stage: Demotion) -> Result<(), Refusal> {
        self.source.confirm(LinkStage::Promoting).await?;
        self.source.demote(addresses, Some(stage)).await
    }

    /// All objects of the source, in order. Refuses if a promotion would lose or repeat anything.
    fn copied(&self) -> Result<Vec<Address>, Refusal> {
        let (view, book) = (self.mirrors.view(), self.book.borrow());
        if let Some((_, text)) = left_behind(view.topology()?, &self.source.link, &book).pop() {
            return Err(invalid(text));
        }
        if let Some(halt) = book.first_halt() {
            return Err(invalid(&halt.text));
        }
        if let Some(text) = book.cautions.policy_problem() {
            return Err(invalid(text));
        }
        if let Some(group) = book.busy_groups.first() {
            return Err(busy(group));
        }
        Ok(book
            .objects
            .iter()
            .flat_map(|it| it.keys().cloned())
            .collect())
    }

    /// An object with such a log at the source, or with one that it does not show.
    async fn find(&self, is_such: fn(&MirrorFacts) -> bool) -> Result<Option<Address>, Refusal> {
        let pairs = self.book.borrow().pairs();
        let facts = self.measure(&pairs).await?;
        let found = pairs
            .iter()
            .find(|it| facts.get(&it.there.1).is_none_or(is_such));
        Ok(found.map(|it| Address::clone(&it.address)))
    }

    async fn wait(&self, why: String) {
        self.book.send_modify(|book| book.round_problem = Some(why));
        self.mirrors.host.sleep(LOOK_EVERY).await;
    }
}

pub(super) fn busy(group: &str) -> Refusal {
    invalid(format!(
        "{group} has members in this cluster, so its offsets cannot be copied"
    ))
}
