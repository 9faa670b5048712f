//! Links between clusters. The receiver's catalogue leader drives each link, and any node of the
//! source answers. All that has to last is in the catalogue and the shards, so a driver can be
//! lost at any point and started again. The source keeps nothing for the copying, and never waits.

mod book;
mod borrowing;
mod delays;
mod deletions;
mod diverged;
mod draining;
mod driver;
mod flushing;
mod following;
mod handover;
mod held;
mod kafka;
mod keys;
mod lacking;
mod lanes;
mod making_room;
mod orders;
mod producers;
mod promoting;
mod pulling;
pub(crate) mod readers;
mod reading;
mod remote;
mod removing;
mod replacing;
mod rollback;
mod rounds;
pub(crate) mod serving;
pub(crate) mod shard_calls;
mod state;
mod state_calls;
mod state_serving;
mod status;
mod stuck;
mod subscriptions;
mod trims;
mod troubles;
mod uncopied;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use millrace_engine::Needs;
use millrace_engine::catalogue::{Declared, LinkCommand};
use millrace_engine::group::GroupName;
use millrace_engine::mirror::LINKS_LEVEL;
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use kafka::{KafkaSettings, KafkaSource};

use super::delays::Delays;
use super::transactions::Transactions;
use crate::base::refusals::not_yet;
use crate::shards::core::Core;

pub(crate) const NEEDS: Needs = Needs {
    level: LINKS_LEVEL,
    field: "a link between clusters",
};
/// How long a change of roles may take to reach the shards, with an election.
const APPLIED_WITHIN: Duration = Duration::from_secs(5);

/// The frames of a pull, each from `LinkPull::next_frame` at the source.
pub type LinkFrames = BoxStream<'static, Result<Bytes, Refusal>>;

/// Where a link's source is reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkEndpoint {
    /// Name of the link, which chooses the credentials.
    pub link: String,
    /// As the link has stored it.
    pub address: String,
}

/// What a receiver needs from outside the node. The node limits the time of each call.
pub trait LinkTransport: Send + Sync + 'static {
    /// Has any node of the source run `Broker::answer_link`.
    fn call(&self, to: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<Bytes, Refusal>>;

    /// Has any node of the source run `Broker::serve_pull`, and read ahead within a window.
    fn pull(&self, to: LinkEndpoint, request: Bytes) -> BoxFuture<'_, Result<LinkFrames, Refusal>>;

    /// Names the sources, other than Kafka, that this node has to reach once it drives the links.
    fn prepare(&self, _sources: Vec<LinkEndpoint>) {}

    /// A client for a source that is Kafka. The error is for people.
    fn kafka(&self, _to: LinkEndpoint) -> BoxFuture<'_, Result<Arc<dyn KafkaSource>, String>> {
        Box::pin(async { Err("this broker cannot read from Kafka".to_owned()) })
    }

    /// Checks the declaration of a topic as that of a client, and adds the defaults.
    fn declared(&self, _object: &v1::TopologyObject) -> Result<Declared, Refusal> {
        Err(invalid("this broker cannot read from Kafka"))
    }

    /// False if the encoded form of a source's declaration is malformed, which a node never reads.
    fn accepts(&self, _declared: &Declared) -> bool {
        true
    }

    /// False if this cluster's policies would give a source's queue other settings than it has.
    fn keeps_settings(&self, _declared: &Declared) -> bool {
        true
    }

    /// Checks the namespace's quota for more bytes, and counts them as memory until the result is
    /// dropped.
    fn admit(&self, _to: Address, _bytes: u64) -> BoxFuture<'_, Result<Box<dyn Send>, Refusal>> {
        Box::pin(async { Ok(Box::new(()) as Box<dyn Send>) })
    }
}

/// A permission that a receiver needs at its source.
#[derive(Clone, Debug)]
pub enum LinkRight {
    /// To copy an object.
    Browse(Address),
    /// To copy the messages that an exchange holds, since it may have rules by subject.
    AllSubjects(Address),
    /// To stop an object, or let it serve again.
    Manage(Address),
    /// To copy the offsets of a group.
    BrowseGroup(GroupName),
    /// To copy a policy; this is the encoded `QueuePolicy`.
    KnowPolicy(Bytes),
}

/// The permissions of the caller of a source.
pub trait LinkRights: Send + Sync {
    /// Fails if that cannot be decided now, or the caller's credential has ended.
    fn has(&self, right: LinkRight) -> BoxFuture<'_, Result<bool, Refusal>>;
}

/// The node's part in the links of its cluster.
pub(crate) struct Mirrors {
    pub(super) core: Arc<Core>,
    delays: Arc<Delays>,
    transactions: Arc<Transactions>,
    transport: OnceLock<Arc<dyn LinkTransport>>,
    /// The links that this node drives, by epoch.
    books: watch::Sender<BTreeMap<u64, book::SharedBook>>,
}

impl Mirrors {
    pub(crate) fn new(
        core: &Arc<Core>,
        delays: &Arc<Delays>,
        transactions: &Arc<Transactions>,
    ) -> Self {
        Self {
            core: Arc::clone(core),
            delays: Arc::clone(delays),
            transactions: Arc::clone(transactions),
            transport: OnceLock::new(),
            books: watch::Sender::default(),
        }
    }

    /// Returns the topology revision with the change.
    async fn order_link(&self, command: LinkCommand) -> Result<u64, Refusal> {
        self.change_catalogue(command.into()).await
    }

    /// Waits until all shards have applied a revision.
    async fn await_roles(&self, revision: u64) -> Result<(), Refusal> {
        let applied = self.await_view(|view| view.applied_revision() >= revision);
        let late = "not every shard has applied the change";
        self.limited(APPLIED_WITHIN, late, applied.map(|_| Ok(())))
            .await
    }

    async fn limited<T>(
        &self,
        limit: Duration,
        late: &str,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let done = self.host.within(limit, work).await;
        done.unwrap_or_else(|| Err(not_yet(format!("{late} within {limit:?}"))))
    }
}

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::new(ErrorCode::InvalidArgument, why)
}
