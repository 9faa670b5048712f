//! Metrics of logins and rights. No label names a principal, because there can be any number.

use std::fmt;

use millrace_access::{Access, Count};
use prometheus_client::encoding::DescriptorEncoder;

use super::tables::{Kind, count};
use super::{Labels, describe, value};

/// The numbers of logins and decisions at the time of a scrape.
#[derive(Debug, Default)]
pub(super) struct Counts {
    is_file_invalid: bool,
    logins: Vec<Count>,
    decisions: Vec<Count>,
    would_refuse: Vec<Count>,
}

impl Counts {
    pub(super) fn of(access: &Access) -> Self {
        Self {
            is_file_invalid: access.is_file_invalid(),
            logins: access.logins(),
            decisions: access.decisions(),
            would_refuse: access.would_refuse(),
        }
    }
}

pub(super) fn figures(encoder: &mut DescriptorEncoder<'_>, counts: &Counts) -> fmt::Result {
    let help = "1 while the access file, or a file that it names, has an error";
    let mut metric = describe(encoder, "access_file_invalid", help, Kind::Gauge)?;
    let invalid = f64::from(counts.is_file_invalid);
    value(&mut metric, &Labels::new(), Kind::Gauge, invalid)?;
    let help = "Credentials that were verified, by method and result";
    series(
        encoder,
        ("logins", help),
        &["method", "result"],
        &counts.logins,
    )?;
    let help = "Decisions about rights, by verb, result and what decided";
    let labels = ["verb", "result", "source"];
    series(
        encoder,
        ("access_decisions", help),
        &labels,
        &counts.decisions,
    )?;
    let help = "Calls that mode Audit let through and Enforce would refuse, by namespace";
    let name = "access_would_refuse";
    series(encoder, (name, help), &["tenant"], &counts.would_refuse)
}

fn series(
    encoder: &mut DescriptorEncoder<'_>,
    (name, help): (&str, &str),
    names: &[&'static str],
    counts: &[Count],
) -> fmt::Result {
    let mut metric = describe(encoder, name, help, Kind::Counter)?;
    for counted in counts {
        let labels: Labels = names.iter().copied().zip(counted.labels.clone()).collect();
        let number = count(counted.count).unwrap_or(0.0);
        value(&mut metric, &labels, Kind::Counter, number)?;
    }
    Ok(())
}
