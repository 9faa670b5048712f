//! What the end of a lease means if its consumer has not settled the message. The front chooses a
//! policy for each session and `Receive` call, and the leader reports what it has seen.

use serde::{Deserialize, Serialize};

/// The failure policy of a session or `Receive` call. The loss of a broker never counts as a
/// failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailurePolicy {
    /// The messages that the consumer had begun have failed. If it lost several and did not say
    /// which it had begun, they come back together the first time, and are delivered alone after
    /// the second.
    #[default]
    Suspect,
    /// Each message has failed, and dies only when it would be delivered next. Until then its last
    /// holder can still settle it. Clients of SQS ask for a retry in this way.
    Count,
    /// Each message has failed and is ready again at once. A session ends with its client's
    /// connection, as in RabbitMQ.
    Requeue,
}

/// The side that ended the connection of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gone {
    /// A broker has stopped or died, perhaps one that only forwards. The client may still be at
    /// work, so its session waits for it.
    #[default]
    Broker,
    /// The client has disconnected or stopped answering.
    Client,
}
