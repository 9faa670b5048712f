//! Writes conditions by the rules of `metav1.Condition`: `lastTransitionTime` changes only when
//! `status` does.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::reasons::{self, condition};

mod health;

pub(crate) use health::{MISSING, PATIENCE, stalls};

/// Reasons that last until a user acts or a maintenance window opens: polling every few seconds
/// would be useless.
pub const HELD: [&str; 3] = [
    reasons::PAUSED,
    reasons::RESTART_PENDING,
    reasons::AWAITING_WINDOW,
];

/// Upper bound of a message: `status.operation` allows no more. A condition allows 32768 bytes, but
/// so long a text would not be read.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Value of a condition's `status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truth {
    /// The condition holds.
    True,
    /// The condition does not hold.
    False,
    /// The operator cannot tell.
    Unknown,
}

impl Truth {
    /// The value as written to the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

/// A condition without its times, as decided in this reconciliation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// One of the constants in `reasons::condition`.
    pub type_: &'static str,
    /// Value of the condition's `status`.
    pub truth: Truth,
    /// A stable CamelCase word that programs may compare.
    pub reason: String,
    /// Explanation for users.
    pub message: String,
}

impl Verdict {
    /// Creates a verdict from its four parts.
    #[must_use]
    pub fn new(
        type_: &'static str,
        truth: Truth,
        reason: impl Into<String>,
        message: impl Into<String>,
    ) -> Self {
        Self {
            type_,
            truth,
            reason: reason.into(),
            message: message.into(),
        }
    }

    /// Restores the verdict that led to a condition; `None` for a type or status that the operator
    /// does not write.
    #[must_use]
    pub fn again(condition: &Condition) -> Option<Self> {
        let types = [
            condition::READY,
            condition::STABLE,
            condition::PROGRESSING,
            condition::SYNCED,
            condition::STORAGE_OK,
        ];
        let type_ = types.into_iter().find(|type_| *type_ == condition.type_)?;
        let truths = [Truth::True, Truth::False, Truth::Unknown];
        let truth = truths
            .into_iter()
            .find(|truth| truth.as_str() == condition.status)?;
        Some(Self::new(
            type_,
            truth,
            &condition.reason,
            &condition.message,
        ))
    }
}

/// Adds times to the verdicts, and `Stalled` or `Reconciling` where they follow. A condition whose
/// status is unchanged keeps its `lastTransitionTime`.
#[must_use]
pub fn conditions(
    previous: &[Condition],
    verdicts: Vec<Verdict>,
    generation: i64,
    now: Timestamp,
) -> Vec<Condition> {
    let health = health::summary(&verdicts, untrue_for(previous, condition::READY, now));
    let stamped = verdicts.into_iter().chain(health).map(|verdict| {
        let status = verdict.truth.as_str();
        let before = previous
            .iter()
            .find(|before| before.type_ == verdict.type_ && before.status == status);
        Condition {
            type_: verdict.type_.to_owned(),
            status: status.to_owned(),
            reason: verdict.reason,
            message: cut(verdict.message),
            last_transition_time: before.map_or(Time(now), |c| c.last_transition_time.clone()),
            observed_generation: Some(generation),
        }
    });
    stamped.collect()
}

/// Finds the condition of a type.
#[must_use]
pub fn find<'a>(conditions: &'a [Condition], type_: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.type_ == type_)
}

/// For how long a condition has not been true; zero if it is true or absent.
pub(crate) fn untrue_for(conditions: &[Condition], type_: &str, now: Timestamp) -> SignedDuration {
    let untrue = find(conditions, type_).filter(|it| it.status != Truth::True.as_str());
    // The default condition of a new resource has no real time.
    let untrue = untrue.filter(|it| it.reason != reasons::NOT_RECONCILED);
    untrue.map_or(SignedDuration::ZERO, |it| {
        now.duration_since(it.last_transition_time.0)
    })
}

/// Shortens a message to [`MESSAGE_BYTES_MAX`].
pub(crate) fn cut(mut message: String) -> String {
    /// Marks the place where a message was cut.
    const REST: char = '…';
    if message.len() > MESSAGE_BYTES_MAX {
        let end = message.floor_char_boundary(MESSAGE_BYTES_MAX - REST.len_utf8());
        message.truncate(end);
        message.push(REST);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(truth: Truth, reason: &str) -> Verdict {
        Verdict::new("Ready", truth, reason, "")
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_transition_time_moves_only_when_the_status_does() {
        let first = conditions(&[], vec![ready(Truth::False, "Starting")], 1, at(10));
        let second = conditions(&first, vec![ready(Truth::False, "PodCrashing")], 2, at(20));
        let third = conditions(&second, vec![ready(Truth::True, "Ready")], 2, at(30));

        assert_eq!(second[0].last_transition_time, Time(at(10)));
        assert_eq!(second[0].reason, "PodCrashing");
        assert_eq!(second[0].observed_generation, Some(2));
        assert_eq!(third[0].last_transition_time, Time(at(30)));
    }

    #[test]
    fn what_another_manifest_may_bring_stalls_a_resource_after_five_minutes() {
        for (reason, second, is_stalled) in [
            ("TopicNotFound", 309, false),
            ("TopicNotFound", 310, true),
            ("TargetFull", 310, false),
        ] {
            let verdicts = || vec![ready(Truth::False, reason)];
            let first = conditions(&[], verdicts(), 1, at(10));
            let later = conditions(&first, verdicts(), 1, at(second));

            assert_eq!(
                find(&later, condition::STALLED).is_some(),
                is_stalled,
                "{reason}"
            );
        }
    }

    #[test]
    fn a_long_message_is_cut_between_two_characters() {
        let long = "é".repeat(MESSAGE_BYTES_MAX);

        let cut = cut(long);

        assert!(cut.len() <= MESSAGE_BYTES_MAX);
        assert!(cut.ends_with('…'));
    }
}
