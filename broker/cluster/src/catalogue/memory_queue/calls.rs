//! The single calls of a connection about its queues in memory. Where a queue is listed and still
//! has messages in memory, a call concerns both parts.

use millrace_access::Verb;
use millrace_node::{Deletion, QueueCounts, SettleTag};
use millrace_types::{Address, ErrorCode, Refusal};

use super::state::{MemoryState, Phase, deleted};
use super::tag::MemoryTag;
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;
use crate::catalogue::lookup::QueueDeclaration;

/// The result of a call for the part of a queue that is in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InMemory<T> {
    pub(crate) result: T,
    /// False if the call concerns the catalogue's queue, too.
    pub(crate) is_all: bool,
}

impl CatalogueLayer {
    pub(crate) async fn settle_in_memory(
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
