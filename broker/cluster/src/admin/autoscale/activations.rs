//! Tells an autoscaler when a trigger becomes active, and nothing else: a repeated message would
//! put off the scaling to zero.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use millrace_types::Refusal;
use tokio::time::sleep;

use super::polls::CountedStream;
use super::{AdmittedTrigger, ScaleTrigger};
use crate::admin::AdminLayer;
use crate::auth::authorize::Lapse;
use crate::base::caller::Caller;
use crate::base::tasks::draining;

/// Pause between two looks at an active trigger. It also bounds how often a trickle of messages
/// activates the trigger, which costs the autoscaler a write to the API server each time.
const ACTIVE_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two looks at messages that are not old enough yet.
const YOUNG_PAUSE: Duration = Duration::from_millis(500);

/// The changes of one trigger from inactive to active.
#[derive(Debug)]
pub struct Activations {
    trigger: WatchedTrigger,
    is_active: bool,
    /// Never empty.
    lapses: Vec<Lapse>,
    _counted: CountedStream,
}

#[derive(Debug)]
struct WatchedTrigger {
    cluster: AdminLayer,
    /// The client, without the deadline of the call that opened the stream.
    caller: Caller,
    wanted: ScaleTrigger,
    admitted: Arc<AdmittedTrigger>,
}

impl AdminLayer {
    /// Begins to watch a trigger. A group without a named topic is watched in the topics in which
    /// it has cursors now.
    ///
    /// # Errors
    /// As `demand`; `OVERLOADED` if the node or the caller's connection watches too many.
    #[crate::boxed]
    pub async fn activations(
        &self,
        caller: &Caller,
        wanted: ScaleTrigger,
    ) -> Result<Activations, Refusal> {
        let admitted = self.admit_trigger(caller, &wanted).await?;
        let counted = self.count_demand_stream(caller)?;
        let lapses = self.trigger_lapses(&admitted);
        let measured = self.measure_one(&admitted).await?;
        let is_active = self.is_activated(&admitted.caller, &wanted, &measured);
        let is_active = is_active.await?;
        Ok(Activations {
            trigger: WatchedTrigger {
                cluster: self.clone(),
                caller: caller.clone().undecided(),
                wanted,
                admitted: Arc::new(admitted),
            },
            is_active,
            lapses,
            _counted: counted,
        })
    }
}

impl Activations {
    /// The state at the beginning, or when `changed` returned last.
    #[must_use]
    pub const fn is_active(&self) -> bool {
        self.is_active
    }

    /// Waits until the trigger has been inactive and is active. It goes on waiting while a shard
    /// does not answer.
    ///
    /// # Errors
    /// If the queue or topic was removed, the caller has lost its right, or the node drains.
    #[crate::boxed]
    pub async fn changed(&mut self) -> Result<(), Refusal> {
        let mut lapses = Vec::new();
        for lapse in &mut self.lapses {
            lapses.push(Box::pin(lapse.ended()));
        }
        tokio::select! {
            biased;
            () = self.trigger.cluster.tasks().stop().draining() => return Err(draining()),
            (refusal, _, _) = select_all(lapses) => return Err(refusal),
            activated = self.trigger.activation(self.is_active) => activated?,
        }
        self.is_active = true;
        Ok(())
    }
}

impl WatchedTrigger {
    async fn activation(&self, mut is_active: bool) -> Result<(), Refusal> {
        while is_active {
            sleep(ACTIVE_PAUSE).await;
            is_active = self.look(0).await?.unwrap_or(true);
        }
        while self.look(self.wanted.messages_min()).await? != Some(true) {
            sleep(YOUNG_PAUSE).await;
        }
        Ok(())
    }

    /// Waits for so many messages, and returns whether the trigger is active; `None` if their age
    /// cannot be read now.
    async fn look(&self, messages_min: u64) -> Result<Option<bool>, Refusal> {
        let cluster = &self.cluster;
        let measured = cluster.await_work(&self.admitted, messages_min).await?;
        // The future is large, and thousands of streams wait above.
        match Box::pin(cluster.is_activated(&self.caller, &self.wanted, &measured)).await {
            Ok(is_active) => Ok(Some(is_active)),
            Err(refusal) if refusal.code.is_retryable() => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }
}
