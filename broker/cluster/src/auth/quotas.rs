//! Quotas: upper bounds for what each namespace uses of the whole cluster. They count the messages
//! that it keeps, the messages that clients publish there or get as replies, and the connections
//! of its ServiceAccounts.
//!
//! The node to which a client is connected decides, and counts each publish once. About once a
//! second the nodes tell each other what they have counted, and the leaders of the shards tell the
//! size of what they keep. A namespace that is near a limit is measured anew before it is refused
//! anything. What the broker itself moves is never refused: dead letters, messages that are sent
//! on, and copies for bound queues. Those copies count in advance, with the publish or the binding.
//! Copies from other namespaces cannot, so an option makes them wait at the limit.
//!
//! Without quotas, all this costs one atomic read for each publish.

mod book;
mod connections;
mod copies;
mod debt;
mod gauge;
mod limits;
mod measuring;
mod rate;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_engine::catalogue::{DeclaredBinding, QueueBinding};
use millrace_node::{ClientUsage, SettleTag};
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::auth::AuthLayer;
use crate::base::amount::Amount;
use crate::base::caller::Caller;
use crate::base::memory::{MemoryAccount, Tenant};
use crate::base::system::lock;
use book::{QuotaBook, Verdict};
use debt::Debts;
use gauge::Knowledge;
use measuring::Rounds;
use rate::WAIT_MAX;

pub use book::NamespaceUse;
pub use limits::{NamespaceQuotas, QuotaLimits};

/// Upper bound of the time that a call waits for a new measurement. It has room for a node that
/// does not answer.
const MEASURED_WITHIN: Duration = Duration::from_secs(2);
/// A call may always have this many messages, as a full batch of Amazon SQS has.
const CALL_MESSAGES_MIN: u64 = 10;
/// A large frame of a stream pays in parts of the limit divided by this, so that the other clients
/// of its namespace get their turn in between.
const PARTS_A_SECOND: u64 = 4;
/// Upper bound of the namespaces in one answer.
const NAMESPACES_MAX: usize = 1_000;

/// What happens to a publish that alone has more messages than a second of its quota allows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Payment {
    /// It is refused.
    AtOnce,
    /// It waits until it has paid in parts. A stream that split its batch would lose the order.
    InParts,
    /// As `InParts`, for temporary queues, which may exceed the limit of bytes a little. Workers
    /// that would drain a namespace send their greetings and replies there.
    Temporary,
    /// As `Temporary`, for the deletion of a last value, which frees space. If no queue gets a
    /// copy, the limit of bytes does not apply.
    Deletion,
    /// It pays after it is stored, and is refused if an earlier one is still unpaid at this time.
    Afterwards(tokio::time::Instant),
    /// Whatever its size, it was charged before, for a queue in memory that has not taken it.
    Paid,
}

/// The quotas, and what this node knows of their use. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Quotas(Arc<QuotaState>);

#[derive(Default)]
struct QuotaState {
    /// Whether there are quotas, and the first measurement is done.
    are_enforced: AtomicBool,
    /// Whether the task that measures is running.
    is_measured: AtomicBool,
    book: Mutex<QuotaBook>,
    debts: Debts,
    rounds: watch::Sender<Rounds>,
    /// Asks for a measurement before the next regular one.
    wanted: Notify,
}

impl fmt::Debug for Quotas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quotas")
            .field("are_enforced", &self.are_enforced())
            .finish_non_exhaustive()
    }
}

impl Quotas {
    fn are_enforced(&self) -> bool {
        self.0.are_enforced.load(Ordering::Relaxed)
    }

    fn book(&self) -> MutexGuard<'_, QuotaBook> {
        lock(&self.0.book)
    }

    /// What clients do at this node, for the other nodes.
    pub(crate) fn clients(&self) -> Vec<ClientUsage> {
        self.book().clients(Instant::now())
    }

    /// Decides by what is known. If that is not enough, measures first, for at most `wait_max`.
    async fn decide<T: Default>(
        &self,
        wait_max: Duration,
        mut decide: impl FnMut(&mut QuotaBook, Knowledge) -> Verdict<T>,
    ) -> Result<T, Refusal> {
        let verdict = decide(&mut self.book(), Knowledge::Old);
        if let Some(decided) = verdict {
            return decided;
        }
        // If the measurement takes too long, the last one decides.
        drop(timeout(wait_max.min(MEASURED_WITHIN), self.measure()).await);
        let verdict = decide(&mut self.book(), Knowledge::Fresh);
        verdict.unwrap_or_else(|| Ok(T::default()))
    }

    /// Waits for a measurement that begins after this call.
    async fn measure(&self) {
        let mut rounds = self.0.rounds.subscribe();
        let next = rounds.borrow().begun + 1;
        self.0.wanted.notify_one();
        // The sender lives as long as this handle.
        drop(rounds.wait_for(|rounds| rounds.done >= next).await);
    }

    /// Counts a publish. Waits for its turn if the namespace publishes too fast, but not for long.
    async fn charge(
        &self,
        namespace: &str,
        amount: Amount,
        wait_max: Duration,
    ) -> Result<(), Refusal> {
        let charge = |book: &mut QuotaBook, known| {
            let turn = (Instant::now(), wait_max.min(WAIT_MAX));
            book.charge(namespace, amount, known, turn)
        };
        let wait = self.decide(wait_max, charge).await?;
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Ok(())
    }

    /// The number of messages to pay for next: all, unless they are more than a second allows.
    fn part(&self, namespace: &str, unpaid: u32) -> u32 {
        match self.book().rate_limit(namespace) {
            Some(limit) if u64::from(unpaid) > limit => {
                u32::try_from(limit.div_ceil(PARTS_A_SECOND)).map_or(unpaid, |part| part.max(1))
            }
            _ => unpaid,
        }
    }

    /// Like `part`, for a call that has to pay for all its messages at once.
    fn at_once(&self, namespace: &str, messages: u32) -> Result<u32, Refusal> {
        let limit = self.book().rate_limit(namespace);
        let Some(limit) = limit.filter(|it| u64::from(messages) > CALL_MESSAGES_MIN.max(*it))
        else {
            return Ok(messages);
        };
        let text = format!(
            "namespace {namespace} may publish {limit} messages a second, and this call alone has \
             {messages}; none was stored: send smaller calls, or use a stream"
        );
        Err(Refusal::new(ErrorCode::InvalidArgument, text)
            .with("namespace", namespace)
            .with("limit", limit.to_string())
            .with("actual", messages.to_string()))
    }

    /// As `pay`, but refuses if the turn of the first part is too far away.
    async fn pace(
        &self,
        namespace: &str,
        messages: u32,
        wait_max: Duration,
    ) -> Result<(), Refusal> {
        let first = self.part(namespace, messages);
        let turn = (Instant::now(), wait_max.min(WAIT_MAX));
        let wait = self.book().pace(namespace, first.into(), turn)?;
        if !wait.is_zero() {
            sleep(wait).await;
        }
        self.pay(namespace, messages - first).await
    }

    /// Pays for messages in parts. The limit is read for each, so that a higher one ends the wait.
    async fn pay(&self, namespace: &str, mut unpaid: u32) -> Result<(), Refusal> {
        while unpaid > 0 {
            let messages = self.part(namespace, unpaid);
            let turn = (Instant::now(), Duration::MAX);
            let wait = self.book().pace(namespace, messages.into(), turn)?;
            sleep(wait).await;
            unpaid -= messages;
        }
        Ok(())
    }
}

impl AuthLayer {
    /// Replaces the quotas of all namespaces. The first ones hold as soon as this node has measured
    /// what the namespaces use.
    pub fn set_quotas(&self, quotas: NamespaceQuotas) {
        let (state, are_set) = (&self.quotas().0, !quotas.is_empty());
        self.quotas().book().replace(quotas, Instant::now());
        if !are_set {
            state.are_enforced.store(false, Ordering::Relaxed);
            return;
        }
        state.wanted.notify_one();
        if !state.is_measured.swap(true, Ordering::Relaxed) {
            measuring::begin(self);
        }
    }

    /// Namespaces with quotas and what they use, the fullest first, as far as the caller may browse
    /// them or belongs to them.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    #[crate::boxed]
    pub async fn quotas_for<'a>(
        &self,
        caller: &Caller,
        namespace: Option<&'a str>,
    ) -> Result<Vec<NamespaceUse>, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let own = caller
            .principal()
            .and_then(|principal| principal.namespace());
        let mut uses = self.quota_use();
        uses.retain(|one| namespace.is_none_or(|namespace| one.namespace == namespace));
        uses.truncate(NAMESPACES_MAX);
        // A right for the whole namespace covers every name.
        let any: Vec<Address> = uses.iter().map(|one| any_queue(&one.namespace)).collect();
        let mut seen = Vec::with_capacity(any.len());
        for address in &any {
            seen.push(self.may_see(caller, address));
        }
        let mut seen = join_all(seen).await.into_iter();
        uses.retain(|one| {
            let may_see = seen.next().unwrap_or(false);
            may_see || own == Some(one.namespace.as_str())
        });
        Ok(uses)
    }

    /// Namespaces with quotas and what they use, the fullest first. Empty without quotas.
    #[must_use]
    pub fn quota_use(&self) -> Vec<NamespaceUse> {
        if !self.quotas().are_enforced() {
            return Vec::new();
        }
        self.quotas().book().uses(Instant::now())
    }

    /// Counts a publish against the quotas of its namespace. An invalid batch must not be in
    /// `amount`, because it can claim any number of messages.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`, with `retry_after` if the namespace only publishes too fast.
    /// `INVALID_ARGUMENT` if the publish is too large to pay at once.
    pub(crate) async fn charge(
        &self,
        caller: &Caller,
        address: &Address,
        amount: Amount,
        payment: Payment,
    ) -> Result<(), Refusal> {
        let (quotas, namespace) = (self.quotas(), address.namespace());
        let messages = match payment {
            // The node that forwarded a call has counted it.
            _ if caller.is_of_node() => return Ok(()),
            Payment::Paid => return Ok(()),
            Payment::Afterwards(until) => {
                return self.charge_afterwards(caller, address, amount, until).await;
            }
            Payment::Deletion if amount.bytes == 0 => {
                return quotas
                    .pace(namespace, amount.messages, patience(caller))
                    .await;
            }
            Payment::Temporary | Payment::Deletion => {
                let keep =
                    |book: &mut QuotaBook, known| book.keep_extra(namespace, amount.bytes, known);
                quotas.decide(patience(caller), keep).await?;
                return quotas
                    .pace(namespace, amount.messages, patience(caller))
                    .await;
            }
            Payment::InParts => quotas.part(namespace, amount.messages),
            Payment::AtOnce => quotas.at_once(namespace, amount.messages)?,
        };
        let first = Amount { messages, ..amount };
        quotas.charge(namespace, first, patience(caller)).await?;
        quotas.pay(namespace, amount.messages - messages).await
    }

    /// As `charge` in parts, for the results of a commit that has inputs. Where they do not fit,
    /// what the commit accepts in the namespace is subtracted.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) async fn charge_results(
        &self,
        caller: &Caller,
        namespace: &str,
        amount: Amount,
        settlements: &[SettleTag],
    ) -> Result<(), Refusal> {
        if caller.is_of_node() {
            return Ok(());
        }
        let (quotas, wait_max) = (self.quotas(), patience(caller));
        let keep = |bytes| {
            let keep =
                move |book: &mut QuotaBook, known| book.keep_results(namespace, bytes, known);
            quotas.decide(wait_max, keep)
        };
        if let Err(refusal) = keep(amount.bytes).await {
            match self.broker().accepted_bytes(namespace, settlements).await {
                0 => return Err(refusal),
                freed if freed < amount.bytes => keep(amount.bytes - freed).await?,
                _ => {}
            }
        }
        quotas.pace(namespace, amount.messages, wait_max).await
    }

    /// Counts a reply as a message of the namespace that has asked for it, and returns how long
    /// that client has to wait for its next one. The worker that replies never waits.
    pub(crate) fn charge_reply(&self, requester: Option<&MemoryAccount>) -> Duration {
        let tenant = requester
            .filter(|_| self.has_quotas())
            .map(MemoryAccount::tenant);
        let Some(Tenant::Namespace(namespace)) = tenant else {
            return Duration::ZERO;
        };
        let turn = (Instant::now(), Duration::MAX);
        self.quotas()
            .book()
            .pace(&namespace, 1, turn)
            .unwrap_or_default()
    }

    /// Counts what a link stores. The source has limited its rate.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    #[crate::boxed]
    pub async fn charge_mirrored(&self, address: &Address, bytes: u64) -> Result<(), Refusal> {
        if bytes == 0 || !self.has_quotas() {
            return Ok(());
        }
        let keep = |book: &mut QuotaBook, known| book.keep(address.namespace(), bytes, known);
        self.quotas().decide(WAIT_MAX, keep).await
    }

    /// False if no publish has to be charged.
    pub(crate) fn has_quotas(&self) -> bool {
        self.quotas().are_enforced()
    }

    /// Refuses a new binding in a namespace that keeps more than its quota: copies for bound queues
    /// are never refused, so each binding would multiply what it keeps.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) async fn check_binding_quota(
        &self,
        caller: &Caller,
        wanted: &QueueBinding,
    ) -> Result<(), Refusal> {
        if !self.quotas().are_enforced() {
            return Ok(());
        }
        // Clients repeat their bindings at each start, and have to get to consuming.
        let view = self.broker().catalogue().borrow().clone();
        let is_same = |made: &DeclaredBinding| {
            made.topic == wanted.binding.topic && made.filter == wanted.binding.filter
        };
        if view
            .lookup(&wanted.queue)
            .is_some_and(|queue| queue.bindings.iter().any(is_same))
        {
            return Ok(());
        }
        let keep = |book: &mut QuotaBook, known| book.keep(wanted.queue.namespace(), 0, known);
        self.quotas().decide(patience(caller), keep).await
    }
}

/// The address of a queue that need not exist, for questions about rights in a namespace.
fn any_queue(namespace: &str) -> Address {
    Address::Queue {
        namespace: namespace.to_owned(),
        name: "any".to_owned(),
    }
}

/// Upper bound of the time that a call waits because of quotas. It leaves half of the caller's time
/// for the call itself.
fn patience(caller: &Caller) -> Duration {
    caller.left().map_or(Duration::MAX, |left| left / 2)
}
