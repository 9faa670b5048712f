//! Lists the figures in which Millrace is worse than the baseline, another binary of Millrace that
//! ran in the same rounds.

use std::fmt;

use serde::Serialize;

use super::System;
use super::spread::Spread;
use super::table::{METRICS, Row};

/// A smaller difference is not listed: two copies of one binary differ by as much.
const WORSE_PERCENT_MIN: f64 = 5.0;

/// A figure that has become worse.
#[derive(Debug, Serialize)]
pub(super) struct Regression<'a> {
    scenario: &'a str,
    nodes: usize,
    metric: &'static str,
    /// `None` if Millrace has failed, has lost messages, or has no such figure.
    #[serde(flatten)]
    spread: Option<Spread>,
}

/// Compares each figure that the baseline has.
pub(super) fn find(rows: &[Row]) -> Vec<Regression<'_>> {
    let of = |system| {
        let valid = move |row: &&Row| row.system == system && row.outcome.lost == 0;
        rows.iter().filter(valid)
    };
    let mut found = Vec::new();
    for old in of(System::Baseline) {
        let same = |row: &&Row| (row.nodes, &row.scenario) == (old.nodes, &old.scenario);
        let new = of(System::Millrace).find(same);
        for metric in &METRICS {
            let baseline = (metric.of)(&old.outcome);
            let spread = new.and_then(|new| Spread::of(new, old, metric));
            let is_worse = spread.is_none_or(|spread| {
                let percent = (spread.median - 1.0) * 100.0;
                (if metric.is_gain { -percent } else { percent }) > WORSE_PERCENT_MIN
            });
            if baseline > 0.0 && is_worse {
                found.push(Regression {
                    scenario: &old.scenario,
                    nodes: old.nodes,
                    metric: metric.name,
                    spread,
                });
            }
        }
    }
    found
}

/// Prints the list, if a baseline has run.
pub(super) fn write(f: &mut fmt::Formatter<'_>, rows: &[Row]) -> fmt::Result {
    if !rows.iter().any(|row| row.system == System::Baseline) {
        return Ok(());
    }
    writeln!(
        f,
        "\nours over the baseline, where it is worse by more than {WORSE_PERCENT_MIN} %"
    )?;
    let found = find(rows);
    if found.is_empty() {
        writeln!(f, "nowhere")?;
    }
    for one in found {
        write!(f, "{:24} {:>5} {:18} ", one.scenario, one.nodes, one.metric)?;
        match one.spread {
            Some(spread) => writeln!(f, "{spread}")?,
            None => writeln!(f, "only the baseline has a figure")?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::outcome::Outcome;
    use crate::compare::table::Table;

    fn row(scenario: &str, system: System, rate: f64, cpu: f64) -> Row {
        let turn = Outcome {
            published_per_s: rate,
            consumed_per_s: rate,
            cpu_s_per_million: cpu,
            ..Outcome::default()
        };
        Row::example(scenario, system, vec![turn])
    }

    #[test]
    fn worse_and_missing_figures_are_listed_and_the_baseline_is_no_peer() {
        let rows = vec![
            row("noise", System::Millrace, 97.0, 10.3),
            row("noise", System::Baseline, 100.0, 10.0),
            row("slower", System::Millrace, 90.0, 5.0),
            row("slower", System::Baseline, 100.0, 10.0),
            row("dearer", System::Millrace, 200.0, 11.0),
            row("dearer", System::Baseline, 100.0, 10.0),
            row("failed", System::Baseline, 100.0, 0.0),
            row("new", System::Millrace, 1.0, 99.0),
        ];

        let found = find(&rows);

        let found: Vec<_> = found.iter().map(|it| (it.scenario, it.metric)).collect();
        let expected = [
            ("slower", "messages_per_s"),
            ("dearer", "cpu_s_per_million"),
            ("failed", "messages_per_s"),
        ];
        assert_eq!(found, expected);
        let table = Table::new(rows, Vec::new());
        assert_eq!(table.ratios(), []);
        assert!(
            table
                .to_string()
                .contains("0.90 (0.90 to 0.90) over baseline")
        );
    }
}
