//! The state of the whole cluster, from any node: the overview, the brokers, and lists.
//!
//! The first node decides what the caller may browse ([`sight`]), and tells that to the leaders.
//! Each answers from its last sample with sums and its worst objects, so no reply grows with the
//! number of queues. A node that does not answer within a moment is left out, and what it leads is
//! shown as `NO_LEADER`, never as 0 or absent.

mod activities;
mod assembly;
mod balances;
mod brokers;
mod census;
mod checks;
mod filter;
mod list;
mod ranking;
pub(crate) mod replicas;
mod report;
mod reporters;
mod shared;
mod sight;
mod syncs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millrace_access::Mode;
use millrace_engine::Needs;
use millrace_node::{List, check_level};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, OPERATIONS_LEVEL, Refusal};
use parking_lot::Mutex;
use prost::Message as _;

use crate::admin::AdminLayer;
use crate::base::argument::{Bounded, invalid};
use crate::base::caller::Caller;
use brokers::ClusterVitals;
use census::Census;
use report::ReportRequest;
use shared::SharedResults;
use sight::{RESOURCES, Sight};
use syncs::SyncWindow;

pub(crate) use activities::{
    FindActivities, ReplyBudget, conceal_figures, keep_inflows, unreported,
};
pub(crate) use brokers::ReportVitals;
pub(crate) use filter::SelectObjects;
pub(crate) use ranking::RankObjects;
pub(crate) use report::ReportShards;
pub(crate) use reporters::Reporters;

const OBJECTS: Bounded = Bounded {
    field: "objects_max",
    default: 12,
    max: 100,
};
/// A call waits for half of this time for the operator's decisions about namespaces.
const DECIDE_WITHIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MS: u64 = 1_000;

/// What a node keeps between overviews.
#[derive(Debug)]
pub(crate) struct Overviews {
    lags: replicas::ReplicaLags,
    started_at: SystemTime,
    syncs: Mutex<SyncWindow>,
    /// Of the last revision of the catalogue that was asked for.
    census: Mutex<Option<Arc<Census>>>,
    vitals: SharedResults<Arc<ClusterVitals>>,
    /// By the encoded request to the leaders, which has the caller's rights.
    replies: SharedResults<Result<v1::OverviewResponse, Refusal>>,
}

impl Default for Overviews {
    fn default() -> Self {
        Self {
            lags: replicas::ReplicaLags::default(),
            started_at: SystemTime::now(),
            syncs: Mutex::default(),
            census: Mutex::default(),
            vitals: SharedResults::default(),
            replies: SharedResults::default(),
        }
    }
}

impl AdminLayer {
    /// The queues and groups that need a look and the busiest ones, with sums, as far as the caller
    /// may browse them. Works without a majority. Callers with equal rights share an answer for a
    /// second.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`; `INVALID_ARGUMENT`, also below feature level 4;
    /// `AUTHORIZATION_UNAVAILABLE` if the answer would be empty for lack of a decision;
    /// `SHARD_UNAVAILABLE` if the catalogue cannot be read.
    #[crate::boxed]
    pub async fn overview(
        &self,
        caller: &Caller,
        request: v1::OverviewRequest,
    ) -> Result<v1::OverviewResponse, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let objects_max = OBJECTS.check(request.objects_max)?;
        let namespace = request.namespace;
        let address = format!("topic/{namespace}/any").parse::<Address>();
        if !namespace.is_empty() && !address.is_ok_and(|it| it.namespace() == namespace) {
            return Err(invalid("namespace", "is no name of a namespace"));
        }
        self.require_monitor("the overview").await?;
        let vitals = self.vitals().await;
        let caller = &hurried(caller);
        let sight = self.overview_sight(caller, &namespace, &vitals).await?;
        let selected = Some(namespace.clone()).filter(|it| !it.is_empty());
        let filtered = self.filters_group_list(caller, selected.as_deref()).await
            || self.filters_list(caller, &everything_in(selected)).await;
        let request = ReportRequest {
            connections: self.listable_connections(caller, &namespace).await?,
            shards: Vec::new(),
            sight,
            namespace,
            objects_max,
        };
        let assembled = Box::pin(self.assemble(&request, &vitals));
        let replies = &self.overviews().replies;
        let overview = replies.share(request.encode_to_vec(), assembled).await?;
        // Backups have all namespaces. The hold explains to everybody why nothing is delivered.
        let sees_backups = Box::pin(self.admit_to_brokers(caller)).await.is_ok();
        let links = match sees_backups {
            true => self.link_status("").await.unwrap_or_default(),
            false => Vec::new(),
        };
        Ok(v1::OverviewResponse {
            filtered,
            backups: sees_backups.then(|| self.backup_status().ok()).flatten(),
            held: self.broker().is_held(),
            links,
            ..overview
        })
    }

    /// The links to other clusters, which have all namespaces.
    ///
    /// # Errors
    /// As `brokers`.
    #[crate::boxed]
    pub async fn visible_links(&self, caller: &Caller) -> Result<Vec<v1::LinkStatus>, Refusal> {
        let caller = &self.admit_known(caller).await?;
        self.admit_cluster_view(caller, "view_links").await?;
        self.link_status("").await
    }

    /// What a caller may browse in all namespaces that have objects.
    async fn overview_sight(
        &self,
        caller: &Caller,
        selected: &str,
        vitals: &ClusterVitals,
    ) -> Result<Sight, Refusal> {
        if self.access().mode() != Mode::Enforce {
            return Ok(Sight::all());
        }
        let mut namespaces: BTreeSet<String> = self.census()?.namespaces();
        namespaces.extend(vitals.group_namespaces());
        let deleted = vitals.deletion_losses().map(|it| it.0);
        let deleted = deleted.chain(vitals.stalled_outboxes().map(|it| it.0));
        namespaces.extend(deleted.map(|queue| queue.namespace().to_owned()));
        // The answer must not tell whether the selected namespace has objects.
        namespaces.extend(Some(selected.to_owned()).filter(|it| !it.is_empty()));
        let (sight, undecided) = self.sight(caller, namespaces, &RESOURCES).await;
        let is_undecided = match selected {
            "" => !undecided.is_empty(),
            selected => undecided.contains(selected),
        };
        // An empty overview would say that all is well.
        if is_undecided && sight.narrowed(selected).is_blind() {
            return Err(undecided_rights());
        }
        Ok(sight)
    }

    /// Refuses a call below the feature level at which nodes report their activity.
    async fn require_monitor(&self, field: &'static str) -> Result<(), Refusal> {
        let level = OPERATIONS_LEVEL;
        // A new cluster gets its level within a moment.
        self.has_level(level).await;
        check_level(self.broker().feature_level(), Needs { level, field })
    }
}

/// The caller with a deadline that keeps a missing operator from delaying the answer.
fn hurried(caller: &Caller) -> Caller {
    let left = caller.left().unwrap_or(DECIDE_WITHIN);
    caller.clone().within(left.min(DECIDE_WITHIN))
}

fn everything_in(namespace: Option<String>) -> List {
    List {
        queues: true,
        topics: true,
        namespace,
        ..List::default()
    }
}

/// The refusal names no namespace, since the caller may have no right to know it.
fn undecided_rights() -> Refusal {
    let text = "it is not known yet what the caller may browse; try again";
    Refusal::new(ErrorCode::AuthorizationUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
}
