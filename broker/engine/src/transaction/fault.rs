//! The reasons for which a step of a transaction is refused. They are finer than error codes, and
//! travel in the metadata of a refusal.

use alloc::format;
use alloc::string::ToString as _;

use millrace_types::{ErrorCode, Refusal};

use crate::group::GroupName;

const KEY: &str = "transaction_fault";

/// Why a step of a transaction is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionFault {
    /// A newer producer, the time limit or an administrator has raised the epoch.
    Fenced,
    /// The transactional id is unknown, or has another producer id.
    UnknownProducer,
    /// No transaction is open, it lacks the participant, or it has ended the other way.
    WrongStage,
    /// The participants of the previous transaction have not all finished.
    Finishing,
    /// The time limit is out of range.
    Timeout,
    /// A write has arrived after the end of its transaction.
    Ended,
    /// A limit of the namespace or the shard is reached.
    Full,
}

impl TransactionFault {
    const ALL: [Self; 7] = [
        Self::Fenced,
        Self::UnknownProducer,
        Self::WrongStage,
        Self::Finishing,
        Self::Timeout,
        Self::Ended,
        Self::Full,
    ];

    /// The fault that a refusal carries, if it has one.
    #[must_use]
    pub fn of(refusal: &Refusal) -> Option<Self> {
        let name = refusal.metadata.get(KEY)?;
        Self::ALL.into_iter().find(|it| it.parts().0 == name)
    }

    /// The refusal with this text.
    #[must_use]
    pub fn refusal(self, text: &str) -> Refusal {
        let (name, code) = self.parts();
        Refusal::new(code, text).with(KEY, name)
    }

    /// Checks the time limit that a producer asks for.
    ///
    /// # Errors
    /// The fault `Timeout`.
    pub fn check_timeout(id: &GroupName, timeout_ms: u64, max: u64) -> Result<(), Refusal> {
        if (1..=max).contains(&timeout_ms) {
            return Ok(());
        }
        let text = format!("has a time limit of {timeout_ms} ms; want 1 to {max}");
        Err(Self::Timeout.because(id, &text))
    }

    /// The refusal with a text that continues the transactional id.
    pub(super) fn because(self, id: &GroupName, text: &str) -> Refusal {
        let (namespace, name) = (id.namespace(), id.name());
        self.refusal(&format!("the transactional id {namespace}/{name} {text}"))
    }

    /// Refuses if a namespace would use more than `limit`, or its shard more than some such limits.
    pub(super) fn check_limit(
        namespace: &str,
        used: LimitUse,
        limit: usize,
        unit: &str,
    ) -> Result<(), Refusal> {
        let (limit, scope) = if used.of_namespace > limit {
            (limit, "a namespace in a shard")
        } else if used.of_shard > limit * super::SHARD_FACTOR {
            (limit * super::SHARD_FACTOR, "a shard")
        } else {
            return Ok(());
        };
        let text = format!(
            "the transactions of {namespace} would exceed the limit of {limit} {unit} for {scope}"
        );
        Err(Self::Full.refusal(&text).with("limit", limit.to_string()))
    }

    const fn parts(self) -> (&'static str, ErrorCode) {
        match self {
            Self::Fenced => ("Fenced", ErrorCode::StaleProducer),
            Self::UnknownProducer => ("UnknownProducer", ErrorCode::StaleProducer),
            Self::WrongStage => ("WrongStage", ErrorCode::RevisionConflict),
            Self::Finishing => ("Finishing", ErrorCode::ShardUnavailable),
            Self::Timeout => ("Timeout", ErrorCode::InvalidArgument),
            Self::Ended => ("Ended", ErrorCode::StaleProducer),
            Self::Full => ("Full", ErrorCode::LimitReached),
        }
    }
}

/// What would be in use after a change.
#[derive(Clone, Copy)]
pub(super) struct LimitUse {
    pub(super) of_namespace: usize,
    pub(super) of_shard: usize,
}
