//! Changes the subscriptions of a connection. Its watcher has all of them, and the home shard has
//! those of a lasting session too.
//!
//! A change that moves messages between watcher and inbox is made first on the side that gains
//! them, so that there is no moment at which neither takes them. `overlap` drops the copies.

use std::time::Duration;

use millrace_engine::client_sessions::{
    ClientAnswer, ClientChange, RetainedPlaces, SHARED_TEXT_BYTES_MAX,
};
use millrace_types::{ErrorCode, RETAINED_LEVEL, Refusal, SubjectFilter, SubjectSubscription};
use tokio::sync::oneshot;

use super::api::ClientConfirm;
use super::calls::StoredSubscriptions;
use super::order::{OrderReply, SessionOrder, unexpected};
use super::overlap::{Overlap, Path, intersect};
use super::session::ClientSession;
use crate::base::refusals::unanswered;
use crate::services::live::watcher::WATCHER_SUBSCRIPTIONS_MAX;

/// How long both sides take the messages that move. A publisher's message reaches the two at
/// different times, and is missed only if these are further apart than this and a commit.
const OVERLAP_TIME: Duration = Duration::from_millis(100);
/// Upper bound of the subscriptions or filters in one change; a longer call takes several.
const STEP_MAX: usize = 100;
/// Upper bound of the shared subscriptions of a session that stores none.
const SHARED_MAX: usize = 100;

type Subscribed = Result<bool, Refusal>;

impl ClientSession {
    /// All subscriptions that are not shared, including those of earlier connections.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<SubjectSubscription> {
        self.watcher.subscriptions()
    }

    /// True if one of them has this filter.
    #[must_use]
    pub fn has_subscription(&self, filter: &SubjectFilter) -> bool {
        self.watcher.has_subscription(filter)
    }

    /// What `remember_shared` has stored.
    #[must_use]
    pub fn shared_subscriptions(&self) -> Vec<(String, SubjectSubscription)> {
        self.shared.clone().into_iter().collect()
    }

    /// Adds subscriptions, or replaces those with the same filters. Returns for each whether it is
    /// new, or why it is refused. They hold for the whole cluster when this returns. If the future
    /// is dropped, the session has to be dropped too.
    pub async fn subscribe(&mut self, subscriptions: Vec<SubjectSubscription>) -> Vec<Subscribed> {
        // The future is boxed, because the task of each connection would keep its memory.
        Box::pin(async move {
            let mut results = Vec::with_capacity(subscriptions.len());
            // A step has one path and no filter twice, so its order does not matter.
            let mut step: Vec<SubjectSubscription> = Vec::new();
            for next in subscriptions {
                if !self.is_lasting() {
                    let is_new = !self.watcher.has_subscription(&next.filter);
                    results.push(self.watcher.subscribe(next).await.map(|()| is_new));
                    continue;
                }
                let conflicts = |it: &SubjectSubscription| {
                    Path::of(it) != Path::of(&next) || it.filter == next.filter
                };
                if step.len() == STEP_MAX || step.iter().any(conflicts) {
                    results.extend(self.subscribe_step(std::mem::take(&mut step)).await);
                }
                step.push(next);
            }
            if !step.is_empty() {
                results.extend(self.subscribe_step(step).await);
            }
            results
        })
        .await
    }

    /// Removes subscriptions. Returns for each filter whether it had one.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn unsubscribe(&mut self, filters: Vec<SubjectFilter>) -> Result<Vec<bool>, Refusal> {
        let mut had = Vec::with_capacity(filters.len());
        for step in filters.chunks(STEP_MAX) {
            let old = Vec::from_iter(step.iter().filter_map(|it| self.watcher.subscription(it)));
            had.extend(step.iter().map(|it| self.watcher.unsubscribe(it)));
            if old.is_empty() || !self.is_lasting() {
                continue;
            }
            if old
                .iter()
                .any(|it| Path::of(it) == Path::Inbox && self.watches(it))
            {
                self.overlap().await;
            }
            let epoch = self.attachment.epoch;
            let filters = old.into_iter().map(|it| it.filter).collect();
            self.commit(ClientChange::Unsubscribe { epoch, filters })
                .await?;
        }
        Ok(had)
    }

    /// Stores a shared subscription under the client's text for it, or with `None` forgets it.
    ///
    /// # Errors
    /// `LIMIT_REACHED`, `INVALID_ARGUMENT`; if the connection has ended.
    pub async fn remember_shared(
        &mut self,
        text: String,
        subscription: Option<SubjectSubscription>,
    ) -> Result<(), Refusal> {
        if self.shared.get(&text) == subscription.as_ref() {
            return Ok(());
        }
        if text.len() > SHARED_TEXT_BYTES_MAX {
            let text = format!("a shared subscription has at most {SHARED_TEXT_BYTES_MAX} bytes");
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        }
        if self.is_lasting() {
            let change = ClientChange::RememberShared {
                epoch: self.attachment.epoch,
                text: text.clone(),
                subscription: subscription.clone(),
            };
            self.commit(change).await?;
        } else if self.shared.len() >= SHARED_MAX && !self.shared.contains_key(&text) {
            let limit = SHARED_MAX.to_string();
            let text = format!("a session has at most {limit} shared subscriptions");
            return Err(Refusal::new(ErrorCode::LimitReached, text).with("limit", limit));
        }
        match subscription {
            Some(subscription) => self.shared.insert(text, subscription),
            None => self.shared.remove(&text),
        };
        Ok(())
    }

    /// The subscriptions to which earlier connections have not delivered all retained messages,
    /// each with the subject after which to go on. Only the first call returns any.
    pub fn take_retained(&mut self) -> Vec<(SubjectSubscription, String)> {
        let all = std::mem::take(&mut self.retained).into_iter();
        let all = all.filter_map(|(filter, after)| self.watcher.subscription(&filter).zip(after));
        all.collect()
    }

    /// Stores for the next connection how far subscriptions have got with their retained messages.
    /// Takes at most 4000.
    pub fn note_retained(&mut self, places: RetainedPlaces) -> ClientConfirm {
        let is_stored = self.is_lasting() && self.attachment.sessions.has_level(RETAINED_LEVEL);
        if places.is_empty() || !is_stored {
            return ClientConfirm::decided(Ok(false));
        }
        let epoch = self.attachment.epoch;
        self.confirm(ClientChange::NoteRetained { epoch, places })
    }

    /// Takes over the subscriptions of a session that is resumed.
    pub(super) async fn restore(&mut self, stored: StoredSubscriptions) -> Result<(), Refusal> {
        (self.shared, self.retained) = (stored.shared, stored.retained);
        self.earlier_end = stored.window_end;
        // A recovery can bring back a session whose shard has been removed from the exchange.
        if stored.own.iter().any(|it| Path::of(it) == Path::Inbox) {
            let (live, home) = (&self.attachment.sessions.live, self.attachment.link.shard);
            live.note_sessions(&self.exchange, home, true).await?;
        }
        for subscription in stored.own {
            self.watcher.subscribe(subscription).await?;
        }
        Ok(())
    }

    async fn subscribe_step(&mut self, step: Vec<SubjectSubscription>) -> Vec<Subscribed> {
        let before = step
            .iter()
            .filter_map(|it| self.watcher.subscription(&it.filter));
        let (before, count) = (Vec::from_iter(before), step.len());
        let results = match step.first().map(Path::of) {
            Some(Path::Watcher) => self.watch_then_store(step, &before).await,
            Some(Path::Inbox) => self.store_then_watch(step, &before).await,
            None => Ok(Vec::new()),
        };
        results.unwrap_or_else(|refusal| {
            // Watcher and shard may disagree now. The next connection takes the shard's word.
            self.refuse(refusal.clone());
            vec![Err(refusal); count]
        })
    }

    /// Makes subscriptions with QoS 0 in a lasting session.
    async fn watch_then_store(
        &mut self,
        step: Vec<SubjectSubscription>,
        before: &[SubjectSubscription],
    ) -> Result<Vec<Subscribed>, Refusal> {
        let watcher_limit = WATCHER_SUBSCRIPTIONS_MAX.to_string();
        for subscription in &step {
            match self.watcher.subscribe(subscription.clone()).await {
                // The session is full, so the shard refuses this one too.
                Err(it) if it.metadata.get("limit") == Some(&watcher_limit) => {}
                result => result?,
            }
        }
        let mut old = step.iter().filter_map(|it| replaced(before, it));
        if old.any(|old| Path::of(old) == Path::Inbox) {
            self.overlap().await;
        }
        let results = self.store(step.clone()).await?;
        for (subscription, _) in step.iter().zip(&results).filter(|(_, it)| it.is_err()) {
            match replaced(before, subscription) {
                Some(old) => self.watcher.subscribe(old.clone()).await?,
                None => drop(self.watcher.unsubscribe(&subscription.filter)),
            }
        }
        Ok(results)
    }

    /// Makes subscriptions with QoS 1 or 2 in a lasting session.
    async fn store_then_watch(
        &mut self,
        step: Vec<SubjectSubscription>,
        before: &[SubjectSubscription],
    ) -> Result<Vec<Subscribed>, Refusal> {
        let live = &self.attachment.sessions.live;
        let has_inbox = before.iter().any(|it| Path::of(it) == Path::Inbox);
        let home = self.attachment.link.shard;
        live.note_sessions(&self.exchange, home, has_inbox).await?;
        let results = self.store(step.clone()).await?;
        let is_stored = |it| replaced(before, it).is_some_and(|old| Path::of(old) == Path::Inbox);
        let moves = |it| !is_stored(it) && self.watches(it);
        if step.iter().any(moves) {
            self.overlap().await;
        }
        for (subscription, _) in step.into_iter().zip(&results).filter(|(_, it)| it.is_ok()) {
            self.watcher.subscribe(subscription).await?;
        }
        Ok(results)
    }

    async fn store(
        &self,
        subscriptions: Vec<SubjectSubscription>,
    ) -> Result<Vec<Subscribed>, Refusal> {
        let (epoch, count) = (self.attachment.epoch, subscriptions.len());
        let change = ClientChange::Subscribe {
            epoch,
            subscriptions,
        };
        match self.commit(change).await? {
            ClientAnswer::Subscribed(results) if results.len() == count => Ok(results),
            _ => Err(unexpected()),
        }
    }

    /// Ends at the latest when the link's lease does.
    async fn commit(&self, change: ClientChange) -> Result<ClientAnswer, Refusal> {
        let (reply, answer) = oneshot::channel();
        let order = SessionOrder::new(change, OrderReply::Answer(reply));
        self.attachment.link.order(order);
        answer.await.unwrap_or_else(|_| Err(unanswered()))
    }

    /// True if the watcher takes some of the subjects of `one`.
    fn watches(&self, one: &SubjectSubscription) -> bool {
        self.watcher
            .has_any(|it| Path::of(it) == Path::Watcher && intersect(&it.filter, &one.filter))
    }

    async fn overlap(&mut self) {
        let host = &self.attachment.sessions.host;
        host.sleep(OVERLAP_TIME).await;
        match &mut self.overlap {
            Some(overlap) => overlap.prolong(host.now()),
            None => self.overlap = Some(Box::new(Overlap::new(host.now()))),
        }
    }
}

fn replaced<'a>(
    before: &'a [SubjectSubscription],
    new: &SubjectSubscription,
) -> Option<&'a SubjectSubscription> {
    before.iter().find(|old| old.filter == new.filter)
}
