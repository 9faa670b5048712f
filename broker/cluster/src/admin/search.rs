//! Finds messages in queues and topics, and counts dead letters by their cause. No call takes or
//! delays a message.
//!
//! The leader of each shard scans its own messages, and sends only those that fit. The node with
//! the call merges the replies, and ends the page where the slowest shard has stopped. All messages
//! of a search are in one order ([`Bookmark`]), so a token is one place in it, whatever the number
//! of partitions.

mod bookmark;
mod causes;
mod filter;
mod findings;
mod limits;
mod scan;
mod tally;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_access::Verb;
use millrace_proto::v1;
use millrace_types::{Address, OPERATIONS_LEVEL, Refusal, ShardId};

use crate::admin::AdminLayer;
use crate::auth::authorize::READING;
use crate::base::argument::{self, invalid};
use crate::base::caller::Caller;
use crate::consume::receive::ANSWER_BYTES_MAX;
use crate::forward::operation::{Place, operate};
use bookmark::Bookmark;
pub(crate) use causes::CountCauses;
use filter::SearchFilter;
use findings::Findings;
use limits::ScanBound;
pub(crate) use limits::SearchLimits;
use scan::ScanRequest;
pub(crate) use scan::ScanShard;

/// What one call reads at most, in all shards together.
const SEARCH_BOUND: ScanBound = ScanBound {
    messages: 50_000,
    bytes: 16 << 20,
    time_ms: 1_000,
};
/// Upper bound for the shards that one call asks at a time, and so for the replies in memory.
const SHARDS_AT_ONCE: usize = 8;

impl AdminLayer {
    /// Returns one page of the messages that fit all filters of a request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the field, also below feature level 4; `NO_SUCH_QUEUE`,
    /// `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`; `WRONG_KIND` for an exchange; `OVERLOADED` if a broker
    /// has too many searches; a retryable refusal if one of the shards does not answer.
    #[crate::boxed]
    pub async fn search(
        &self,
        caller: &Caller,
        request: v1::SearchRequest,
    ) -> Result<v1::SearchResponse, Refusal> {
        self.search_within(caller, request, ANSWER_BYTES_MAX).await
    }

    /// Like [`Self::search`], for a reply of at most `bytes_max`, or of one larger message.
    ///
    /// # Errors
    /// As [`Self::search`].
    #[crate::boxed]
    pub async fn search_within(
        &self,
        caller: &Caller,
        mut request: v1::SearchRequest,
        bytes_max: u64,
    ) -> Result<v1::SearchResponse, Refusal> {
        let address = argument::address(&request.address)?;
        let rights: &[Verb] = match address.is_queue() {
            true => &[Verb::Browse],
            false => &READING,
        };
        let caller = &self.admit_by(caller, rights, &address).await?;
        request.address = address.to_string();
        let filter = SearchFilter::new(&request)?;
        let after = Bookmark::of_token(&request)?;
        self.require_level(OPERATIONS_LEVEL, "search").await?;
        let shards = self.searched_shards(caller, &address, &request).await?;

        let bytes_max = bytes_max.min(ANSWER_BYTES_MAX);
        let mut findings = Findings::new(&filter, bytes_max);
        let bound = SEARCH_BOUND.within(caller.left());
        let bound = bound.divided(shards.len(), shards.len().div_ceil(SHARDS_AT_ONCE));
        let mut shards = shards.into_iter().peekable();
        while shards.peek().is_some() {
            let mut scans = Vec::new();
            for (shard, partitions) in shards.by_ref().take(SHARDS_AT_ONCE) {
                let scan = ScanRequest {
                    search: request.clone(),
                    partitions,
                    after,
                    bound,
                    bytes_max,
                };
                scans.push(operate::<ScanShard>(
                    self,
                    caller,
                    Place::LeaderOf(shard),
                    scan,
                ));
            }
            for reply in join_all(scans).await {
                findings.merge(reply?);
            }
        }
        Ok(findings.into_response(&request))
    }

    /// The partitions that a search reads, by shard. A queue counts as partition 0.
    async fn searched_shards(
        &self,
        caller: &Caller,
        address: &Address,
        request: &v1::SearchRequest,
    ) -> Result<BTreeMap<ShardId, Vec<u32>>, Refusal> {
        let partition = request.partition.unwrap_or_default();
        if address.is_queue() {
            if partition > 0 {
                return Err(invalid("partition", format!("{address} has no partitions")));
            }
            return Ok([(self.queue_shard(caller, address).await?, vec![0])].into());
        }
        let find = || self.broker().find_partition(address, partition);
        self.awaiting_catalogue(caller, find).await?;
        let view = self.broker().catalogue().borrow().clone();
        let all = view.require_topic(address)?;
        if request.offset.is_some() && request.partition.is_none() && all.len() > 1 {
            let text = format!("is needed for an offset: {address} has several partitions");
            return Err(invalid("partition", text));
        }
        let mut shards = BTreeMap::<ShardId, Vec<u32>>::new();
        for ((shard, _), number) in all.iter().zip(0..) {
            if request.partition.is_none_or(|wanted| wanted == number) {
                shards.entry(*shard).or_default().push(number);
            }
        }
        Ok(shards)
    }
}

/// Half of the time that a caller has left, and at most `limit`.
fn half_of(left: Option<Duration>, limit: Duration) -> Duration {
    left.map_or(limit, |left| limit.min(left / 2))
}
