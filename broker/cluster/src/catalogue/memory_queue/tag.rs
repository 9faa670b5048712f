//! The delivery tag of a message in memory. Only the connection that owns the queue can use it, so
//! it needs no secret. Its first byte differs from that of all other tags.

use bytes::{Buf as _, BufMut as _, Bytes};
use millrace_engine::command::LeaseId;
use millrace_types::{Offset, SessionId};

const MARK: u8 = 0x80;
const TAG_BYTES: usize = 1 + 8 + 8 + 8 + 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryTag {
    /// Number of the queue on its node.
    pub(crate) queue: u64,
    pub(crate) holder: SessionId,
    pub(crate) held: LeaseId,
}

impl MemoryTag {
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = Vec::with_capacity(TAG_BYTES);
        bytes.put_u8(MARK);
        bytes.put_u64(self.queue);
        bytes.put_u64(self.holder.get());
        bytes.put_u64(self.held.offset.get());
        bytes.put_u32(self.held.acquired);
        bytes.into()
    }

    /// `None` for any other tag.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        (bytes.len() == TAG_BYTES && bytes.get_u8() == MARK).then(|| Self {
            queue: bytes.get_u64(),
            holder: SessionId::new(bytes.get_u64()),
            held: LeaseId {
                offset: Offset::new(bytes.get_u64()),
                acquired: bytes.get_u32(),
            },
        })
    }
}
