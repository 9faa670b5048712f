//! The plan of a run: options of the nodes, declared objects, and the steps of clients, time, disks
//! and operator. It is a value, so that it can be printed, shrunk and repeated.

mod backups;
mod by_clients;
mod cluster;
mod compaction;
mod devices;
mod exchanges;
mod features;
pub mod generate;
mod groups;
pub(crate) mod links;
mod script;
pub(crate) mod space;
mod spice;
pub(crate) mod transactions;

use std::fmt;

pub use backups::{BackupCall, BucketWeather, FIRST_SEED as FIRST_BACKUP_SEED, Upload};
pub use by_clients::{Change, QUEUES as QUEUES_BY_CLIENTS};
pub use cluster::{Between, Cluster, Cut, Direction, FounderStart, NodeChoice, Steer, Weather};
pub use devices::{DeviceCall, DeviceShape, FIRST_SEED as FIRST_DEVICE_SEED, Fleet, SessionKind};
pub use exchanges::{QUEUES as ROUTED_QUEUES, Routing};
pub use features::{Asking, Intervention};
pub use groups::{GroupCall, MEMBERS as GROUP_MEMBERS};
pub use links::FIRST_SEED as FIRST_LINK_SEED;
use millrace_engine::catalogue::BindingStart;
use millrace_engine::spec::{Compaction, QueueRules};
use millrace_storage::{Fault, Operation};
pub use space::FIRST_SEED as FIRST_SPACE_SEED;
pub use transactions::{FIRST_SEED as FIRST_TRANSACTION_SEED, Role};

/// Everything that a run does. Random choices during the run come from `schedule`.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed from which the plan was derived.
    pub seed: u64,
    /// Seed for the order of things that can run at the same time.
    pub schedule: u64,
    /// The nodes and the network between them.
    pub cluster: Cluster,
    /// Options of each node.
    pub node: NodeShape,
    /// What some of the messages ask of their queues.
    pub asking: Asking,
    /// Objects that are declared at the start. Steps refer to them by their index.
    pub objects: Vec<Shape>,
    /// The clients with sessions.
    pub fleet: Fleet,
    /// Steps in their order.
    pub steps: Vec<Step>,
}

/// Options of a node. Its limits are so small that journal files and checkpoints change after a few
/// messages.
#[derive(Clone, Copy, Debug)]
pub struct NodeShape {
    /// Number of data shards.
    pub shards: u32,
    /// Number of worker threads.
    pub workers: usize,
    /// Size of a journal file.
    pub journal_file_bytes: u64,
    /// Whether checkpoints leave the bodies of topics in the journal's files.
    pub links: bool,
    /// Upper bound for the records of a batch.
    pub batch_records_max: usize,
    /// Amount of journal after which a checkpoint is written.
    pub checkpoint_journal_bytes: u64,
    /// Number of entries after which a checkpoint is written.
    pub checkpoint_entries: u64,
    /// Upper bound for message bodies in memory.
    pub memory_bytes_max: u64,
    /// Time after which a session without a connection expires.
    pub session_ttl_ms: u64,
    /// Percentage of effects that are lost while there are faults.
    pub lost_effects_percent: u64,
    /// Upper bound for the payload of a message.
    pub message_bytes_max: u64,
}

/// Shortest lease of a queue.
pub const LEASE_MS_MIN: u64 = 1_000;

/// The declaration of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The declaration of a queue.
    Queue(QueueShape),
    /// The declaration of a topic.
    Topic(TopicShape),
}

/// The declaration of a queue.
#[derive(Clone, PartialEq, Eq)]
pub struct QueueShape {
    /// Bindings to topics.
    pub bindings: Vec<Bound>,
    /// Length of a lease.
    pub lease_ms: u64,
    /// Number of failed deliveries after which a message dies.
    pub deliveries_max: u32,
    /// Delay after the first failure.
    pub backoff_ms: u64,
    /// Upper bound for the messages of the queue.
    pub messages_max: Option<u64>,
    /// Upper bound for messages in flight, over all consumers.
    pub in_flight_max: u32,
    /// Index of the queue that receives dead letters; `None` for the implicit one.
    pub dead_letter: Option<usize>,
    /// Whether messages are deleted with the queue.
    pub deletes: bool,
    /// Rules that most plans do not use. Delay and order by key follow from other settings.
    pub rules: QueueRules,
}

impl QueueShape {
    /// Whether a message that has failed stays in the queue and holds back its key.
    #[must_use]
    pub const fn parks(&self) -> bool {
        self.rules.parks_failed && self.by_key()
    }

    /// Whether the queue orders messages by key. This follows from another setting, so that known
    /// seeds keep their plans.
    #[must_use]
    pub const fn by_key(&self) -> bool {
        self.deliveries_max == 2
    }

    /// How long each message waits before its first delivery. This follows from another setting,
    /// too.
    #[must_use]
    pub const fn delay_ms(&self) -> u64 {
        match self.backoff_ms {
            100 => 150,
            _ => 0,
        }
    }
}

/// A binding of a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// Index of the topic.
    pub topic: usize,
    /// Index in `PATTERNS`.
    pub pattern: usize,
    /// Whether the binding also requires the header `HEADER`.
    pub marked: bool,
    /// The first message that a new binding copies.
    pub start: BindingStart,
}

/// The declaration of a topic.
#[derive(Clone, PartialEq, Eq)]
pub struct TopicShape {
    /// Number of partitions.
    pub partitions: u32,
    /// Upper bound for the messages of a partition.
    pub messages_max: Option<u64>,
    /// How long messages are kept.
    pub age_ms_max: Option<u64>,
    /// Whether messages are deleted with the topic.
    pub deletes: bool,
    /// Settings of a compacted topic.
    pub compaction: Option<Compaction>,
}

/// How a message is settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Accept it.
    Accept,
    /// Release it, sometimes with a delay.
    Release,
    /// Report a failure.
    Retry,
    /// Reject it.
    Reject,
    /// Extend its lease.
    Extend,
}

/// Where a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// At the oldest message.
    Earliest,
    /// At this thousandth of the messages that were published so far.
    Part(u64),
    /// At this number of milliseconds before now.
    Ago(u64),
    /// At the end.
    Latest,
}

/// How much of the unsynced data a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing: only the process died.
    Nothing,
    /// All unsynced data.
    Everything,
    /// A random part, as after a power failure.
    Some(u64),
}

/// One step of a plan.
#[derive(Clone, Debug)]
pub enum Step {
    /// Publishes batches to an object, one after the other, without waiting for answers.
    Publish {
        /// Index of the object.
        to: usize,
        /// Partition of a topic.
        partition: u32,
        /// Number of messages in each batch.
        counts: Vec<u32>,
    },
    /// Takes messages in one call.
    Receive {
        /// Index of the queue.
        from: usize,
        /// Whether to take them from its implicit dead-letter queue instead.
        dead: bool,
        /// Upper bound for the number of messages.
        messages_max: u32,
        /// How long the node waits for the first message.
        wait_ms: u64,
        /// Length of the leases; `None` for that of the queue.
        lease_ms: Option<u64>,
        /// Time after which the client gives up.
        give_up_ms: Option<u64>,
    },
    /// Settles messages that clients hold.
    Settle {
        /// Number of messages.
        count: usize,
        /// The outcome.
        end: End,
        /// Selects the first message among all that are held.
        at: u64,
    },
    /// Settles messages whose leases have ended.
    SettleStale {
        /// Number of messages.
        count: usize,
    },
    /// Opens a session for a consumer, or resumes its old one.
    Attach {
        /// Index of the consumer.
        consumer: usize,
        /// Index of the queue.
        queue: usize,
        /// Upper bound for messages in flight.
        window: u32,
        /// Number of messages that may be sent at once.
        credit: u64,
    },
    /// Grants more credit.
    Credit {
        /// Index of the consumer.
        consumer: usize,
        /// Number of messages.
        more: u64,
    },
    /// Drops a consumer's connection without ending its session.
    Detach {
        /// Index of the consumer.
        consumer: usize,
    },
    /// Ends a consumer's session.
    Close {
        /// Index of the consumer.
        consumer: usize,
    },
    /// Reads from a topic.
    Read {
        /// Index of the topic.
        topic: usize,
        /// Partition of the topic.
        partition: u32,
        /// Where to begin.
        from: From,
        /// Upper bound for the number of messages.
        messages_max: u32,
    },
    /// Shows messages of a queue without taking them.
    Peek {
        /// Index of the queue.
        queue: usize,
        /// Upper bound for the number of messages.
        messages_max: u32,
    },
    /// Changes the declaration of an object.
    Declare {
        /// Index of the object.
        object: usize,
        /// The new declaration.
        shape: Shape,
    },
    /// Removes an object.
    Remove {
        /// Index of the object.
        object: usize,
    },
    /// Changes or uses a queue that clients declare, and the operator does not know.
    ByClient {
        /// Index among the queues that clients declare.
        queue: usize,
        /// What a client does with it.
        change: Change,
    },
    /// A client uses the exchange.
    Route(Routing),
    /// A client with a session acts.
    Device {
        /// Index of the device.
        device: usize,
        /// The next step of the device.
        call: DeviceCall,
    },
    /// A person changes what a queue holds or does.
    Intervene {
        /// Index of the queue.
        queue: usize,
        /// The change.
        what: Intervention,
    },
    /// Requests the figures of the shards.
    Look,
    /// Sends a step to a certain node.
    On {
        /// The affected node.
        node: NodeChoice,
        /// The step to send there.
        step: Box<Step>,
    },
    /// Kills a node and starts it again after a while.
    Down {
        /// The affected node.
        node: NodeChoice,
        /// How much unsynced data is lost.
        loss: Loss,
        /// Time until the next start.
        millis: u64,
    },
    /// Freezes a process for a while.
    Pause {
        /// The affected node.
        node: NodeChoice,
        /// How long it stands still.
        millis: u64,
    },
    /// Blocks some links of the network for a while.
    Cut(Cut),
    /// Replaces a node: the machine stops, and comes back after a while with an empty disk, at the
    /// same address.
    Wipe {
        /// The affected node.
        node: NodeChoice,
        /// Time until the machine is back.
        millis: u64,
    },
    /// Copies the disk of a node, as a snapshot of its volume does.
    Copy {
        /// The node whose disk is copied.
        node: NodeChoice,
    },
    /// Replaces the disk of a node by its last copy.
    RollBack {
        /// The affected node.
        node: NodeChoice,
        /// Time until the machine is back.
        millis: u64,
    },
    /// Moves leaders or replicas by a command to the cluster.
    Steer(Steer),
    /// Lets things run for a number of turns.
    Run {
        /// Number of turns.
        turns: u32,
    },
    /// Lets time pass.
    Wait {
        /// How much time.
        millis: u64,
    },
    /// Changes the time of day of a machine.
    Jump {
        /// By how much.
        millis: i64,
    },
    /// Kills the process and starts it again at once.
    Crash {
        /// How much unsynced data is lost.
        loss: Loss,
    },
    /// Plans a crash inside a disk operation.
    CrashInside {
        /// Number of operations before that one.
        operations: u64,
        /// Whether that operation is still carried out.
        carried_out: bool,
        /// How much unsynced data is lost.
        loss: Loss,
    },
    /// Stops the node cleanly and starts it again.
    Restart,
    /// Plans an error of a disk operation.
    Fail {
        /// Kind of the operation.
        operation: Operation,
        /// Number of operations of that kind before it.
        after: u64,
        /// Text that the path of the file contains.
        part: &'static str,
        /// Whether a part of the data is still written.
        short: bool,
    },
    /// Makes the call of a group's member or of an ordered producer.
    Group {
        /// Index of the member.
        member: usize,
        /// What the client does.
        call: GroupCall,
    },
    /// Starts a client of transactions.
    Transact {
        /// The kind of client.
        role: Role,
        /// Seed for its choices.
        seed: u64,
    },
    /// Fills the disk for a while.
    Full {
        /// Number of bytes that stay free.
        left: u64,
        /// How long the disk stays full.
        millis: u64,
    },
    /// Flips a bit in a file while the node is stopped.
    Flip {
        /// Text that the path of the file contains.
        part: &'static str,
        /// Selects the bit.
        at: u64,
    },
    /// Flips a bit in a file while the node runs.
    Rot {
        /// Text that the path of the file contains.
        part: &'static str,
        /// Selects the bit.
        at: u64,
    },
    /// Starts the node without one of its files.
    Omit {
        /// Text that the path of the file contains.
        part: &'static str,
        /// Selects the file.
        at: u64,
    },
    /// Consumes all messages that are due, and checks that their space comes back.
    Reclaim,
    /// Plans a silent fault of a disk operation.
    Deceive(PlannedFault),
    /// Makes all shards write checkpoints.
    Checkpoint,
    /// Starts a backup, or prunes the bucket.
    Backup(BackupCall),
    /// Publishes to one log after the other, each time as soon as the last message is
    /// acknowledged, until the running backup has its moment.
    Relay {
        /// Time between an acknowledgement and the next message.
        gap_ms: u64,
    },
}

/// A silent fault of a disk.
#[derive(Clone, Copy, Debug)]
pub struct PlannedFault {
    /// Kind of the operation.
    pub operation: Operation,
    /// What goes wrong.
    pub fault: Fault,
    /// Number of operations of that kind before it.
    pub after: u64,
    /// Text that the path of the file contains.
    pub part: &'static str,
    /// In which process of the node the fault happens.
    pub when: When,
}

/// In which process of a node a fault happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// In the current process.
    Now,
    /// In the next process, from its start on.
    NextLife,
}

// A declaration is sent as its text. Without later additions, the text is as long as it always was,
// so that known seeds repeat the same run.
impl fmt::Debug for QueueShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("QueueShape");
        text.field("bindings", &self.bindings)
            .field("lease_ms", &self.lease_ms)
            .field("deliveries_max", &self.deliveries_max)
            .field("backoff_ms", &self.backoff_ms)
            .field("messages_max", &self.messages_max)
            .field("in_flight_max", &self.in_flight_max)
            .field("dead_letter", &self.dead_letter)
            .field("deletes", &self.deletes);
        if self.rules != QueueRules::default() {
            text.field("rules", &self.rules);
        }
        text.finish()
    }
}

impl fmt::Debug for TopicShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("TopicShape");
        text.field("partitions", &self.partitions)
            .field("messages_max", &self.messages_max)
            .field("age_ms_max", &self.age_ms_max)
            .field("deletes", &self.deletes);
        if let Some(compaction) = &self.compaction {
            text.field("compaction", compaction);
        }
        text.finish()
    }
}

impl fmt::Debug for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Bound");
        text.field("topic", &self.topic)
            .field("pattern", &self.pattern)
            .field("marked", &self.marked);
        if self.start != BindingStart::default() {
            text.field("start", &self.start);
        }
        text.finish()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.cluster.drifts.len() > 1 {
            writeln!(f, "{:?}", self.cluster)?;
        }
        writeln!(f, "{:?}", self.node)?;
        if self.asking != Asking::default() {
            writeln!(f, "{:?}", self.asking)?;
        }
        for (place, shape) in self.objects.iter().enumerate() {
            writeln!(f, "  object {place}: {shape:?}")?;
        }
        if self.fleet.is_gentle {
            writeln!(f, "  nothing fails")?;
        }
        for (place, shape) in self.fleet.devices.iter().enumerate() {
            writeln!(f, "  device {place}: {shape:?}")?;
        }
        for (place, step) in self.steps.iter().enumerate() {
            writeln!(f, "  step {place}: {step:?}")?;
        }
        Ok(())
    }
}
