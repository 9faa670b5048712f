//! The clients that a node has lately sent away after a handover. A front names each by a hash.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use millrace_types::Refusal;
use tokio::time::Instant;

use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::forward::operation::Operation;

/// That is time for a client to return, and the delay for one that also works with what stays.
const REMEMBERED_FOR: Duration = Duration::from_secs(8);
/// Upper bound of the remembered clients.
const CLIENTS_MAX: usize = 4_096;

/// The latest refusal of each client.
pub(crate) type SentAway = Mutex<HashMap<u64, Instant>>;

impl AuthLayer {
    /// Remembers a client for some seconds. False if this node knew it, or has no room for it.
    pub fn note_sent_away(&self, client: u64) -> bool {
        let mut clients = lock(&self.connection_table().sent_away);
        clients.retain(|_, at| at.elapsed() < REMEMBERED_FOR);
        clients.len() < CLIENTS_MAX && clients.insert(client, Instant::now()).is_none()
    }

    /// True if any reachable node remembers a client.
    #[crate::boxed]
    pub async fn was_sent_away(&self, client: u64) -> bool {
        self.remembers(client) || self.holds_elsewhere::<FindSentAway>(client).await
    }

    fn remembers(&self, client: u64) -> bool {
        let clients = lock(&self.connection_table().sent_away);
        (clients.get(&client)).is_some_and(|it| it.elapsed() < REMEMBERED_FOR)
    }
}

/// Says whether one node remembers a client.
pub(crate) struct FindSentAway;

impl Operation for FindSentAway {
    const NAME: &'static str = "FindSentAway";
    const IS_READ_ONLY: bool = true;
    type Layer = AuthLayer;
    type Request = u64;
    type Reply = bool;

    async fn run(cluster: &AuthLayer, _: &Caller, client: u64) -> Result<bool, Refusal> {
        Ok(cluster.remembers(client))
    }
}
