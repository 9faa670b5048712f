//! Counts the use of a queue, and ends the use by one session, at the leader of the queue.

use std::time::Duration;

use millrace_node::QueueCounts;
use millrace_types::{Address, ErrorCode, Refusal, SessionId};
use prost::Message;

use crate::base::argument;
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::catalogue::CatalogueLayer;
use crate::forward::operation::{Operation, Place, operate};

/// How long the end of a consumer waits for a leader: as long as a session does.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How a consumer stops using its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// The session stays, and can settle.
    Cancel,
    Close,
}

impl CatalogueLayer {
    /// Counts the ready messages and the consumers of a queue, for a caller with any right to it.
    /// The call is a use of the queue, so its time without use begins anew.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`; `IN_USE` if the queue belongs to another connection; a retryable refusal.
    #[crate::boxed]
    pub async fn queue_counts(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<QueueCounts, Refusal> {
        self.admit_lookup(caller, address).await?;
        let in_memory = match self.count_in_memory(caller, address) {
            Some(counted) if counted.is_all => return Ok(counted.result),
            counted => counted.map(|it| it.result).unwrap_or_default(),
        };
        let listed = self.use_queue(caller, address).await?;
        Ok(QueueCounts {
            ready: listed.ready + in_memory.ready,
            consumers: listed.consumers.max(in_memory.consumers),
        })
    }

    /// Like `queue_counts`, for a caller that was admitted.
    pub(crate) async fn use_queue(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<QueueCounts, Refusal> {
        let place = Place::LeaderOf(self.queue_shard(caller, address).await?);
        self.check_owner(caller, address)?;
        let address = address.to_string();
        let counted = operate::<UseQueue>(self, caller, place, UseRequest { address });
        let UseReply { ready, consumers } = counted.await?;
        Ok(QueueCounts { ready, consumers })
    }

    /// Cancels or closes a session. A session or queue that is gone already is no error.
    pub(crate) async fn leave_queue(
        &self,
        address: &Address,
        session: SessionId,
        how: Leaving,
    ) -> Result<(), Refusal> {
        let wait = RetryPolicy::up_to(LEAVE_WAIT_MAX).at_least_once();
        let caller = &Caller::anyone().awaiting_leader(wait);
        let request = LeaveRequest {
            address: address.to_string(),
            session: session.get(),
            closes: how == Leaving::Close,
        };
        let left = match self.queue_shard(caller, address).await {
            Ok(shard) => {
                let place = Place::LeaderOf(shard);
                operate::<LeaveQueue>(self, caller, place, request).await
            }
            Err(refusal) => Err(refusal),
        };
        left.or_else(|refusal| match refusal.code {
            ErrorCode::SessionExpired | ErrorCode::NoSuchQueue => Ok(()),
            _ => Err(refusal),
        })
    }
}

pub(crate) struct UseQueue;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UseRequest {
    #[prost(string, tag = "1")]
    address: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UseReply {
    #[prost(uint64, tag = "1")]
    ready: u64,
    #[prost(uint32, tag = "2")]
    consumers: u32,
}

impl Operation for UseQueue {
    const NAME: &'static str = "UseQueue";
    // A use that is noted twice does no harm.
    const IS_READ_ONLY: bool = true;
    type Layer = CatalogueLayer;
    type Request = UseRequest;
    type Reply = UseReply;

    async fn run(
        cluster: &CatalogueLayer,
        _: &Caller,
        request: UseRequest,
    ) -> Result<UseReply, Refusal> {
        let address = argument::address(&request.address)?;
        let counted = cluster.broker().use_queue(&address).await;
        let QueueCounts { ready, consumers } =
            counted.map_err(crate::forward::remote::not_applied)?;
        Ok(UseReply { ready, consumers })
    }
}

pub(crate) struct LeaveQueue;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaveRequest {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(fixed64, tag = "2")]
    session: u64,
    /// False if the session is only cancelled.
    #[prost(bool, tag = "3")]
    closes: bool,
}

impl Operation for LeaveQueue {
    const NAME: &'static str = "LeaveQueue";
    const IS_READ_ONLY: bool = false;
    type Layer = CatalogueLayer;
    type Request = LeaveRequest;
    type Reply = ();

    async fn run(
        cluster: &CatalogueLayer,
        _: &Caller,
        request: LeaveRequest,
    ) -> Result<(), Refusal> {
        let (broker, session) = (cluster.broker(), SessionId::new(request.session));
        let address = argument::address(&request.address)?;
        match request.closes {
            true => broker.close_session(&address, session).await,
            false => broker.cancel_session(&address, session).await,
        }
    }
}
