//! The calls of a transactional producer, at any node. This file checks the rights: `publish` on
//! the group that has the name of the transactional id, and the usual one for each participant.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use millrace_access::Verb;
use millrace_engine::group::{Committer, GroupName};
use millrace_engine::transaction::{
    Decision, Enlisting, EpochRule, Participant, ProducerEpoch, Ticket, TransactionStage,
};
use millrace_node::NewCursor;
use millrace_types::{ErrorCode, Refusal, ShardId, TRANSACTIONS_LEVEL};

use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;

/// How often the old side of a promotion refuses to end a transaction that it does not know. The
/// producer can find it again by an old connection, or may just have written nothing yet.
const ENDS_REFUSED: u8 = 3;

/// A producer's claim to a transactional id. The coordinator refuses it once the producer is
/// fenced.
#[derive(Clone, Debug)]
pub struct TransactionClaim {
    /// The transactional id.
    pub id: GroupName,
    /// As `init_producer` or the last `end_transaction` gave it.
    pub producer: ProducerEpoch,
}

/// Checks a transactional id, which follows the rules for the name of a group.
///
/// # Errors
/// `INVALID_ARGUMENT` with the field `transactional_id`.
pub fn transactional_id(namespace: &str, name: &str) -> Result<GroupName, Refusal> {
    GroupName::new(namespace, name).map_err(|refusal| {
        let text = refusal.message.replace("a group", "a transactional id");
        Refusal::new(refusal.code, text).with("field", "transactional_id")
    })
}

impl ConsumeLayer {
    /// Longest time limit that this node lets a producer give its transactions.
    #[must_use]
    pub fn transaction_timeout_ms_max(&self) -> u64 {
        self.broker().transaction_timeout_ms_max()
    }

    /// The shard whose leader coordinates a transactional id, for a caller with a right to the id.
    ///
    /// # Errors
    /// `FORBIDDEN`; `INVALID_ARGUMENT` below feature level 5.
    #[crate::boxed]
    pub async fn locate_transaction(
        &self,
        caller: &Caller,
        id: &GroupName,
    ) -> Result<ShardId, Refusal> {
        let any = [Verb::Publish, Verb::Browse];
        self.admit_transaction(caller, &any, id).await?;
        self.group_shard(id).await
    }

    /// Gives a transactional id to a new producer. That fences the former one, and aborts its open
    /// transaction. `known` is set by a producer that only wants a new epoch.
    ///
    /// # Errors
    /// A refusal with a `TransactionFault`; `FORBIDDEN`, `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn init_producer(
        &self,
        caller: &Caller,
        id: &GroupName,
        timeout_ms: u64,
        known: Option<ProducerEpoch>,
    ) -> Result<ProducerEpoch, Refusal> {
        self.admit_transaction(caller, &[Verb::Publish], id).await?;
        self.broker().init_producer(id, timeout_ms, known).await
    }

    /// Makes sure that all participants are in the producer's transaction. The ticket lets
    /// `Entries::in_transaction` write to the partitions among them.
    ///
    /// # Errors
    /// As `init_producer`. No participant is added then.
    #[crate::boxed]
    pub async fn enlist(
        &self,
        caller: &Caller,
        claim: &TransactionClaim,
        participants: Vec<Participant>,
        how: Enlisting,
    ) -> Result<Ticket, Refusal> {
        let (id, mut topics) = (&claim.id, BTreeSet::new());
        self.admit_transaction(caller, &[Verb::Publish], id).await?;
        for participant in &participants {
            match participant {
                Participant::Partition(topic, _) => {
                    if topics.insert(topic.clone()) {
                        self.admit(caller, Verb::Publish, topic).await?;
                    }
                }
                Participant::Group(group) => {
                    self.admit_at_group(caller, &[Verb::Consume], group).await?;
                }
            }
        }
        let enlisted = self.broker().enlist(id, claim.producer, participants, how);
        enlisted.await
    }

    /// Sends a producer away if another cluster has taken over a topic of the cursors that it sets,
    /// or, if it names none yet, all topics of their group. This comes before `enlist`, since
    /// that cluster would not know a transaction that has begun here.
    ///
    /// # Errors
    /// `DRAINING`, and the connection is closed; as `fetch_cursors`.
    #[crate::boxed]
    pub async fn check_cursors_are_here(
        &self,
        caller: &Caller,
        group: &GroupName,
        cursors: &[NewCursor],
    ) -> Result<(), Refusal> {
        if !self.has_handed_over() {
            return Ok(());
        }
        let admitted = self.admit_at_group(caller, &[Verb::Consume], group).await?;
        if cursors.is_empty() {
            let read = self.topics_of_group(&admitted, group).await?;
            return self.check_topics_are_here(caller, group.namespace(), &read);
        }
        for topic in BTreeSet::from_iter(cursors.iter().map(|it| &it.topic)) {
            self.admit_cursors(caller, topic).await?.ok();
        }
        Ok(())
    }

    /// As `commit_cursors`, for cursors that take effect when a transaction commits. The ticket is
    /// from an `enlist` of the group. Without `by`, the group may have members.
    ///
    /// # Errors
    /// As `commit_cursors`; a refusal with a `TransactionFault`.
    #[crate::boxed]
    pub async fn stage_cursors(
        &self,
        caller: &Caller,
        group: &GroupName,
        ticket: Ticket,
        by: Option<Committer>,
        cursors: Vec<NewCursor>,
    ) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        self.set_cursors(caller, group, Some(ticket), by, cursors)
            .await
    }

    /// Commits or aborts the producer's transaction, and returns the producer's next epoch. A
    /// repeated call has the same result.
    ///
    /// # Errors
    /// As `init_producer`.
    #[crate::boxed]
    pub async fn end_transaction(
        &self,
        caller: &Caller,
        claim: &TransactionClaim,
        decision: Decision,
        epoch: EpochRule,
    ) -> Result<ProducerEpoch, Refusal> {
        let (id, broker) = (&claim.id, self.broker());
        self.admit_transaction(caller, &[Verb::Publish], id).await?;
        if epoch == EpochRule::Raise && self.has_handed_over() {
            self.check_has_begun_here(caller, claim).await?;
        }
        let ended = broker.end_transaction(id, claim.producer, decision, epoch);
        ended.await
    }

    /// Sends a producer away a few times if its transaction is not open here. Its writes may have
    /// begun it at the cluster that has taken over, while it still knows this coordinator.
    async fn check_has_begun_here(
        &self,
        caller: &Caller,
        claim: &TransactionClaim,
    ) -> Result<(), Refusal> {
        let found = self.broker().transaction(&claim.id).await?;
        let is_open = found.is_some_and(|it| it.stage == TransactionStage::Open);
        let is_new = |attempt: u8| {
            let mut hasher = DefaultHasher::new();
            (claim.producer.id, claim.producer.epoch, attempt).hash(&mut hasher);
            self.note_sent_away(hasher.finish())
        };
        match !is_open && (0..ENDS_REFUSED).any(is_new) {
            true => self.check_nothing_has_moved(caller),
            false => Ok(()),
        }
    }

    /// Checks the feature level and a right to a transactional id. `FORBIDDEN` has the detail
    /// `transactional_id`, which tells it from a missing right to a consumer group.
    pub(crate) async fn admit_transaction(
        &self,
        caller: &Caller,
        verbs: &[Verb],
        id: &GroupName,
    ) -> Result<(), Refusal> {
        let admitted = self.admit_at_group(caller, verbs, id).await;
        admitted.map_err(|refusal| match refusal.code {
            ErrorCode::Forbidden => refusal.with("transactional_id", id.name()),
            _ => refusal,
        })?;
        self.require_level(TRANSACTIONS_LEVEL, "a transaction")
            .await
    }
}
