//! The members of the group in which one of them assigns. None can commit with a generation after
//! it has learned of a later one.

use millrace_engine::group::{Committer, GroupFault, GroupName};
use millrace_node::{JoinGroup, MemberCall, MemberClaim, NamedBytes, SyncGroup};

use super::SESSION_MS;
use crate::client::Client;

/// Short, so that a rebalance seldom outlasts a burst of calls.
const REBALANCE_MS: u32 = 100;

#[derive(Default)]
pub(super) struct ClassicClient {
    claim: MemberClaim,
    /// The claim before the last rebalance.
    old: Option<MemberClaim>,
}

impl Client {
    pub(super) fn join_classic(&self, group: GroupName, member: usize) {
        let join = JoinGroup {
            claim: self.state.groups().classic[member].claim.clone(),
            client: member.to_string(),
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            protocol_type: "sim".into(),
            protocols: vec![NamedBytes {
                name: "any".into(),
                ..NamedBytes::default()
            }],
            ..JoinGroup::default()
        };
        let client = self.clone();
        self.run(async move {
            let joined = client.broker.member_call(&group, MemberCall::Join(join));
            let claim = match joined.await {
                Ok(joined) => MemberClaim {
                    member: joined.member,
                    instance: None,
                    generation: joined.generation,
                },
                Err(refusal) if GroupFault::of(&refusal) == Some(GroupFault::UnknownMember) => {
                    client.state.groups().classic[member].claim = MemberClaim::default();
                    return;
                }
                Err(_) => return,
            };
            client.joined(member, &claim);
            let sync = MemberCall::Sync(SyncGroup {
                claim,
                ..SyncGroup::default()
            });
            drop(client.broker.member_call(&group, sync).await);
        });
    }

    pub(super) fn commit_old(&self, group: GroupName, member: usize) {
        let Some(old) = self.state.groups().classic[member].old.clone() else {
            return;
        };
        let by = Committer {
            member: old.member,
            instance: None,
            generation: old.generation,
        };
        self.commit_stale(group, by, 0);
    }

    fn joined(&self, member: usize, claim: &MemberClaim) {
        self.note(format!(
            "member {member} is in generation {}",
            claim.generation
        ));
        let own = &mut self.state.groups().classic[member];
        let before = std::mem::replace(&mut own.claim, claim.clone());
        if before.member == claim.member && before.generation < claim.generation {
            own.old = Some(before);
        }
    }
}
