//! Decides what a cluster's status says after a reconciliation, including one that failed. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::{
    BrokerClusterStatus, NodeCertificates, OperationStatus, RecoveryStatus, TopologyStatus,
};

use super::desired::Desired;
use super::facts::{Copying, Observed, Pod, Rejection};
use super::outdated::Wanted;
use super::plan::{
    EMPTY_NODE, MOVE_VOLUME, Plan, RECOVER, REMOVE_POD, REPLACE_NODE, RESTART_POD, Record, Step,
    Waiting, adoption, is_in_force, last_class, recovery_state,
};
use crate::condition::{conditions, cut};
use crate::figures::rounded_bytes;
use crate::labels;
use crate::topology::report::Report;

mod certificates;
mod crew;
mod nodes;
mod orphans;
mod restore;
mod spread;
mod stalls;
mod storage;
mod unapplied;
mod verdicts;

pub(in crate::cluster) use certificates::expiring;

/// Result of a reconciliation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Every step of the plan succeeded; the plan may have been empty.
    Done {
        /// Whether the plan had any steps.
        changed: bool,
        /// What the remaining work waits for.
        waiting: Option<Waiting>,
        /// Changes held back by `spec.reconcile: DryRun`, one line each.
        pending: Vec<String>,
        /// Writes that the plan has left out, because the API server refuses them.
        rejected: Vec<Rejection>,
    },
    /// The cluster is invalid, or a call failed.
    Failed {
        /// One of the constants in `reasons`.
        reason: &'static str,
        /// Text for the conditions.
        message: String,
    },
}

impl Outcome {
    /// The result after all steps of `plan` have succeeded.
    #[must_use]
    pub fn done(plan: &Plan) -> Self {
        Self::Done {
            changed: plan.steps.iter().any(Step::is_change),
            waiting: plan.waiting.clone(),
            pending: plan.pending.clone(),
            rejected: plan.rejected.clone(),
        }
    }

    pub(super) fn rejected(&self) -> &[Rejection] {
        match self {
            Self::Done { rejected, .. } => rejected,
            Self::Failed { .. } => &[],
        }
    }
}

/// Everything that the status is derived from.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    /// Status as last written.
    pub previous: &'a BrokerClusterStatus,
    /// `metadata.generation` that the result is about.
    pub generation: i64,
    /// The valid spec; `None` if validation failed.
    pub desired: Option<&'a Desired>,
    /// The observed state; `None` if the reconciliation ended before it was read.
    pub observed: Option<&'a Observed>,
    /// Result of the reconciliation.
    pub outcome: &'a Outcome,
    /// The brokers' last report about queues and topics; `None` if they were not asked yet.
    pub report: Option<&'a Report>,
}

/// Derives the new status. Fields without new information keep their value.
#[must_use]
pub fn status(inputs: Inputs<'_>, now: Timestamp) -> BrokerClusterStatus {
    let mut status = inputs.previous.clone();
    status.observed_generation = Some(inputs.generation);
    if let Some(desired) = inputs.desired {
        status.selector = Some(labels::selector_text(&desired.key));
        status.cluster_id = Some(desired.cluster_id.as_str().to_owned());
        status.image = Some(desired.image.name.clone());
        status.auth_mode = Some(desired.admission.mode);
        status.endpoint = Some(desired.key.client_address());
        status.control_secret = Some(desired.key.control_secret());
        // Until then, the brokers have to be told that encryption is not required any more.
        let is_lifted = |observed| !is_in_force(desired, observed);
        if desired.node_certificates == NodeCertificates::None
            && inputs.observed.is_some_and(is_lifted)
        {
            status.authority = None;
        }
    }
    if let Some(observed) = inputs.observed {
        let ready = observed.pods.iter().filter(|pod| pod.ready).count();
        status.replicas = count(observed.pods.len());
        status.ready_replicas = count(ready);
        status.nodes = nodes::nodes(inputs);
    }
    if let (Some(desired), Some(observed)) = (inputs.desired, inputs.observed) {
        add_observed(&mut status, desired, observed);
    }
    if let Some(desired) = inputs.desired {
        status.default_image = desired.image.as_default(&status);
    }
    status.restore = restore::restore(inputs);
    if let (Some(founding), Some(shards)) = (&mut status.founding, restore::shards(inputs)) {
        founding.shards = shards;
    }
    if let Outcome::Done { pending, .. } = inputs.outcome {
        status.pending.clone_from(pending);
    }
    if let Some(answer) = inputs.report.and_then(Report::answer) {
        status.version.clone_from(&answer.version);
        status.topology = Some(TopologyStatus {
            revision: number(answer.revision),
            applied_revision: number(answer.applied_revision),
        });
        status.orphans = orphans::orphans(answer);
    }
    let mut verdicts = verdicts::verdicts(inputs, status.operation.as_ref());
    stalls::report(inputs, &mut verdicts, now);
    status.blocked_since = stalls::report_blocked(inputs, &mut verdicts, now);
    status.conditions = conditions(
        &inputs.previous.conditions,
        verdicts,
        inputs.generation,
        now,
    );
    status
}

/// Sets the fields that need both the spec and the observed state. `status.nodes` must be new.
fn add_observed(status: &mut BrokerClusterStatus, desired: &Desired, observed: &Observed) {
    status.founding = status
        .founding
        .take()
        .or_else(|| adoption(desired, observed));
    status.listeners = super::listeners::statuses(desired, observed);
    let wanted = Wanted::of(desired, observed);
    let is_new = |pod: &&Pod| !wanted.is_old(pod);
    status.updated_replicas = count(observed.pods.iter().filter(is_new).count());
    status.replaced_nodes = replaced(desired, observed);
    let level = observed.view.as_ref().map(|view| view.feature_level);
    let level = level
        .filter(|level| *level > 0)
        .and_then(|level| i32::try_from(level).ok());
    status.feature_level = level.or(status.feature_level);
    let shards = observed.view.as_ref().and_then(|view| view.ordinary_shards);
    status.shards = shards.and_then(|it| it.try_into().ok()).or(status.shards);
    status.copying = observed
        .view
        .as_ref()
        .and_then(|it| it.copying)
        .map(copying);
    status.storage_class_name = last_class(desired, observed).map(str::to_owned);
    status.spreading = spread::spreading(desired, observed, status);
}

/// Rounded, so that the status seldom changes.
fn copying(all: Copying) -> String {
    let left = rounded_bytes(all.left_bytes);
    match all.left_bytes.checked_div(all.bytes_per_second) {
        Some(seconds @ ..7_200) => format!("{left}, {}m left", seconds / 60 + 1),
        Some(seconds) => format!("{left}, {}h left", seconds.div_ceil(3_600)),
        None => format!("{left} left"),
    }
}

/// The nodes of `spec.replaceNodes` that no claim and no broker has any more.
fn replaced(desired: &Desired, observed: &Observed) -> Vec<String> {
    let is_there = |node_id: &String| {
        let mut claims = observed.claims.iter();
        let mut brokers = observed.brokers.values();
        claims.any(|claim| claim.node_id.as_ref() == Some(node_id))
            || brokers.any(|said| said.node_id() == Some(node_id))
    };
    let named = desired.replace_nodes.iter();
    named
        .filter(|node_id| !is_there(node_id))
        .cloned()
        .collect()
}

/// The status with a record added, to be written before the step that it announces.
#[must_use]
pub fn recorded(
    previous: &BrokerClusterStatus,
    record: &Record,
    now: Timestamp,
) -> BrokerClusterStatus {
    let mut status = previous.clone();
    match record {
        Record::Pin {
            id,
            image,
            auth_mode,
        } => {
            status.cluster_id = Some(id.as_str().to_owned());
            status.image = Some(image.clone());
            status.auth_mode = Some(*auth_mode);
        }
        Record::Founding(founding) => status.founding = Some(founding.clone()),
        Record::Founded => {
            if let Some(founding) = &mut status.founding {
                founding.done = true;
            }
        }
        Record::Authority(authority) => status.authority = Some(authority.clone()),
        Record::Replication(copies) => status.replication = i32::try_from(*copies).ok(),
        Record::MovingTo(class) => status.moving_to_storage_class.clone_from(class),
        Record::MovingVolume { pod, node_id } => {
            let (node_id, message) = (Some(node_id.clone()), "it is to get another disk");
            status.operation = Some(operation(MOVE_VOLUME, pod, node_id, message, now));
        }
        Record::Spreading(spreading) => status.spreading.clone_from(spreading),
        Record::Finished => status.operation = None,
        Record::Restart {
            pod,
            node_id,
            message,
        } => {
            let node_id = node_id.clone();
            status.operation = Some(operation(RESTART_POD, pod, node_id, message, now));
        }
        Record::Emptying {
            pod,
            node_id,
            message,
        } => {
            let node_id = Some(node_id.clone());
            status.operation = Some(operation(EMPTY_NODE, pod, node_id, message, now));
        }
        Record::Removing {
            pod,
            node_id,
            message,
        } => {
            let node_id = Some(node_id.clone());
            status.operation = Some(operation(REMOVE_POD, pod, node_id, message, now));
        }
        Record::Replacing {
            pod,
            node_id,
            message,
        } => {
            let node_id = Some(node_id.clone());
            status.operation = Some(operation(REPLACE_NODE, pod, node_id, message, now));
        }
        Record::Recovering { .. }
        | Record::LossConfirmed { .. }
        | Record::RecoveryAccepted { .. }
        | Record::RecoveryOver { .. } => record_recovery(&mut status, record, now),
    }
    status
}

/// Adds the progress of an order to recover to a status.
fn record_recovery(status: &mut BrokerClusterStatus, record: &Record, now: Timestamp) {
    match record {
        Record::Recovering { source, confirm } => {
            let pod = source.as_ref().map(|source| source.pod.clone());
            status.operation = Some(OperationStatus {
                type_: RECOVER.to_owned(),
                pod: pod.clone(),
                node_id: source.as_ref().map(|source| source.node_id.clone()),
                started_at: Time(now),
                message: Some("spec.recover orders it".to_owned()),
            });
            status.recovery = Some(RecoveryStatus {
                confirm: confirm.clone(),
                from: pod,
                state: recovery_state::ORDERED.to_owned(),
                finished_at: None,
                message: None,
            });
        }
        Record::LossConfirmed { confirm, message } => {
            status.recovery = Some(RecoveryStatus {
                confirm: confirm.clone(),
                from: None,
                state: recovery_state::DONE.to_owned(),
                finished_at: Some(Time(now)),
                message: Some(cut(message.clone())),
            });
        }
        Record::RecoveryAccepted { message } => {
            if let Some(recovery) = &mut status.recovery {
                recovery_state::ACCEPTED.clone_into(&mut recovery.state);
                recovery.message = Some(cut(message.clone()));
            }
        }
        Record::RecoveryOver { state, message } => {
            if let Some(recovery) = &mut status.recovery {
                (*state).clone_into(&mut recovery.state);
                recovery.finished_at = Some(Time(now));
                let message = message.clone().map(cut);
                recovery.message = message.or(recovery.message.take());
            }
        }
        _ => {}
    }
}

fn operation(
    type_: &str,
    pod: &str,
    node_id: Option<String>,
    message: &str,
    now: Timestamp,
) -> OperationStatus {
    OperationStatus {
        type_: type_.to_owned(),
        pod: Some(pod.to_owned()),
        node_id,
        started_at: Time(now),
        message: Some(cut(message.to_owned())),
    }
}

fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn number(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}
