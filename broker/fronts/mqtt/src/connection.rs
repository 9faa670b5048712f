//! The life of a connection, in one task: the handshake, the conversation, and its end.
//!
//! An idle connection has no buffer. Whatever happens once or seldom runs in a box, so that its
//! future does not count towards the memory of each connection.

mod aliases;
mod client;
mod conversation;
mod deliveries;
mod handshake;
mod members;
mod output;
mod replies;
mod requests;
mod retained;
mod socket;
mod subscriptions;
mod window;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use millrace_cluster::Farewell;
use millrace_front::{Connection, Link};

use crate::fault::Fault;
use crate::server::Port;

/// Why a connection ends.
#[derive(Debug)]
enum Ending {
    /// The client has sent DISCONNECT, possibly with a new session expiry.
    Left(Farewell, Option<Duration>),
    Failed(Fault),
    /// The node stops.
    Drain,
    /// The socket has ended.
    Lost,
}

impl<T: Into<Fault>> From<T> for Ending {
    fn from(fault: T) -> Self {
        Self::Failed(fault.into())
    }
}

pub(crate) fn serve(
    port: Arc<Port>,
    connection: Connection,
) -> impl Future<Output = io::Result<()>> {
    let opening = Box::pin(handshake::open(port, connection));
    async move {
        let Some(mut conversation) = opening.await? else {
            return Ok(());
        };
        let ending = conversation.run().await;
        Box::pin(conversation.finish(ending)).await;
        Ok(())
    }
}

/// Counts the refusal of a fault. Called where the client is told of it.
fn count_refusal(link: &Link, fault: &Fault) {
    if let Some(reason) = fault.counts_as {
        link.count_refusals(reason, 1);
    }
}
