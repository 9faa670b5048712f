//! The calls about transactions, which the leader of a shard answers for any node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::outcome::Outcome;
use millrace_engine::transaction::{
    Enlistment, NEEDS, Ticket, Transaction, TransactionChange, TransactionFault, TransactionOutcome,
};
use millrace_types::{DedupKey, ErrorCode, LogId, Offset, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::base::options::{ANSWER_WAIT_MAX, READ_WAIT_MAX, RETRY_AFTER_MS};
use crate::shards::calls::current::unsure;
use crate::shards::calls::{at_leader, rpc};
use crate::shards::core::Core;

/// The reply to a decision waits this long for the participants.
const FINISH_WAIT: Duration = Duration::from_secs(1);
/// Number of such waits after which the next transaction of the same id is refused.
const WAITS_MAX: usize = 3;
/// Shortest time between two warnings about a full coordinator. Its clients retry without end.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Approximate upper bound of one page of transactions.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Selects transactional ids of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionSearch {
    /// Only ids of this namespace.
    pub namespace: Option<String>,
    /// Only ids whose transaction is open or finishing.
    pub is_unfinished: bool,
    /// Only ids with a higher key in their ticket.
    pub after: Option<DedupKey>,
}

/// Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransactionCall {
    /// A step at the coordinator of the id with this key. Reply: `Changed`.
    Change(DedupKey, TransactionChange),
    /// Reply: `Found`.
    Describe(DedupKey),
    /// Reply: `Found`.
    List(TransactionSearch),
    /// The tickets for which the coordinator will send this participant no finish. Reply:
    /// `Unknown`.
    Unknown(ShardId, Vec<Ticket>),
    /// The open transactions of a partition, with their first offsets. Reply: `Open`.
    OpenIn(LogId),
    /// The size of these messages of a queue, as far as they are in flight. Reply: `Bytes`. From
    /// `LONG_TRANSACTIONS_LEVEL` on.
    Leased(LogId, Vec<Offset>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransactionReply {
    Changed(TransactionOutcome),
    Found(Vec<Transaction>),
    Unknown(Vec<Ticket>),
    Open(Vec<(Ticket, Offset)>),
    Bytes(u64),
}

/// The refusal for a reply of another kind than the call has.
pub(crate) fn unexpected_reply() -> Refusal {
    let text = "a call about a transaction has got the reply of another call";
    Refusal::new(ErrorCode::Internal, text).unknown()
}

/// Makes calls about transactions at the leaders of shards, and answers them as a leader.
pub(crate) struct Transactions {
    pub(super) core: Arc<Core>,
    /// The calls that wait until the participants have finished a transaction.
    pub(crate) finishes: FinishWaiters,
    warned: Mutex<Option<Instant>>,
}

rpc! {
    /// A call to the leader of a shard about its transactions.
    29: TransactionRpc { shard: ShardId, call: Box<TransactionCall> } -> TransactionReply,
        needs Some(NEEDS) => |service: Transactions| service.transact_here(shard, *call).await;
}

impl Transactions {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            finishes: FinishWaiters::default(),
            warned: Mutex::new(None),
        }
    }

    /// Makes a call at the leader of a shard.
    pub(crate) async fn transaction_call(
        &self,
        shard: ShardId,
        call: TransactionCall,
    ) -> Result<TransactionReply, Refusal> {
        let limit = match call {
            TransactionCall::Change(..) => ANSWER_WAIT_MAX,
            _ => 2 * READ_WAIT_MAX,
        };
        let attempt = || {
            let call = Box::new(call.clone());
            at_leader(TransactionRpc { shard, call }, self, shard)
        };
        let reply = self.host.within(limit, self.awaiting_leader(attempt)).await;
        reply.unwrap_or_else(|| Err(unsure(shard, limit).unknown()))
    }

    /// Returns the tickets for which their coordinator will send a participant no finish.
    pub(crate) async fn unknown_transactions(
        &self,
        coordinator: ShardId,
        participant: ShardId,
        tickets: Vec<Ticket>,
    ) -> Result<Vec<Ticket>, Refusal> {
        let call = TransactionCall::Unknown(participant, tickets);
        match self.transaction_call(coordinator, call).await? {
            TransactionReply::Unknown(tickets) => Ok(tickets),
            _ => Err(unexpected_reply()),
        }
    }

    async fn transact_here(
        &self,
        shard: ShardId,
        call: TransactionCall,
    ) -> Result<TransactionReply, Refusal> {
        self.check_leads(shard)?;
        match call {
            TransactionCall::Change(key, change) => self
                .change_transaction(shard, key, change)
                .await
                .inspect_err(|refusal| self.warn_if_full(shard, refusal))
                .map(TransactionReply::Changed),
            call => self.ask_current(shard, move |it| look_up(it, call)).await?,
        }
    }

    /// Kafka's replies have no text here, so only the log can name the limit.
    fn warn_if_full(&self, shard: ShardId, refusal: &Refusal) {
        if TransactionFault::of(refusal) != Some(TransactionFault::Full) {
            return;
        }
        let (now, mut warned) = (self.host.now(), self.warned.lock());
        if warned.is_none_or(|at| now >= at + WARN_EVERY) {
            *warned = Some(now);
            tracing::warn!(%shard, %refusal, "producers wait until other transactions end");
        }
    }

    async fn change_transaction(
        &self,
        shard: ShardId,
        key: DedupKey,
        change: TransactionChange,
    ) -> Result<TransactionOutcome, Refusal> {
        if let TransactionChange::Enlist(new) = &change
            && let Some(outcome) = self.enlisted(shard, new.clone()).await?
        {
            return Ok(outcome);
        }
        let mut finishes = self.finishes.watch(key);
        for _ in 0..WAITS_MAX {
            let started = self.start(shard, change.clone().into(), Bytes::new());
            let Outcome::Transaction(outcome) = started.answer().await? else {
                return Err(unexpected_reply());
            };
            if outcome.is_finishing {
                finishes.wait(self, outcome.ticket, FINISH_WAIT).await;
            }
            if !outcome.must_repeat {
                return Ok(outcome);
            }
        }
        let text = "a shard has not finished the previous transaction of this id yet";
        Err(TransactionFault::Finishing
            .refusal(text)
            .retry_after_millis(RETRY_AFTER_MS))
    }

    /// The outcome of an enlistment that needs no entry. Only then is the leadership confirmed.
    async fn enlisted(
        &self,
        shard: ShardId,
        new: Enlistment,
    ) -> Result<Option<TransactionOutcome>, Refusal> {
        let check = move |shard: &Shard| shard.transactions().enlisted(&new);
        match self.ask(shard, check.clone()).await? {
            Ok(None) => Ok(None),
            _ => self.ask_current(shard, check).await?,
        }
    }

    /// As `Broker::abort_transaction`.
    pub(crate) async fn abort(&self, ticket: Ticket) -> Result<(), Refusal> {
        self.await_level(Some(NEEDS)).await?;
        let call = TransactionCall::Change(ticket.key, TransactionChange::Abort(ticket));
        let aborted = self.transaction_call(ticket.coordinator, call);
        Box::pin(aborted).await.map(drop)
    }
}

fn look_up(shard: &Shard, call: TransactionCall) -> Result<TransactionReply, Refusal> {
    let table = shard.transactions();
    Ok(match call {
        TransactionCall::Change(..) => return Err(unexpected_reply()),
        TransactionCall::Describe(key) => {
            TransactionReply::Found(Vec::from_iter(table.get(key).cloned()))
        }
        TransactionCall::List(search) if search.is_unfinished => {
            page(table.all_unfinished(), &search)
        }
        TransactionCall::List(search) => page(table.after(search.after), &search),
        TransactionCall::Unknown(participant, mut tickets) => {
            let lacks = |known: &Transaction| !known.shards.contains(&participant);
            tickets.retain(|ticket| table.unfinished(*ticket).is_none_or(lacks));
            TransactionReply::Unknown(tickets)
        }
        TransactionCall::OpenIn(log) => {
            let open = shard.partition(log).map(|it| it.open_transactions());
            TransactionReply::Open(open.into_iter().flatten().collect())
        }
        TransactionCall::Leased(queue, offsets) => {
            TransactionReply::Bytes(shard.queue(queue).map_or(0, |it| it.leased_bytes(&offsets)))
        }
    })
}

fn page<'a>(
    all: impl Iterator<Item = &'a Transaction>,
    search: &TransactionSearch,
) -> TransactionReply {
    let (mut found, mut bytes) = (Vec::new(), 0);
    let namespace = search.namespace.as_deref();
    for one in all.filter(|it| Some(it.ticket.key) > search.after) {
        if namespace.is_none_or(|it| it == one.id.namespace()) {
            bytes += one.bytes();
            found.push(one.clone());
        }
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    TransactionReply::Found(found)
}

type WaitersByKey = BTreeMap<DedupKey, Vec<mpsc::UnboundedSender<Ticket>>>;

/// The calls that wait until a transaction of their transactional id is finished.
#[derive(Default)]
pub(crate) struct FinishWaiters(Mutex<WaitersByKey>);

/// Receives the finishes of one transactional id on this node.
pub(crate) struct FinishWatch<'a> {
    all: &'a FinishWaiters,
    key: DedupKey,
    finished: mpsc::UnboundedReceiver<Ticket>,
}

impl FinishWaiters {
    pub(crate) fn watch(&self, key: DedupKey) -> FinishWatch<'_> {
        let (sender, finished) = mpsc::unbounded_channel();
        self.lock().entry(key).or_default().push(sender);
        FinishWatch {
            all: self,
            key,
            finished,
        }
    }

    pub(crate) fn tell(&self, ticket: Ticket) {
        for waiter in self.lock().get(&ticket.key).into_iter().flatten() {
            waiter.send(ticket).ok();
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaitersByKey> {
        self.0.lock()
    }
}

impl FinishWatch<'_> {
    /// Waits until all participants have finished a transaction, but not beyond `limit`.
    pub(crate) async fn wait(&mut self, core: &Core, ticket: Ticket, limit: Duration) {
        let finished = async { while self.finished.recv().await.is_some_and(|it| it != ticket) {} };
        core.host.within(limit, finished).await;
    }
}

impl Drop for FinishWatch<'_> {
    fn drop(&mut self) {
        self.finished.close();
        let mut all = self.all.lock();
        let waiters = all.entry(self.key).or_default();
        waiters.retain(|it| !it.is_closed());
        if waiters.is_empty() {
            all.remove(&self.key);
        }
    }
}
