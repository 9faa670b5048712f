//! The contents of the commands that feature level 5 brings or extends.

use millrace_engine::catalogue::{
    ExchangeCommand, LinkCommand, LinkStage, ListenerChange, PolicyChange, PolicyOwner,
};
use millrace_engine::client_sessions::{ClientChange, ClientCommand};
use millrace_engine::command::Command;
use millrace_engine::commit::{CommitDecision, CommitStep, ExchangeWay};
use millrace_engine::group::GroupChange;
use millrace_engine::mirror::{
    DelayStep, Demotion, ExchangeStage, FailedMessage, LinkFence, LinkRole, MirrorAppend,
    MirrorChange, MirrorRun, ProgressPage, Promotion, SourceMark,
};
use millrace_engine::outbox::{OutboxChange, TargetKind};
use millrace_engine::transaction::{Decision, EpochRule, Participant, TransactionChange};
use millrace_engine::{CatalogueCommand, Expired};

use super::Kinds;

/// Notes something that has to be found once.
fn once(kinds: &mut Kinds, name: &'static str, is_found: bool) {
    kinds.note(name, 5, 1, is_found.then_some(&()));
}

pub(super) fn data_command(kinds: &mut Kinds, command: &Command) {
    match command {
        Command::ConfigureQueue { role: Some(it), .. }
        | Command::ConfigurePartition { role: Some(it), .. } => role(kinds, it),
        Command::OpenSession { selector, .. } => {
            once(kinds, "OpenSession.selector", selector.is_some());
        }
        Command::Renumber { expired, .. } => {
            variants!(kinds, expired, 5: [Expired::Remove, Expired::Keep]);
        }
        Command::Group { group_change, .. } => {
            let is_found = matches!(group_change.as_deref(), Some(GroupChange::Advance(..)));
            once(kinds, "GroupChange::Advance", is_found);
        }
        Command::Clients {
            client_command: Some(it),
        } => {
            let has_limits = |it: &ClientChange| matches!(it, ClientChange::ConnectWithin(..));
            let changes = match &**it {
                ClientCommand::Batch { changes, .. } => changes.as_slice(),
                _ => &[],
            };
            once(
                kinds,
                "ClientChange::ConnectWithin",
                changes.iter().any(has_limits),
            );
            let noted = (changes.iter()).any(|it| matches!(it, ClientChange::NoteRetained { .. }));
            kinds.note("ClientChange::NoteRetained", 6, 1, noted.then_some(&()));
        }
        Command::Outbox {
            outbox_change: Some(it),
        } => outbox(kinds, it),
        Command::Transaction {
            transaction: Some(it),
        } => transaction(kinds, it),
        Command::Mirror { mirror: Some(it) } => mirror(kinds, it),
        _ => {}
    }
}

pub(super) fn catalogue_command(kinds: &mut Kinds, command: &CatalogueCommand) {
    match command {
        CatalogueCommand::Exchange { exchange: Some(it) } => {
            variants!(kinds, it,
                6: [ExchangeCommand::Listen(ListenerChange::Home { .. })],
                4: [
                    ExchangeCommand::Bind { .. }, ExchangeCommand::Delete { .. },
                    ExchangeCommand::Listen(_),
                ],
                5: [ExchangeCommand::Replace { .. }],
            );
            if let ExchangeCommand::Bind { made, .. } | ExchangeCommand::Replace { made, .. } = it {
                let selects = made.iter().any(|it| it.selector.expression.is_some());
                once(kinds, "Selector.expression", selects);
            }
        }
        CatalogueCommand::Policy(change) => {
            settings!(kinds, PolicyChange = &**change, 5: [namespace, name, owner, wire, before]);
            variants!(kinds, owner, 5: [
                PolicyOwner::Client, PolicyOwner::Resource, PolicyOwner::File,
            ]);
            once(kinds, "the removal of a policy", wire.is_none());
        }
        CatalogueCommand::Link { link: Some(it) } => link(kinds, it),
        _ => {}
    }
}

fn outbox(kinds: &mut Kinds, change: &OutboxChange) {
    variants!(kinds, change,
        4: [OutboxChange::Routed { .. }, OutboxChange::Arrived { .. }],
        5: [
            OutboxChange::HandOver(_), OutboxChange::Delay(_), OutboxChange::ForgetDelayed(_),
            OutboxChange::Evacuate(_), OutboxChange::Commit(_),
        ],
        6: [
            OutboxChange::RedirectDeleted { .. }, OutboxChange::DiscardDeleted(_),
            OutboxChange::Discard { .. }, OutboxChange::RoutedEach { .. },
            OutboxChange::ReleaseDue(_),
        ],
    );
    let OutboxChange::Commit(step) = change else {
        return;
    };
    variants!(kinds, step, 5: [
        CommitStep::Decide(_), CommitStep::Refuse { .. }, CommitStep::Pin(..),
        CommitStep::Resolve(_), CommitStep::Finish(_), CommitStep::Release(_),
        CommitStep::Forget(_),
    ]);
    if let CommitStep::Decide(decision) = step {
        settings!(kinds, CommitDecision = &**decision, 5: [
            id, pinned, inputs, cursors, sizes, shares, exchanges,
        ]);
        for (_, share) in shares {
            let is_partition = share.target.kind == TargetKind::Partition;
            kinds.note("a commit to a partition", 5, 2, Some(&is_partition));
        }
        for copy in exchanges {
            variants!(kinds, copy.way, 5: [ExchangeWay::Listeners, ExchangeWay::Delay]);
        }
    }
}

fn transaction(kinds: &mut Kinds, change: &TransactionChange) {
    variants!(kinds, change, 5: [
        TransactionChange::Init { .. }, TransactionChange::Enlist(_),
        TransactionChange::End { epoch: EpochRule::Raise, .. },
        TransactionChange::End { decision: Decision::Commit, .. },
        TransactionChange::End { decision: Decision::Abort, .. },
        TransactionChange::Abort(_), TransactionChange::Complete(_),
        TransactionChange::Stage { .. },
        TransactionChange::Finish(_, Decision::Commit),
        TransactionChange::Finish(_, Decision::Abort),
    ], 6: [TransactionChange::Upgrade]);
    if let TransactionChange::Enlist(new) = change {
        for one in &new.participants {
            variants!(kinds, one, 5: [Participant::Partition(..), Participant::Group(_)]);
        }
    }
}

fn link(kinds: &mut Kinds, command: &LinkCommand) {
    variants!(kinds, command, 5: [
        LinkCommand::Put { .. }, LinkCommand::Delete(_), LinkCommand::Note { .. },
        LinkCommand::SetStage { from: LinkStage::Paused, .. },
        LinkCommand::SetStage { to: LinkStage::Promoting, .. },
        LinkCommand::SetStage { to: LinkStage::Cancelling, .. }, LinkCommand::SetStage { .. },
        LinkCommand::Promote { promotion: Promotion::Planned, .. },
        LinkCommand::Promote { promotion: Promotion::Forced, .. },
        LinkCommand::Follow { anew: false, .. }, LinkCommand::Follow { anew: true, .. },
        LinkCommand::Demote { stage: None, .. }, LinkCommand::Demote { stage: Some(_), .. },
    ], 6: [LinkCommand::Handover(_), LinkCommand::Copies(_)]);
}

fn role(kinds: &mut Kinds, role: &LinkRole) {
    settings!(kinds, LinkRole = role, 5: [source, demoted]);
    if let Some(source) = source {
        variants!(kinds, source.promoted, 5: [
            Option::None, Some(Promotion::Planned), Some(Promotion::Forced),
        ]);
    }
    if let Some(demoted) = demoted {
        variants!(kinds, demoted.stage, 5: [
            Demotion::Draining, Demotion::Sealed, Demotion::Stopped,
        ]);
    }
}

fn mirror(kinds: &mut Kinds, change: &MirrorChange) {
    variants!(kinds, change, 5: [
        MirrorChange::Append(_), MirrorChange::Queue(_), MirrorChange::Group(_),
        MirrorChange::Fence(_), MirrorChange::Delayed(_),
    ], 6: [MirrorChange::Copy(_)]);
    match change {
        MirrorChange::Append(append) => {
            settings!(kinds, MirrorAppend = append, 5: [log, epoch, source, from, to, skips, runs]);
            settings!(kinds, SourceMark = source, 5: [log, life, first, tombstones, former]);
            for run in runs {
                settings!(kinds, MirrorRun = run, 5: [first, stored_at, batch, live]);
            }
        }
        MirrorChange::Queue(progress) => {
            settings!(kinds, ProgressPage = &progress.page, 5: [
                source, offsets, alive, failed, paused, bindings,
            ]);
            for one in failed {
                settings!(kinds, FailedMessage = one, 5: [offset, attempts, until, parked]);
            }
        }
        MirrorChange::Group(_) | MirrorChange::Copy(_) => {}
        MirrorChange::Fence(fence) => {
            settings!(kinds, LinkFence = fence, 5: [revision, epochs, sealed, exchanges]);
            for stage in exchanges.values() {
                variants!(kinds, stage, 5: [
                    ExchangeStage::Sealed, ExchangeStage::Stopped, ExchangeStage::Mirror,
                ]);
            }
        }
        MirrorChange::Delayed(change) => variants!(kinds, change.step, 5: [
            DelayStep::Append { .. }, DelayStep::Remove { .. }, DelayStep::DropHandedOver,
        ]),
    }
}
