//! State that all reconciliations share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use kube::Client;

use crate::access::Access;
use crate::access_keys::{Notices, Verifiers};
use crate::backoff::Backoffs;
use crate::bells::Bells;
use crate::brokers::{BackupCalls, Brokers, Wire};
use crate::events::EventPublisher;
use crate::figures::{Allowance, Samples};
use crate::metrics::Metrics;
use crate::names::ClusterKey;
use crate::refusals::Refusals;
use crate::stores::Stores;
use crate::topology::Departures;
use crate::topology::report::Report;

/// The last report of the brokers of each cluster.
#[derive(Default)]
pub(crate) struct Reports {
    by_cluster: Mutex<BTreeMap<ClusterKey, Arc<Report>>>,
}

impl Reports {
    pub(crate) fn of(&self, key: &ClusterKey) -> Option<Arc<Report>> {
        let reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.get(key).cloned()
    }

    /// Replaces the report of a cluster and returns the previous one.
    pub(crate) fn put(&self, key: ClusterKey, report: Arc<Report>) -> Option<Arc<Report>> {
        let mut reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.insert(key, report)
    }

    pub(crate) fn forget(&self, key: &ClusterKey) {
        let mut reports = self
            .by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reports.remove(key);
    }
}

/// Everything that a reconciliation has access to.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) events: EventPublisher,
    pub(crate) metrics: Arc<Metrics>,
    /// Name of this operator among others: `NAMESPACE/NAME` of its Lease.
    pub(crate) us: String,
    /// Image for clusters whose spec names none.
    pub(crate) default_image: String,
    /// The domain of Services in the Kubernetes cluster; `None` if it is not known.
    pub(crate) cluster_domain: Option<String>,
    /// Client for calls to single brokers.
    pub(crate) brokers: Arc<dyn Brokers>,
    /// Client for their calls about backups.
    pub(crate) backups: Arc<dyn BackupCalls>,
    /// Client for their calls about links and policies.
    pub(crate) wire: Arc<Wire>,
    /// Control port of the brokers; tests use another one.
    pub(crate) control_port: u16,
    pub(crate) stores: Stores,
    pub(crate) bells: Bells,
    /// Keys for tokens, and decisions about rights.
    pub(crate) access: Access,
    /// The events that Secrets with access keys have got.
    pub(crate) notices: Notices,
    /// The verifiers for SCRAM that were derived from those Secrets.
    pub(crate) verifiers: Verifiers,
    pub(crate) reports: Arc<Reports>,
    /// Writes that the API server refused or changed.
    pub(crate) refusals: Refusals,
    pub(crate) samples: Arc<Samples>,
    /// Limit for status writes that only update figures.
    pub(crate) allowance: Allowance,
    /// Queues and topics that were deleted recently.
    pub(crate) departures: Departures,
    /// Consecutive failures, by controller and object.
    pub(crate) backoffs: Backoffs<(&'static str, String)>,
}
