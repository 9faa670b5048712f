//! The calls for the sessions of MQTT's clients, their inboxes and their shared subscriptions.

use millrace_types::{Address, ErrorCode, Refusal, ShardId};

use super::Broker;
use crate::services::client_sessions::api::ConnectClient;
use crate::services::client_sessions::managing::{
    ClientDetails, ClientPage, ClientSearch, ClientSummary,
};
use crate::services::client_sessions::session::ClientSession;
use crate::shards::calls::at_leader;
use crate::shards::shared_groups::AbandonGroupRpc;
use crate::view::leaders::Led;

/// The client sessions of a shard. The counts of events are replicated, and begin with the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientFigures {
    /// Id of the shard.
    pub shard: ShardId,
    /// Sessions whose client is connected.
    pub connected: u64,
    /// Sessions that wait for their client.
    pub absent: u64,
    /// Subscriptions of lasting sessions.
    pub subscriptions: u64,
    /// Messages in inboxes, each counted once for each inbox.
    pub inbox_messages: u64,
    /// Bytes of these messages.
    pub inbox_bytes: u64,
    /// Messages that wait in delayed exchanges.
    pub delayed_messages: u64,
    /// Messages of the outbox, which are on their way to subscribers and queues.
    pub outbox_messages: u64,
    /// Messages that inboxes have dropped for lack of room.
    pub dropped_full: u64,
    /// Messages that have expired in an inbox.
    pub dropped_expired: u64,
    /// Lasting sessions whose client did not return in time.
    pub sessions_expired: u64,
    /// Connections that were ended by another one with their client id.
    pub takeovers: u64,
    /// Wills that were sent.
    pub wills: u64,
    /// Wills that a bound queue did not get, because it and the outbox were full.
    pub wills_dropped: u64,
}

impl Broker {
    /// Connects a client of `user`, and ends an earlier connection with its client id on any node.
    /// If the future is dropped, the client is not connected and its will is not sent.
    ///
    /// # Errors
    /// `FORBIDDEN` if the session belongs to another user; `INVALID_ARGUMENT`, `NO_SUCH_TOPIC`,
    /// `LIMIT_REACHED`, `DRAINING`; `SHARD_UNAVAILABLE` if no leader answers within ten seconds.
    #[crate::boxed]
    pub async fn connect_client(
        &self,
        user: &str,
        connect: ConnectClient,
    ) -> Result<ClientSession, Refusal> {
        self.services().sessions.connect_client(user, connect).await
    }

    /// The exchanges that have sessions, in ascending order, and the shards that did not answer.
    ///
    /// # Errors
    /// If the cluster's feature level has no sessions.
    #[crate::boxed]
    pub async fn client_exchanges(&self) -> Result<(Vec<Address>, Vec<ShardId>), Refusal> {
        self.services().sessions.client_exchanges().await
    }

    /// A page of the sessions in all shards that answer.
    ///
    /// # Errors
    /// If the cluster's feature level has no sessions.
    #[crate::boxed]
    pub async fn search_clients(&self, search: ClientSearch) -> Result<ClientPage, Refusal> {
        self.services().sessions.search_clients(search).await
    }

    /// The session with a client id, with everything that was committed before the call.
    ///
    /// # Errors
    /// `NO_SUCH_SESSION`; a retryable refusal if its shard has no leader.
    #[crate::boxed]
    pub async fn describe_client(
        &self,
        exchange: &Address,
        client_id: &str,
    ) -> Result<ClientDetails, Refusal> {
        let sessions = &self.services().sessions;
        sessions.describe_client(exchange, client_id).await
    }

    /// Ends a session and its connection, and sends its will. Returns the session as it was a
    /// moment before.
    ///
    /// # Errors
    /// As `describe_client`.
    #[crate::boxed]
    pub async fn delete_client(
        &self,
        exchange: &Address,
        client_id: &str,
    ) -> Result<ClientSummary, Refusal> {
        let sessions = &self.services().sessions;
        sessions.delete_client(exchange, client_id).await
    }

    /// Refuses a message for exchanges with lasting sessions while this node's disk is full, or an
    /// earlier message waits for that of another node. Once watchers have the message, it cannot
    /// be refused any more.
    ///
    /// # Errors
    /// `DISK_FULL`.
    pub fn check_inboxes(&self, exchanges: &[&Address]) -> Result<(), Refusal> {
        let view = self.core.view();
        let topology = view.topology()?;
        for exchange in exchanges {
            let homes = topology.session_homes(exchange);
            if homes.is_none_or(|it| self.core.listed_homes(it).next().is_none()) {
                continue;
            }
            if self.core.is_disk_short() {
                self.core.check_room_of(ShardId::METADATA)?;
            }
            if self.services().live.has_arrears(exchange) {
                let text = format!("the persistent sessions of {exchange} lack disk space");
                return Err(Refusal::new(ErrorCode::DiskFull, text));
            }
        }
        Ok(())
    }

    /// The shards that each message with QoS 1 or 2 needs, if an exchange has lasting sessions.
    #[must_use]
    pub fn inbox_shards(&self, exchange: &Address) -> Vec<ShardId> {
        let view = self.core.view();
        let homes = (view.topology().ok()).and_then(|it| it.session_homes(exchange));
        let homes = homes.filter(|_| view.require(exchange).is_ok_and(|it| it.is_exchange()));
        homes.map_or_else(Vec::new, |it| self.core.listed_homes(it).collect())
    }

    /// Figures of the shards that this node leads. One that does not answer is missing.
    #[crate::boxed]
    pub async fn client_figures(&self) -> Vec<ClientFigures> {
        let core = &self.core;
        let led = core.home_shards().filter(|it| core.led(*it) == Led::Here);
        let asked = led.map(|shard| core.ask(shard, figures));
        let answers = futures::future::join_all(asked).await;
        answers.into_iter().flatten().collect()
    }

    /// Deletes the queue of a group with its messages, unless it has a consumer or a session has
    /// its subscription. Leaders also do this by themselves, after a few seconds.
    ///
    /// # Errors
    /// A retryable refusal if a shard cannot be asked.
    #[crate::boxed]
    pub async fn remove_unneeded_group(&self, address: &Address) -> Result<(), Refusal> {
        let core = &self.core;
        let found = core.catalogue.view.borrow().require_queue(address);
        let Ok((shard, queue)) = found else {
            return Ok(());
        };
        match at_leader(AbandonGroupRpc { shard, queue }, core, shard).await? {
            true => self.delete_seen(&[(address.clone(), queue)]).await,
            false => Ok(()),
        }
    }
}

fn figures(state: &millrace_engine::Shard) -> ClientFigures {
    let (usage, counts) = (state.clients().usage(), state.clients().counts());
    ClientFigures {
        shard: state.id(),
        connected: usage.connected,
        absent: usage.sessions - usage.connected,
        subscriptions: usage.subscriptions,
        inbox_messages: usage.inbox_messages,
        inbox_bytes: usage.inbox_bytes,
        delayed_messages: state.delays().messages(),
        outbox_messages: state.outbox().messages()
            + state
                .deleted_queues(None)
                .map(|it| it.1.messages())
                .sum::<u64>(),
        dropped_full: counts.dropped_full,
        dropped_expired: counts.dropped_expired,
        sessions_expired: counts.sessions_expired,
        takeovers: counts.takeovers,
        wills: counts.wills,
        wills_dropped: state.outbox().wills_dropped(),
    }
}
