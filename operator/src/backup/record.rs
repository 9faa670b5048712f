//! What is known of the backups of one resource, and when the next one is due. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use millrace_crds::{
    BrokerBackupStatus, BrokerCluster, FailedBackup, FinishedBackup, RunningBackup,
};
use millrace_proto::v1::{BackupBucket, BackupPhase, BackupRun, BackupStatus, StartBackupRequest};

use super::order_id::OrderId;
use super::policy::BackupPolicy;
use crate::bucket::BucketSecret;
use crate::condition::cut;
use crate::hash;

/// Pause after the first failure, in seconds. It doubles with each further one.
const RETRY_FIRST_S: i64 = 15;
/// Upper bound of that pause.
const RETRY_MAX_S: i64 = 3600;

/// The status as last written, with what this reconciliation has learned.
#[derive(Clone, Debug)]
pub(super) struct BackupRecord {
    pub(super) status: BrokerBackupStatus,
    /// The order whose failure is in status.
    failed_order: Option<OrderId>,
    /// Hash of the present versions of spec and Secret; `None` until the Secret is read.
    settings: Option<String>,
    /// True if a bucket that was refused has just passed its check.
    is_mended: bool,
}

impl BackupRecord {
    pub(super) const fn new(status: BrokerBackupStatus) -> Self {
        Self {
            status,
            failed_order: None,
            settings: None,
            is_mended: false,
        }
    }

    /// Forgets the backups of another cluster: they say nothing of what this one would lose.
    pub(super) fn belong_to(&mut self, cluster: &BrokerCluster) {
        let id = cluster.status.as_ref().and_then(|it| it.cluster_id.clone());
        if id.is_some() && id != self.status.cluster_id {
            self.status = BrokerBackupStatus {
                cluster_id: id,
                conditions: std::mem::take(&mut self.status.conditions),
                last_request: self.status.last_request.take(),
                ..BrokerBackupStatus::default()
            };
        }
    }

    /// Takes over what the brokers report of this resource's orders.
    pub(super) fn absorb(
        &mut self,
        policy: &BackupPolicy,
        cluster: &BrokerCluster,
        reported: &BackupStatus,
        now: Timestamp,
    ) {
        let own = |run: Option<&BackupRun>| {
            let run = run.filter(|run| run.series == policy.series)?;
            Some((run.clone(), OrderId::parse(&run.order_id, policy)?))
        };
        let series = reported.series.iter().find(|it| it.name == policy.series);
        let success = own(series.and_then(|it| it.last_success.as_ref()));
        if let Some((run, order)) = success {
            self.succeeded(policy, &run, &order, now);
        }
        let failure = own(series.and_then(|it| it.last_failure.as_ref()));
        let failures = series.map_or(0, |it| it.failures);
        self.status.last_failure = failure.as_ref().map(|(run, _)| FailedBackup {
            failed_at: time(run.ended.or(run.started)),
            message: cut(run.failure.clone()),
            failures: i32::try_from(failures).unwrap_or(i32::MAX),
        });
        self.failed_order = failure.map(|(_, order)| order);
        let running = own(reported.running.as_ref());
        self.status.running = running.map(|(run, _)| in_progress(cluster, &run));
    }

    fn succeeded(
        &mut self,
        policy: &BackupPolicy,
        run: &BackupRun,
        order: &OrderId,
        now: Timestamp,
    ) {
        let (status, finished_at) = (&mut self.status, time(run.ended));
        // A broker that lags may report an earlier success than another one has.
        let is_known =
            |it: &FinishedBackup| it.backup == run.backup || it.finished_at.0 > finished_at.0;
        if status.last_success.as_ref().is_some_and(is_known) {
            return;
        }
        status.last_success = Some(FinishedBackup {
            backup: run.backup.clone(),
            url: run.url.clone(),
            moment: time(run.moment),
            finished_at,
            bytes_sent: number(run.bytes_sent),
            bytes: number(run.bytes),
            missing: (!run.missing.is_empty()).then(|| cut(run.missing.clone())),
            prune_failure: (!run.failure.is_empty()).then(|| cut(run.failure.clone())),
        });
        // The broker's clock may be behind the operator's, or ahead of it.
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        let until = time(run.started).0.min(now).max(order.due);
        status.scheduled_until = Some(Time(until));
        if order.has_request_of(policy) {
            status.last_request.clone_from(&policy.request);
        }
    }

    /// Notes the answer to an order. If that was a repeated one and has ended, the next report has
    /// its result.
    pub(super) fn started(&mut self, cluster: &BrokerCluster, run: &BackupRun) {
        self.status.bucket_checked.clone_from(&self.settings);
        if run.ended.is_none() {
            self.status.running = Some(in_progress(cluster, run));
        }
    }

    /// Notes which versions of spec and Secret the next order has.
    pub(super) fn uses(&mut self, policy: &BackupPolicy, secret: &BucketSecret) {
        self.settings = Some(hash::of_json(&(policy.generation, &secret.version)));
    }

    pub(super) fn is_bucket_checked(&self) -> bool {
        self.status.bucket_checked == self.settings
    }

    pub(super) fn bucket_works(&mut self) {
        self.status.bucket_checked.clone_from(&self.settings);
        self.is_mended = true;
    }

    pub(super) fn failures(&self) -> u32 {
        let failure = self.status.last_failure.as_ref();
        failure.map_or(0, |it| it.failures.unsigned_abs())
    }

    /// True if a resource without a schedule has its backup, and asks for no other.
    pub(super) fn is_complete(&self, policy: &BackupPolicy) -> bool {
        let status = &self.status;
        let is_idle = status.running.is_none() && self.due(policy).is_none();
        policy.schedule.is_none() && status.last_success.is_some() && is_idle
    }

    /// When the next backup is or became due; `None` if none is asked for.
    fn due(&self, policy: &BackupPolicy) -> Option<Timestamp> {
        let until = self.status.scheduled_until.as_ref().map(|at| at.0);
        if policy.request.is_some() && policy.request != self.status.last_request {
            return Some(until.unwrap_or(policy.created));
        }
        match until {
            Some(until) => policy.scheduled_after(until),
            None => (!policy.is_suspended).then_some(policy.created),
        }
    }

    /// When the next order is given. After a failure that is later, but not after the next time of
    /// the schedule, and not if a user has changed something since.
    pub(super) fn next_attempt(&self, policy: &BackupPolicy) -> Option<Timestamp> {
        let due = self.due(policy)?;
        let is_changed = |order: &OrderId| {
            let settings = self.settings.as_deref();
            !order.has_request_of(policy) || settings.is_some_and(|it| !order.has_settings(it))
        };
        let is_hopeful = self.is_mended || self.failed_order.as_ref().is_some_and(is_changed);
        let Some(failure) = self.status.last_failure.as_ref().filter(|_| !is_hopeful) else {
            return Some(due);
        };
        let doubled = 2_i64.saturating_pow(self.failures().saturating_sub(1));
        let pause = RETRY_FIRST_S.saturating_mul(doubled).min(RETRY_MAX_S);
        let failed_at = failure.failed_at.0;
        let retry = failed_at.checked_add(SignedDuration::from_secs(pause));
        let retry = retry.unwrap_or(Timestamp::MAX);
        let scheduled = policy.scheduled_after(failed_at);
        Some(scheduled.map_or(retry, |it| it.min(retry)).max(due))
    }

    /// The order for the backup that is due.
    pub(super) fn order(
        &self,
        policy: &BackupPolicy,
        bucket: BackupBucket,
        now: Timestamp,
    ) -> StartBackupRequest {
        let due = self.due(policy).unwrap_or(policy.created);
        let settings = self.settings.as_deref().unwrap_or_default();
        let next_due = policy.scheduled_after(now);
        StartBackupRequest {
            series: policy.series.clone(),
            bucket: Some(bucket),
            order_id: OrderId::new(policy, due, settings, self.failures()).to_string(),
            keep_last: policy.keep_last,
            timeout: policy.timeout.try_into().ok(),
            next_due: next_due.map(|at| prost_types::Timestamp {
                seconds: at.as_second(),
                nanos: 0,
            }),
            bytes_per_second_max: policy.bytes_per_second_max,
            full: false,
            pack_age_max: policy.pack_age_max.and_then(|it| it.try_into().ok()),
        }
    }
}

fn in_progress(cluster: &BrokerCluster, run: &BackupRun) -> RunningBackup {
    let mut nodes = cluster.status.iter().flat_map(|status| &status.nodes);
    let node = nodes.find(|node| node.node_id.as_ref() == Some(&run.node_id));
    let phase = match run.phase() {
        BackupPhase::Unspecified | BackupPhase::Cutting => "Cutting",
        BackupPhase::Uploading | BackupPhase::Failed => "Uploading",
        BackupPhase::Pruning | BackupPhase::Succeeded => "Pruning",
    };
    RunningBackup {
        phase: phase.to_owned(),
        broker: node.map_or(&run.node_id, |node| &node.pod).clone(),
        started_at: time(run.started),
        bytes_sent: number(run.bytes_sent),
        bytes_to_send: number(run.bytes_to_send),
    }
}

/// In whole seconds, as the API server stores it.
fn time(at: Option<prost_types::Timestamp>) -> Time {
    let at = at.and_then(|at| Timestamp::from_second(at.seconds).ok());
    Time(at.unwrap_or(Timestamp::UNIX_EPOCH))
}

fn number(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
