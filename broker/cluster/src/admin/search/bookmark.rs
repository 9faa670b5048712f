//! The order of the messages in a search, and the tokens that name a place in it.
//!
//! A queue is ordered by offset. A topic is ordered by the time at which a message was stored, then
//! by partition and offset. That time never goes back within a partition.

use millrace_node::{Browse, ReadOrder};
use millrace_proto::v1;
use millrace_types::{Offset, Refusal, Wall};
use prost::Message;

use crate::base::argument::{invalid, wall};

/// The place of a message, which need not exist any more.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Bookmark {
    /// 0 if the place is in a queue and has no message.
    #[prost(uint64, tag = "1")]
    pub(super) stored_at_ms: u64,
    #[prost(uint32, tag = "2")]
    pub(super) partition: u32,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
}

/// Smaller for a place that a search reaches earlier.
pub(super) type SearchRank = (u64, u32, u64);

/// How a search orders its messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchOrder {
    pub(super) read: ReadOrder,
    pub(super) is_queue: bool,
}

impl SearchOrder {
    pub(super) const fn rank(self, place: Bookmark) -> SearchRank {
        let time = if self.is_queue { 0 } else { place.stored_at_ms };
        match self.read {
            ReadOrder::OldestFirst => (time, place.partition, place.offset),
            ReadOrder::NewestFirst => (!time, !place.partition, !place.offset),
        }
    }
}

impl Bookmark {
    pub(super) fn of(found: &v1::FoundMessage) -> Self {
        let peeked = found.peeked.as_ref();
        let stored_at = peeked.and_then(|it| wall("enqueued_at", it.enqueued_at?).ok());
        Self {
            stored_at_ms: stored_at.unwrap_or_default().as_millis(),
            partition: found.partition,
            offset: peeked.map_or(0, |it| it.offset),
        }
    }

    /// The place after which a search goes on; `None` for its first page.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the token is none of this search.
    pub(super) fn of_token(request: &v1::SearchRequest) -> Result<Option<Self>, Refusal> {
        if request.page_token.is_empty() {
            return Ok(None);
        }
        let mut numbers = request.page_token.split('-');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        let mut parse = || {
            Some(Self {
                stored_at_ms: next()?,
                partition: u32::try_from(next()?).ok()?,
                offset: next()?,
            })
        };
        match parse() {
            Some(place) if place.token(request) == request.page_token => Ok(Some(place)),
            _ => {
                let text = "is not from a search with this address, partition and order";
                Err(invalid("page_token", text))
            }
        }
    }

    /// The token ends with a checksum of all that its meaning depends on.
    pub(super) fn token(self, request: &v1::SearchRequest) -> String {
        let (time, partition, offset) = (self.stored_at_ms, self.partition, self.offset);
        let place = format!("{time:x}-{partition:x}-{offset:x}");
        let (address, only, order) = (&request.address, request.partition, request.oldest_first);
        let only = only.map_or(-1, i64::from);
        let checksum = crc32c::crc32c(format!("{place} {address} {only} {order}").as_bytes());
        format!("{place}-{checksum:x}")
    }

    /// Leaves out of a queue or partition what a search reaches up to this place.
    pub(super) fn skip_in(self, browse: &mut Browse) {
        let (offset, time) = (
            Offset::new(self.offset),
            Wall::from_millis(self.stored_at_ms),
        );
        let (offsets, times) = (&mut browse.cursor.offsets, &mut browse.times);
        let is_own = browse.partition == self.partition;
        // Within one millisecond, the messages of lower partitions count as older.
        let boundary = time.plus_millis(u64::from(browse.partition < self.partition));
        match browse.cursor.order {
            ReadOrder::OldestFirst if is_own => offsets.start = offsets.start.max(offset.plus(1)),
            ReadOrder::NewestFirst if is_own => offsets.end = offsets.end.min(offset),
            ReadOrder::OldestFirst => times.start = times.start.max(boundary),
            ReadOrder::NewestFirst => times.end = times.end.min(boundary),
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_node::BrowseCursor;

    use super::*;

    #[test]
    fn a_search_goes_on_with_exactly_the_places_behind_a_bookmark() {
        // Two messages in each of three milliseconds, in each of three partitions.
        let place = |partition, offset| Bookmark {
            stored_at_ms: 5 + offset / 2,
            partition,
            offset,
        };
        let all = (0..3).flat_map(|partition| (0..6).map(move |offset| place(partition, offset)));
        for read in [ReadOrder::OldestFirst, ReadOrder::NewestFirst] {
            let is_queue = false;
            let order = SearchOrder { read, is_queue };
            for (after, other) in all.clone().flat_map(|a| all.clone().map(move |b| (a, b))) {
                let offsets = Offset::new(0)..Offset::new(9);
                let mut browse = Browse {
                    address: "topic/a/b".parse().unwrap(),
                    partition: other.partition,
                    cursor: BrowseCursor {
                        offsets,
                        order: read,
                    },
                    times: Wall::from_millis(0)..Wall::from_millis(99),
                };
                after.skip_in(&mut browse);
                let is_read = browse.cursor.offsets.contains(&Offset::new(other.offset))
                    && browse
                        .times
                        .contains(&Wall::from_millis(other.stored_at_ms));
                let is_behind = order.rank(other) > order.rank(after);
                assert_eq!(is_read, is_behind, "{other:?} after {after:?}, {read:?}");
            }
        }
    }
}
