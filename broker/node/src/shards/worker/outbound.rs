//! Output that a worker collects from all its shards in one turn: journal records, which share one
//! append and one sync; messages to other nodes, bundled by node and lane; and snapshots to send.
//!
//! Messages do not wait for the records of the same turn. Each replica itself holds back the
//! messages that require a sync.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_replica::{Lane, ReadyNumber, ShardMessage};
use millrace_storage::{AppendError, JournalRecord, Wanted};
use millrace_types::{NodeId, ReplicaId, ShardId};
use smallvec::SmallVec;

use super::input::Input;
use super::loading;
use crate::base::inbox::Inbox;
use crate::shards::core::Core;
use crate::shards::peers::snapshots::{self, Order};

/// Names a write of a replica. Once it is synced, all earlier writes are, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncMark {
    /// The shard of the replica.
    pub(crate) shard: ShardId,
    /// The replica. Another one may take its place before the write is synced.
    pub(crate) replica: ReplicaId,
    /// Number of the write.
    pub(crate) number: ReadyNumber,
}

/// The last write of each shard in an append.
pub(crate) type SyncMarks = SmallVec<SyncMark, 2>;

/// Records, messages and reads that wait to be submitted.
#[derive(Default)]
pub(crate) struct Outbound {
    records: Vec<JournalRecord>,
    marks: SyncMarks,
    messages: BTreeMap<(NodeId, Lane), Vec<ShardMessage>>,
    /// Entries that followers need from the journal.
    loads: Vec<Wanted>,
    snapshots: Vec<Order>,
}

impl Outbound {
    /// Adds the records of a write. Writes of one shard must come in the order of their numbers.
    pub(crate) fn push(&mut self, mark: SyncMark, records: impl Iterator<Item = JournalRecord>) {
        let same =
            |other: &&mut SyncMark| other.shard == mark.shard && other.replica == mark.replica;
        match self.marks.iter_mut().find(same) {
            Some(last) => *last = mark,
            None => self.marks.push(mark),
        }
        self.records.extend(records);
    }

    /// Adds a message to another node. Messages in one lane keep their order.
    pub(crate) fn send(&mut self, to: NodeId, message: ShardMessage) {
        let bundle = self.messages.entry((to, message.lane()));
        bundle.or_default().push(message);
    }

    /// Adds journal reads for followers.
    pub(crate) fn load(&mut self, wanted: impl Iterator<Item = Wanted>) {
        self.loads.extend(wanted);
    }

    /// Adds a snapshot to send to another node.
    pub(crate) fn snapshot(&mut self, order: Order) {
        self.snapshots.push(order);
    }

    /// Takes the records that wait to be written.
    pub(crate) fn take(&mut self) -> (Vec<JournalRecord>, SyncMarks) {
        let records = std::mem::take(&mut self.records);
        (records, std::mem::take(&mut self.marks))
    }

    /// Whether no records wait to be written.
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Appends the records to the journal if it has room, and sends the messages. The inbox is
    /// notified when the records are synced.
    ///
    /// # Errors
    /// When the journal has stopped. Nothing in flight will be answered.
    pub(crate) fn submit(
        &mut self,
        core: &Arc<Core>,
        inbox: &Arc<Inbox<Input>>,
    ) -> Result<(), AppendError> {
        let written = self.write(core, inbox);
        for ((to, lane), messages) in std::mem::take(&mut self.messages) {
            core.peers.network.send(to, lane, messages);
        }
        for wanted in self.loads.drain(..) {
            loading::start(core, inbox, wanted);
        }
        for order in std::mem::take(&mut self.snapshots) {
            snapshots::send(core, order);
        }
        written
    }

    fn write(&mut self, core: &Arc<Core>, inbox: &Arc<Inbox<Input>>) -> Result<(), AppendError> {
        // Without room, the worker keeps the records and takes no new commands, which slows down
        // the callers.
        if self.records.is_empty() || !core.disk.journal.has_room() {
            return Ok(());
        }
        let (records, marks) = self.take();
        let inbox = Arc::clone(inbox);
        let done = Box::new(move || inbox.send(Input::Synced(marks)));
        let appended = core.disk.journal.append(records, done)?;
        if appended.is_small() {
            // Where the job is dropped, or never made, the journal's thread writes.
            let appended = appended.is_disk_fast().then_some(appended);
            let job = appended.map(|it| Box::new(move || it.write()) as _);
            core.host.small_write(job);
        }
        Ok(())
    }
}
