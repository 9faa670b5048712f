//! Executes calls at the leader of their shard, and repeats them after a change of leader. Only
//! settlements and changes of the catalogue are passed on by the node itself.
//!
//! Promises: a call is forwarded at most twice, with its caller and the rest of its time. A call
//! that was not applied is repeated by its first node, for about as long as an election takes, or
//! as the caller's retry policy says. After that it is refused with the leader's address, if that
//! is known. A call that may have been applied is repeated only if the caller asks for that.

mod catalogue;

use std::future::Future;
use std::time::{Duration, Instant};

use millrace_node::{Broker, Route};
use millrace_types::{Applied, Refusal, ShardId};

use crate::base::caller::Caller;
use crate::base::retry::{PAUSE, Retry};
use crate::forward::ForwardLayer;
use crate::forward::remote::Remote;
pub(crate) use catalogue::CatalogueTurns;

/// A call that has waited at a leader for this long was not refused for the same outage as before.
const SERVED_MIN: Duration = Duration::from_millis(250);

/// The node that executes a call.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost each forwarded call an allocation"
)]
pub(crate) enum Executor {
    /// This node.
    Here,
    /// Another node.
    There(Remote),
}

/// A call about one shard, which can be executed by this node or forwarded. It may be executed
/// several times.
pub(crate) trait AtLeader: Send {
    /// Result of the call.
    type Answer: Send;

    /// True while the call may wait at its leader. Each change of leader then gets the whole time
    /// of the retry policy.
    fn is_poll(&self) -> bool {
        false
    }

    /// Executes the call on this node.
    fn here(
        &mut self,
        broker: &Broker,
    ) -> impl Future<Output = Result<Self::Answer, Refusal>> + Send;

    /// Forwards the call to another node.
    fn there(
        &mut self,
        remote: Remote,
        caller: &Caller,
    ) -> impl Future<Output = Result<Self::Answer, Refusal>> + Send;
}

impl ForwardLayer {
    /// Executes a call at the leader of a shard.
    ///
    /// # Errors
    /// The refusal. If the leader could not be reached, it has the leader's address.
    pub(crate) async fn at_leader<C: AtLeader>(
        &self,
        caller: &Caller,
        shard: ShardId,
        mut call: C,
    ) -> Result<C::Answer, Refusal> {
        let (mut attempts, mut is_unknown) = (Attempts::of_call(self, caller, shard), false);
        loop {
            let executor = attempts.place().await?;
            let polled = call.is_poll().then(Instant::now);
            let answer = match executor {
                Executor::Here => call.here(self.broker()).await,
                Executor::There(remote) => call.there(remote, caller).await,
            };
            if answer.is_err() && polled.is_some_and(|at| at.elapsed() >= SERVED_MIN) {
                attempts.retry = Attempts::of_call(self, caller, shard).retry;
            }
            match answer {
                Err(refusal) if attempts.again(&refusal).await => {
                    is_unknown |= refusal.applied == Applied::Unknown;
                }
                Err(refusal) if is_unknown => return Err(self.hinted(refusal).unknown()),
                answer => return answer.map_err(|refusal| self.hinted(refusal)),
            }
        }
    }

    /// Adds the leader's client address to a refusal that says `NOT_LEADER`, if it is missing.
    pub(crate) fn hinted(&self, refusal: Refusal) -> Refusal {
        if refusal.metadata.contains_key("leader_address") {
            return refusal;
        }
        self.broker().hint(refusal)
    }
}

/// The attempts to execute one call.
#[derive(Debug)]
pub(crate) struct Attempts<'a> {
    cluster: &'a ForwardLayer,
    caller: &'a Caller,
    shard: ShardId,
    retry: Retry<'a>,
    /// Route of the last attempt.
    route: Route,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(cluster: &'a ForwardLayer, caller: &'a Caller, shard: ShardId) -> Self {
        Self {
            cluster,
            caller,
            shard,
            retry: cluster.retries_of(caller),
            route: Route::Nobody,
        }
    }

    /// The attempts of a call that its first node repeats. Other nodes refuse it at once if they do
    /// not know a leader: the first node soon stops waiting for a former leader, and would then not
    /// know whether that has passed the call on.
    pub(crate) fn of_call(cluster: &'a ForwardLayer, caller: &'a Caller, shard: ShardId) -> Self {
        let mut attempts = Self::new(cluster, caller, shard);
        if caller.is_passed_on() {
            attempts.retry.policy = attempts.retry.policy.within(Duration::ZERO);
        }
        attempts
    }

    /// Finds the node for the next attempt. If the shard has no leader, this waits for one. If
    /// there is none after that, the result is this node, which then refuses the call.
    ///
    /// # Errors
    /// `NOT_LEADER` if the call was forwarded too often; `OVERLOADED`.
    pub(crate) async fn place(&mut self) -> Result<Executor, Refusal> {
        let broker = self.cluster.broker();
        self.route = broker.route_of_shard(self.shard);
        if self.route == Route::Nobody {
            let left = self.retry.left();
            broker.rerouted(self.shard, &Route::Nobody, left).await;
            self.route = broker.route_of_shard(self.shard);
        }
        match &self.route {
            Route::Here | Route::Nobody => Ok(Executor::Here),
            Route::There(_) if !self.caller.may_go_on() => Err(broker.not_leader(self.shard)),
            Route::There(peer) => match self.cluster.remote(peer.clone(), self.shard) {
                Err(refusal) if self.retry.queues_for(&refusal) => {
                    let left = self.retry.left();
                    let turn = self.cluster.remote_within(peer.clone(), self.shard, left);
                    Box::pin(turn).await.map(Executor::There)
                }
                remote => remote.map(Executor::There),
            },
        }
    }

    /// True if the wait for a leader was in vain. A node that drains gives that reason instead.
    pub(crate) fn has_no_leader(&self) -> bool {
        self.route == Route::Nobody && !self.cluster.tasks().stop().is_draining()
    }

    /// Whether to repeat a refused call. Returns when it is time for the next attempt, which is
    /// at once if the leader changes.
    pub(crate) async fn again(&mut self, refusal: &Refusal) -> bool {
        if !self.is_repeated(refusal) {
            return false;
        }
        let left = self.retry.left();
        if left.is_zero() {
            return false;
        }
        let broker = self.cluster.broker();
        broker
            .rerouted(self.shard, &self.route, PAUSE.min(left))
            .await;
        true
    }

    /// True if a call with this refusal is repeated while there is time.
    pub(crate) fn is_repeated(&self, refusal: &Refusal) -> bool {
        self.retry.policy.covers(refusal)
    }
}
