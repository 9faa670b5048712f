//! The clients of transactions. Each is a script that runs outside the nodes, and sends every call
//! to any of them. Promises that are checked:
//!
//! - A transaction or commit takes effect whole or not at all, as its client was told, and once.
//! - Readers and bound queues get no aborted message, and all readers see the same offsets.
//! - A delayed write or end changes no later transaction.
//! - No cursor is read as stable while a transaction can still move it.
//! - Without faults, the last stable offset reaches the end, and no lease stays pinned.
//! - A backup tears nothing.

mod history;
mod producer;
mod reader;
mod worker;

use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use millrace_engine::command::{Dedup, DedupId};
use millrace_node::{Batch, Broker};
use millrace_storage::records::push_record;
use millrace_types::{Address, Applied, ErrorCode, NodeId, Refusal};

use crate::client::{Client, ClientState};
use crate::clock::Time;
use crate::declared;
use crate::event::Event;
use crate::plan::{BackupCall, Role};
use crate::random::Random;

pub(crate) use history::{Contents, History, Piece};

/// A client gives up on an attempt after this time. The node may still carry it out.
const ATTEMPT_MS: u64 = 4_000;
const ATTEMPTS_MAX: u64 = 25;
/// Each pause between two attempts is this much longer than the last.
const PAUSE_MS: u64 = 20;
/// Percentage of decisions around which a backup is made, in a plan with backups.
const BACKUP_PERCENT: u64 = 20;

/// One client.
pub(crate) struct Script {
    pub(crate) state: Arc<ClientState>,
    time: Arc<Time>,
    pub(crate) random: Random,
    pub(crate) backs_up: bool,
}

/// An object of the plan, and a partition of it.
type Target = (usize, u32);

impl Script {
    pub(crate) fn new(state: &Arc<ClientState>, time: &Arc<Time>, seed: u64) -> Self {
        Self {
            state: Arc::clone(state),
            time: Arc::clone(time),
            random: Random::new(seed),
            backs_up: false,
        }
    }

    /// A client ends at the first refusal that it cannot repeat.
    pub(crate) async fn run(mut self, role: Role) {
        let ended = match role {
            Role::Producer => self.produce().await,
            Role::Worker => self.work().await,
            Role::Reader => self.read_any().await,
        };
        self.note(&(role, ended));
    }

    pub(crate) fn address(&self, object: usize) -> Address {
        declared::address(object, &self.state.objects[object])
    }

    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        self.state
            .watch
            .with(|state| change(&mut state.facts.transactions))
    }

    pub(crate) fn note(&self, what: &dyn Debug) {
        let what = format!("{what:?}");
        self.state.watch.tell(&Event::Group { what });
    }

    fn broken(&self, what: String) {
        self.state.watch.violated("transactions", what);
    }

    pub(crate) async fn sleep(&self, millis: u64) {
        let (sender, woken) = oneshot::channel::<()>();
        let at = self.time.now() + Duration::from_millis(millis);
        self.state.again(at, None, Box::new(move |_| drop(sender)));
        woken.await.ok();
    }

    /// Sometimes starts a backup, whose moment is near the next call.
    async fn maybe_back_up(&mut self) {
        if self.backs_up && self.random.percent(BACKUP_PERCENT) {
            let at = self.time.now() + Duration::from_micros(self.random.within(0, 6_000));
            self.state
                .again(at, None, Box::new(|it| it.call_backup(BackupCall::calm())));
            self.sleep(3).await;
        }
    }

    /// Repeats a call until it is decided. Its second argument is the time since the first attempt
    /// with an unknown outcome. A refusal after such an attempt has an unknown outcome too.
    pub(crate) async fn call<T, F>(
        &self,
        call: impl FnOnce(Broker, Option<u64>) -> F + Clone + Send + 'static,
    ) -> Result<T, Refusal>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let (mut to, mut doubted, mut attempts) = (None, None, 0);
        loop {
            let (now, call) = (self.time.millis(), call.clone());
            let age_ms = doubted.map(|since: u64| now - since);
            let (reply, leader) = self.attempt(to, move |broker| call(broker, age_ms)).await;
            let Err(refusal) = reply else {
                return reply;
            };
            let is_unknown = refusal.applied == Applied::Unknown;
            (to, doubted, attempts) = (leader, doubted.or(is_unknown.then_some(now)), attempts + 1);
            if millrace_engine::commit::is_final(&refusal) {
                return Err(refusal);
            }
            if attempts == ATTEMPTS_MAX || !(is_unknown || refusal.code.is_retryable()) {
                return Err(if doubted.is_some() {
                    refusal.unknown()
                } else {
                    refusal
                });
            }
            self.sleep(PAUSE_MS * (attempts - 1)).await;
        }
    }

    /// Returns the reply, and the node that a refusal names as the leader.
    async fn attempt<T, F>(
        &self,
        to: Option<usize>,
        call: impl FnOnce(Broker) -> F + Send + 'static,
    ) -> (Result<T, Refusal>, Option<usize>)
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        let (sender, reply) = oneshot::channel();
        let start = move |client: &Client| {
            let at = client.clone();
            client.run(async move {
                let reply = call(at.broker.clone()).await;
                let hint = reply
                    .as_ref()
                    .err()
                    .and_then(|it| it.metadata.get("leader")?.parse().ok());
                let leader = hint.and_then(|id| at.place.net.place(NodeId::new(id)));
                sender.send((reply, leader)).ok();
                // The world polls the scripts after each call that is due.
                at.state.again(Duration::ZERO, None, Box::new(|_| {}));
            });
        };
        self.state.again(Duration::ZERO, to, Box::new(start));
        match select(reply, pin!(self.sleep(ATTEMPT_MS))).await {
            Either::Left((Ok(reply), _)) => reply,
            _ => (
                Err(Refusal::new(ErrorCode::ShardUnavailable, "no reply").unknown()),
                None,
            ),
        }
    }

    async fn publish(
        &self,
        (object, partition): Target,
        piece: Piece,
        id: DedupId,
    ) -> Result<(), Refusal> {
        let (address, mut records) = (self.address(object), Vec::new());
        push_record(&mut records, &self.history(|it| it.encode(piece)));
        let published = self.call(move |broker, age_ms| async move {
            let batch = Batch {
                partition: Some(partition),
                count: 1,
                records: records.into(),
                dedup: Some(Dedup {
                    id,
                    age_ms: age_ms.unwrap_or(0),
                }),
                pipeline: None,
                produced: None,
                is_packed: false,
            };
            broker.publish(&address, vec![batch]).await.remove(0)
        });
        let published = published.await;
        self.note(&(piece, object, &published));
        published.map(drop)
    }
}
