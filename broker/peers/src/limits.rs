//! The limits of the streams, with their reasons.

pub(crate) use millrace_proto::peer::{FRAME_ENTRIES_MAX, FRAME_MESSAGES_MAX};

/// Upper bound of an encoded frame: the largest journal record (32 MiB) in a message of its own,
/// and room for the fields around it.
pub const FRAME_BYTES_MAX: usize = (32 << 20) + (64 << 10);
/// Upper bound of an encoded message, which may fill a frame. Larger messages are dropped and
/// counted.
pub const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX - 1024;
/// Waiting messages are combined into one frame up to this size. The overhead of the frame is then
/// a fraction of a percent. An entry that stays in memory keeps the memory of its whole frame in
/// use, so larger frames would waste more.
pub(crate) const FRAME_BYTES_TARGET: usize = 256 << 10;
/// Upper bound of the first frame of a stream, which has ids, versions and a lane.
pub(crate) const HELLO_BYTES_MAX: usize = 4 << 10;
/// Upper bound of a frame from the answering side: a hello, a pong or a refusal.
pub(crate) const REPLY_BYTES_MAX: usize = 16 << 10;
/// Upper bound of replies that wait for a peer that does not read them; further pongs are left out.
pub(crate) const REPLIES_MAX: usize = 8;
/// Upper bound of a text received from a peer, in characters.
pub(crate) const TEXT_CHARS_MAX: usize = 512;
/// Upper bound of peers: far more than a cluster has. Each peer costs three tasks and its queues.
pub const PEERS_MAX: usize = 128;
/// Upper bound of incoming streams: three lanes for each peer, doubled for streams that are being
/// replaced.
pub(crate) const SESSIONS_MAX: usize = 2 * 3 * PEERS_MAX;
/// Connections of one peer for the calls of clients that it passes on. They are the server's, which
/// serves them on the same port.
pub const CALL_CONNECTIONS: usize = 4;
/// Upper bound of connections that a peer listener should accept: one for each stream, and those of
/// each peer for questions and for calls.
pub const CONNECTIONS_MAX: usize = SESSIONS_MAX + (1 + CALL_CONNECTIONS) * PEERS_MAX;
/// Upper bound of questions that wait for an answer of one peer; further ones wait for their turn.
/// Half of them may be the polls for client sessions, two for each home shard.
pub(crate) const QUESTIONS_AT_ONCE: usize = 64;
/// Upper bound of questions that are being answered at the same time, from all peers together;
/// further ones are refused. An answer may have to wait for a disk or for other nodes, and most
/// questions that carry data hold about a megabyte of memory meanwhile.
pub(crate) const QUESTIONS_MAX: usize = 256;
