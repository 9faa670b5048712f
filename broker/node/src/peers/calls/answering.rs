//! Answers questions of other nodes. Proposes commands only to shards that this node leads: the
//! asking node has to find the leader itself.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_engine::Way;
use millrace_engine::catalogue::{CatalogueCommand, Roster};
use millrace_engine::command::Command;
use millrace_engine::commit::CommitStep;
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::Outcome;
use millrace_storage::{Limits, ReadError, records};
use millrace_types::{BATCH_MESSAGES_MAX, ErrorCode, LogId, NodeId, Offset, Refusal, ShardId};
use serde::Serialize;

use super::steering::encode_roster;
use super::{Cursors, Question, Records, TimedRecords, asking, decode, encode_answer};
use crate::catalogue::logs::Extent;
use crate::live::frames;
use crate::node::options::RETRY_AFTER_MS;
use crate::node::{Node, not_leader};
use crate::peers::leaders::Led;
use crate::pumps::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};

/// Answers a question. The answer is empty if the question is not understood.
pub(crate) fn answer(node: &Arc<Node>, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
    let node = Arc::clone(node);
    async move {
        let Some((question, body)) = decode(&request) else {
            let bytes = request.len();
            tracing::warn!(%from, bytes, "a question of another node is not understood");
            return Bytes::new();
        };
        node.answer(from, question, body).await
    }
    .boxed()
}

impl Node {
    async fn answer(self: &Arc<Self>, from: NodeId, question: Question, body: Bytes) -> Bytes {
        let room = |shard, log, way| async move { encoded(self.room_here(shard, log, way).await) };
        match question {
            Question::Propose { shard, command } => {
                encoded(self.take_order(shard, command, body).await)
            }
            Question::Configure { shard, commands } => {
                encoded(self.take_orders(shard, commands).await)
            }
            Question::Catalogue(command) => encoded(self.take_catalogue_order(command).await),
            Question::Commit(shard, call) => encoded(self.answer_for_commit(shard, call).await),
            Question::Offer {
                shard,
                source,
                exchange: to,
                numbers,
            } => encoded(self.take_offer(shard, source, &to, numbers, body).await),
            Question::Sessions { shard, call } => {
                encoded(self.answer_session_call(shard, call, body).await)
            }
            Question::Transaction(shard, call) => encoded(self.transact_here(shard, *call).await),
            Question::Mirror(shard, call) => encoded(self.answer_for_link(shard, call).await),
            Question::Standing => encoded(Ok(self.standing_here().await)),
            Question::Loads => encoded(Ok(self.loads_here())),
            Question::HandOver { shard, to } => encoded(self.take_hand_over(shard, to).await),
            Question::Room { shard, queue } => room(shard, queue, Way::DeadLetter).await,
            Question::RoomForRedrive { shard, queue } => room(shard, queue, Way::Redrive).await,
            Question::Sends { shard, queue } => {
                encoded(self.ask(shard, move |it| asking::sends(it, queue)).await)
            }
            Question::Read {
                shard,
                partition,
                from,
            } => encoded(self.read_for(shard, partition, from).await.map(untimed)),
            Question::ReadTimed {
                shard,
                partition,
                from,
            } => encoded(self.read_for(shard, partition, from).await),
            Question::Extents { shard, partitions } => {
                encoded(self.extents_for(shard, &partitions))
            }
            Question::Cursors { shard, partitions } => {
                encoded(self.cursors_for(shard, partitions).await)
            }
            Question::Short {
                free_bytes,
                reserve_bytes,
            } => self.note_shortage(from, free_bytes, reserve_bytes),
            Question::LastValues(request) => encoded(self.value_page_here(*request).await),
            Question::NeededGroups { shard, queues } => {
                encoded(self.needed_groups_here(shard, queues).await)
            }
            Question::AbandonGroup { shard, queue } => {
                encoded(self.abandon_group(shard, queue).await)
            }
            Question::Cut { cut, call } => self.answer_for_cut(cut, call).await,
            Question::Live(frame) => encoded(frames::answer(self, frame, &body).await),
            Question::Revision => encoded(self.revision_here().await),
            Question::Lease => encoded(self.grant_lease(from).await),
            Question::Leases => encoded(self.leases_here().await),
            Question::ReadIndex { shard } => encoded(self.read_index(shard).await),
            Question::Figures { shard, logs } => encoded(self.log_facts_for(shard, logs).await),
            Question::Roster { known } => encode_roster(&self.roster_for(known)),
            Question::Await { revision } => encoded(Ok(self.await_revision(revision).await)),
            Question::Usage => encoded(Ok(self.usage().await)),
        }
    }

    fn note_shortage(&self, from: NodeId, free_bytes: u64, reserve_bytes: u64) -> Bytes {
        let (shortages, now) = (&self.peers.shortages, self.host.now());
        shortages.note(from, free_bytes, reserve_bytes, now);
        encoded(Ok(()))
    }

    async fn take_hand_over(&self, shard: ShardId, to: NodeId) -> Result<(), Refusal> {
        self.check_leads(shard)?;
        self.hand_over_here(shard, to).await
    }

    /// Refuses if this node does not lead a shard.
    pub(crate) fn check_leads(&self, shard: ShardId) -> Result<(), Refusal> {
        match self.led(shard) {
            Led::Here => Ok(()),
            Led::There(node) => Err(not_leader(shard, Some(node))),
            Led::Nobody => Err(not_leader(shard, None)),
        }
    }

    async fn take_order(
        &self,
        shard: ShardId,
        command: Command,
        body: Bytes,
    ) -> Result<Outcome, Refusal> {
        check_body(&command, &body)?;
        self.check_leads(shard)?;
        if !body.is_empty() {
            self.check_serving()?;
            self.check_room_of(shard)?;
        }
        // The records are copied, because they would keep the memory of the whole question as long
        // as one of its messages is stored.
        let body = Bytes::copy_from_slice(&body);
        self.start(shard, command, body).answer().await
    }

    async fn take_orders(&self, shard: ShardId, commands: Vec<Command>) -> Result<(), Refusal> {
        self.check_leads(shard)?;
        self.propose_all(shard, commands).await
    }

    async fn take_catalogue_order(&self, command: CatalogueCommand) -> Result<u64, Refusal> {
        self.check_leads(ShardId::METADATA)?;
        self.propose_catalogue(command).await
    }

    async fn read_for(
        &self,
        shard: ShardId,
        partition: LogId,
        from: Offset,
    ) -> Result<TimedRecords, Refusal> {
        self.check_leads(shard)?;
        let extent = self.catalogue.logs.extent(partition);
        let Some(extent) = extent.filter(|_| self.catalogue.logs.shard(partition) == Some(shard))
        else {
            let text = format!("partition {partition} is not configured yet");
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
            return Err(refusal.retry_after_millis(RETRY_AFTER_MS));
        };
        let extent = *extent.borrow();
        // An older store may have aborted messages within this extent.
        let bodies = self.bodies(shard)?;
        let from = from.max(extent.start);
        let limits = Limits {
            messages_max: STEP_MESSAGES_MAX,
            bytes_max: STEP_BYTES_MAX,
        };
        let found = match bodies.range(partition, from, extent.end, limits).await {
            Ok(found) => found,
            // The messages were trimmed meanwhile. The next answer says where the rest begins.
            Err(ReadError::Discarded { .. }) => Vec::new(),
            Err(error) => return Err(bodies.unreadable(&error)),
        };
        if found.is_empty()
            && from < extent.end
            && !self.is_gap(shard, partition, from..extent.end).await?
        {
            let text = format!("partition {partition} has changed during the read");
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
            return Err(refusal.retry_after_millis(RETRY_AFTER_MS));
        }
        let messages = found.into_iter();
        let messages =
            messages.map(|record| (record.offset, record.stored_at, record.message.to_vec()));
        Ok(TimedRecords {
            first: extent.start,
            end: extent.end,
            messages: messages.collect(),
        })
    }

    /// The roster of this node's own catalogue. A roster from another node may be old, so it is not
    /// passed on.
    fn roster_for(&self, known: u64) -> Result<Option<Roster>, Refusal> {
        let view = self.catalogue.view.borrow().clone();
        view.topology()?;
        let own = view.roster();
        Ok((own.revision() > known).then(|| Roster::clone(own)))
    }

    fn extents_for(
        &self,
        shard: ShardId,
        partitions: &[LogId],
    ) -> Result<Vec<Option<Extent>>, Refusal> {
        self.check_leads(shard)?;
        let extent = |log: &LogId| {
            let extent = self.catalogue.logs.extent(*log)?;
            (self.catalogue.logs.shard(*log) == Some(shard)).then(|| *extent.borrow())
        };
        Ok(partitions.iter().map(extent).collect())
    }

    async fn cursors_for(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Cursors, Refusal> {
        self.check_leads(shard)?;
        // Read the revision before the cursors, so that the cursors include all queues that were
        // configured at that revision.
        let configured = self.ask(shard, millrace_engine::Shard::configured_revision);
        let revision = configured.await?;
        let lowest = partitions.into_iter();
        let lowest = lowest.map(|log| self.catalogue.logs.lowest_cursor_of(log, shard));
        Ok(Cursors {
            revision,
            lowest: lowest.collect(),
        })
    }
}

/// Checks that the records match their command, because the engine and the store rely on it.
fn check_body(command: &Command, body: &[u8]) -> Result<(), Refusal> {
    if let Some(CommitStep::Decide(commit)) = command.commit_step() {
        return crate::held::check_records(commit.sizes.iter().copied(), body);
    }
    match command.mirror_change() {
        Some(MirrorChange::Append(it)) => return crate::mirror_check::check_framing(it, body),
        Some(MirrorChange::Delayed(it)) => return crate::held::check_records(it.sizes(), body),
        _ => {}
    }
    let batch = match command {
        Command::Clients {
            client_command: Some(command),
        } => {
            return crate::held::check_records(command.sizes(), body);
        }
        Command::LastValues {
            values: Some(change),
        } => return crate::held::check_records(change.sizes(), body),
        Command::Transfer { batch, .. } => batch.as_ref(),
        Command::Publish { batch, .. } | Command::AcceptDead { batch, .. } => Some(batch),
        _ => None,
    };
    let is_sound = match batch {
        None => body.is_empty(),
        Some(batch) => {
            (1..=BATCH_MESSAGES_MAX).contains(&batch.count)
                && !batch.is_packed
                && batch.bytes == body.len() as u64
                && records::check(body, batch.count).is_ok()
        }
    };
    if is_sound {
        return Ok(());
    }
    let message = "the records do not match their command";
    Err(Refusal::new(ErrorCode::InvalidArgument, message))
}

/// The answer without the times of messages, for brokers of an earlier version.
fn untimed(records: TimedRecords) -> Records {
    let messages = records.messages.into_iter();
    Records {
        first: records.first,
        end: records.end,
        messages: messages
            .map(|(offset, _, message)| (offset, message))
            .collect(),
    }
}

fn encoded<T: Serialize>(answer: Result<T, Refusal>) -> Bytes {
    encode_answer(&answer)
}

#[cfg(test)]
mod tests {
    use millrace_engine::command::BatchHeader;

    use super::*;

    #[test]
    fn records_that_are_not_what_their_command_says_are_refused() {
        let mut body = Vec::new();
        records::push_record(&mut body, b"letter");
        let accept = |count, bytes: usize| Command::AcceptDead {
            queue: LogId::new(1),
            source: LogId::new(2),
            number: 1,
            batch: BatchHeader {
                count,
                bytes: bytes as u64,
                ..BatchHeader::default()
            },
        };
        let whole = body.len();
        check_body(&accept(1, whole), &body).unwrap();
        check_body(&Command::Tick, &[]).unwrap();
        for (command, body) in [
            (accept(2, whole), &body[..]),
            (accept(0, 0), &[]),
            (accept(1, whole + 1), &body),
            (accept(1, whole - 1), &body[..whole - 1]),
            (Command::Tick, &body),
        ] {
            let refusal = check_body(&command, body).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::InvalidArgument);
        }
    }
}
