//! The random steps of the queue model, and how frequent each one is.

use millrace_engine::command::{Blame, Command, Settle, Window};
use millrace_types::LogId;
use proptest::prelude::*;

use super::OTHER;
use crate::support::DEAD;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Pass(u64),
    Publish(u32),
    Transfer {
        off: u64,
        read: u64,
        matched: u32,
    },
    AcceptDead {
        off: i64,
        count: u32,
    },
    Open {
        session: u64,
        window: Window,
        lease_ms: Option<u64>,
    },
    Attach {
        session: u64,
        window: Window,
        claim: u64,
    },
    Detach {
        session: u64,
        stale: bool,
    },
    SetWindow {
        session: u64,
        window: Window,
    },
    Close(u64),
    Acquire {
        owner: u64,
        max: u32,
        bytes: u64,
    },
    Settle(Vec<(prop::sample::Index, Settle)>),
    Sent {
        session: u64,
        stale: bool,
        which: u64,
        blame: Blame,
    },
    /// The leader decides what the end of a `Receive` call's leases means.
    Judge {
        owner: u64,
        which: u64,
        blame: Blame,
    },
    Confirm(usize),
    Aim(Option<LogId>),
    Redirect(u64),
    Freeze,
    Thaw,
    Lead,
}

fn windows() -> impl Strategy<Value = Window> {
    let bytes = prop_oneof![Just(u64::MAX), 0..600_u64];
    (0..5_u32, bytes).prop_map(|(messages, bytes)| Window { messages, bytes })
}

fn settles() -> impl Strategy<Value = Settle> {
    let note = String::new;
    prop_oneof![
        3 => Just(Settle::Accept),
        1 => (0..20_u64).prop_map(|delay_ms| Settle::Release { delay_ms }),
        3 => prop::option::of(0..20_u64)
            .prop_map(move |delay_ms| Settle::Retry { delay_ms, note: note() }),
        1 => Just(Settle::Reject { note: note() }),
        1 => Just(Settle::Extend),
    ]
}

fn blames() -> impl Strategy<Value = Blame> {
    prop_oneof![
        Just(Blame::Undecided),
        Just(Blame::Failed),
        Just(Blame::Spared),
        Just(Blame::Suspected),
        Just(Blame::Suspected),
    ]
}

pub(super) fn steps() -> impl Strategy<Value = Step> {
    let session = 1..4_u64;
    let settle = (any::<prop::sample::Index>(), settles());
    prop_oneof![
        4 => prop_oneof![0..10_u64, 0..700_u64].prop_map(Step::Pass),
        4 => (1..8_u32).prop_map(Step::Publish),
        1 => (0..2_u64, 0..9_u64, 0..6_u32)
            .prop_map(|(off, read, matched)| Step::Transfer { off, read, matched }),
        1 => (-2..2_i64, 1..4_u32).prop_map(|(off, count)| Step::AcceptDead { off, count }),
        2 => (session.clone(), windows(), prop::option::of(1000..1500_u64))
            .prop_map(|(session, window, lease_ms)| Step::Open { session, window, lease_ms }),
        1 => (session.clone(), windows(), any::<u64>())
            .prop_map(|(session, window, claim)| Step::Attach { session, window, claim }),
        1 => (session.clone(), prop::bool::weighted(0.2))
            .prop_map(|(session, stale)| Step::Detach { session, stale }),
        1 => (session.clone(), windows())
            .prop_map(|(session, window)| Step::SetWindow { session, window }),
        3 => (session.clone(), prop::bool::weighted(0.1), any::<u64>(), blames()).prop_map(
            |(session, stale, which, blame)| Step::Sent { session, stale, which, blame }
        ),
        1 => (10..12_u64, any::<u64>(), blames())
            .prop_map(|(owner, which, blame)| Step::Judge { owner, which, blame }),
        1 => session.prop_map(Step::Close),
        2 => (10..12_u64, 0..5_u32, 0..400_u64)
            .prop_map(|(owner, max, bytes)| Step::Acquire { owner, max, bytes }),
        6 => prop::collection::vec(settle, 1..6).prop_map(Step::Settle),
        1 => (0..4_usize).prop_map(Step::Confirm),
        1 => prop_oneof![Just(None), Just(Some(DEAD)), Just(Some(OTHER))].prop_map(Step::Aim),
        2 => (0..4_u64).prop_map(Step::Redirect),
        1 => Just(Step::Freeze),
        2 => Just(Step::Thaw),
        1 => Just(Step::Lead),
    ]
}

/// The command for `Step::Open`.
pub(super) fn open(
    session: millrace_types::SessionId,
    window: Window,
    lease_ms: Option<u64>,
) -> Command {
    Command::OpenSession {
        session,
        queue: crate::support::QUEUE,
        consumer: String::new(),
        window,
        ttl_ms: crate::naive::TTL_MS,
        lease_ms,
        policy: millrace_engine::FailurePolicy::Suspect,
        user: None,
        sharing: Default::default(),
        selector: None,
        prefetches: false,
    }
}
