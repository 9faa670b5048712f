//! Counts the dead letters of a queue by the queue, reason and note of their last death. The counts
//! are exact for the offsets that were read, and have only letters that a redrive would take.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use millrace_access::Verb;
use millrace_node::{Browse, BrowseCursor, MESSAGES_MAX, PageSize, Peeked, ReadOrder};
use millrace_proto::v1;
use millrace_types::{Address, OPERATIONS_LEVEL, Offset, Refusal, Wall};
use prost::Message;

use super::limits::{PAGE_BYTES_MAX, ScanBound};
use crate::argument;
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::operation::{Operation, Place};
use crate::redrive::is_movable;

/// What one call reads at most.
const COUNT_BOUND: ScanBound = ScanBound {
    messages: 200_000,
    bytes: 64 << 20,
    time_ms: 2_000,
};
/// A count ends when it has met this many causes, as it does if each note names its message.
const DISTINCT_MAX: usize = 5_000;
/// Upper bound for the causes in a reply.
const LISTED_MAX: usize = 50;

impl Cluster {
    /// Counts the dead letters in a queue by their cause, beginning with the oldest.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `WRONG_KIND`; otherwise as [`Cluster::search`].
    pub async fn causes(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<v1::CausesResponse, Refusal> {
        self.causes_from(caller, address, Offset::default()).await
    }

    /// Like [`Cluster::causes`], for the messages from an offset on.
    ///
    /// # Errors
    /// As [`Cluster::causes`].
    pub async fn causes_from(
        &self,
        caller: &Caller,
        address: &Address,
        from: Offset,
    ) -> Result<v1::CausesResponse, Refusal> {
        let caller = &self.admit(caller, Verb::Browse, address).await?;
        self.require_level(OPERATIONS_LEVEL, "causes").await?;
        let place = Place::LeaderOf(self.queue_shard(caller, address).await?);
        let request = v1::CausesRequest {
            address: address.to_string(),
            from: from.get(),
        };
        self.operate::<CountCauses>(caller, place, request).await
    }
}

/// Reads the letters at the leader of their queue.
pub(crate) struct CountCauses;

impl Operation for CountCauses {
    const NAME: &'static str = "CountCauses";
    const IS_READ_ONLY: bool = true;
    type Request = v1::CausesRequest;
    type Reply = v1::CausesResponse;

    async fn run(
        cluster: &Cluster,
        caller: &Caller,
        request: v1::CausesRequest,
    ) -> Result<v1::CausesResponse, Refusal> {
        let bound = COUNT_BOUND.within(caller.left());
        let mut turn = cluster.search_limits().begin(caller, bound).await?;
        let browse = Browse {
            address: argument::address(&request.address)?,
            partition: 0,
            cursor: BrowseCursor {
                offsets: Offset::new(request.from)..Offset::new(u64::MAX),
                order: ReadOrder::OldestFirst,
            },
            times: Wall::default()..Wall::from_millis(u64::MAX),
        };
        let mut browser = cluster.broker().browse(browse).await?;
        let size = PageSize {
            messages: MESSAGES_MAX as usize,
            bytes: PAGE_BYTES_MAX,
        };
        let mut tally = CauseTally::default();
        while !browser.cursor().is_done() && !turn.is_over() && tally.causes.len() < DISTINCT_MAX {
            for letter in turn.read(&mut browser, size).await? {
                tally.count(letter);
            }
        }
        let (cursor, scanned) = (browser.cursor(), tally.scanned);
        let causes = tally.most_frequent();
        let listed: u64 = causes.iter().map(|cause| cause.letters).sum();
        Ok(v1::CausesResponse {
            causes,
            others: scanned - listed,
            scanned,
            total: match cursor.is_done() && request.from == 0 {
                // Messages may have left during the count.
                true => scanned,
                false => browser.messages(),
            },
            before: cursor.offsets.start.min(cursor.offsets.end).get(),
        })
    }
}

/// The field of a `millrace.v1.Message` that a count needs.
#[derive(Clone, PartialEq, Message)]
struct DeathField {
    #[prost(message, optional, tag = "20")]
    death: Option<v1::Death>,
}

#[derive(Default)]
struct CauseTally {
    /// By queue, reason and note. The counts lack their `cause`.
    causes: BTreeMap<(String, i32, String), v1::CauseCount>,
    scanned: u64,
}

impl CauseTally {
    fn count(&mut self, letter: Peeked) {
        self.scanned += 1;
        let death = DeathField::decode(letter.message).unwrap_or_default().death;
        let Some(death) = death.filter(|_| is_movable(letter.state)) else {
            return;
        };
        let cause = (death.queue, death.reason, death.note);
        let count = self.causes.entry(cause).or_default();
        count.letters += 1;
        let time = |at: &prost_types::Timestamp| (at.seconds, at.nanos);
        count.first = count
            .first
            .into_iter()
            .chain(death.died_at)
            .min_by_key(time);
        count.last = count.last.into_iter().chain(death.died_at).max_by_key(time);
    }

    fn most_frequent(self) -> Vec<v1::CauseCount> {
        let mut all: Vec<_> = self.causes.into_iter().collect();
        all.sort_by_key(|(_, count)| Reverse(count.letters));
        all.truncate(LISTED_MAX);
        let named = all.into_iter().map(|((queue, reason, note), count)| {
            let cause = Some(v1::Cause {
                queue,
                reason,
                note,
            });
            v1::CauseCount { cause, ..count }
        });
        named.collect()
    }
}
