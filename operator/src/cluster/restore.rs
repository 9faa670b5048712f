//! What `spec.restore` means for a cluster now, and what its brokers report of a restore.
//!
//! Promises: the brokers' pods name a backup only until the cluster is founded, and no pod is
//! restarted when that ends.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::{Client, ResourceExt as _};
use millrace_crds::{BrokerCluster, BrokerClusterStatus, Restore};

use super::desired::{ClusterId, Desired};
use super::facts::{Claim, Observed, References, Said};
use super::plan::Waiting;
use crate::brokers::{BackupCalls, addresses, first_reply};
use crate::bucket::{BucketSecret, check_place};
use crate::token::token;
use crate::{hash, reasons};

pub use crate::brokers::facts::RestoreReport;

/// Values of `status.restore.state`.
pub mod state {
    /// The cluster is founded from a backup, and does not serve yet.
    pub const RESTORING: &str = "Restoring";
    /// The cluster began with a backup.
    pub const RESTORED: &str = "Restored";
    /// The bucket had no backup, and `ifMissing` let the cluster begin empty.
    pub const STARTED_EMPTY: &str = "StartedEmpty";
    /// The cluster was founded without `spec.restore`.
    pub const IGNORED: &str = "Ignored";
}

/// What the pods need to know of the Secret in `spec.restore.from`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreSecret {
    /// Changes whenever the Secret does.
    pub version: String,
    /// Whether it has certificates for the endpoint.
    pub has_ca: bool,
    /// Why it cannot be used.
    pub problem: Option<String>,
}

/// What `spec.restore` means for the founding of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// The cluster begins empty, or has begun.
    Plain,
    /// The cluster is to be founded from a backup.
    Backup(Restore, RestoreSecret),
    /// The cluster is to be founded from a backup, and a user has to correct something first.
    Blocked(Waiting),
}

impl Beginning {
    /// Decides by the spec, and by what status and the claims of the cluster with this id say of
    /// the founding. Pure.
    #[must_use]
    pub fn of(cluster: &BrokerCluster, id: &ClusterId, references: &References) -> Self {
        let (claims, secret) = (&references.claims, &references.restore_secret);
        let is_ours = |claim: &&Claim| claim.cluster_id.as_deref() == Some(id.as_str());
        if has_begun(cluster, claims.iter().filter(is_ours)) {
            return Self::Plain;
        }
        let blocked = |reason, message| Self::Blocked(Waiting { reason, message });
        let Some(restore) = &cluster.spec.restore else {
            let status = cluster.status.as_ref();
            if status.is_none_or(|status| status.founding.is_none()) {
                return Self::Plain;
            }
            let message = "spec.restore was removed while the brokers restore; put it back, or \
                           delete the cluster and its PVCs to begin empty";
            return blocked(reasons::RESTORE_FAILED, message.to_owned());
        };
        if let Err(problem) = check_place(&restore.from, &cluster.spec.pod.volume_mounts) {
            let message = format!("spec.restore.from.url: {problem}");
            return blocked(reasons::INVALID, message);
        }
        match &secret.problem {
            Some(problem) => blocked(reasons::SECRET_UNUSABLE, problem.clone()),
            None => Self::Backup(restore.clone(), secret.clone()),
        }
    }

    /// Changes with everything that a broker reads of a restore when it starts.
    #[must_use]
    pub fn hash(&self) -> Option<String> {
        match self {
            Self::Backup(restore, secret) => Some(hash::of_json(&(restore, &secret.version))),
            Self::Plain | Self::Blocked(_) => None,
        }
    }
}

/// True if the cluster has a member, or its founders were told to found an empty one.
fn has_begun<'a>(cluster: &BrokerCluster, mut claims: impl Iterator<Item = &'a Claim>) -> bool {
    let status = cluster.status.as_ref();
    let founding = status.and_then(|status| status.founding.as_ref());
    claims.any(|claim| claim.node_id.is_some())
        || founding.is_some_and(|founding| founding.done || !is_restoring(status))
}

fn is_in(status: Option<&BrokerClusterStatus>, state: &str) -> bool {
    let restore = status.and_then(|status| status.restore.as_ref());
    restore.is_some_and(|restore| restore.state == state)
}

/// True if status says that the cluster is founded from a backup, and does not serve yet.
pub(crate) fn is_restoring(status: Option<&BrokerClusterStatus>) -> bool {
    is_in(status, state::RESTORING)
}

/// True if status says that the cluster began with a backup.
pub(super) fn is_restored(status: Option<&BrokerClusterStatus>) -> bool {
    is_in(status, state::RESTORED)
}

/// What the brokers report of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreFacts {
    /// By pod name, of the brokers that answered. Asked only during a restore.
    pub reports: BTreeMap<String, RestoreReport>,
    /// The backup that the cluster began with; `None` if there is none or no broker answers.
    pub origin: Option<Origin>,
}

/// The backup that a cluster began with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// `CLUSTER-ID/TIME`.
    pub backup: String,
    /// The backup has everything that was acknowledged before this time.
    pub moment: Timestamp,
    /// Whether deliveries, expiry and retention are stopped.
    pub is_held: bool,
}

impl RestoreFacts {
    /// The report of the broker that downloads, or tries to.
    #[must_use]
    pub fn download(&self) -> Option<&RestoreReport> {
        let mut reports = self.reports.values();
        reports.find(|it| !it.backup.is_empty() || !it.failure.is_empty())
    }
}

/// Reads the Secret of `spec.restore`, as long as it matters.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(super) async fn secret(
    client: &Client,
    cluster: &BrokerCluster,
    claims: &[Claim],
) -> kube::Result<RestoreSecret> {
    // Further claims may be those of an earlier cluster of the same name.
    let replicas = u32::try_from(cluster.spec.replicas).unwrap_or_default();
    let is_used = |claim: &&Claim| claim.ordinal < replicas && claim.cluster_id.is_some();
    let has_begun = has_begun(cluster, claims.iter().filter(is_used));
    let Some(restore) = cluster.spec.restore.as_ref().filter(|_| !has_begun) else {
        return Ok(RestoreSecret::default());
    };
    let namespace = cluster.namespace().unwrap_or_default();
    let secret = BucketSecret::read(client, &namespace, &restore.from).await?;
    Ok(match secret {
        Ok(secret) => RestoreSecret {
            has_ca: secret.has_ca(),
            version: secret.version,
            problem: None,
        },
        Err(problem) => RestoreSecret {
            problem: Some(problem),
            ..RestoreSecret::default()
        },
    })
}

/// Asks the brokers, unless the cluster has no restore or that and its hold are over.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(super) async fn observe(
    client: &Client,
    calls: &dyn BackupCalls,
    desired: &Desired,
    observed: &Observed,
) -> kube::Result<RestoreFacts> {
    let status = observed.status.as_ref();
    let is_open = match status.and_then(|status| status.restore.as_ref()) {
        Some(recorded) => recorded.held != Some(false),
        None => desired.restore.is_some(),
    };
    let mut facts = RestoreFacts::default();
    if !is_open {
        return Ok(facts);
    }
    let Some(token) = &token(client, &desired.key).await? else {
        return Ok(facts);
    };
    let mut pods = observed.pods.clone();
    let said = |name: &String| observed.brokers.get(name);
    pods.retain(|pod| said(&pod.name).and_then(Said::node_id).is_some());
    if is_restoring(status) {
        let asked = pods.iter().map(|pod| async move {
            let report = calls.restoring(pod.address?, token).await.ok()?;
            Some((pod.name.clone(), report))
        });
        let reports = join_all(asked.collect::<Vec<_>>()).await;
        facts.reports = reports.into_iter().flatten().collect();
    }
    pods.retain(|pod| pod.ready);
    let reported = first_reply(&addresses(&pods), |at| calls.status(at, token)).await;
    facts.origin = reported.ok().and_then(|reported| {
        let from = reported.restored_from?;
        Some(Origin {
            moment: Timestamp::from_second(from.moment?.seconds).ok()?,
            backup: from.backup,
            is_held: reported.held,
        })
    });
    Ok(facts)
}
