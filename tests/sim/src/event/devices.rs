//! What devices ask and are told. Connections, sessions, messages and observers have numbers from
//! one counter, so a lower number was given earlier.

use millrace_node::Farewell;
use millrace_types::Qos;

/// An event of a device.
#[derive(Clone, Debug)]
pub(crate) enum DeviceEvent {
    /// A device begins to connect. The will has the number of the connection.
    Connecting {
        connection: u64,
        device: usize,
        /// The same for all connections that resume one session.
        session: u64,
        #[expect(dead_code, reason = "for the trace and for people")]
        node: usize,
    },
    Connected {
        connection: u64,
        is_resumed: bool,
    },
    /// The subscriptions to the messages and wills of all devices were granted.
    Subscribed {
        connection: u64,
    },
    /// The node is asked to end a connection.
    Leaving {
        connection: u64,
        farewell: Farewell,
    },
    /// A connection has ended, or was not made.
    Closed {
        connection: u64,
        #[expect(dead_code, reason = "for the trace and for people")]
        why: String,
    },
    /// A message is sent, for the first time or again.
    Sent {
        connection: u64,
        message: u64,
        qos: Qos,
        /// The subject whose retained value it is.
        retained: Option<u64>,
    },
    Acknowledged {
        message: u64,
    },
    /// A device's application gets a message.
    Received {
        connection: u64,
        message: u64,
    },
    /// A node sends a message of the inbox on a connection, which the device may have abandoned.
    Offered {
        connection: u64,
        message: u64,
    },
    /// The value that a subscriber has of a subject, after the last values or a live message.
    Observed {
        observer: u64,
        subject: u64,
        value: Option<u64>,
    },
    /// A subscriber was told that it misses messages, or died with its node.
    ObserverEnded {
        observer: u64,
    },
    /// All that a log which is bound to the exchange holds.
    Held {
        log: BoundLog,
        messages: Vec<u64>,
    },
    /// The small queue has no limit any more.
    Widened,
    /// Nothing more is on its way.
    Settled,
}

/// A queue or partition that is bound to all subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BoundLog {
    Queue,
    /// A queue that is full during most of the run.
    SmallQueue,
    Partition(u32),
}
