//! Proposes commands on the node that leads their shard. A node passes no proposal on: the caller
//! has to find the leader itself.

use std::time::Duration;

use bytes::Bytes;
use millrace_engine::catalogue::CatalogueCommand;
use millrace_engine::command::Command;
use millrace_engine::commit::CommitStep;
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::Outcome;
use millrace_storage::records;
use millrace_types::{BATCH_MESSAGES_MAX, ErrorCode, NodeId, Refusal, ShardId};

use super::rpc;
use crate::base::refusals::not_leader;
use crate::base::reply::Reply;
use crate::model::mirror_check::check_framing;
use crate::shards::core::Core;
use crate::shards::held::check_records;
use crate::shards::worker::input::Input;
use crate::view::leaders::Led;

/// Upper bound of the encoded commands in one `ConfigureRpc`, a small part of what a connection
/// may have in flight.
pub(crate) const CONFIGURE_BYTES_MAX: usize = 1 << 20;

rpc! {
    /// Proposes a command to a data shard. Its records follow the call.
    0: ProposeRpc { shard: ShardId, command: Command } -> Outcome, needs command.needs()
        => |core: Core, request| core.take_order(shard, command, request.body).await;
    /// Proposes commands to a data shard in their order, and waits until all are applied.
    1: ConfigureRpc { shard: ShardId, commands: Vec<Command> } -> (),
        needs commands.iter().filter_map(Command::needs).max() => |core: Core| {
        core.check_leads(shard)?;
        core.propose_all(shard, commands).await
    };
    /// Proposes a change of the catalogue, and returns its revision.
    2: CatalogueRpc { command: CatalogueCommand } -> u64, needs command.needs() => |core: Core| {
        core.check_leads(ShardId::METADATA)?;
        core.propose_catalogue(command).await
    };
}

impl Core {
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
        // The records are copied, because they would keep the memory of the whole request as long
        // as one of its messages is stored.
        let body = Bytes::copy_from_slice(&body);
        self.start(shard, command, body).answer().await
    }

    /// Proposes a command on the node that leads its shard.
    ///
    /// # Errors
    /// The refusal of the leader; if the leader did not answer or was replaced, the refusal says
    /// that the outcome is unknown.
    pub(crate) async fn order(
        &self,
        shard: ShardId,
        command: Command,
        body: Bytes,
    ) -> Result<Outcome, Refusal> {
        // The numbers of a removed replica would make those of its successor look repeated.
        let is_numbered = matches!(command, Command::AcceptDead { .. });
        if is_numbered && self.peers.fence.is_closed(self.host.now()) {
            return Err(not_leader(shard, None));
        }
        if let Led::There(node) = self.led(shard) {
            let call = ProposeRpc { shard, command };
            return self.call(node, shard, &call, &body).await;
        }
        // No leader is known, so this node's replica gives the answer.
        self.start(shard, command, body).answer().await
    }

    /// Proposes a change of the catalogue on the node that leads it. Returns the revision of the
    /// change.
    ///
    /// # Errors
    /// As `order`.
    pub(crate) async fn order_catalogue(&self, command: CatalogueCommand) -> Result<u64, Refusal> {
        let shard = ShardId::METADATA;
        if let Led::There(node) = self.led(shard) {
            let call = CatalogueRpc { command };
            return self.call(node, shard, &call, &[]).await;
        }
        self.propose_catalogue(command).await
    }

    /// Proposes a change of the catalogue on this node. Returns the revision of the change.
    ///
    /// # Errors
    /// The refusal of the catalogue; `NOT_LEADER` if another node leads it.
    pub(crate) async fn propose_catalogue(
        &self,
        command: CatalogueCommand,
    ) -> Result<u64, Refusal> {
        let slot = self.slots.serving(ShardId::METADATA)?;
        let (reply, pending) = Reply::channel();
        slot.inbox.send(Input::ProposeCatalogue(command, reply));
        pending.answer().await
    }

    /// Asks another node to propose commands to a shard that it leads, in this order.
    ///
    /// # Errors
    /// As `order`. Some of the commands, beginning with the first, may have been applied.
    pub(crate) async fn order_all(
        &self,
        node: NodeId,
        shard: ShardId,
        commands: Vec<Command>,
    ) -> Result<(), Refusal> {
        let (mut portion, mut bytes) = (Vec::new(), 0);
        for command in commands {
            let more = postcard::to_vec(&command).map_or(0, |encoded| encoded.len());
            if bytes + more > CONFIGURE_BYTES_MAX && !portion.is_empty() {
                let commands = std::mem::take(&mut portion);
                let call = ConfigureRpc { shard, commands };
                self.call(node, shard, &call, &[]).await?;
                bytes = 0;
            }
            bytes += more;
            portion.push(command);
        }
        let commands = portion;
        let call = ConfigureRpc { shard, commands };
        self.call(node, shard, &call, &[]).await
    }

    /// As `order_catalogue`, but waits for a leader, and gives up if that does not answer.
    pub(crate) async fn change_catalogue(&self, command: CatalogueCommand) -> Result<u64, Refusal> {
        let ordered = self.awaiting_leader(|| self.order_catalogue(command.clone()));
        self.in_time(Duration::ZERO, ordered).await
    }
}

/// Checks that the records match their command, because the engine and the store rely on it.
pub(crate) fn check_body(command: &Command, body: &[u8]) -> Result<(), Refusal> {
    if let Some(CommitStep::Decide(commit)) = command.commit_step() {
        return check_records(commit.sizes.iter().copied(), body);
    }
    match command.mirror_change() {
        Some(MirrorChange::Append(it)) => return check_framing(it, body),
        Some(MirrorChange::Copy(it)) => return check_records(it.sizes(), body),
        Some(MirrorChange::Delayed(it)) => return check_records(it.sizes(), body),
        _ => {}
    }
    let batch = match command {
        Command::Clients {
            client_command: Some(command),
        } => {
            return check_records(command.sizes(), body);
        }
        Command::LastValues {
            values: Some(change),
        } => return check_records(change.sizes(), body),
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

#[cfg(test)]
mod tests {
    use millrace_engine::command::BatchHeader;
    use millrace_types::LogId;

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
