//! Reads one page of last values of one shard, from this node's replica if it has one.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::last_values::{FoundValues, ValueSearch};
use millrace_engine::{HELD_LOG, Shard};
use millrace_storage::Store;
use millrace_types::{LogIndex, Offset, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::LastValueStore;
use crate::base::refusals::not_yet;
use crate::shards::calls::rpc;

/// Asks for a page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    pub(crate) shard: ShardId,
    pub(crate) search: ValueSearch,
    /// From an earlier page of the same reader, which needs no second confirmation of the leader.
    pub(crate) confirmed: Option<LogIndex>,
}

/// Some last values of a shard. May be empty before the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ValuePage {
    /// Encoded `LiveMessage`s, in the order of their subjects.
    pub(crate) records: Vec<Bytes>,
    /// Where the search goes on; `None` at the end.
    pub(crate) next: Option<String>,
    /// Everything that was committed when the reader began has at most this index.
    pub(crate) confirmed: LogIndex,
}

rpc! {
    /// A page of the last values of a shard. From `LIVE_LEVEL` on.
    24: LastValuesRpc { request: Box<PageRequest> } -> ValuePage
        => |store: Arc<LastValueStore>| store.value_page_here(*request).await;
}

impl LastValueStore {
    pub(super) async fn value_page(
        self: &Arc<Self>,
        request: PageRequest,
    ) -> Result<ValuePage, Refusal> {
        let shard = request.shard;
        if self.hosts(shard) {
            return self.value_page_here(request).await;
        }
        let call = LastValuesRpc {
            request: Box::new(request),
        };
        let asked = self.call(self.leader_of(shard)?, shard, &call, &[]);
        self.soon(shard, Box::pin(asked)).await
    }

    /// Answers `LastValuesRpc`.
    async fn value_page_here(self: &Arc<Self>, request: PageRequest) -> Result<ValuePage, Refusal> {
        let (shard, search) = (request.shard, request.search);
        let store = self.slots.serving(shard)?.serving()?.store;
        let confirmed = match request.confirmed {
            Some(index) => index,
            None => self.catch_up(shard).await?,
        };
        let find = move |state: &Shard| {
            (state.applied() >= confirmed).then(|| find(state, &store, &search))
        };
        let found = self.ask(shard, find).await?;
        let (found, mut records) = found.ok_or_else(|| not_yet("the replica is behind"))?;
        let unread = found.values.iter().zip(&records);
        let unread = unread.filter(|(_, record)| record.is_none());
        let unread: Vec<Offset> = unread.map(|((_, body), _)| *body).collect();
        let read = Box::pin(self.read_held_records(shard, &unread)).await?;
        let places = records.iter_mut().filter(|record| record.is_none());
        places.zip(read).for_each(|(place, record)| *place = record);
        // A slice would keep a whole block in memory for as long as a slow client needs.
        let records = records.into_iter().map_while(|record| record);
        let records: Vec<Bytes> = records.map(|it| Bytes::copy_from_slice(&it)).collect();
        // A value that was replaced while the disk was read begins the next page.
        let next = match found.values.get(records.len()) {
            Some(_) if records.is_empty() => return Err(not_yet("a last value is changing")),
            Some((subject, _)) => Some(subject.to_string()),
            None => found.next,
        };
        Ok(ValuePage {
            records,
            next,
            confirmed,
        })
    }
}

/// Runs on the shard's worker, and takes the bodies that are in memory at once. A value that
/// changes all the time is among them, and could be gone again before any later read.
fn find(state: &Shard, store: &Store, search: &ValueSearch) -> (FoundValues, Vec<Option<Bytes>>) {
    let found = match state.is_on_hold() {
        // A person may look at the values that will expire when the hold ends.
        true => {
            let mut search = search.clone();
            search.now = Wall::default();
            state.last_values().find(&search, state.held())
        }
        false => state.last_values().find(search, state.held()),
    };
    let bodies = found.values.iter();
    let records = bodies.map(|(_, body)| store.read_resident(HELD_LOG, *body));
    let records = records.collect();
    (found, records)
}
