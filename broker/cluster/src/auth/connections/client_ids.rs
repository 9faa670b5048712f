//! Client ids that only one connection may have. Each node knows those of its own connections, and
//! asks the others. A node that does not answer counts as having none, so its clients can move.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_types::Refusal;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::{sleep, timeout};

use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::forward::operation::{Operation, Place, operate};

const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The holder of an id gets the time of these attempts to find out that its client is gone.
const ATTEMPTS_MAX: usize = 5;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The ids of this node's connections.
pub(crate) type ClientIds = Mutex<HashMap<String, Arc<Notify>>>;

/// An id that is taken until this is dropped.
#[derive(Debug)]
pub struct ClientId {
    cluster: AuthLayer,
    id: String,
    contested: Arc<Notify>,
}

impl AuthLayer {
    /// Takes an id; `None` if a connection to a reachable node has it.
    #[crate::boxed]
    pub async fn claim_client_id(&self, id: String) -> Option<ClientId> {
        for _ in 0..ATTEMPTS_MAX {
            // The claim comes before the question, so of two rivals at least one sees the other.
            if let Some(claim) = self.claim_here(&id)
                && !self.holds_elsewhere::<ContestClientId>(id.clone()).await
            {
                return Some(claim);
            }
            sleep(RETRY_AFTER).await;
        }
        None
    }

    fn claim_here(&self, id: &str) -> Option<ClientId> {
        match lock(&self.connection_table().client_ids).entry(id.to_owned()) {
            Entry::Occupied(holder) => {
                holder.get().notify_one();
                None
            }
            Entry::Vacant(free) => Some(ClientId {
                cluster: self.clone(),
                id: id.to_owned(),
                contested: Arc::clone(free.insert(Arc::default())),
            }),
        }
    }

    /// Asks all other nodes a question. True if one says yes in time.
    pub(super) async fn holds_elsewhere<O>(&self, question: O::Request) -> bool
    where
        O: Operation<Layer = Self, Reply = bool>,
    {
        let caller = Caller::anyone().within(ANSWER_WITHIN);
        let mut replies = FuturesUnordered::new();
        for node in self.operating_nodes().into_iter().skip(1) {
            let place = Place::Node(node);
            replies.push(operate::<O>(self, &caller, place, question.clone()));
        }
        let any = async {
            while let Some(reply) = replies.next().await {
                if matches!(reply, Ok(true)) {
                    return true;
                }
            }
            false
        };
        timeout(ANSWER_WITHIN, any).await == Ok(true)
    }
}

impl ClientId {
    /// Resolves when another connection has asked for the id.
    pub fn contested(&self) -> Notified<'_> {
        self.contested.notified()
    }
}

impl Drop for ClientId {
    fn drop(&mut self) {
        lock(&self.cluster.connection_table().client_ids).remove(&self.id);
    }
}

/// Says whether a connection to one node has an id, and tells that connection.
pub(crate) struct ContestClientId;

impl Operation for ContestClientId {
    const NAME: &'static str = "ContestClientId";
    const IS_READ_ONLY: bool = true;
    type Layer = AuthLayer;
    type Request = String;
    type Reply = bool;

    async fn run(cluster: &AuthLayer, _: &Caller, id: String) -> Result<bool, Refusal> {
        let ids = lock(&cluster.connection_table().client_ids);
        Ok(ids.get(&id).inspect(|holder| holder.notify_one()).is_some())
    }
}
