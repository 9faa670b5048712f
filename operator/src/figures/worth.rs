//! Decides whether new figures or a new verdict justify a write. Pure.

use millrace_crds::{Quantity, VerdictStatus};
use millrace_proto::v1::verdict::Severity;

use super::findings::{Findings, kind_of};
use super::rounded::Figures;

/// A figure that keeps changing is written when it differs by more than one part in this many.
const PARTS: u64 = 4;

/// The order in which writes are granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteReason {
    /// A problem or a pause begins or ends, or the verdict is lost.
    Severity,
    Figures,
    /// Any other change of the verdict. After an upgrade, every resource has one.
    Verdict,
}

/// Why a status is to be written; `None` if it can stay.
pub(super) fn write_reason(
    shown: &Findings,
    before: Option<&Findings>,
    now: &Findings,
) -> Option<WriteReason> {
    let severity = |it: &Findings| kind_of(&it.verdict).severity();
    let (was, is) = (severity(shown), severity(now));
    if was != is && (was, is) != (Severity::Unspecified, Severity::Good) {
        Some(WriteReason::Severity)
    } else if is_worth(&shown.figures, before.map(|it| &it.figures), &now.figures) {
        Some(WriteReason::Figures)
    } else {
        let before = before.map(|it| &it.verdict);
        is_verdict_worth(&shown.verdict, before, &now.verdict).then_some(WriteReason::Verdict)
    }
}

/// Whether the figures in status are to be replaced. Figures that have stopped changing are written
/// exactly; others only when they differ by more than 1/[`PARTS`].
fn is_worth(shown: &Figures, before: Option<&Figures>, now: &Figures) -> bool {
    if shown == now {
        return false;
    }
    let rests = before == Some(now);
    let texts = shown.texts().into_iter().zip(now.texts());
    rests || texts.into_iter().any(|(shown, now)| is_far(shown, now))
}

/// Whether the verdict in status is to be replaced. A problem is written when it begins or ends. A
/// change from one good verdict to the other, or of the words of the evidence, is written when it
/// has lasted for two looks, and a change of the numbers in the evidence never.
fn is_verdict_worth(
    shown: &VerdictStatus,
    before: Option<&VerdictStatus>,
    now: &VerdictStatus,
) -> bool {
    let is_good = |it: &VerdictStatus| kind_of(it).severity() == Severity::Good;
    let words = |it: &VerdictStatus| -> String {
        let evidence = it.evidence.as_deref().filter(|_| !is_good(it));
        let letters = evidence.unwrap_or_default().chars();
        letters.filter(|it| it.is_alphabetic()).collect()
    };
    let is_same = |other: &VerdictStatus| other.name == now.name && words(other) == words(now);
    let is_urgent = shown.name != now.name && !(is_good(shown) && is_good(now));
    is_urgent || (!is_same(shown) && before.is_some_and(is_same))
}

pub(super) fn is_far(shown: &str, now: &str) -> bool {
    let number = |text| Quantity::parse(text).and_then(Quantity::whole);
    let (Some(a), Some(b)) = (number(shown), number(now)) else {
        // One of the figures is an age or unknown, so there is no difference to compute.
        return shown != now;
    };
    (a == 0) != (b == 0) || a.abs_diff(b) > a.max(b) / PARTS
}

#[cfg(test)]
mod tests {
    use millrace_crds::TopicContent;

    use millrace_proto::v1::verdict::Kind;

    use super::*;
    use crate::figures::named;

    #[test]
    fn the_first_good_verdict_waits_behind_problems_and_figures() {
        let found = |messages: &str, kind| Findings {
            figures: holding(messages),
            verdict: named(kind),
        };
        let shown = found("0", Kind::Idle).at_level(Some(3));
        for (now, expected) in [
            (found("0", Kind::Full), Some(WriteReason::Severity)),
            (found("9", Kind::KeepsUp), Some(WriteReason::Figures)),
            (found("0", Kind::Idle), Some(WriteReason::Verdict)),
            (found("0", Kind::Unspecified), None),
        ] {
            assert_eq!(write_reason(&shown, None, &now), expected, "{now:?}");
        }
    }

    #[test]
    fn a_verdict_is_written_when_it_changes_and_not_when_its_numbers_do() {
        let said = |kind, evidence: &str| VerdictStatus {
            evidence: Some(evidence.to_owned()),
            ..named(kind)
        };
        let (idle, busy) = (named(Kind::Idle), said(Kind::KeepsUp, "5 a second."));
        let (few, many) = (said(Kind::Full, "9 wait."), said(Kind::Full, "1,200 wait."));
        let (quota, unknown) = (said(Kind::Full, "The quota."), VerdictStatus::default());
        for (shown, before, now, expected) in [
            (&idle, &idle, &few, true),
            (&few, &few, &busy, true),
            (&few, &many, &many, false),
            (&few, &few, &quota, false),
            (&few, &quota, &quota, true),
            (&idle, &idle, &busy, false),
            (&idle, &busy, &busy, true),
            (&idle, &idle, &said(Kind::Idle, "No messages."), false),
            (&idle, &unknown, &unknown, true),
            (&unknown, &unknown, &unknown, false),
        ] {
            let is_worth = is_verdict_worth(shown, Some(before), now);
            assert_eq!(is_worth, expected, "{shown:?}, then {now:?}");
        }
    }

    fn holding(messages: &str) -> Figures {
        Figures::Content(TopicContent {
            messages: messages.to_owned(),
            bytes: "1Ki".to_owned(),
            lag: "none".to_owned(),
        })
    }

    #[test]
    fn what_keeps_changing_is_written_when_it_is_far_off_and_what_rests_at_once() {
        for (shown, before, now, expected) in [
            ("100", "100", "100", false),
            ("100", "90", "110", false),
            ("100", "110", "110", true),
            ("100", "90", "140", true),
            ("1.2k", "1.3k", "1.4k", false),
            ("0", "0", "1", true),
            ("1", "1", "0", true),
            ("unknown", "0", "7", true),
        ] {
            let before = holding(before);
            let is_worth = is_worth(&holding(shown), Some(&before), &holding(now));
            assert_eq!(is_worth, expected, "{shown}, then {now}");
        }
    }
}
