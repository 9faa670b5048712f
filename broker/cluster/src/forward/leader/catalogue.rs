//! Repeats calls that need the leader of the catalogue, a few at a time if that is overloaded.

use std::time::Duration;

use millrace_types::{Address, ErrorCode, Refusal, ShardId};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use crate::base::caller::Caller;
use crate::base::retry::PAUSE;
use crate::forward::ForwardLayer;

/// Upper bound for the calls that try again at once after the catalogue was overloaded. It is half
/// of those that a node lets ask for the current revision.
const CATALOGUE_TURNS: usize = 128;

/// The queue of calls that found the catalogue overloaded, as when all clients return at once.
#[derive(Debug)]
pub(crate) struct CatalogueTurns(Semaphore);

impl Default for CatalogueTurns {
    fn default() -> Self {
        Self(Semaphore::new(CATALOGUE_TURNS))
    }
}

impl ForwardLayer {
    /// Makes a call that needs the leader of the catalogue, and repeats it as the caller's
    /// policy says. The node itself waits for as long as an election takes.
    ///
    /// # Errors
    /// The last refusal.
    pub(crate) async fn awaiting_catalogue<T, F>(
        &self,
        caller: &Caller,
        call: impl Fn() -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let (mut retry, mut turn) = (self.retries_of(caller), None);
        loop {
            let refusal = match call().await {
                Ok(answer) => return Ok(answer),
                Err(refusal) if caller.retry_policy().is_none() => return Err(refusal),
                Err(refusal) => refusal,
            };
            // The next attempt finds the change, and waits again until the shards have applied it.
            let is_unconfirmed =
                refusal.code == ErrorCode::ShardUnavailable && retry.policy.repeats_unknown();
            let is_repeated = match retry.queues_for(&refusal) {
                true => Box::pin(self.await_turn(&mut turn, retry.left())).await,
                false if is_unconfirmed => retry.pause().await,
                false => retry.again(&refusal).await,
            };
            if !is_repeated {
                return Err(refusal);
            }
        }
    }

    /// Waits until a call that found the catalogue overloaded may try again. Only a few do so at a
    /// time, in the order of their arrival. Returns false if `left` is over.
    async fn await_turn<'a>(
        &'a self,
        turn: &mut Option<SemaphorePermit<'a>>,
        left: Duration,
    ) -> bool {
        match turn {
            Some(_) => sleep(PAUSE.min(left)).await,
            None => {
                let acquired = timeout(left, self.catalogue_turns().0.acquire()).await;
                *turn = acquired.ok().and_then(Result::ok);
            }
        }
        turn.is_some() && !left.is_zero()
    }

    /// The shard of a queue.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `WRONG_KIND`; a retryable refusal if the catalogue cannot be read now.
    pub(crate) async fn queue_shard(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<ShardId, Refusal> {
        let find = || self.broker().queue_shard(address);
        self.awaiting_catalogue(caller, find).await
    }
}
