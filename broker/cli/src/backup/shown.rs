//! The status of backups as text and as JSON, for `backup` and `overview`.

use std::time::{Duration, SystemTime};

use millrace_proto::v1::{BackupPhase, BackupRun, BackupSeries, BackupStatus};
use serde_json::{Value, json};

use crate::activity::moment;
use crate::table::{age, bytes, span, table};
use crate::terminal;

const NONE: &str = "<none>";

/// Says that the cluster is held, and what to do about it.
pub(crate) const HELD: &str = "Nothing is delivered, expires or is removed by retention until \
                               `millrace resume --all`.";

/// What is wrong with a series: the name of the alert for it, and a sentence.
pub(crate) fn trouble(
    status: &BackupStatus,
    series: &BackupSeries,
) -> Option<(&'static str, String)> {
    if let Some(failed) = &series.last_failure {
        let (ago, cause) = (age(failed.ended), &failed.failure);
        return Some(("BackupFailing", format!("It failed {ago} ago: {cause}")));
    }
    if status.is_overdue(series, SystemTime::now()) {
        let ago = age(series.next_due);
        return Some((
            "BackupOverdue",
            format!("It was due {ago} ago, and was not ordered."),
        ));
    }
    let success = series.last_success.as_ref()?;
    if !success.missing.is_empty() {
        return Some(("BackupFailing", format!("It lacks {}", success.missing)));
    }
    let cause = &success.failure;
    let text = format!("Older backups were not pruned: {cause}");
    (!cause.is_empty()).then_some(("BackupFailing", text))
}

/// The age of the latest backup, and what runs.
pub(crate) fn summary(status: &BackupStatus) -> String {
    let last = status.latest_success().map(|run| age(run.moment) + " ago");
    let last = last.unwrap_or_else(|| NONE.to_owned());
    match &status.running {
        Some(run) => format!("{last}; one runs: {}", progress(run)),
        None => last,
    }
}

pub(super) fn progress(run: &BackupRun) -> String {
    match run.phase() {
        BackupPhase::Uploading => {
            let (sent, all) = (bytes(run.bytes_sent), bytes(run.bytes_to_send));
            format!("sent {sent}B of about {all}B")
        }
        BackupPhase::Pruning => "pruning older backups".to_owned(),
        _ => "starting".to_owned(),
    }
}

/// A table of the series, and a line for everything that needs more room.
pub(super) fn status_text(status: &BackupStatus) -> String {
    let head = [
        "SERIES",
        "LAST-BACKUP",
        "SIZE",
        "SENT",
        "FAILURES",
        "NEXT",
        "URL",
    ];
    let rows: Vec<_> = status.series.iter().map(|it| row(status, it)).collect();
    let mut notes = Vec::new();
    if let Some(run) = &status.running {
        let (series, node, since) = (&run.series, &run.node_id, age(run.started));
        notes.push(format!(
            "{series}: Runs on node {node} for {since}: {}",
            progress(run)
        ));
    }
    for series in &status.series {
        let found = trouble(status, series);
        notes.extend(found.map(|(_, text)| format!("{}: {text}", series.name)));
    }
    if let Some(from) = &status.restored_from {
        let (backup, at) = (&from.backup, moment(from.moment).unwrap_or_default());
        notes.push(format!(
            "The cluster was restored from {backup}, as it was at {at}."
        ));
    }
    if status.held {
        notes.push(format!("It is held. {HELD}"));
    }
    let first = match rows.is_empty() {
        true => "No backup of this cluster was ordered.\n".to_owned(),
        false => table(&head, &rows),
    };
    let notes: String = notes.iter().map(|it| terminal::inline(it) + "\n").collect();
    format!("{first}\n{notes}")
}

fn row(status: &BackupStatus, series: &BackupSeries) -> Vec<String> {
    let success = series.last_success.as_ref();
    let running = status
        .running
        .as_ref()
        .filter(|it| it.series == series.name);
    let latest = running.or(series.last_failure.as_ref()).or(success);
    let next = series.next_due.map(|due| {
        let due = millrace_client::timestamp(Some(due));
        match due.duration_since(SystemTime::now()) {
            Ok(left) => format!("in {}", span(left)),
            Err(late) => format!("{} ago", span(late.duration())),
        }
    });
    let cells = [
        Some(series.name.clone()),
        success.map(|it| age(it.moment) + " ago"),
        success.map(|it| bytes(it.bytes)),
        success.map(|it| bytes(it.bytes_sent)),
        Some(series.failures.to_string()),
        next,
        latest.map(|it| it.url.clone()),
    ];
    cells.map(|it| it.unwrap_or_else(|| NONE.to_owned())).into()
}

pub(crate) fn status_json(status: &BackupStatus) -> Value {
    let series = status.series.iter().map(|it| {
        json!({
            "name": it.name,
            "last_success": it.last_success.as_ref().map(run_json),
            "last_failure": it.last_failure.as_ref().map(run_json),
            "failures": it.failures,
            "next_due": moment(it.next_due),
            "overdue": status.is_overdue(it, SystemTime::now()),
        })
    });
    let from = status.restored_from.as_ref();
    json!({
        "series": series.collect::<Value>(),
        "running": status.running.as_ref().map(run_json),
        "restored_from": from.map(|it| json!({"backup": it.backup, "moment": moment(it.moment)})),
        "held": status.held,
    })
}

pub(super) fn run_json(run: &BackupRun) -> Value {
    let pause = run.pause.and_then(|it| Duration::try_from(it).ok());
    json!({
        "id": run.id,
        "series": run.series,
        "url": run.url,
        "node_id": run.node_id,
        "phase": run.phase().name(),
        "started": moment(run.started),
        "ended": moment(run.ended),
        "moment": moment(run.moment),
        "backup": Some(&run.backup).filter(|it| !it.is_empty()),
        "bytes": run.bytes,
        "bytes_sent": run.bytes_sent,
        "bytes_to_send": run.bytes_to_send,
        "pause_ms": pause.and_then(|it| u64::try_from(it.as_millis()).ok()),
        "missing": Some(&run.missing).filter(|it| !it.is_empty()),
        "failure": Some(&run.failure).filter(|it| !it.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn the_status_names_each_trouble_and_keeps_its_cause_as_text() {
        let series = |name: &str| BackupSeries {
            name: name.to_owned(),
            ..BackupSeries::default()
        };
        let failed = BackupRun {
            failure: "denied\n\x1b[2J".into(),
            ..BackupRun::default()
        };
        let mut status = BackupStatus {
            series: ["failing", "late", "locked", "new"].map(series).into(),
            held: true,
            ..BackupStatus::default()
        };
        status.series[0].last_failure = Some(failed.clone());
        status.series[1].next_due = Some(UNIX_EPOCH.into());
        status.series[2].last_success = Some(failed);
        let alerts = status.series.iter().map(|it| Some(trouble(&status, it)?.0));
        let (failing, overdue) = (Some("BackupFailing"), Some("BackupOverdue"));
        assert_eq!(
            alerts.collect::<Vec<_>>(),
            [failing, overdue, failing, None]
        );
        let text = status_text(&status);
        assert!(text.contains(r"locked: Older backups were not pruned: denied\u000a\u001b[2J"));
        assert!(
            text.contains("resume --all") && !text.contains('\x1b'),
            "{text}"
        );
    }
}
