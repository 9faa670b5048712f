//! Calls the node that has a queue in memory. A node that does not answer for ten seconds counts as
//! gone with its queues, as for ordinary exclusive queues, unless this node is the one cut off.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millrace_types::{ErrorCode, NodeId, Refusal};
use parking_lot::Mutex;

use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::catalogue::CatalogueLayer;
use crate::forward::operation::{Operation, Place, operate};

const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time limit of one attempt, which is longer than any operation waits.
const REPLY_WITHIN: Duration = Duration::from_secs(15);
/// A failure after this much time without a call begins a new silence.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30);

/// The nodes whose last call has failed.
#[derive(Debug, Default)]
pub(super) struct SilentNodes(Mutex<HashMap<NodeId, Silence>>);

#[derive(Clone, Copy, Debug)]
struct Silence {
    since: Instant,
    last_failure: Instant,
}

impl CatalogueLayer {
    /// Executes an operation that can be repeated and does not fail. `None` if the node is gone.
    pub(crate) async fn ask_home<O: Operation<Layer = Self>>(
        &self,
        node: NodeId,
        request: O::Request,
    ) -> Result<Option<O::Reply>, Refusal> {
        let silent = &self.memory_queues().silent;
        let mut retry = self.retries(RetryPolicy::PATIENT).started();
        let mut is_connected = false;
        // A node that was found gone is asked, too: it may be back, with new queues.
        loop {
            let (caller, place) = (Caller::anyone().within(REPLY_WITHIN), Place::Node(node));
            let refusal = match operate::<O>(self, &caller, place, request.clone()).await {
                Ok(reply) => {
                    silent.0.lock().remove(&node);
                    return Ok(Some(reply));
                }
                Err(refusal) => refusal,
            };
            match refusal.code {
                // The second code says that the cluster is too old for queues in memory.
                ErrorCode::NoSuchNode | ErrorCode::InvalidArgument if self.is_current().await => {
                    let view = self.broker().catalogue().borrow().clone();
                    if view.roster().node(node).is_none() || !self.has_operations() {
                        break;
                    }
                }
                // This node has too many calls under way, which says nothing about the other one.
                ErrorCode::Overloaded | ErrorCode::NoSuchNode => {}
                _ if silent.has_failed(node) < SILENCE_MAX => {}
                // Only a failure after that proof counts: this node may have been cut off before.
                _ if is_connected => break,
                _ => is_connected = self.is_current().await,
            }
            if !retry.pause().await {
                return Err(refusal);
            }
        }
        Ok(None)
    }

    /// Brings the view of the catalogue up to date. Returns false if its leader is not reached.
    async fn is_current(&self) -> bool {
        self.broker().current_catalogue().await.is_ok()
    }
}

impl SilentNodes {
    /// Notes a failed call, and returns for how long the node has been silent.
    fn has_failed(&self, node: NodeId) -> Duration {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, silence| now - silence.last_failure < FORGOTTEN_AFTER);
        let silence = all.entry(node).or_insert(Silence {
            since: now,
            last_failure: now,
        });
        silence.last_failure = now;
        now - silence.since
    }
}
