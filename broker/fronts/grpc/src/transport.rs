//! The HTTP/2 settings of the servers: flow-control windows, keep-alive and limits. A client that
//! sends invalid HTTP/2 loses only its own connection.

use std::time::Duration;

use tonic::transport::Server;

/// Flow-control window of a stream. It has 32 times the default size, with which one stream carries
/// only about 1 MB/s at a round trip of 64 ms.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Flow-control window of a connection, with room for four busy streams.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Interval of the pings on an idle connection.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);
/// A connection is closed if a ping is not answered within this time.
const KEEP_ALIVE_WITHIN: Duration = Duration::from_secs(10);
/// Upper bound of the open calls on one connection. Clients have few streams, and unary calls end
/// soon.
const STREAMS_MAX: u32 = 1_000;
/// Upper bound of an HTTP/2 frame: large enough that a large message does not need a thousand
/// frames, and small enough that several streams can take turns.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// Upper bound of the headers of a call. A token and a trace context take a small part of it.
const HEADER_LIST_BYTES_MAX: u32 = 16 << 10;
/// Upper bound of a gRPC message: twice the largest batch. So a request that is a little too large
/// gets the broker's own error; beyond this bound, the transport refuses it with `OUT_OF_RANGE`.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 2 * millrace_types::BATCH_BYTES_MAX as usize;

/// Creates an HTTP/2 server with these settings and without services.
#[must_use]
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEP_ALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_WITHIN))
        .max_concurrent_streams(STREAMS_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
}
