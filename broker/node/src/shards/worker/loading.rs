//! Reads entries from the journal that followers lack and that are not in memory any more. The
//! number and the size of concurrent reads are bounded.

use std::sync::Arc;

use millrace_replica::Entry;
use millrace_storage::{JournalRecord, Wanted};

use super::input::Input;
use crate::base::inbox::Inbox;
use crate::disk::records::{self, RaftRecord};
use crate::shards::core::Core;

/// Reads entries and sends them to the inbox. The list is empty if the journal no longer has them.
pub(crate) fn start(core: &Arc<Core>, inbox: &Arc<Inbox<Input>>, wanted: Wanted) {
    let (reader, inbox) = (Arc::clone(core), Arc::clone(inbox));
    core.host.spawn(Box::pin(async move {
        // The semaphore is never closed.
        let _place = reader.disk.loads.acquire().await.ok();
        let (shard, from) = (wanted.shard, wanted.indexes.start);
        let journal = reader.disk.journal.clone();
        let read = millrace_host::blocking(&reader.host, move || journal.entries(&wanted)).await;
        let entries = match read {
            Some(Ok(records)) => records.into_iter().map_while(entry).collect(),
            Some(Err(error)) => {
                tracing::warn!(%shard, %error, "entries for a follower cannot be read");
                Vec::new()
            }
            None => Vec::new(),
        };
        inbox.send(Input::Loaded(shard, from, entries));
    }));
}

fn entry(record: JournalRecord) -> Option<Entry> {
    match records::read(record)? {
        RaftRecord::Entry(entry) => Some(entry),
        RaftRecord::HardState(_) | RaftRecord::Install(_) => None,
    }
}
