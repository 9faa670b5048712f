//! Failure policies below feature level 4, where the leader decides alone. The policy of a
//! `Receive` call is part of the call's id, which owns the leases. So a leader needs no table of
//! calls, and the next leader knows the policy, too.

use millrace_engine::command::Command;
use millrace_engine::{FailurePolicy, Gone, Needs};
use millrace_types::{RULES_LEVEL, SessionId};

/// The bit of a call's id that is set if each lost message has failed. The other 63 are random.
const COUNT: u64 = 1;

/// The id of a call with this policy.
pub(crate) const fn call_id(policy: FailurePolicy, random: SessionId) -> SessionId {
    SessionId::new(match policy {
        FailurePolicy::Suspect => random.get() & !COUNT,
        FailurePolicy::Count | FailurePolicy::Requeue => random.get() | COUNT,
    })
}

/// True if the call with this id has `FailurePolicy::Suspect`.
pub(crate) const fn makes_suspects(call: SessionId) -> bool {
    call.get() & COUNT == 0
}

/// The feature level of policies that a leader cannot follow alone.
pub(crate) const NEEDS: Needs = Needs {
    level: RULES_LEVEL,
    field: "failure_policy",
};

/// Removes from a command what version 0.2.0 cannot read and the leader decides alone.
pub(crate) fn leave_to_leader(command: &mut Command) {
    match command {
        Command::Acquire {
            policy, waiting, ..
        } => {
            *waiting = 0;
            if *policy == FailurePolicy::Count {
                *policy = FailurePolicy::default();
            }
        }
        Command::DetachSession { gone, .. } => *gone = Gone::default(),
        _ => {}
    }
}
