//! The gRPC front: the client services of `millrace.v1`. They decode requests, call the cluster API
//! and encode the answers. They have no state that must survive a crash.

mod calls;
mod convert;
#[cfg(feature = "test-util")]
#[doc(hidden)]
pub mod fuzz;
mod refusals;
mod services;
mod status;
mod traffic;
mod transport;

pub use calls::{Ports, common};
pub use convert::time::timestamp;
pub use services::serve::ServiceCall;
pub use services::{Front, client_routes, peer_routes};
pub use status::status;
pub use transport::{ClientPort, GRPC_MESSAGE_BYTES_MAX, Http2Connection, server};
