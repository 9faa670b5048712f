//! The calls that a node makes for a native reader in a group.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millrace_engine::group::{Committer, GroupFault, GroupName};
use millrace_node::{
    BeatReply, CommitCursors, MemberBeat, MemberClaim, NewCursor, OwnedPartition, OwnedPartitions,
    Position, Presence, Read, ReadAnswer, TopicNames,
};
use millrace_types::{ErrorCode, LogId, Offset, Refusal, TRANSACTIONS_LEVEL};
use tokio::time::sleep;

use super::holdings::{NextRead, PartitionOffsets, StartCursors};
use super::{PAUSE, ReadInGroup, may_pass};
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::consume::ConsumeLayer;

/// Time that a client has to release a partition: the default of Kafka's clients.
const RELEASE_MS: u32 = 5 * 60_000;
/// Number of partitions whose first offsets are looked up at the same time.
const SOUGHT_AT_ONCE: usize = 32;
/// Shown as the client's name.
const CLIENT: &str = "millrace";

/// What does not change while a stream lasts.
pub(super) struct ReadingMember {
    cluster: ConsumeLayer,
    /// Its rights are checked in each call about the group.
    caller: Caller,
    /// The caller that was admitted to the topic. It waits for no leader, since the other
    /// partitions would wait with it.
    reading: Caller,
    wanted: ReadInGroup,
    /// The log of the topic's first partition.
    log: LogId,
}

impl ReadingMember {
    pub(super) async fn new(
        cluster: &ConsumeLayer,
        caller: &Caller,
        reading: &Caller,
        wanted: ReadInGroup,
    ) -> Result<Self, Refusal> {
        cluster.broker().find_partition(&wanted.address, 0).await?;
        let view = cluster.broker().catalogue().borrow().clone();
        let (_, log) = view.require_partition(&wanted.address, 0)?;
        let no_wait = RetryPolicy::up_to(Duration::ZERO);
        Ok(Self {
            cluster: cluster.clone(),
            caller: caller.clone(),
            reading: reading.clone().awaiting_leader(no_wait),
            wanted,
            log,
        })
    }

    pub(super) const fn group(&self) -> &GroupName {
        &self.wanted.group
    }

    pub(super) fn session(&self) -> Duration {
        Duration::from_millis(self.wanted.session_ms.into())
    }

    /// Sends a heartbeat; the epoch 0 joins. The reply has partitions of this topic only.
    pub(super) async fn beat(&self, epoch: u32, owned: Vec<u32>) -> Result<BeatReply, Refusal> {
        self.check_topic()?;
        let topic = self.log.get();
        let partitions = owned.into_iter().map(|number| OwnedPartition {
            topic,
            number,
            epoch: 0,
        });
        let addresses = vec![self.wanted.address.to_string()];
        let beat = MemberBeat {
            names: (epoch == 0).then_some(TopicNames { addresses }),
            owned: Some(OwnedPartitions {
                partitions: partitions.collect(),
            }),
            ..self.beat_at(epoch)
        };
        let reply = self.cluster.beat(&self.caller, self.group(), beat);
        let mut reply = reply.await.map_err(retryable)?;
        reply.assigned.retain(|it| it.topic == topic);
        reply.revoked.retain(|it| it.topic == topic);
        Ok(reply)
    }

    pub(super) async fn leave(&self, epoch: u32) -> Result<(), Refusal> {
        let beat = MemberBeat {
            presence: Presence::Pauses.into(),
            ..self.beat_at(epoch)
        };
        match self.cluster.beat(&self.caller, self.group(), beat).await {
            Err(refusal) if GroupFault::of(&refusal) != Some(GroupFault::UnknownMember) => {
                Err(retryable(refusal))
            }
            _ => Ok(()),
        }
    }

    /// Fixes where a group without cursors begins, for all partitions and members at once. A
    /// partition that has no cursor afterwards is read from its beginning.
    pub(super) async fn start_cursors(&self) -> Result<(), Refusal> {
        let (address, from) = (&self.wanted.address, self.wanted.from);
        if matches!(from, Position::Earliest) || !self.fetch_cursors().await?.stored.is_empty() {
            return Ok(());
        }
        let broker = self.cluster.broker();
        let count = broker.shards_of(address).await?.len();
        let seek = |partition| {
            self.cluster
                .offset_of(&self.caller, (address, partition), from)
        };
        let sought = stream::iter((0..).take(count)).map(seek);
        let offsets: Vec<Offset> = sought.buffered(SOUGHT_AT_ONCE).try_collect().await?;
        self.check_topic()?;
        broker.start_cursors(self.group(), address, &offsets).await
    }

    pub(super) async fn fetch_cursors(&self) -> Result<StartCursors, Refusal> {
        let topics = Some(BTreeSet::from([self.wanted.address.clone()]));
        let found = self
            .cluster
            .fetch_cursors_with_pending(&self.caller, self.group(), topics);
        let (found, pending) = found.await?;
        let cursors = found
            .into_values()
            .next()
            .transpose()?
            .into_iter()
            .flatten();
        Ok(StartCursors {
            stored: cursors.map(|(number, it)| (number, it.offset)).collect(),
            pending: pending.into_iter().map(|(_, number)| number).collect(),
        })
    }

    pub(super) async fn commit(
        &self,
        epoch: u32,
        cursors: &PartitionOffsets,
    ) -> Result<(), Refusal> {
        self.check_topic()?;
        let by = Committer {
            member: self.wanted.member.clone(),
            instance: self.wanted.instance.clone(),
            generation: epoch,
        };
        let broker = self.cluster.broker();
        if broker.feature_level() >= TRANSACTIONS_LEVEL {
            // The stream ends when its caller loses the right to the group or to the topic.
            let handled = cursors.iter().map(|(&partition, &next)| {
                (
                    (self.wanted.address.clone(), partition),
                    Offset::new(0)..Offset::new(next),
                )
            });
            let cursors = CommitCursors {
                group: self.group().clone(),
                by: Some(by),
                handled: handled.collect(),
            };
            return broker.advance_cursors(&cursors).await.map_err(retryable);
        }
        let cursors = cursors.iter().map(|(&partition, &offset)| NewCursor {
            topic: self.wanted.address.clone(),
            partition,
            offset: Some(Offset::new(offset)),
            text: String::new(),
        });
        let (cluster, cursors) = (&self.cluster, cursors.collect());
        let stored = cluster.commit_cursors(&self.caller, self.group(), Some(by), cursors);
        stored.await.map_err(retryable)?.into_iter().collect()
    }

    pub(super) async fn read(&self, wanted: NextRead) -> Result<ReadAnswer, Refusal> {
        let read = Read {
            address: self.wanted.address.clone(),
            partition: wanted.partition,
            from: Position::Offset(Offset::new(wanted.from)),
            messages_max: wanted.messages_max,
            bytes_max: wanted.bytes_max,
        };
        let answer = self.cluster.read_on(&self.reading, read).await;
        self.check_topic()?;
        answer.map_err(not_yet)
    }

    /// Waits until a partition may have messages from an offset on.
    pub(super) async fn wait(&self, partition: u32, beyond: Offset) -> Result<(), Refusal> {
        let (cluster, address) = (&self.cluster, &self.wanted.address);
        let more = cluster.wait_for_more(&self.reading, address, partition, beyond);
        match more.await.map_err(not_yet) {
            Err(refusal) if may_pass(&refusal) => sleep(PAUSE).await,
            more => more?,
        }
        Ok(())
    }

    fn beat_at(&self, epoch: u32) -> MemberBeat {
        let host = self.caller.source().address;
        MemberBeat {
            claim: MemberClaim {
                member: self.wanted.member.clone(),
                instance: self.wanted.instance.clone(),
                generation: epoch,
            },
            attempt: self.wanted.attempt,
            client: CLIENT.to_owned(),
            host: host.map_or_else(String::new, |it| it.ip().to_canonical().to_string()),
            session_ms: self.wanted.session_ms,
            rebalance_ms: RELEASE_MS,
            ..MemberBeat::default()
        }
    }

    /// Fails if the topic was removed or made anew, since the stream's offsets are of the old one.
    fn check_topic(&self) -> Result<(), Refusal> {
        let (catalogue, address) = (self.cluster.broker().catalogue(), &self.wanted.address);
        if catalogue.borrow().require_partition(address, 0)?.1 == self.log {
            return Ok(());
        }
        let text = format!("{address} was made anew");
        Err(Refusal::new(ErrorCode::RevisionConflict, text))
    }
}

/// A member that was removed or replaced joins with its next stream, so the client has to go on.
fn retryable(refusal: Refusal) -> Refusal {
    match refusal.code {
        ErrorCode::SessionExpired => Refusal {
            code: ErrorCode::RevisionConflict,
            ..refusal
        },
        _ => refusal,
    }
}

/// A new partition can be assigned before this node or its leader has heard of it.
fn not_yet(refusal: Refusal) -> Refusal {
    match refusal.code {
        ErrorCode::NoSuchPartition => Refusal {
            code: ErrorCode::ShardUnavailable,
            ..refusal
        },
        _ => refusal,
    }
}
