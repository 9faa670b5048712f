//! Asks other nodes questions, and proposes commands on the nodes that lead their shards.

use bytes::Bytes;
use millrace_engine::Way;
use millrace_engine::catalogue::CatalogueCommand;
use millrace_engine::command::Command;
use millrace_engine::outcome::{Outcome, Room};
use millrace_types::{
    ErrorCode, LogId, NodeId, Offset, PATTERNS_LEVEL, RULES_LEVEL, Refusal, ShardId, Wall,
};
use serde::de::DeserializeOwned;

use super::{
    CONFIGURE_BYTES_MAX, Cursors, Question, Records, Sends, TimedRecords, decode_answer, encode,
};
use crate::catalogue::logs::Extent;
use crate::node::options::RETRY_AFTER_MS;
use crate::node::{Node, not_leader};
use crate::peers::leaders::Led;
use crate::peers::network::Unreachable;
use crate::worker::input::Input;
use crate::worker::reply::Reply;

impl Node {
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
            return Err(crate::node::not_leader(shard, None));
        }
        if let Led::There(node) = self.led(shard) {
            let question = Question::Propose { shard, command };
            return self.ask_of(node, shard, &question, &body).await;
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
            let question = Question::Catalogue(command);
            return self.ask_of(node, shard, &question, &[]).await;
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
            let more = postcard::to_allocvec(&command).map_or(0, |encoded| encoded.len());
            if bytes + more > CONFIGURE_BYTES_MAX && !portion.is_empty() {
                let commands = std::mem::take(&mut portion);
                let question = Question::Configure { shard, commands };
                let () = self.ask_of(node, shard, &question, &[]).await?;
                bytes = 0;
            }
            bytes += more;
            portion.push(command);
        }
        let commands = portion;
        let question = Question::Configure { shard, commands };
        self.ask_of(node, shard, &question, &[]).await
    }

    /// How much room a queue has. This is an estimate, because the replica that answers may be
    /// behind.
    ///
    /// # Errors
    /// If no replica can be asked.
    pub(crate) async fn room(
        &self,
        shard: ShardId,
        queue: LogId,
        way: Way,
    ) -> Result<Option<Room>, Refusal> {
        if self.hosts(shard) {
            return self.room_here(shard, queue, way).await;
        }
        let node = self.leader_of(shard)?;
        let question = match way == Way::Redrive && self.has_level(RULES_LEVEL) {
            true => Question::RoomForRedrive { shard, queue },
            false => Question::Room { shard, queue },
        };
        self.ask_of(node, shard, &question, &[]).await
    }

    /// How much room a queue has according to this node's replica.
    pub(super) async fn room_here(
        &self,
        shard: ShardId,
        queue: LogId,
        way: Way,
    ) -> Result<Option<Room>, Refusal> {
        let room = move |shard: &millrace_engine::Shard| Some(shard.queue(queue)?.room(way));
        self.ask(shard, room).await
    }

    /// The queue to which a queue sends its dead letters, according to a replica of the queue's
    /// shard.
    ///
    /// # Errors
    /// If no replica can be asked.
    pub(crate) async fn sends(&self, shard: ShardId, queue: LogId) -> Result<Sends, Refusal> {
        if self.hosts(shard) {
            return self.ask(shard, move |shard| sends(shard, queue)).await;
        }
        let node = self.leader_of(shard)?;
        let question = Question::Sends { shard, queue };
        self.ask_of(node, shard, &question, &[]).await
    }

    /// Reads a partition of which this node has no replica. If the cluster has brokers of an
    /// earlier version, the answer has no storage times: only features that such a cluster lacks
    /// need these times.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn read_there(
        &self,
        shard: ShardId,
        partition: LogId,
        from: Offset,
    ) -> Result<TimedRecords, Refusal> {
        let node = self.leader_of(shard)?;
        if self.has_level(PATTERNS_LEVEL) {
            let question = Question::ReadTimed {
                shard,
                partition,
                from,
            };
            return self.ask_of(node, shard, &question, &[]).await;
        }
        let question = Question::Read {
            shard,
            partition,
            from,
        };
        let found: Records = self.ask_of(node, shard, &question, &[]).await?;
        let messages = found.messages.into_iter();
        let messages = messages.map(|(offset, message)| (offset, Wall::default(), message));
        Ok(TimedRecords {
            first: found.first,
            end: found.end,
            messages: messages.collect(),
        })
    }

    /// Tells all nodes that lead shards that this node's disk has less free space than the reserve.
    /// The report is repeated regularly, so it does no harm if one is lost.
    pub(crate) fn tell_short(&self) {
        let (free_bytes, reserve_bytes) = (self.disk_free_bytes(), self.disk_reserve_bytes());
        let question = Question::Short {
            free_bytes,
            reserve_bytes,
        };
        let request = encode(&question, &[]);
        for leader in self.peers.leaders.others() {
            let told = self.peers.network.call(leader, request.clone());
            self.host.spawn(Box::pin(async move {
                if let Err(error) = told.await {
                    tracing::debug!(node = %leader, %error, "a leader did not get the report");
                }
            }));
        }
    }

    /// The extents of partitions of which this node has no replica.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn extents_there(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Vec<Option<Extent>>, Refusal> {
        let node = self.leader_of(shard)?;
        let question = Question::Extents { shard, partitions };
        self.ask_of(node, shard, &question, &[]).await
    }

    /// How far queues have read partitions, in a shard of which this node has no replica.
    ///
    /// # Errors
    /// If the leader cannot be asked.
    pub(crate) async fn cursors_there(
        &self,
        shard: ShardId,
        partitions: Vec<LogId>,
    ) -> Result<Cursors, Refusal> {
        let node = self.leader_of(shard)?;
        let question = Question::Cursors { shard, partitions };
        self.ask_of(node, shard, &question, &[]).await
    }

    pub(crate) fn leader_of(&self, shard: ShardId) -> Result<NodeId, Refusal> {
        match self.led(shard) {
            Led::There(node) => Ok(node),
            Led::Here | Led::Nobody => Err(not_leader(shard, None)),
        }
    }

    /// Asks a node about a shard. If the refusal names the leader, and this node has no replica of
    /// the shard, remembers the leader.
    pub(crate) async fn ask_of<T: DeserializeOwned>(
        &self,
        node: NodeId,
        shard: ShardId,
        question: &Question,
        body: &[u8],
    ) -> Result<T, Refusal> {
        let answer = self.answer_of(node, shard, question, body).await?;
        let (answer, _) = decode_answer(&answer).ok_or_else(|| not_understood(node))?;
        answer.inspect_err(|refusal| self.note_leader(shard, refusal))
    }

    /// Asks a node a question that concerns no shard; `None` if it refuses or does not answer.
    pub(crate) async fn ask_node<T: DeserializeOwned>(
        &self,
        node: NodeId,
        question: &Question,
        body: &[u8],
    ) -> Option<T> {
        let answer = self.peers.network.call(node, encode(question, body));
        decode_answer(&answer.await.ok()?)?.0.ok()
    }

    /// The encoded answer of a node to a question about a shard.
    pub(super) async fn answer_of(
        &self,
        node: NodeId,
        shard: ShardId,
        question: &Question,
        body: &[u8],
    ) -> Result<Bytes, Refusal> {
        self.check_level(question.needs())?;
        let request = encode(question, body);
        let answer = self.peers.network.call(node, request).await;
        answer.map_err(|error| {
            self.pass_over(shard, node);
            unreachable(shard, &error)
        })
    }

    /// Remembers another node to ask about a shard, because this one cannot be reached.
    pub(crate) fn pass_over(&self, shard: ShardId, node: NodeId) {
        if self.hosts(shard) {
            return;
        }
        if let Some(next) = self.candidate_after(shard, node) {
            self.peers.leaders.set(shard, Led::There(next));
        }
    }

    /// Remembers the leader that a refusal names, unless this node has a replica of the shard.
    fn note_leader(&self, shard: ShardId, refusal: &Refusal) {
        if refusal.code != ErrorCode::NotLeader || self.hosts(shard) {
            return;
        }
        let leader = refusal.metadata.get("leader");
        let leader = leader.and_then(|leader| leader.parse().ok());
        // The other node may not know yet that this one has lost its replica.
        let own = self.disk.data_dir.node();
        let leader = leader.map(NodeId::new).filter(|leader| *leader != own);
        let led = leader.map_or(Led::Nobody, Led::There);
        self.peers.leaders.set(shard, led);
    }
}

/// The queue to which a queue, or a lane of the outbox, sends its dead letters.
pub(super) fn sends(shard: &millrace_engine::Shard, queue: LogId) -> Sends {
    let own = shard.queue(queue).and_then(|q| q.dead_letter_target());
    Sends {
        revision: shard.configured_revision(),
        to: own.or_else(|| shard.outbox().lane(queue, 0).map(|(target, _)| target.log)),
    }
}

/// The refusal for a question that the other node cannot decode, or whose answer this node cannot
/// decode.
pub(super) fn not_understood(node: NodeId) -> Refusal {
    let text = format!("node {node} does not understand this question");
    let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
    refusal.unknown().retry_after_millis(RETRY_AFTER_MS)
}

fn unreachable(shard: ShardId, error: &Unreachable) -> Refusal {
    let refusal = Refusal::new(ErrorCode::NotLeader, format!("shard {shard}: {error}"))
        .with("shard", shard.to_string())
        .retry_after_millis(RETRY_AFTER_MS);
    match error {
        Unreachable::NotSent { .. } => refusal,
        Unreachable::NoAnswer { .. } => refusal.unknown(),
    }
}
