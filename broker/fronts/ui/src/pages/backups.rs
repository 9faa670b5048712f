//! Backups on the overview: how old the last one is, and a row for each series.

use std::time::SystemTime;

use maud::{Html, html};
use millrace_proto::v1;

use super::parts::{Tone, aside, card, state, table};
use crate::format::{age, bytes, counted, moment};
use crate::text::Short;

/// Series in the table, those with trouble first. `millrace backup status` lists all.
const ROWS_MAX: usize = 8;

/// What is wrong with a series.
pub(super) struct Trouble {
    /// For the table.
    label: &'static str,
    pub(super) title: String,
    pub(super) text: String,
}

impl Trouble {
    pub(super) fn of(status: &v1::BackupStatus, series: &v1::BackupSeries) -> Option<Self> {
        let (name, success) = (&series.name, series.last_success.as_ref());
        let at_risk = match success.and_then(|it| it.moment) {
            Some(moment) => format!("Its last backup is {} old.", age(moment)),
            None => "It has no backup yet.".to_owned(),
        };
        let (label, title, text) = if let Some(failed) = &series.last_failure {
            let attempts = counted(series.failures.into(), "failed attempt");
            let text = format!("{at_risk} {attempts}; the last one: {}", failed.failure);
            ("Fails", format!("The backup “{name}” fails"), text)
        } else if status.is_overdue(series, SystemTime::now()) {
            let text = format!("It was due {} ago. {at_risk}", age(series.next_due?));
            ("Overdue", format!("The backup “{name}” is overdue"), text)
        } else if let Some(run) = success.filter(|it| !it.missing.is_empty()) {
            let text = format!("{at_risk} It lacks {}.", run.missing);
            (
                "Incomplete",
                format!("The backup “{name}” is incomplete"),
                text,
            )
        } else {
            let cause = success.map(|it| &it.failure).filter(|it| !it.is_empty())?;
            let text = format!("{at_risk} Pruning has failed: {cause}");
            (
                "Not pruned",
                format!("Old backups of “{name}” are not deleted"),
                text,
            )
        };
        Some(Self { label, title, text })
    }
}

/// Words for the line below the headline.
pub(super) fn summary(status: &v1::BackupStatus) -> String {
    match status.latest_success().and_then(|it| it.moment) {
        Some(moment) => format!("last backup {} ago", age(moment)),
        None => "no backup".to_owned(),
    }
}

/// Nothing if no backup was ever ordered, or the caller may not see them.
pub(super) fn backup_card(status: Option<&v1::BackupStatus>) -> Html {
    let Some(status) = status.filter(|it| !it.series.is_empty()) else {
        return html! {};
    };
    let running = |series: &v1::BackupSeries| {
        (status.running.as_ref()).filter(|run| run.series == series.name)
    };
    let mut all: Vec<_> = (status.series.iter())
        .map(|series| (series, running(series), Trouble::of(status, series)))
        .collect();
    all.sort_by_key(|(_, run, trouble)| (run.is_none(), trouble.is_none()));
    let rows = html! {
        @for (series, run, trouble) in all.iter().take(ROWS_MAX) {
            @let success = series.last_success.as_ref();
            @let latest = run.or(series.last_failure.as_ref()).or(success);
            tr {
                td { (Short(&series.name, 40)) }
                td.l {
                    @if let Some(run) = run { (state(Tone::Calm, &progress(run))) }
                    @else if let Some(it) = trouble { (state(Tone::Warning, it.label)) }
                    @else { (state(Tone::Good, "Succeeded")) }
                }
                td { (success.and_then(|it| it.moment).map_or("none".to_owned(), age)) }
                td { (success.map_or("–".to_owned(), |it| bytes(it.bytes))) }
                td { (series.next_due.map_or("–".to_owned(), moment)) }
                td.l { (Short(latest.map_or("", |it| &it.url), 60)) }
            }
        }
    };
    let remark = match all.len() > ROWS_MAX {
        true => format!("{ROWS_MAX} of {} series", all.len()),
        false => "Newer messages are in no backup".to_owned(),
    };
    let columns = [
        "Series",
        "<State",
        "Age of the last",
        "Size",
        "Next",
        "<Bucket",
    ];
    card("backups", "Backups", aside(&remark), table(&columns, rows))
}

fn progress(run: &v1::BackupRun) -> String {
    match run.phase() {
        v1::BackupPhase::Uploading => {
            let (sent, all) = (bytes(run.bytes_sent), bytes(run.bytes_to_send));
            format!("Uploading, {sent} of {all}")
        }
        v1::BackupPhase::Pruning => "Pruning".to_owned(),
        _ => "Starting".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_series_shows_its_trouble_and_its_progress_as_text() {
        let mut status = v1::BackupStatus::default();
        assert_eq!(summary(&status), "no backup");
        let success = v1::BackupRun {
            moment: Some((SystemTime::now() - Duration::from_hours(3)).into()),
            url: "file:///<b>".into(),
            ..v1::BackupRun::default()
        };
        status.series.push(v1::BackupSeries {
            name: "hourly".into(),
            last_success: Some(success.clone()),
            ..v1::BackupSeries::default()
        });
        let label = |it: &v1::BackupStatus| Trouble::of(it, &it.series[0]).map(|it| it.label);
        assert_eq!(
            (label(&status), &*summary(&status)),
            (None, "last backup 3 h ago")
        );
        status.series[0].last_success.as_mut().unwrap().failure = "denied".into();
        assert_eq!(label(&status), Some("Not pruned"));
        status.series[0].next_due = Some(UNIX_EPOCH.into());
        assert_eq!(label(&status), Some("Overdue"));
        status.series[0].last_failure = Some(v1::BackupRun::default());
        assert_eq!(label(&status), Some("Fails"));

        status.running = Some(v1::BackupRun {
            series: "hourly".into(),
            phase: v1::BackupPhase::Uploading.into(),
            bytes_sent: 1 << 20,
            bytes_to_send: 1 << 30,
            ..success
        });
        let shown = backup_card(Some(&status)).into_string();
        assert!(shown.contains("Uploading, 1 MiB of 1 GiB"), "{shown}");
        assert!(shown.contains("file:///&lt;b&gt;"), "{shown}");
    }
}
