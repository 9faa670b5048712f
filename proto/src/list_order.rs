//! Sorts the rows of a list by the figures that they show.

use std::cmp::Reverse;

use crate::v1::summary::Stats;
use crate::v1::{GroupSummary, ListOrder, Summary};

impl ListOrder {
    /// The order that options and queries call `name`, `backlog`, `age` or `rate`.
    ///
    /// # Errors
    /// The end of a sentence about any other word.
    pub fn named(name: &str) -> Result<Self, &'static str> {
        match name {
            "" | "name" => Ok(Self::Unspecified),
            "backlog" => Ok(Self::Backlog),
            "age" => Ok(Self::Age),
            "rate" => Ok(Self::Rate),
            _ => Err("is none of name, backlog, age, rate"),
        }
    }

    /// Puts the largest figure first. Equal rows keep their order.
    pub fn sort(self, rows: &mut [Summary]) {
        rows.sort_by_key(|row| {
            let rates = row.activity.as_ref().and_then(|it| it.rates);
            Reverse(match (self, &row.stats) {
                (Self::Backlog, Some(Stats::Queue(it))) => Some(it.ready),
                (Self::Age, Some(Stats::Queue(it))) => {
                    it.oldest.map(|at| !at.seconds.unsigned_abs())
                }
                (Self::Rate, _) => rates.map(|it| it.received.to_bits()),
                _ => None,
            })
        });
    }

    /// Like [`Self::sort`], for groups with their topics.
    pub fn sort_groups(self, rows: &mut [GroupSummary]) {
        let figure = |row: &GroupSummary| match self {
            Self::Unspecified => None,
            Self::Backlog => row.topics.iter().map(|it| it.lag).sum(),
            Self::Age => Some(row.activity.as_ref()?.late_by?.seconds.unsigned_abs()),
            Self::Rate => Some(row.activity.as_ref()?.rates?.done.to_bits()),
        };
        rows.sort_by_key(|row| Reverse(figure(row)));
    }
}
