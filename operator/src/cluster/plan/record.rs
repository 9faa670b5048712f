//! What a plan writes to status before it acts, so that another operator can continue.

use millrace_crds::access::Mode;
use millrace_crds::{AuthorityStatus, FoundingStatus, SpreadingStatus};

use super::Source;
use crate::cluster::desired::ClusterId;

/// A record in status that announces the next step.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    /// Properties that the cluster keeps from now on, even if a later operator has other defaults.
    Pin {
        /// Id of the cluster.
        id: ClusterId,
        /// Image of the brokers.
        image: String,
        /// How clients are checked.
        auth_mode: Mode,
    },
    /// The founding record, before any founder gets it.
    Founding(FoundingStatus),
    /// The brokers have accepted this replication.
    Replication(u32),
    /// The founding is complete.
    Founded,
    /// The restart of a pod begins.
    Restart {
        /// Name of the pod.
        pod: String,
        /// Id of the node in the pod, if the broker belongs to the cluster.
        node_id: Option<String>,
        /// Cause of the restart.
        message: String,
    },
    /// A broker begins to hand its replicas over, before its removal.
    Emptying {
        /// Name of its pod.
        pod: String,
        /// Id of the node in the pod.
        node_id: String,
        /// Cause of the removal.
        message: String,
    },
    /// The broker has no replicas left, and the removal of its pod begins.
    Removing {
        /// Name of its pod.
        pod: String,
        /// Id of the node in the pod.
        node_id: String,
        /// Cause of the removal.
        message: String,
    },
    /// The move to this StorageClass begins; `None` ends it.
    MovingTo(Option<String>),
    /// A broker begins to hand its replicas over, before it gets a disk of that class.
    MovingVolume {
        /// Name of its pod.
        pod: String,
        /// Id of the node in the pod.
        node_id: String,
    },
    /// A broker whose disk is lost is about to get an empty one.
    Replacing {
        /// Name of its pod.
        pod: String,
        /// Id of the lost node.
        node_id: String,
        /// Cause of the replacement.
        message: String,
    },
    /// A person has given up the shards that only one node had.
    LossConfirmed {
        /// Value of `spec.recover.confirm`.
        confirm: String,
        /// What is lost.
        message: String,
    },
    /// Shards are about to continue without a majority.
    Recovering {
        /// As in [`super::Step::Recover`].
        source: Option<Source>,
        /// Value of `spec.recover.confirm`.
        confirm: String,
    },
    /// The brokers carry out the order.
    RecoveryAccepted {
        /// What is lost.
        message: String,
    },
    /// The recovery is complete, or was refused. Its operation stays until [`Record::Finished`].
    RecoveryOver {
        /// One of the values in [`super::recovery_state`].
        state: &'static str,
        /// Why it was refused; `None` keeps the message.
        message: Option<String>,
    },
    /// The authority that signs, and the step of a change to it.
    Authority(AuthorityStatus),
    /// A broker begins to leave a shared machine, or has tried; `None` ends the spreading.
    Spreading(Option<SpreadingStatus>),
    /// The recorded operation is complete or was abandoned.
    Finished,
}
