//! The members of two consumer groups, one of each kind, and the ordered producers. Each checks the
//! replies to its own calls, unless a disk of the run is damaged.

mod assigned;
mod classic;
mod ordered;

use std::sync::{MutexGuard, PoisonError};

use millrace_engine::group::{Committer, GroupName};
use millrace_node::NewCursor;
use millrace_types::Offset;

use super::{Client, ClientState};
use crate::event::Event;
use crate::plan::{GROUP_MEMBERS, GroupCall, Plan, Step};

/// Index of the topic in which members commit, and to which ordered producers publish.
const TOPIC: usize = 0;
/// Short enough to end in the longer waits and faults of a plan.
const SESSION_MS: u32 = 20_000;

/// What these clients know.
#[derive(Default)]
pub(super) struct GroupClients {
    is_used: bool,
    assigned: [assigned::AssignedClient; GROUP_MEMBERS],
    classic: [classic::ClassicClient; GROUP_MEMBERS],
    ordered: ordered::OrderedClients,
}

impl GroupClients {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            is_used: plan.steps.iter().any(|it| matches!(it, Step::Group { .. })),
            ..Self::default()
        }
    }
}

impl ClientState {
    fn groups(&self) -> MutexGuard<'_, GroupClients> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The group that a call is about, if it is about one.
fn group_of(call: GroupCall) -> Option<GroupName> {
    match call {
        GroupCall::Repeat => None,
        GroupCall::Join | GroupCall::CommitOld => GroupName::new("sim", "classic").ok(),
        _ => GroupName::new("sim", "assigned").ok(),
    }
}

impl Client {
    /// The shard of a call, in a cluster with this many.
    pub(crate) fn shard_of_call(&self, call: GroupCall, shards: u32) -> Option<u32> {
        let of_group = group_of(call).map(|group| group.shard(shards).get());
        of_group.or_else(|| self.shard(&self.address(TOPIC), 0))
    }

    pub(crate) fn call_group(&self, member: usize, call: GroupCall) {
        let Some(group) = group_of(call) else {
            return self.repeat_ordered();
        };
        match call {
            GroupCall::Join => self.join_classic(group, member),
            GroupCall::CommitOld => self.commit_old(group, member),
            GroupCall::CommitLost => self.commit_lost(group, member),
            _ => self.beat(group, member, call),
        }
    }

    /// Makes a commit that the group has to refuse.
    fn commit_stale(&self, group: GroupName, by: Committer, partition: u32) {
        let cursor = NewCursor {
            topic: self.address(TOPIC),
            partition,
            offset: Some(Offset::default()),
            text: String::new(),
        };
        let client = self.clone();
        self.run(async move {
            let what = format!("{group} has taken a commit in {partition} by {by:?}");
            let stored = client.broker.commit_cursors(&group, Some(by), vec![cursor]);
            if stored.await.is_ok_and(|all| all.iter().all(Result::is_ok)) {
                client.broken("stale commits", what);
            }
        });
    }

    fn note(&self, what: String) {
        self.tell(&Event::Group { what });
    }

    fn is_damaged(&self) -> bool {
        self.state.watch.with(|state| {
            let damage = &state.facts.damage;
            damage.may_lose() || damage.is_any()
        })
    }

    fn broken(&self, invariant: &'static str, what: String) {
        if !self.is_damaged() {
            self.state.watch.violated(invariant, what);
        }
    }
}
