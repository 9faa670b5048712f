//! Errors that keep a node from starting. Each has a text of one line and an exit code.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use millrace_storage::{BelongError, OpenError};

use crate::access_file::AccessFileError;
use crate::exit;
use crate::founding::restoring::RestoreFailure;
use crate::founding::settings::PeeringError;
use crate::tls::TlsError;
use crate::token::TokenError;
use crate::topology_file::TopologyError;

/// The reason why a node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The control port would be open to everyone.
    #[error(
        "control address {address} is not loopback: --control-token-file is needed, or everybody \
         who reaches it could change the topology"
    )]
    ControlOpen {
        /// Configured address of the control port.
        address: SocketAddr,
    },
    /// The configuration of a node that is one of several is invalid.
    #[error(transparent)]
    Peering(#[from] PeeringError),
    /// The control token cannot be used.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The file that says who may do what cannot be used.
    #[error(transparent)]
    Access(#[from] AccessFileError),
    /// The certificate for clients cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A listener needs a front that is not compiled in.
    #[error(
        "this program was built without the protocol adapter for {protocol}: leave out \
         --{name}-listen, or build it with --features {protocol}"
    )]
    FrontMissing {
        /// Name of the listener.
        name: &'static str,
        /// Protocol of the listener, and name of the cargo feature.
        protocol: &'static str,
    },
    /// A listener cannot be opened.
    #[error("cannot listen on {address} for {purpose}")]
    Listen {
        /// Configured address of the listener.
        address: SocketAddr,
        /// Purpose of the listener, for example clients, control or metrics.
        purpose: &'static str,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// The topology file is wrong or cannot be applied.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The broker cannot start on its data directory.
    #[error(transparent)]
    Broker(#[from] millrace_node::StartError),
    /// The backup cannot be restored.
    #[error(transparent)]
    Restore(#[from] RestoreFailure),
    /// The ready file cannot be written.
    #[error("cannot write ready file {path}")]
    ReadyFile {
        /// Path of the ready file.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// A bug in the broker.
    #[error("{0}")]
    Internal(String),
}

impl StartError {
    /// Exit code of a process that could not start for this reason.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::ControlOpen { .. }
            | Self::FrontMissing { .. }
            | Self::Peering(_)
            | Self::Token(_)
            | Self::Access(_)
            | Self::Tls(_) => exit::USAGE,
            Self::Restore(failure) => failure.exit_code(),
            Self::Listen { .. } => exit::LISTEN,
            Self::Topology(_) => exit::TOPOLOGY,
            Self::Broker(millrace_node::StartError::Shards { .. }) => exit::USAGE,
            Self::Broker(millrace_node::StartError::Open(error)) => open(error),
            Self::Broker(millrace_node::StartError::Belong { source, .. }) => belong(source),
            Self::Broker(
                millrace_node::StartError::Thread(_) | millrace_node::StartError::Random(_),
            )
            | Self::ReadyFile { .. }
            | Self::Internal(_) => exit::FAILURE,
        }
    }
}

const fn open(error: &OpenError) -> u8 {
    match error {
        OpenError::Locked { .. } => exit::DATA_DIR_LOCKED,
        OpenError::AnotherCluster { .. } => exit::DATA_DIR_FOREIGN,
        OpenError::NewerVersion { .. } => exit::DATA_DIR_NEWER,
        OpenError::IdentityMissing { .. }
        | OpenError::Incomplete { .. }
        | OpenError::Corrupt { .. } => exit::DATA_DIR_DAMAGED,
        OpenError::ShardsOutOfRange { .. } | OpenError::Founding { .. } => exit::USAGE,
        OpenError::Belong { source } => belong(source),
        OpenError::Io { .. } | OpenError::TooSmall { .. } => exit::DATA_DIR,
    }
}

const fn belong(error: &BelongError) -> u8 {
    match error {
        BelongError::Disk(_) => exit::DATA_DIR,
        BelongError::NoCluster { .. } | BelongError::LongSource { .. } => exit::USAGE,
        BelongError::Already { .. }
        | BelongError::NotFounder { .. }
        | BelongError::Founder { .. }
        | BelongError::NoShard { .. }
        | BelongError::NotMember { .. }
        | BelongError::Held { .. }
        | BelongError::Restoring { .. }
        | BelongError::Retired { .. } => exit::DATA_DIR_FOREIGN,
    }
}
