//! Repeats the calls that a node itself makes of a leader, so that a handover or a conflicting
//! change of the catalogue is no error for their callers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::CatalogueCommand;
use millrace_types::{ErrorCode, Refusal};

use super::Core;
use crate::base::retry::{Drain, Retry, RetryPolicy};
use crate::view::catalogue_view::CatalogueView;

/// How long a call goes on while the catalogue has no leader: several elections.
const DECLARE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The attempts of one call to change the catalogue.
pub(crate) struct Attempts<'a> {
    core: &'a Core,
    retry: Retry<'a>,
    /// The end of the attempts after conflicts, which also a node that stops makes.
    until: Instant,
}

impl<'a> Attempts<'a> {
    pub(crate) fn begin(core: &'a Core) -> Result<Self, Refusal> {
        core.check_serving()?;
        Ok(Self::new(core))
    }

    /// A node that does not serve any more makes only one attempt.
    pub(crate) fn new(core: &'a Core) -> Self {
        let until = core.host.now() + DECLARE_WAIT_MAX;
        let policy = RetryPolicy::DECISION.within(DECLARE_WAIT_MAX);
        let retry = core.retry(policy).started();
        Self { core, retry, until }
    }

    /// Proposes a change once. Returns the revision after it, or `None` if the caller has to read
    /// the catalogue again: the change is based on an outdated view, or its outcome is unknown.
    pub(crate) async fn order(
        &mut self,
        command: CatalogueCommand,
    ) -> Result<Option<u64>, Refusal> {
        self.core.await_level(command.needs()).await?;
        match self.core.order_catalogue(command).await {
            Ok(revision) => Ok(Some(revision)),
            Err(refusal) if refusal.code == ErrorCode::RevisionConflict => {
                self.check_time(refusal)?;
                Ok(None)
            }
            Err(refusal) => {
                self.pause(refusal).await?;
                Ok(None)
            }
        }
    }

    /// Proposes a change that has the same effect if it is applied twice, until it is applied.
    pub(crate) async fn order_surely(&mut self, command: CatalogueCommand) -> Result<u64, Refusal> {
        loop {
            if let Some(revision) = self.order(command.clone()).await? {
                return Ok(revision);
            }
        }
    }

    /// The catalogue, including everything that was declared before this call.
    pub(crate) async fn current_view(&mut self) -> Result<Arc<CatalogueView>, Refusal> {
        loop {
            match self.core.current_view().await {
                Ok(view) => return Ok(view),
                Err(refusal) => self.pause(refusal).await?,
            }
        }
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// The refusal, if another attempt would not help, or the time limit is reached.
    pub(crate) async fn pause(&self, refusal: Refusal) -> Result<(), Refusal> {
        match self.retry.clone().again(&refusal).await {
            true => Ok(()),
            false => Err(refusal),
        }
    }

    fn check_time(&self, refusal: Refusal) -> Result<(), Refusal> {
        if self.core.host.now() < self.until {
            Ok(())
        } else {
            Err(refusal)
        }
    }
}

/// True if a node refused a call because it does not lead the shard, so that the call had no
/// effect.
#[must_use]
pub fn is_elsewhere(refusal: &Refusal) -> bool {
    RetryPolicy::ELECTION.covers(refusal)
}

impl Core {
    pub(crate) fn retry(&self, policy: RetryPolicy) -> Retry<'_> {
        Retry::new(policy, &*self.host, self)
    }

    /// Repeats a call as [`RetryPolicy::ELECTION`] says: never one that may have been applied.
    ///
    /// # Errors
    /// The last refusal.
    pub(crate) async fn awaiting_leader<T, F>(&self, call: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        self.retry(RetryPolicy::ELECTION).run(call).await
    }
}

impl Drain for Core {
    fn is_draining(&self) -> bool {
        self.check_serving().is_err()
    }
}
