//! Turns causes into verdicts: one comes when its cause has held for 30 seconds, and goes as long
//! after its cause. So a change of leader or a restart of consumers raises none. Pure.

use millrace_proto::v1::verdict::Kind;
use millrace_types::Wall;

use super::verdict::{CAUSES, Situation};
use super::{evidence, words};

/// The causes of one object that hold, or have held a moment ago, in the order of [`CAUSES`].
#[derive(Clone, Debug, Default)]
pub(super) struct HeldCauses(Vec<HeldCause>);

#[derive(Clone, Copy, Debug)]
struct HeldCause {
    kind: Kind,
    since: Wall,
    /// The first sample in which it has not held any more.
    ended: Option<Wall>,
    is_raised: bool,
}

/// A verdict with its evidence.
#[derive(Clone, Debug)]
pub(super) struct Judgement {
    pub(super) kind: Kind,
    pub(super) evidence: String,
    /// Since when its cause holds; `None` for good verdicts, and if that was before this leader.
    pub(super) since: Option<Wall>,
}

impl HeldCauses {
    /// True if a verdict is about to come or go.
    pub(super) fn is_changing(&self) -> bool {
        self.0.iter().any(|it| !it.is_raised || it.ended.is_some())
    }

    /// Takes in a sample, and returns the verdict.
    pub(super) fn judge(&mut self, situation: &Situation<'_>) -> Judgement {
        let next = CAUSES.into_iter().filter_map(|it| self.next(it, situation));
        self.0 = next.collect();
        let first = situation.time.first;
        let raised = self.0.iter().filter(|it| it.is_raised);
        // An earlier loss must not hide a present fault for an hour, nor a pause the loss.
        let (last, recent) = (situation.course.losses.last(), situation.time.timing.recent);
        let is_past = last.is_some() && !situation.is_within(recent, last);
        let gives_way = |kind| is_past && matches!(kind, Kind::Dropping | Kind::Paused);
        if let Some(cause) = raised.min_by_key(|it| (it.ended.is_some(), gives_way(it.kind))) {
            let evidence = match cause.ended {
                None => evidence::of_cause(cause.kind, situation),
                Some(_) => format!("The cause has just ended. {}", evidence::of_calm(situation)),
            };
            return Judgement {
                kind: cause.kind,
                evidence,
                since: Some(cause.since).filter(|since| *since > first),
            };
        }
        // The previous leader may have had this verdict, so a good one could be wrong.
        let (kind, evidence) = match self.0.iter().find(|it| it.since <= first) {
            Some(cause) => {
                let hold = words::span(situation.time.timing.hold);
                let found = evidence::of_cause(cause.kind, situation);
                let evidence = format!("Its leader is new, and decides within {hold}. {found}");
                (Kind::Unspecified, evidence)
            }
            None => (situation.calm(), evidence::of_calm(situation)),
        };
        Judgement {
            kind,
            evidence,
            since: None,
        }
    }

    fn next(&self, kind: Kind, situation: &Situation<'_>) -> Option<HeldCause> {
        let (now, timing) = (situation.time.now, situation.time.timing);
        // These are facts that no restart brings about.
        let is_immediate = matches!(kind, Kind::Missed | Kind::Dropping | Kind::Paused);
        let known = self.0.iter().copied().find(|it| it.kind == kind);
        if situation.fits(kind) {
            let since = known.map_or(now, |it| it.since);
            // No figure of the queue shows these copies.
            let hides_copies = situation.seen.lacks_room && situation.defers_copies();
            let is_raised = is_immediate
                || (kind == Kind::Full && hides_copies)
                || known.is_some_and(|it| it.is_raised)
                || timing.has_passed(timing.hold, since, now);
            return Some(HeldCause {
                kind,
                since,
                ended: None,
                is_raised,
            });
        }
        let mut known = known.filter(|it| it.is_raised && !is_immediate)?;
        let ended = *known.ended.get_or_insert(now);
        (!timing.has_passed(timing.hold, ended, now)).then_some(known)
    }
}
