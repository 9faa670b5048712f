//! Lists, describes and aborts transactions, for operators and their tools.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use millrace_access::Verb;
use millrace_engine::group::GroupName;
use millrace_engine::transaction::{
    Decision, Participant, Transaction, TransactionFault, TransactionStage,
};
use millrace_node::TransactionSearch;
use millrace_proto::v1;
use millrace_proto::v1::transaction_summary::State;
use millrace_types::{Address, Offset, Refusal, ShardId, TRANSACTIONS_LEVEL};
use prost::Message as _;

use crate::admin::AdminLayer;
use crate::auth::authorize::READING;
use crate::auth::authorize::groups::protected;
use crate::base::caller::Caller;
use crate::base::wire;

/// Upper bounds of a list of open transactions. The last one may exceed the bytes.
const LISTED_MAX: usize = 1000;
const LISTED_BYTES_MAX: usize = 2 << 20;

impl AdminLayer {
    /// The unfinished transactions of a namespace and those that hold up its topics, the oldest
    /// first. The caller sees one if it may browse the id, or browse or manage such a topic.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` below feature level 5; `NOT_LEADER` or `SHARD_UNAVAILABLE` if a shard
    /// does not answer.
    #[crate::boxed]
    pub async fn open_transactions<'a>(
        &self,
        caller: &Caller,
        namespace: Option<&'a str>,
    ) -> Result<v1::ListTransactionsResponse, Refusal> {
        let known = &self.admit_known(caller).await?;
        let shards = self.group_shards().await?.into_iter();
        let asked = shards.map(|shard| self.transactions_in(shard, unfinished()));
        let mut found: Vec<_> = try_join_all(asked).await?.into_iter().flatten().collect();
        found.sort_by_key(|it| it.began);
        let (mut transactions, mut bytes, mut truncated) = (Vec::new(), 0, false);
        for one in &found {
            if !self.lists_transaction(known, namespace, one).await {
                continue;
            }
            truncated = transactions.len() == LISTED_MAX || bytes > LISTED_BYTES_MAX;
            if truncated {
                break;
            }
            let shown = self.with_participants(caller, one).await?;
            bytes += shown.encoded_len();
            transactions.push(shown);
        }
        Ok(v1::ListTransactionsResponse {
            transactions,
            filtered: self.filters_group_list(caller, namespace).await,
            truncated,
        })
    }

    /// The transactional ids in some shards that the caller may browse, in any state
    /// and without participants.
    ///
    /// # Errors
    /// As `open_transactions`.
    #[crate::boxed]
    pub async fn transactional_ids(
        &self,
        caller: &Caller,
        namespace: &str,
        shards: &[ShardId],
    ) -> Result<Vec<v1::TransactionSummary>, Refusal> {
        let (known, mut listed) = (&self.admit_known(caller).await?, Vec::new());
        let search = TransactionSearch {
            namespace: Some(namespace.to_owned()),
            ..TransactionSearch::default()
        };
        for shard in shards {
            for one in self.transactions_in(*shard, search.clone()).await? {
                if self.may_see_group(known, &protected(&one.id)).await {
                    listed.push(summary(&one));
                }
            }
        }
        Ok(listed)
    }

    /// The current or last transaction of an id; `None` if the id is unknown.
    ///
    /// # Errors
    /// As `open_transactions`; `FORBIDDEN`.
    #[crate::boxed]
    pub async fn describe_transaction(
        &self,
        caller: &Caller,
        id: &GroupName,
    ) -> Result<Option<v1::TransactionSummary>, Refusal> {
        let verbs = [Verb::Browse, Verb::Publish];
        self.admit_transaction(caller, &verbs, id).await?;
        match self.broker().transaction(id).await? {
            Some(found) => self.with_participants(caller, &found).await.map(Some),
            None => Ok(None),
        }
    }

    /// The transactions that hold up a partition, each with its first offset there. They have
    /// neither names nor participants, since the caller needs only the right to read the topic.
    ///
    /// # Errors
    /// As `describe_transaction`; `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`.
    #[crate::boxed]
    pub async fn partition_transactions(
        &self,
        caller: &Caller,
        topic: &Address,
        partition: u32,
    ) -> Result<Vec<(v1::TransactionSummary, Offset)>, Refusal> {
        self.admit_by(caller, &READING, topic).await?;
        let found = self.broker().open_transactions(topic, partition).await?;
        let nameless = |one: &Transaction| v1::TransactionSummary {
            namespace: String::new(),
            id: String::new(),
            ..summary(one)
        };
        Ok(found.iter().map(|it| (nameless(&it.0), it.1)).collect())
    }

    /// Aborts the open transaction of an id, and fences its producer. Returns false if there is
    /// none. The caller has to manage the id, or a topic that the transaction holds up.
    ///
    /// # Errors
    /// As `describe_transaction`.
    #[crate::boxed]
    pub async fn abort_transaction(
        &self,
        caller: &Caller,
        id: &GroupName,
    ) -> Result<bool, Refusal> {
        let caller = &caller.doing("abort transaction");
        let known = &self.admit_known(caller).await?;
        let found = self.broker().transaction(id).await?;
        match self.managed_topic(known, found.as_ref()).await? {
            Some(topic) => drop(self.admit(caller, Verb::Manage, topic).await?),
            None => self.admit_transaction(caller, &[Verb::Manage], id).await?,
        }
        let Some(open) = found.filter(|it| it.stage == TransactionStage::Open) else {
            return Ok(false);
        };
        match self.broker().abort_transaction(open.ticket).await {
            Err(it) if TransactionFault::of(&it) == Some(TransactionFault::WrongStage) => Ok(false),
            aborted => aborted.map(|()| true),
        }
    }

    /// For metrics: the unfinished transactions that this node coordinates, without participants.
    /// Shards that do not answer are left out.
    #[crate::boxed]
    pub async fn coordinated_transactions(&self) -> Vec<v1::TransactionSummary> {
        if self.broker().feature_level() < TRANSACTIONS_LEVEL {
            return Vec::new();
        }
        let shards = self.broker().led_shards().into_iter();
        let found = join_all(shards.map(|it| self.transactions_in(it, unfinished()))).await;
        found.iter().flatten().flatten().map(summary).collect()
    }

    async fn lists_transaction(
        &self,
        known: &Caller,
        namespace: Option<&str>,
        one: &Transaction,
    ) -> bool {
        let is_asked = |name: &str| namespace.is_none_or(|it| it == name);
        if is_asked(one.id.namespace()) && self.may_see_group(known, &protected(&one.id)).await {
            return true;
        }
        for topic in held_topics(one) {
            if is_asked(topic.namespace())
                && (self.may_see(known, topic).await || self.may_manage(known, topic).await)
            {
                return true;
            }
        }
        false
    }

    /// The topic by whose right a caller aborts a transaction whose id it does not manage.
    async fn managed_topic<'a>(
        &self,
        known: &Caller,
        transaction: Option<&'a Transaction>,
    ) -> Result<Option<&'a Address>, Refusal> {
        if let Some(one) = transaction
            && !self
                .try_grant(known, Verb::Manage, &protected(&one.id))
                .await?
        {
            for topic in held_topics(one) {
                if self.try_grant(known, Verb::Manage, topic).await? {
                    return Ok(Some(topic));
                }
            }
        }
        Ok(None)
    }

    async fn transactions_in(
        &self,
        shard: ShardId,
        mut search: TransactionSearch,
    ) -> Result<Vec<Transaction>, Refusal> {
        let mut all = Vec::new();
        loop {
            let page = self.broker().transactions(shard, search.clone()).await?;
            let Some(last) = page.last() else {
                return Ok(all);
            };
            search.after = Some(last.ticket.key);
            all.extend(page);
        }
    }

    /// Describes a transaction with the participants that the caller may browse.
    async fn with_participants(
        &self,
        caller: &Caller,
        transaction: &Transaction,
    ) -> Result<v1::TransactionSummary, Refusal> {
        let (known, mut shown) = (&self.admit_known(caller).await?, summary(transaction));
        let mut topics = BTreeMap::<String, Vec<u32>>::new();
        for participant in &transaction.participants {
            match participant {
                Participant::Partition(topic, number) => {
                    topics.entry(topic.to_string()).or_default().push(*number);
                }
                Participant::Group(group) => {
                    let is_seen = self.may_see_group(known, &protected(group)).await;
                    shown.groups.extend(is_seen.then(|| group.to_string()));
                }
            }
        }
        let names: BTreeSet<String> = topics.keys().cloned().collect();
        let hidden = self.hidden_topics(caller, names).await;
        topics.retain(|topic, _| !hidden.contains(topic));
        let assigned = |(topic, partitions)| v1::AssignedPartitions { topic, partitions };
        shown.partitions = topics.into_iter().map(assigned).collect();
        Ok(shown)
    }
}

fn held_topics(transaction: &Transaction) -> BTreeSet<&Address> {
    let mut topics = BTreeSet::new();
    for participant in &transaction.participants {
        if let Participant::Partition(topic, _) = participant {
            topics.insert(topic);
        }
    }
    topics
}

fn unfinished() -> TransactionSearch {
    TransactionSearch {
        is_unfinished: true,
        ..TransactionSearch::default()
    }
}

fn summary(one: &Transaction) -> v1::TransactionSummary {
    let state = match one.stage {
        TransactionStage::Empty => State::Empty,
        TransactionStage::Open => State::Open,
        TransactionStage::Finishing(Decision::Commit) => State::Committing,
        TransactionStage::Finishing(Decision::Abort) => State::Aborting,
        TransactionStage::Finished(Decision::Commit) => State::Committed,
        TransactionStage::Finished(Decision::Abort) => State::Aborted,
    };
    let is_unfinished = matches!(state, State::Open | State::Committing | State::Aborting);
    v1::TransactionSummary {
        namespace: one.id.namespace().to_owned(),
        id: one.id.name().to_owned(),
        state: state.into(),
        begun_at: is_unfinished.then(|| wire::timestamp(one.began)),
        timeout: Some(wire::duration(Duration::from_millis(one.timeout_ms))),
        producer_id: one.producer.id,
        producer_epoch: one.producer.epoch.into(),
        ..v1::TransactionSummary::default()
    }
}
