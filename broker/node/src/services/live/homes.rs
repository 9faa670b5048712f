//! Keeps in the catalogue which shards have lasting sessions of an exchange. A session enters its
//! shard before it subscribes, and a leader removes its shard when the last one has ended.

use std::sync::Arc;
use std::time::Duration;

use millrace_engine::Shard;
use millrace_engine::catalogue::{HomeStep, ListenerChange};
use millrace_types::{Address, Refusal, SESSION_HOMES_LEVEL, ShardId};

use super::Live;
use crate::base::refusals::unanswered;
use crate::shards::core::attempts::Attempts;
use crate::view::leaders::Led;

/// Upper bound of the wait of `note_sessions`: several elections and a lease.
const NOTE_WAIT_MAX: Duration = Duration::from_secs(15);
/// Interval of the two steps by which a shard leaves. It bounds the changes of the catalogue that
/// clients cause by coming and going.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Upper bound of these steps for one shard in each interval.
const STEPS_MAX: usize = 100;
/// Upper bound of the exchanges in one question to a shard, which then takes under a millisecond.
const ASKED_MAX: usize = 1_000;

impl Live {
    /// Returns when all nodes offer the messages of an exchange to the inboxes of a shard. The
    /// caller has a lasting session there. `has_inbox`: it has subscribed with QoS 1 or 2 before.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `WRONG_KIND`, `LIMIT_REACHED`; a retryable refusal if the catalogue has no
    /// leader.
    pub(crate) async fn note_sessions(
        &self,
        exchange: &Address,
        home: ShardId,
        has_inbox: bool,
    ) -> Result<(), Refusal> {
        let homes = self.view().topology()?.session_homes(exchange);
        if has_inbox && homes.is_some_and(|it| it.lists(home)) {
            return Ok(());
        }
        let entering = Box::pin(self.enter_home(exchange, home));
        let entered = self.host.within(NOTE_WAIT_MAX, entering).await;
        entered.unwrap_or_else(|| Err(unanswered()))
    }

    async fn enter_home(&self, exchange: &Address, shard: ShardId) -> Result<(), Refusal> {
        if self.is_noted(exchange, shard).await? {
            return Ok(());
        }
        let _noting = self.noting.lock().await;
        if !self.is_noted(exchange, shard).await? {
            let (exchange, step) = (exchange.clone(), HomeStep::Enter);
            let change = match self.has_level(SESSION_HOMES_LEVEL) {
                true => home_change(&exchange, shard, step),
                false => ListenerChange::Sessions {
                    exchange: exchange.clone(),
                },
            };
            let revision = self.add_listener(change).await?;
            self.noted.lock().insert(exchange, revision);
        }
        Ok(())
    }

    /// True if all nodes know that the shard is listed. Under a lease, a view without a mark proves
    /// that the leader of the shard cannot remove it before it sees the caller's session.
    async fn is_noted(&self, exchange: &Address, shard: ShardId) -> Result<bool, Refusal> {
        let attempts = Attempts::new(self);
        let view = loop {
            match self.core.routing_view().await {
                Ok(view) => break view,
                Err(refusal) => attempts.pause(refusal).await?,
            }
        };
        let known = self.noted.lock().get(exchange).copied();
        let homes = view.topology()?.session_homes(exchange);
        Ok(homes.is_some_and(|it| {
            it.lists(shard) && !it.is_leaving(shard) && Some(it.since()) <= known
        }))
    }

    /// Starts the task that removes the shards that this node leads from exchanges.
    pub(crate) fn start(self: &Arc<Self>) {
        let live = Arc::clone(self);
        self.spawn(async move {
            loop {
                live.host.sleep(LOOK_EVERY).await;
                for shard in live.home_shards() {
                    if live.has_level(SESSION_HOMES_LEVEL) && live.led(shard) == Led::Here {
                        // After a failure, the shard stays listed until the next look.
                        live.leave_unused(shard).await.ok();
                    }
                }
            }
        });
    }

    async fn leave_unused(&self, shard: ShardId) -> Result<(), Refusal> {
        let view = self.view();
        let (seen, listed) = (view.revision(), view.topology()?.homed_in(shard));
        let listed = listed.map(|(exchange, homes)| match homes.is_leaving(shard) {
            true => (exchange.clone(), HomeStep::Remove { seen }),
            false => (exchange.clone(), HomeStep::Mark),
        });
        let listed = Vec::from_iter(listed);
        drop(view);
        if listed.iter().any(|(_, step)| *step != HomeStep::Mark) {
            self.outlast(self.leases_left().await, seen).await;
        }
        let mut steps = Vec::new();
        for some in listed.chunks(ASKED_MAX) {
            let mut some = some.to_vec();
            let unused = move |state: &Shard| {
                some.retain(|(exchange, _)| !state.clients().has_lasting(exchange));
                some
            };
            steps.extend(self.ask_current(shard, unused).await?);
        }
        for (exchange, step) in steps.into_iter().take(STEPS_MAX) {
            let change = home_change(&exchange, shard, step);
            self.change_listeners(change).await?;
        }
        Ok(())
    }
}

fn home_change(exchange: &Address, shard: ShardId, step: HomeStep) -> ListenerChange {
    ListenerChange::Home {
        exchange: exchange.clone(),
        shard,
        step,
    }
}
