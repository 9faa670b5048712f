//! The streams between the nodes of a cluster. They carry the messages of replicas without
//! interpreting them.
//!
//! Each node dials every other node, once for each [`Lane`]. It sends on the connections that it
//! dialled and receives on those that the others dialled. So two nodes never have to agree on which
//! of two connections to keep, and a heartbeat never waits behind an entry. Sending never waits for
//! a peer: a message that does not fit into its queue or finds no connection is dropped, counted
//! and reported, because Raft sends it again. Besides the lanes there are questions; the answer to
//! a question may be lost.

mod backoff;
mod caller;
mod convert;
mod dialer;
mod error;
mod frames;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod handshake;
mod inbound;
mod incoming;
mod limits;
mod line;
mod options;
mod peers;
mod queue;
mod repeats;
mod service;
mod session;
mod shared;
mod status;
mod tls;
mod transport;

pub use error::{AddressRefused, CallError, LinkError, Reason, Refusal, Side};
pub use handshake::{Agreed, Identity, PROTOCOL_VERSIONS};
pub use inbound::{Credential, Inbound};
pub use limits::{
    CALL_CONNECTIONS, CONNECTIONS_MAX, FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, PEERS_MAX,
};
/// The messages that the streams carry.
pub use millrace_replica::{
    Body, CHUNK_BYTES_MAX, Lane, Next, ShardMessage, SnapshotAck, SnapshotChunk,
};
pub use options::{Options, QueueLimits, Timing};
pub use peers::Peers;
pub use service::{PLAIN_REFUSED, Service, limited};
pub use status::{Failure, IncomingStatus, LaneStatus, Link, OpenStream, PeerStatus};
pub use tls::{
    CertificateRefused, Connector, NodeCertificate, NodeName, NodeTls, ProvenNode, TokenTls,
    Untrusted, expires_at, handshake_error,
};
pub use transport::server;
