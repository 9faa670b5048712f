//! Decides which changes of a verdict are events. Pure.

use millrace_crds::VerdictStatus;
use millrace_proto::v1::verdict::Severity;

use super::Tone;
use crate::figures::kind_of;

/// Type and text of the event for a change of verdict; `None` unless a problem begins or ends.
pub(super) fn verdict_event(was: &VerdictStatus, is: &VerdictStatus) -> Option<(Tone, String)> {
    let (before, now) = (kind_of(was), kind_of(is));
    let is_problem = |severity| matches!(severity, Severity::Warning | Severity::Bad);
    let evidence = is.evidence.as_deref().unwrap_or(now.words());
    match now.severity() {
        _ if before == now => None,
        Severity::Warning | Severity::Bad => {
            let text = format!("{evidence} See docs/runbooks.md#{}", now.runbook());
            Some((Tone::Warning, text))
        }
        Severity::Good if is_problem(before.severity()) => {
            let text = format!("{} is over. {evidence}", before.name());
            Some((Tone::Normal, text))
        }
        Severity::Good | Severity::Neutral | Severity::Unspecified => None,
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::verdict::Kind;

    use super::*;
    use crate::figures::named;

    #[test]
    fn only_the_beginning_and_the_end_of_a_problem_are_events() {
        for (was, is, expected) in [
            (Kind::Idle, Kind::NobodyConsumes, Some(Tone::Warning)),
            (Kind::Unspecified, Kind::Failing, Some(Tone::Warning)),
            (Kind::Failing, Kind::Full, Some(Tone::Warning)),
            (Kind::Full, Kind::Full, None),
            (Kind::Full, Kind::KeepsUp, Some(Tone::Normal)),
            (Kind::Full, Kind::Unspecified, None),
            (Kind::Idle, Kind::KeepsUp, None),
            (Kind::Idle, Kind::Paused, None),
        ] {
            let tone = verdict_event(&named(was), &named(is)).map(|(tone, _)| tone);
            assert_eq!(tone, expected, "{was:?}, {is:?}");
        }
    }
}
