//! Decides what the status and the events of a BrokerBackup say, and when it is reconciled again.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::{BackupColumns, BrokerBackup, BrokerBackupStatus, RunningBackup};

use super::policy::BackupPolicy;
use super::record::BackupRecord;
use crate::brokers::BackupRefusal;
use crate::condition::{Truth, Verdict, conditions, find};
use crate::context::Context;
use crate::events::Note;
use crate::figures::rounded_bytes;
use crate::reasons::{self, condition};
use crate::stores::Guarded;

/// Interval at which the progress of a backup is read.
const RUNNING: Duration = Duration::from_secs(2);
/// Interval while something is in the way. No watch reports that a Secret or a bucket is mended.
const HINDERED: Duration = Duration::from_secs(10);
/// Longest interval while a backup is planned: a Secret may be changed at any time.
const IDLE: Duration = Duration::from_secs(60);

/// What is in the way of the next backup, or of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hindrance {
    /// One of the constants in `reasons`.
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Hindrance {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { reason, message }
    }
}

impl From<kube::Error> for Hindrance {
    fn from(error: kube::Error) -> Self {
        Self::new(reasons::API_FAILED, crate::report(&error))
    }
}

impl From<BackupRefusal> for Hindrance {
    fn from(refusal: BackupRefusal) -> Self {
        let reason = match &refusal {
            BackupRefusal::Bucket(_) => reasons::BUCKET_UNUSABLE,
            BackupRefusal::Refused(_) => reasons::REFUSED,
            BackupRefusal::Unanswered(_) => reasons::BROKER_UNAVAILABLE,
        };
        Self::new(reason, refusal.to_string())
    }
}

/// Derives the new status. `policy` is `None` for a resource that is invalid.
pub(super) fn status(
    record: &BackupRecord,
    policy: Option<&BackupPolicy>,
    hindrance: Option<&Hindrance>,
    generation: i64,
    now: Timestamp,
) -> BrokerBackupStatus {
    let mut status = record.status.clone();
    status.observed_generation = Some(generation);
    let next = policy.and_then(|policy| record.next_attempt(policy));
    status.next_at = next.filter(|_| status.running.is_none()).map(Time);
    let success = status.last_success.as_ref();
    let sent = status.running.as_ref().map(|it| it.bytes_sent);
    let sent = sent.or(success.map(|it| it.bytes_sent));
    status.summary = BackupColumns {
        moment: success.map_or("never".to_owned(), |it| it.moment.0.to_string()),
        sent: size(sent.unwrap_or_default()),
        next: match next {
            Some(next) if next > now && status.running.is_none() => next.to_string(),
            None if status.running.is_none() => "none".to_owned(),
            _ => "now".to_owned(),
        },
    };
    let verdict = ready(&status, policy, hindrance);
    let warning = |it| {
        Verdict::new(
            condition::WARNING,
            Truth::True,
            reasons::SCHEDULE_DIFFERS,
            it,
        )
    };
    let difference = policy.and_then(|it| it.schedule.as_ref()?.difference.clone());
    let verdicts = [verdict]
        .into_iter()
        .chain(difference.map(warning))
        .collect();
    status.conditions = conditions(&status.conditions, verdicts, generation, now);
    status
}

fn ready(
    status: &BrokerBackupStatus,
    policy: Option<&BackupPolicy>,
    hindrance: Option<&Hindrance>,
) -> Verdict {
    let saved = match &status.last_success {
        Some(it) => format!("the latest backup has everything before {}", it.moment.0),
        None => "there is no backup yet".to_owned(),
    };
    let verdict = |truth, reason: &str, what: &str| {
        Verdict::new(condition::READY, truth, reason, format!("{what}; {saved}"))
    };
    // To wait for another backup is the usual course of things.
    let is_waiting = |it: &&Hindrance| it.reason == reasons::BACKUP_WAITING;
    if let Some(Hindrance { reason, message }) = hindrance.filter(|it| !is_waiting(it)) {
        return verdict(Truth::False, reason, message);
    }
    let is_asked = status.next_at.is_some() || status.running.is_some();
    if !is_asked && policy.is_some_and(|it| it.is_suspended) {
        return verdict(Truth::True, reasons::SUSPENDED, "spec.suspend is true");
    }
    if let Some(failure) = status.last_failure.as_ref().filter(|_| is_asked) {
        let message = format!("attempt {} failed: {}", failure.failures, failure.message);
        return verdict(Truth::False, reasons::BACKUP_FAILED, &message);
    }
    if let Some(missing) = status
        .last_success
        .as_ref()
        .and_then(|it| it.missing.as_ref())
    {
        let message = format!("{saved}, except {missing}");
        return Verdict::new(
            condition::READY,
            Truth::False,
            reasons::BACKUP_INCOMPLETE,
            message,
        );
    }
    let truth = match status.last_success {
        Some(_) => Truth::True,
        None => Truth::False,
    };
    if let Some(Hindrance { reason, message }) = hindrance {
        return verdict(truth, reason, message);
    }
    match (&status.running, &status.last_success) {
        (Some(running), _) => verdict(truth, reasons::BACKING_UP, &progress(running)),
        (None, None) => verdict(truth, reasons::BACKING_UP, "the first backup is ordered"),
        (None, Some(success)) => match &success.prune_failure {
            Some(why) => {
                let message = format!("older backups could not be deleted: {why}");
                verdict(truth, reasons::PRUNE_FAILED, &message)
            }
            None => Verdict::new(condition::READY, truth, reasons::BACKED_UP, saved.clone()),
        },
    }
}

fn progress(running: &RunningBackup) -> String {
    let (sent, all) = (size(running.bytes_sent), size(running.bytes_to_send));
    format!("{} has sent {sent} of about {all} bytes", running.broker)
}

fn size(bytes: i64) -> String {
    rounded_bytes(bytes.unsigned_abs())
}

/// Time until the next reconciliation; `None` if only a change of the resource calls for one.
pub(super) fn wait(
    status: &BrokerBackupStatus,
    hindrance: Option<&Hindrance>,
    now: Timestamp,
) -> Option<Duration> {
    match hindrance.map(|it| it.reason) {
        // A change of the cluster wakes the controller, too.
        Some(reasons::INVALID | reasons::CLUSTER_NOT_FOUND) => return None,
        Some(reasons::BACKUP_WAITING) => return Some(RUNNING),
        Some(_) => return Some(HINDERED),
        None if status.running.is_some() => return Some(RUNNING),
        None => {}
    }
    let left = status.next_at.as_ref()?.0.duration_since(now);
    let longest = match status.last_failure {
        Some(_) => HINDERED,
        None => IDLE,
    };
    Some(Duration::try_from(left).map_or(RUNNING, |left| left.min(longest)))
}

/// Publishes an event for each success and each failure, and when something else gets in the way.
pub(super) async fn announce(
    ctx: &Context,
    backup: &Guarded<BrokerBackup>,
    before: &BrokerBackupStatus,
    after: &BrokerBackupStatus,
) {
    let note = |reason, message| Note {
        reason,
        action: "BackUp",
        message,
        related: None,
    };
    let is_new = before.last_success != after.last_success;
    if let Some(it) = after.last_success.as_ref().filter(|_| is_new) {
        let (name, moment, sent) = (&it.backup, it.moment.0, size(it.bytes_sent));
        let but = it
            .missing
            .as_ref()
            .map(|it| format!(", except {it}"))
            .unwrap_or_default();
        let message =
            format!("Backup {name} has everything before {moment}{but}; {sent} bytes sent");
        ctx.events
            .normal(backup, note(reasons::BACKED_UP, message))
            .await;
    }
    let is_new = before.last_failure != after.last_failure;
    if let Some(it) = after.last_failure.as_ref().filter(|_| is_new) {
        let message = it.message.clone();
        ctx.events
            .warn(backup, note(reasons::BACKUP_FAILED, message))
            .await;
    }
    let was = find(&before.conditions, condition::READY);
    let is = find(&after.conditions, condition::READY);
    let Some(is) = is.filter(|is| was.is_none_or(|was| was.reason != is.reason)) else {
        return;
    };
    let changed = note(is.reason.as_str(), is.message.clone());
    match is.reason.as_str() {
        reasons::BACKED_UP | reasons::BACKUP_FAILED | reasons::BACKING_UP => {}
        reasons::BACKUP_WAITING
        | reasons::SUSPENDED
        | reasons::HELD
        | reasons::RESTORING
        | reasons::HIBERNATED => {
            ctx.events.normal(backup, changed).await;
        }
        _ => ctx.events.warn(backup, changed).await,
    }
}
