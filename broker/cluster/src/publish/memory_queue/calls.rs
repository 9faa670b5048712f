//! The single calls of a connection about its queues in memory. Where a queue is listed and still
//! has messages in memory, a call concerns both parts.

use millrace_access::Verb;
use millrace_node::{Deletion, QueueCounts, Receive, SettleTag};
use millrace_types::{Address, ErrorCode, Refusal};

use super::state::{MemoryState, Phase, deleted};
use super::tag::MemoryTag;
use crate::api::cluster::Cluster;
use crate::base::caller::Caller;
use crate::catalogue::lookup::QueueDeclaration;
use crate::consume::receive::{Received, check_settle};

/// The result of a call for the part of a queue that is in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InMemory<T> {
    pub(crate) result: T,
    /// False if the call concerns the catalogue's queue, too.
    pub(crate) is_all: bool,
}

impl Cluster {
    /// Like [`Cluster::receive_counting`], and finds the messages that the caller's connection has
    /// in memory. These are settled with [`Cluster::settle_own`].
    ///
    /// # Errors
    /// The refusal.
    pub async fn receive_own(
        &self,
        caller: &Caller,
        receive: Receive,
    ) -> Result<Received, Refusal> {
        if let Some(queue) = self.own_memory_queue(caller, &receive.address) {
            self.admit(caller, Verb::Consume, &receive.address).await?;
            let (messages, mut ready, phase) = queue.change(|state| {
                let messages = state.receive(queue.number, &receive);
                (messages, state.counts().ready, state.phase)
            });
            if !messages.is_empty() && phase == Phase::Listed {
                // The messages are leased, so they are returned also without this number.
                let listed = self.use_queue(caller, &receive.address).await;
                ready += listed.map_or(0, |counts| counts.ready);
            }
            // A call that waits has the queue listed.
            if !messages.is_empty() || phase != Phase::Listed && receive.wait.is_zero() {
                return Ok(Received { messages, ready });
            }
        }
        self.receive_counting(caller, receive, |bytes| bytes).await
    }

    /// Like [`Cluster::settle`] without an address, also for tags of [`Cluster::receive_own`].
    ///
    /// # Errors
    /// As `settle`.
    pub async fn settle_own(
        &self,
        caller: &Caller,
        tags: Vec<SettleTag>,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        check_settle(tags.len())?;
        let (mut results, mut others) = (Vec::new(), Vec::new());
        for wanted in tags {
            match MemoryTag::decode(&wanted.tag) {
                Some(tag) => results.push(Some(self.settle_in_memory(caller, tag, &wanted).await)),
                None => {
                    results.push(None);
                    others.push(wanted);
                }
            }
        }
        let mut settled = match others.is_empty() {
            true => Vec::new().into_iter(),
            false => self.settle(caller, None, others).await?.into_iter(),
        };
        let results = results.into_iter();
        Ok(results
            .filter_map(|result| result.or_else(|| settled.next()))
            .collect())
    }

    async fn settle_in_memory(
        &self,
        caller: &Caller,
        tag: MemoryTag,
        wanted: &SettleTag,
    ) -> Result<(), Refusal> {
        let (table, owner) = (&self.memory_queues().table, caller.owner());
        let queue = owner.and_then(|owner| table.numbered(owner.get(), tag.queue));
        let queue = queue.ok_or_else(deleted)?;
        self.admit(caller, Verb::Consume, queue.address()).await?;
        queue.change(|state| state.settle(tag, wanted))
    }

    pub(crate) fn declaration_in_memory(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Option<QueueDeclaration> {
        self.own_memory_queue(caller, address)?.declaration().ok()
    }

    pub(crate) fn count_in_memory(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Option<InMemory<QueueCounts>> {
        self.in_memory(caller, address, |state| {
            state.tick();
            state.counts()
        })
    }

    /// The result is the number of messages that were removed.
    pub(crate) fn purge_in_memory(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Option<InMemory<u64>> {
        self.in_memory(caller, address, MemoryState::purge)
    }

    /// Returns true if that has deleted the whole queue.
    pub(crate) fn delete_in_memory(
        &self,
        caller: &Caller,
        address: &Address,
        deletion: Deletion,
    ) -> Result<bool, Refusal> {
        let deleted = self.in_memory(caller, address, |state| match state.messages() {
            messages @ 1.. if deletion == Deletion::IfEmpty => {
                let text = format!("{address} holds {messages} messages");
                Err(Refusal::new(ErrorCode::NotEmpty, text).with("address", address.to_string()))
            }
            _ => {
                state.delete();
                Ok(())
            }
        });
        deleted.map_or(Ok(false), |it| it.result.map(|()| it.is_all))
    }

    fn in_memory<T>(
        &self,
        caller: &Caller,
        address: &Address,
        call: impl FnOnce(&mut MemoryState) -> T,
    ) -> Option<InMemory<T>> {
        let queue = self.own_memory_queue(caller, address)?;
        queue.change(|state| {
            let is_all = state.phase != Phase::Listed;
            let result = (state.phase != Phase::Deleted).then(|| call(state))?;
            Some(InMemory { result, is_all })
        })
    }
}
