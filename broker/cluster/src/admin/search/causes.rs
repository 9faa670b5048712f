//! Counts the dead letters of a queue by the queue, reason and note of their last death. The counts
//! are exact for the offsets that were read, and have only letters that a redrive would take.

use std::sync::Arc;

use millrace_access::Verb;
use millrace_node::{Browse, BrowseCursor, MESSAGES_MAX, PageSize, ReadOrder};
use millrace_proto::v1;
use millrace_types::{Address, OPERATIONS_LEVEL, Offset, Refusal, Wall};

use super::limits::{PAGE_BYTES_MAX, ScanBound};
use super::tally::CauseTally;
use crate::admin::AdminLayer;
use crate::base::argument;
use crate::base::caller::Caller;
use crate::forward::operation::{Operation, Place, operate};

/// What one call reads at most.
const COUNT_BOUND: ScanBound = ScanBound {
    messages: 200_000,
    bytes: 64 << 20,
    time_ms: 2_000,
};

impl AdminLayer {
    /// Counts the dead letters in a queue by their cause, beginning with the oldest.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `WRONG_KIND`; otherwise as [`Self::search`].
    #[crate::boxed]
    pub async fn causes(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<v1::CausesResponse, Refusal> {
        self.causes_from(caller, address, Offset::default()).await
    }

    /// Like [`Self::causes`], for the messages from an offset on.
    ///
    /// # Errors
    /// As [`Self::causes`].
    #[crate::boxed]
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
        operate::<CountCauses>(self, caller, place, request).await
    }
}

/// Reads the letters at the leader of their queue.
pub(crate) struct CountCauses;

impl Operation for CountCauses {
    const NAME: &'static str = "CountCauses";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = v1::CausesRequest;
    type Reply = v1::CausesResponse;

    async fn run(
        cluster: &AdminLayer,
        caller: &Caller,
        request: v1::CausesRequest,
    ) -> Result<v1::CausesResponse, Refusal> {
        let (limits, address) = (
            cluster.search_limits(),
            argument::address(&request.address)?,
        );
        let shared = match request.from {
            0 => limits.tallies.of(&address),
            _ => Arc::default(),
        };
        let mut tally = limits.wait_for(caller, shared.lock()).await?;
        let mut turn = limits
            .begin(caller, COUNT_BOUND.within(caller.left()))
            .await?;
        let broker = cluster.broker();
        let shard = broker.queue_shard(&address).await?;
        let term = broker.map().leaders.get(&shard).and_then(|it| it.term);
        let mut browser = broker.browse(from(&address, tally.before())).await?;
        if !tally.is_valid(term, browser.content()) {
            browser = broker.browse(from(&address, request.from)).await?;
            *tally = CauseTally::new(term, browser.content(), request.from);
        }
        let size = PageSize {
            messages: MESSAGES_MAX as usize,
            bytes: PAGE_BYTES_MAX,
        };
        while !browser.cursor().is_done() && !turn.is_over() && !tally.is_full() {
            let letters = turn.read(&mut browser, size).await?;
            tally.count(letters, browser.cursor().offsets.start);
        }
        let mut reply = tally.reply();
        reply.total = match browser.cursor().is_done() && request.from == 0 {
            // Messages may have left during the count.
            true => reply.scanned,
            false => browser.content().messages,
        };
        tally.forget_if_large();
        Ok(reply)
    }
}

/// All messages of a queue from an offset on.
fn from(address: &Address, offset: u64) -> Browse {
    Browse {
        address: address.clone(),
        partition: 0,
        cursor: BrowseCursor {
            offsets: Offset::new(offset)..Offset::new(u64::MAX),
            order: ReadOrder::OldestFirst,
        },
        times: Wall::default()..Wall::from_millis(u64::MAX),
    }
}
