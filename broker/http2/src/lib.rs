//! Makes many gRPC streams on one connection cheap: their frames share writes to the socket, and
//! each keeps small buffers. The bytes on the wire stay the same, so either side profits alone.

mod coalescing;
mod codec;

pub use coalescing::Coalescing;
pub use codec::CompactCodec;
