//! Reads entries from the journal that followers lack and that are not in memory any more. The
//! number and the size of concurrent reads are bounded.

use std::sync::Arc;

use millrace_replica::Entry;
use millrace_storage::{JournalRecord, Wanted};

use super::records::{self, RaftRecord};
use crate::host;
use crate::node::Node;
use crate::worker::inbox::Inbox;
use crate::worker::input::Input;

/// Upper bound of concurrent reads for all shards. With two, one can wait for the disk while the
/// entries of the other are being sent.
pub(crate) const LOADS_MAX: usize = 2;

/// Reads entries and sends them to the inbox. The list is empty if the journal no longer has them.
pub(crate) fn start(node: &Arc<Node>, inbox: &Arc<Inbox<Input>>, wanted: Wanted) {
    let (reader, inbox) = (Arc::clone(node), Arc::clone(inbox));
    node.host.spawn(Box::pin(async move {
        // The semaphore is never closed.
        let _place = reader.disk.loads.acquire().await.ok();
        let (shard, from) = (wanted.shard, wanted.indexes.start);
        let journal = reader.disk.journal.clone();
        let read = host::blocking(&reader.host, move || journal.entries(&wanted)).await;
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
