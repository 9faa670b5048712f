//! Messages for subscribers whose publisher cannot be told of a refusal. A copy that a queue has no
//! room for is sent again to that queue alone, so all other targets get the message once.
//!
//! While a queue lacks a message, it is left out of the publisher's later ones, which then wait
//! behind the first. Only messages that were under way at the first refusal can overtake it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_node::{InboxArrears, LiveConfirm};
use millrace_proto::v1;
use millrace_types::{Address, Applied, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Destinations, RepeatingPublisher, Shortfall};
use crate::publish::prepare::Prepared;

/// The pause between two tries doubles from the first of these to the second.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How far a message of `LivePublisher::send_waiting` has come.
pub enum LiveProgress {
    /// Nothing will be repeated.
    Final(LiveConfirm),
    /// The targets have not all answered.
    Routing(BoxFuture<'static, Self>),
    /// Some targets have refused with this code. They are tried again while the confirm is polled,
    /// so poll only the oldest one of a publisher.
    Waiting(ErrorCode, LiveConfirm),
}

/// The queues that lack messages of one publisher. The set lives as long as one of these waits.
#[derive(Debug, Default)]
pub(crate) struct FullQueues {
    queues: Mutex<Weak<QueueSet>>,
    inboxes: InboxArrears,
}

type QueueSet = Mutex<BTreeSet<Address>>;

impl FullQueues {
    fn add(&self, queues: &[Address]) -> Arc<QueueSet> {
        let mut shared = self.queues.lock();
        let set = shared.upgrade().unwrap_or_default();
        set.lock().extend(queues.iter().cloned());
        *shared = Arc::downgrade(&set);
        set
    }

    /// Turns the copies for full queues into refusals. Returns the set if there were any.
    fn leave_out(&self, all: &mut Destinations) -> Option<Arc<QueueSet>> {
        let set = self.queues.lock().upgrade()?;
        let (shards, mut result) = (&mut all.shards, Ok(0));
        for copy in std::mem::take(&mut shards.copies) {
            if set.lock().contains(&copy.log.address) {
                let behind = Refusal::new(ErrorCode::QueueFull, "an earlier message waits");
                result = Shortfall::sum(result, Err(Shortfall::of(&copy.log.address, behind)));
            } else {
                shards.copies.push(copy);
            }
        }
        shards.refusal = Some(result.err()?);
        Some(set)
    }
}

impl RepeatingPublisher {
    /// Like `dispatch`. `message` is the prepared one.
    pub(in crate::publish) async fn dispatch_waiting(
        &self,
        mut prepared: Prepared<Destinations>,
        exchange: &Address,
        message: v1::Message,
        full: &Arc<FullQueues>,
    ) -> LiveProgress {
        let all = prepared.plan_mut();
        // No wait helps a message that exceeds the limits of a queue. Its client sends it again
        // with each connection, so other queues and subscribers must not get it.
        if let Some(refusal) = all.refusal() {
            return LiveProgress::Final(LiveConfirm::ready(Err(refusal.clone())));
        }
        let live = all.live.as_mut().map(|copy| {
            copy.arrears = Some(full.inboxes.clone());
            Arc::clone(&copy.message)
        });
        // A value that is held back takes memory which all publishers of the node share.
        if let Some(value) = live.as_ref().filter(|it| it.retain) {
            Box::pin(self.0.cluster.broker().wait_to_keep(exchange, value)).await;
        }
        let has_copies = !all.shards.copies.is_empty();
        let left_out = has_copies.then(|| full.leave_out(all));
        let (sender, stored) = has_copies.then(oneshot::channel).unzip();
        all.shards.result = sender;
        let mut others = self.dispatch(Ok(prepared)).await.into_live();
        if !has_copies && let Some(taken) = others.now() {
            others = LiveConfirm::ready(taken);
            if live.as_ref().is_none_or(|it| !full.inboxes.contains(it)) {
                return LiveProgress::Final(others);
            }
        }
        let (publisher, exchange, full) = (self.clone(), exchange.clone(), Arc::clone(full));
        let routing = async move {
            let taken = others.await;
            let stored = match stored {
                // There is no result if the message was refused before it was routed.
                Some(stored) => stored.await.unwrap_or(Ok(0)),
                None => Ok(0),
            };
            let owed = live.filter(|it| full.inboxes.contains(it));
            let done = |result| LiveProgress::Final(LiveConfirm::ready(result));
            let (code, queues) = match (taken, stored) {
                (Ok(_), Ok(_)) if owed.is_some() => {
                    (ErrorCode::DiskFull, LiveConfirm::ready(Ok(true)))
                }
                (Ok(taken), Ok(copies)) => return done(Ok(taken || copies > 0)),
                (Err(refusal), _) => return done(Err(refusal.unknown())),
                (Ok(_), Err(short)) if !lacks_room(&short) => {
                    return done(Err(short.refusal.unknown()));
                }
                (Ok(_), Err(short)) => {
                    let (code, set) = (short.refusal.code, full.add(&short.missing));
                    let rest = publisher.complete(exchange, message, short.missing, set);
                    (code, LiveConfirm::after(rest))
                }
            };
            drop(left_out);
            let rest = async move {
                if let Some(owed) = owed {
                    full.inboxes.deliver(&owed).await?;
                }
                queues.await
            };
            LiveProgress::Waiting(code, LiveConfirm::after(rest))
        };
        LiveProgress::Routing(routing.boxed())
    }

    /// Sends a message to the queues that lack it, until all have it or are no longer bound.
    async fn complete(
        self,
        exchange: Address,
        mut message: v1::Message,
        mut missing: Vec<Address>,
        set: Arc<QueueSet>,
    ) -> Result<bool, Refusal> {
        message.published_to.clear();
        let mut pause = PAUSE_MIN;
        loop {
            let sent = self
                .send_rest(&exchange, message.clone(), &[], &missing)
                .await;
            match sent.by_target().await {
                Ok(_) => break,
                Err(short) if !lacks_room(&short) => return Err(short.refusal.unknown()),
                Err(short) => missing = short.missing,
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
        drop(set);
        Ok(true)
    }
}

fn lacks_room(short: &Shortfall) -> bool {
    use ErrorCode::{DiskFull, Orphaned, Overloaded, Paused, QueueFull};
    short.refusal.applied == Applied::No
        && !short.missing.is_empty()
        && matches!(
            short.refusal.code,
            QueueFull | Paused | Orphaned | DiskFull | Overloaded
        )
}

impl std::fmt::Debug for LiveProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LiveProgress").finish_non_exhaustive()
    }
}
