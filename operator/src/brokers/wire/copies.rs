//! Adds up the progress of the replicas that are being copied.

use millrace_proto::v1;

use crate::brokers::facts::Copying;

pub(super) fn copying(shards: &[v1::Shard]) -> Option<Copying> {
    let members = shards.iter().flat_map(|shard| &shard.members);
    let copies = members.filter_map(|it| it.copy).map(|it| Copying {
        left_bytes: it.left_bytes,
        bytes_per_second: it.bytes_per_second,
    });
    copies.reduce(|sum, it| Copying {
        left_bytes: sum.left_bytes.saturating_add(it.left_bytes),
        bytes_per_second: sum.bytes_per_second.saturating_add(it.bytes_per_second),
    })
}
