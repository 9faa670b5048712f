//! Derives what status says of a restore and its hold. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use millrace_crds::{IfMissing, Restore, RestoreStatus};

use super::Inputs;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::plan::is_founded;
use crate::cluster::restore::{Beginning, RestoreReport, state};
use crate::condition::cut;
use crate::reasons;

/// The value of `status.restore`. Without new information it stays as it is.
pub(super) fn restore(inputs: Inputs<'_>) -> Option<RestoreStatus> {
    let before = inputs.previous.restore.clone();
    let (Some(desired), Some(observed)) = (inputs.desired, inputs.observed) else {
        return before;
    };
    let before = before.filter(|before| before.state != state::IGNORED);
    if let Some(origin) = &observed.restore.origin {
        return Some(RestoreStatus {
            state: state::RESTORED.to_owned(),
            url: before.and_then(|before| before.url),
            backup: Some(origin.backup.clone()),
            moment: Some(Time(origin.moment)),
            held: Some(origin.is_held),
            ..RestoreStatus::default()
        });
    }
    let is_founded = is_founded(desired, observed);
    if desired.beginning != Beginning::Plain && !is_founded {
        let url = desired.restore.as_ref().map(|it| it.from.url.clone());
        let url = url.or_else(|| before?.url);
        if starts_empty(desired, observed) {
            return Some(RestoreStatus {
                state: state::STARTED_EMPTY.to_owned(),
                url,
                ..RestoreStatus::default()
            });
        }
        return Some(restoring(url, observed.restore.download()));
    }
    // A restore that has no founding record never began.
    match before.filter(|it| it.state == state::RESTORED || inputs.previous.founding.is_some()) {
        Some(before) => Some(RestoreStatus {
            bytes_done: before.bytes,
            failure: None,
            ..before
        }),
        None => desired.restore.as_ref().map(|_| RestoreStatus {
            state: state::IGNORED.to_owned(),
            ..RestoreStatus::default()
        }),
    }
}

/// True if the spec allows it, and a broker with the present settings has found the bucket empty.
fn starts_empty(desired: &Desired, observed: &Observed) -> bool {
    let Beginning::Backup(restore, _) = &desired.beginning else {
        return false;
    };
    let hash = desired.beginning.hash();
    let current = observed.pods.iter().filter(|pod| pod.restore_hash == hash);
    let mut reports = current.filter_map(|pod| observed.restore.reports.get(&pod.name));
    restore.if_missing == Some(IfMissing::StartEmpty)
        && reports.any(|it| it.bucket_is_empty && it.backup.is_empty())
}

fn restoring(url: Option<String>, report: Option<&RestoreReport>) -> RestoreStatus {
    let text = |text: &String| (!text.is_empty()).then(|| cut(text.clone()));
    let sized = report.filter(|report| report.bytes > 0);
    let number = |bytes: u64| i64::try_from(bytes).ok();
    RestoreStatus {
        state: state::RESTORING.to_owned(),
        url,
        backup: report.and_then(|it| text(&it.backup)),
        bytes_done: sized.and_then(|it| number(it.bytes.saturating_mul(it.percent()) / 100)),
        bytes: sized.and_then(|it| number(it.bytes)),
        failure: report.and_then(|it| text(&it.failure)),
        ..RestoreStatus::default()
    }
}

/// The number of data shards that a broker reports while it is restored: that of the backup.
pub(super) fn shards(inputs: Inputs<'_>) -> Option<i32> {
    let mut reports = inputs.observed?.restore.reports.values();
    i32::try_from(reports.find_map(|report| report.shards)?).ok()
}

/// True if the backup is downloaded or about to be, and the brokers do not serve yet.
pub(super) fn is_under_way(inputs: Inputs<'_>) -> bool {
    restore(inputs).is_some_and(|it| it.state == state::RESTORING)
}

/// Reason and message for a cluster that is held.
pub(super) fn hold(inputs: Inputs<'_>) -> Option<(&'static str, String)> {
    let backup = restore(inputs).filter(|it| it.held == Some(true))?.backup?;
    let message = format!(
        "restored from backup {backup}; deliveries, expiry and retention are stopped until \
         spec.restore.hold is false, or `kubectl millrace resume --all`"
    );
    Some((reasons::HELD, message))
}

/// Warns of a `spec.restore` that is not what the cluster began with.
pub(super) fn warning(inputs: Inputs<'_>) -> Option<(&'static str, String)> {
    let (asked, status) = (inputs.desired?.restore.as_ref()?, restore(inputs)?);
    let began = match (status.state.as_str(), &status.backup) {
        _ if asked.if_missing == Some(IfMissing::StartEmpty) => return None,
        (state::IGNORED | state::STARTED_EMPTY, _) => "was bootstrapped without it".to_owned(),
        (state::RESTORED, Some(backup)) if !is_chosen(asked, &status, backup) => {
            format!("began with backup {backup}")
        }
        _ => return None,
    };
    let message = format!(
        "spec.restore changes nothing, because the cluster {began}; only a new BrokerCluster with \
         new PVCs is restored"
    );
    Some((reasons::RESTORE_IGNORED, message))
}

/// True if the spec can mean the backup with this name.
fn is_chosen(asked: &Restore, status: &RestoreStatus, backup: &str) -> bool {
    let mut parts = asked.backup.rsplit('/').zip(backup.rsplit('/'));
    status.url.as_ref().is_none_or(|url| *url == asked.from.url)
        && parts.all(|(asked, is)| asked == is || asked == "latest")
}
