//! The figures and the verdict of a queue or topic, as its status has them. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::VerdictStatus;
use millrace_proto::v1;
use millrace_proto::v1::verdict::{Kind, Severity};
use serde::Serialize;

use super::lags::GroupLags;
use super::rounded::Figures;
use crate::condition::cut;
use crate::topology::declared::ResourceKind;

/// The feature level from which brokers give verdicts.
const VERDICTS_LEVEL: i32 = 4;

/// What the brokers say about the messages of a queue or topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Findings {
    #[serde(flatten)]
    pub(crate) figures: Figures,
    pub(crate) verdict: VerdictStatus,
}

impl Findings {
    /// Findings while no broker has reported any.
    pub(crate) fn unknown(kind: ResourceKind) -> Self {
        Self {
            figures: Figures::unknown(kind),
            verdict: VerdictStatus::default(),
        }
    }

    /// Findings of a queue or topic that was just created, so that its status is written once.
    pub(crate) fn nothing(kind: ResourceKind) -> Self {
        Self {
            figures: Figures::nothing(kind),
            verdict: named(Kind::Idle),
        }
    }

    /// These findings, without a verdict unless the cluster is known to give verdicts.
    pub(crate) fn at_level(mut self, feature_level: Option<i32>) -> Self {
        if feature_level < Some(VERDICTS_LEVEL) {
            self.verdict = VerdictStatus::default();
        }
        self
    }

    /// Reads a line of the brokers' list; returns it with the address. `None` for an orphan.
    pub(crate) fn of(
        mut summary: v1::Summary,
        lags: &GroupLags,
        now: Timestamp,
    ) -> Option<(String, Self)> {
        if summary.orphaned {
            return None;
        }
        let said = summary.activity.take().and_then(|it| it.verdict);
        let kind = match summary.address.starts_with("topic/") {
            true => ResourceKind::Topic,
            false => ResourceKind::Queue,
        };
        let findings = Self {
            figures: Figures::of(&summary, lags, now).unwrap_or_else(|| Figures::unknown(kind)),
            verdict: said.map(|said| verdict(said, now)).unwrap_or_default(),
        };
        Some((summary.address, findings))
    }

    /// True if the brokers could not tell. That also happens in every election.
    pub(super) fn is_doubtful(&self) -> bool {
        matches!(kind_of(&self.verdict), Kind::Unspecified | Kind::NoLeader)
    }

    /// These doubtful findings, with the earlier ones in place of what is unknown.
    pub(super) fn or_earlier(self, earlier: Self) -> Self {
        Self {
            figures: match self.figures.is_unknown() {
                true => earlier.figures,
                false => self.figures,
            },
            verdict: earlier.verdict,
        }
    }
}

/// The kind of a verdict in a status; unspecified if this version does not know it.
pub(crate) fn kind_of(verdict: &VerdictStatus) -> Kind {
    Kind::from_name(&verdict.name).unwrap_or(Kind::Unspecified)
}

/// A verdict without evidence.
pub(crate) fn named(kind: Kind) -> VerdictStatus {
    let severity = match kind.severity() {
        Severity::Unspecified => "Unknown",
        Severity::Good => "Good",
        Severity::Neutral => "Neutral",
        Severity::Warning => "Warning",
        Severity::Bad => "Bad",
    };
    VerdictStatus {
        name: kind.name().to_owned(),
        severity: severity.to_owned(),
        ..VerdictStatus::default()
    }
}

fn verdict(said: v1::Verdict, now: Timestamp) -> VerdictStatus {
    // The API server keeps whole seconds, and a status has to equal what is read back.
    let time = |second| Timestamp::from_second(second).ok().map(Time);
    let named = named(said.kind());
    VerdictStatus {
        since: said.since.and_then(|since| time(since.seconds)),
        evidence: Some(cut(said.evidence)).filter(|text| !text.is_empty()),
        observed_at: time(now.as_second()),
        ..named
    }
}
