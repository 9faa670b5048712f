//! Keeps this node in the catalogue as a listener of an exchange while it has subscriptions.
//!
//! Publishers skip a node only after the catalogue has removed it. So a node that finds its entry
//! gone knows that it may have missed messages. It ends the watchers with QoS 1 and 2, and only
//! then registers again: none of them gets a later message of that publisher behind the gap.

use std::sync::Arc;
use std::time::Duration;

use millrace_engine::catalogue::{CatalogueCommand, ExchangeCommand, ListenerChange};
use millrace_types::{Address, ErrorCode, NodeId, Refusal};

use super::Live;
use super::figures::count;
use super::hub::ExchangeHub;
use crate::base::options::APPLY_WAIT_MAX;
use crate::base::refusals::{draining, not_yet, unanswered};
use crate::shards::core::attempts::Attempts;
use crate::view::catalogue_view::CatalogueView;

/// Interval at which a node looks whether it still has subscriptions. It bounds the changes of the
/// catalogue that clients cause by coming and going.
const IDLE_LOOK: Duration = Duration::from_secs(30);
/// Pause before a failed registration is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Upper bound of the time that a stopping node spends on leaving the catalogue.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(1);

/// This node's entry for one exchange. In all states but `Idle`, one task takes care of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ListenerState {
    Idle,
    /// The entry is being made or removed.
    Changing,
    /// All nodes send their messages here.
    Listed,
    /// The last attempt was refused; there will be another one.
    Failed(Refusal),
}

impl ExchangeHub {
    /// True if a subscription that is in the index by now holds for the whole cluster.
    pub(super) fn is_registered(&self) -> bool {
        *self.registration.borrow() == ListenerState::Listed
    }

    /// Waits until the subscriptions in the index hold for the whole cluster.
    pub(super) async fn register(self: &Arc<Self>) -> Result<(), Refusal> {
        self.live.find_watchable(&self.exchange).await?;
        let mut states = self.registration.subscribe();
        self.review_registration();
        // A failure from before this call says nothing about it.
        let mut is_news = false;
        loop {
            match &*states.borrow_and_update() {
                ListenerState::Listed | ListenerState::Idle => return Ok(()),
                ListenerState::Failed(refusal) if is_news => return Err(refusal.clone()),
                ListenerState::Failed(_) | ListenerState::Changing => is_news = true,
            }
            tokio::select! {
                biased;
                () = self.live.stopped.cancelled() => return Err(draining()),
                _ = states.changed() => {}
            }
        }
    }

    /// Starts the task that makes or removes the entry, unless it is running.
    pub(super) fn review_registration(self: &Arc<Self>) {
        let begin = |state: &mut ListenerState| {
            let is_idle = *state == ListenerState::Idle;
            if is_idle {
                *state = ListenerState::Changing;
            }
            is_idle
        };
        if self.is_registered() || !self.registration.send_if_modified(begin) {
            return;
        }
        let hub = Arc::clone(self);
        self.live.host.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = hub.live.stopped.cancelled() => {}
                () = hub.keep_registration() => {}
            }
        }));
    }

    async fn keep_registration(&self) {
        loop {
            if self.watchers().subscription_count() == 0 {
                // If this fails, the next message for this node starts another attempt.
                self.live.unwatch_own(Some(&self.exchange)).await.ok();
                if self.set_if_unused(ListenerState::Idle) {
                    return;
                }
            }
            match self.enter().await {
                Ok(Some(since)) => self.stay_listed(since).await,
                Ok(None) => {}
                Err(refusal) => {
                    if matches!(refusal.code, ErrorCode::NoSuchTopic | ErrorCode::WrongKind) {
                        self.watchers().end_all(&refusal);
                    }
                    self.registration
                        .send_replace(ListenerState::Failed(refusal));
                    self.live.host.sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Makes the entry. Returns its revision; `None` if it has been removed again already.
    async fn enter(&self) -> Result<Option<u64>, Refusal> {
        self.live.find_watchable(&self.exchange).await?;
        let (exchange, node) = (self.exchange.clone(), self.own);
        let change = ListenerChange::Watch { exchange, node };
        self.live.add_listener(change).await?;
        let view = self.live.catalogue.view.borrow();
        Ok(view.topology()?.watched_since(&self.exchange, node))
    }

    /// Returns when the entry has been removed, or is not needed any more.
    async fn stay_listed(&self, since: u64) {
        self.registration.send_replace(ListenerState::Listed);
        let mut views = self.live.catalogue.view.subscribe();
        // A node that has lost its catalogue would not notice its removal.
        let is_gone = |view: &Arc<CatalogueView>| {
            let topology = view.topology().ok();
            topology.and_then(|it| it.watched_since(&self.exchange, self.own)) != Some(since)
        };
        loop {
            let gone = self.live.host.within(IDLE_LOOK, views.wait_for(is_gone));
            if gone.await.is_some() {
                break;
            }
            if self.set_if_unused(ListenerState::Changing) {
                return;
            }
        }
        self.registration.send_replace(ListenerState::Changing);
        let view = views.borrow().clone();
        match view.topology().map(|it| it.check_watchable(&self.exchange)) {
            Ok(Err(refusal)) => self.watchers().end_all(&refusal),
            Ok(Ok(())) | Err(_) => {
                let ended = self.watchers().end_assured(&skipped());
                count(&self.live.counters.watchers_ended, ended);
                let exchange = &self.exchange;
                tracing::warn!(%exchange, ended, "other nodes have skipped this node's watchers");
            }
        }
    }

    /// Sets the state if there is no subscription. A new subscription is in the index before it
    /// reads the state, so it either prevents the change or sees it.
    fn set_if_unused(&self, next: ListenerState) -> bool {
        self.registration.send_if_modified(|state| {
            let is_unused = self.watchers().subscription_count() == 0;
            if is_unused {
                *state = next;
            }
            is_unused
        })
    }
}

impl Live {
    pub(crate) async fn find_watchable(&self, exchange: &Address) -> Result<(), Refusal> {
        let check = |view: &CatalogueView| view.topology()?.check_watchable(exchange);
        if check(&self.catalogue.view.borrow()).is_ok() {
            return Ok(());
        }
        check(&*Box::pin(self.current_view()).await?)
    }

    /// Ends the watchers of a node that stops, and tells the others not to wait for it.
    pub(crate) async fn leave_exchanges(&self) {
        let is_watching = self.hubs().iter().any(|hub| hub.is_registered());
        self.stop();
        if is_watching {
            // After a failure, the first publisher that misses this node removes it.
            let left = self.unwatch_own(None);
            self.host.within(LEAVE_WAIT_MAX, left).await;
        }
    }

    async fn unwatch_own(&self, exchange: Option<&Address>) -> Result<(), Refusal> {
        let (own, view) = (self.id(), self.view());
        let topology = view.topology()?;
        if exchange.is_some_and(|it| topology.watched_since(it, own).is_none()) {
            return Ok(());
        }
        self.unwatch(exchange.cloned(), own, view.revision()).await
    }

    /// Removes the entries that a node had at the revision `seen`.
    pub(super) async fn unwatch(
        &self,
        exchange: Option<Address>,
        node: NodeId,
        seen: u64,
    ) -> Result<(), Refusal> {
        let change = ListenerChange::Unwatch {
            exchange,
            node,
            seen,
        };
        self.change_listeners(change).await.map(drop)
    }

    /// Changes the listeners of exchanges. Returns the revision when this node's view has it.
    pub(super) async fn change_listeners(&self, change: ListenerChange) -> Result<u64, Refusal> {
        let exchange = Some(ExchangeCommand::Listen(change));
        let command = CatalogueCommand::Exchange { exchange };
        let revision = Attempts::new(self).order_surely(command).await?;
        let known = self.await_view(|view| view.revision() >= revision);
        let known = self.host.within(APPLY_WAIT_MAX, known).await;
        known.map(|_| revision).ok_or_else(unanswered)
    }

    /// Like `change_listeners`, and returns when no node routes without the change.
    pub(super) async fn add_listener(&self, change: ListenerChange) -> Result<u64, Refusal> {
        let revision = self.change_listeners(change).await?;
        self.outlast(self.leases_left().await, revision).await;
        Ok(revision)
    }
}

fn skipped() -> Refusal {
    let text = "other nodes could not reach this one, so the subscriber may have missed messages";
    not_yet(text)
}
