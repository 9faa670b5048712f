//! Single rebalances, step by step.

use millrace_engine::group::GroupFault::{
    self, Fenced, Full, IdRequired, OldGeneration, OtherProtocol, Rebalancing, SessionTimeout,
    UnknownMember,
};
use millrace_engine::group::MEMBERS_BYTES_MAX;

use super::{Leader, REBALANCE_MS, SESSION_MS, claim, join, protocol, sync};
use crate::model::groups::calls::{JoinGroup, MemberCall, MemberReply, NamedBytes};
use crate::model::groups::coordinator::CallTicket;

impl Leader {
    fn join(&mut self, join: JoinGroup) -> CallTicket {
        let ticket = self.send(MemberCall::Join(join));
        self.flush();
        ticket
    }

    fn now(&mut self, call: MemberCall) -> Result<MemberReply, Option<GroupFault>> {
        let ticket = self.send(call);
        self.flush();
        self.reply(ticket).expect("the call waits")
    }

    fn joined(&self, ticket: CallTicket) -> MemberReply {
        self.reply(ticket).expect("the join waits").unwrap()
    }

    fn beat(&mut self, of: &MemberReply, instance: Option<&str>) -> Option<GroupFault> {
        let claim = claim(&of.member, instance, of.generation);
        self.now(MemberCall::Heartbeat(claim)).err().flatten()
    }

    /// Lets time pass while some members send heartbeats.
    fn live(&mut self, millis: u32, members: &[&MemberReply]) {
        for _ in 0..millis / 1_000 {
            for member in members {
                self.beat(member, None);
            }
            self.pass(1_000);
        }
    }
}

/// A group in generation 1, whose first member leads.
fn stable(instances: [Option<&str>; 2]) -> (Leader, MemberReply, MemberReply) {
    let mut leader = Leader::new();
    let tickets = instances.map(|instance| leader.join(join("", instance)));
    leader.pass(500);
    let [a, b] = tickets.map(|ticket| leader.joined(ticket));
    leader.now(sync(&a, None)).unwrap();
    (leader, a, b)
}

#[test]
fn members_that_start_together_share_one_generation_and_hear_of_it_once_it_is_stored() {
    let mut leader = Leader::new();
    let mut asking = join("", None);
    asking.asks_for_id = true;
    let asked = leader.join(asking);
    assert_eq!(leader.reply(asked), Some(Err(Some(IdRequired))));
    let id = leader.calls[&asked].clone().unwrap().unwrap_err().metadata["member"].clone();
    let first = leader.join(join(&id, None));
    leader.pass(499);
    let second = leader.join(join("", None));
    leader.pass(499);
    assert_eq!(leader.reply(first), None);
    leader.pass(1);
    let (a, b) = (leader.joined(first), leader.joined(second));
    assert_eq!((a.generation, &a.leader, &a.member), (1, &id, &id));
    assert_eq!((a.members.len(), b.members.len()), (2, 0));

    let follower = leader.send(sync(&b, None));
    leader.send(sync(&a, None));
    assert_eq!(leader.reply(follower), None);
    leader.flush();
    assert_eq!(
        leader.joined(follower).assignment,
        format!("{} 1", b.member)
    );
}

#[test]
fn a_join_that_does_not_fit_is_refused_and_disturbs_nobody() {
    let changed = |change: fn(&mut JoinGroup)| {
        let mut join = join("", None);
        change(&mut join);
        join
    };
    let huge = |join: &mut JoinGroup| join.protocols[0].bytes = vec![0; MEMBERS_BYTES_MAX].into();
    for (join, fault) in [
        (join("made-up", None), UnknownMember),
        (changed(|it| it.session_ms = 5_999), SessionTimeout),
        (changed(|it| it.session_ms = 1_800_001), SessionTimeout),
        (
            changed(|it| it.protocol_type = "connect".into()),
            OtherProtocol,
        ),
        (
            changed(|it| it.protocols[0].name = "sticky".into()),
            OtherProtocol,
        ),
        (changed(|it| it.protocols.clear()), OtherProtocol),
        (changed(huge), Full),
    ] {
        let (mut leader, a, _) = stable([None, None]);
        assert_eq!(leader.now(MemberCall::Join(join)), Err(Some(fault)));
        assert_eq!(leader.beat(&a, None), None, "{fault:?}");
    }
}

#[test]
fn the_protocol_is_the_one_that_all_know_and_most_prefer() {
    let mut leader = Leader::new();
    let tickets = ["abc", "xcb", "cba"].map(|names| {
        let named = |name: char| protocol(&name.to_string(), b't', 0);
        let protocols: Vec<NamedBytes> = names.chars().map(named).collect();
        leader.join(JoinGroup {
            protocols,
            ..join("", None)
        })
    });
    leader.pass(500);
    assert_eq!(leader.joined(tickets[0]).protocol, "c");
}

#[test]
fn a_follower_causes_a_rebalance_only_with_a_new_subscription() {
    let (mut leader, a, b) = stable([None, None]);
    assert_eq!(
        leader.now(MemberCall::Join(join(&b.member, None))),
        Ok(b.clone())
    );
    assert_eq!(leader.beat(&a, None), None);
    // A cooperative member says in this way that it has given up partitions.
    let mut revoked = join(&b.member, None);
    revoked.protocols = vec![protocol("range", b't', 1)];
    let ticket = leader.join(revoked);
    assert_eq!(leader.beat(&a, None), Some(Rebalancing));
    leader.join(join(&a.member, None));
    assert_eq!(leader.joined(ticket).generation, 2);
    assert_eq!(leader.beat(&a, None), Some(OldGeneration));
}

#[test]
fn a_member_is_removed_when_it_is_silent_or_late_or_never_assigns() {
    let (mut leader, a, b) = stable([None, None]);
    leader.live(SESSION_MS - 1_000, &[&a]);
    assert_eq!(leader.beat(&a, None), None);
    leader.pass(1_000);
    assert_eq!(leader.beat(&a, None), Some(Rebalancing));
    assert_eq!(leader.beat(&b, None), Some(UnknownMember));

    let waiting = leader.join(join("", None));
    leader.live(REBALANCE_MS - 1_000, &[&a]);
    assert_eq!(leader.reply(waiting), None);
    leader.live(1_000, &[&a]);
    let c = leader.joined(waiting);
    // The removal of the last stored member has ended a generation, too.
    assert_eq!((c.generation, c.members.len()), (3, 1));

    leader.live(REBALANCE_MS - 1_000, &[&c]);
    assert_eq!(leader.beat(&c, None), None);
    leader.pass(1_000);
    assert_eq!(leader.beat(&c, None), Some(UnknownMember));
    assert_eq!(leader.coordinator.next_deadline(), None);
}

#[test]
fn a_new_leader_keeps_the_generation_and_starts_the_sessions_anew() {
    let (mut leader, a, b) = stable([None, None]);
    leader.pass(SESSION_MS - 1);
    leader.fail_over();
    leader.pass(SESSION_MS - 1);
    assert_eq!(leader.beat(&a, None), None);
    let synced = leader.now(sync(&a, None)).unwrap();
    assert_eq!(synced.assignment, format!("{} 1", a.member));
    leader.pass(1);
    assert_eq!(leader.beat(&b, None), Some(UnknownMember));
    leader.fail_over();
    assert_eq!(leader.beat(&a, None), Some(Rebalancing));
}

#[test]
fn a_static_member_returns_without_a_rebalance_and_fences_its_former_self() {
    for can_skip_assignment in [false, true] {
        let (mut leader, a, b) = stable([Some("A"), Some("B")]);
        let mut again = JoinGroup {
            can_skip_assignment,
            protocols: vec![protocol("range", b't', 9)],
            ..join("", Some("A"))
        };
        let back = leader.now(MemberCall::Join(again.clone())).unwrap();
        assert_eq!(back.generation, 1);
        assert_eq!(back.leader == back.member, can_skip_assignment);
        assert_eq!(back.skips_assignment, can_skip_assignment);
        let synced = leader.now(sync(&back, Some("A"))).unwrap();
        assert_eq!(synced.assignment, format!("{} 1", a.member));
        assert_eq!(leader.beat(&a, Some("A")), Some(Fenced));
        assert_eq!(leader.beat(&b, Some("B")), None);

        again.protocols = vec![protocol("range", b'u', 9)];
        let first = leader.join(again.clone());
        assert_eq!(leader.beat(&b, Some("B")), Some(Rebalancing));
        leader.join(again);
        assert_eq!(leader.reply(first), Some(Err(Some(Fenced))));
    }
}

#[test]
fn a_static_member_outlasts_a_round_but_can_be_removed_by_its_instance_id() {
    let (mut leader, a, b) = stable([Some("A"), None]);
    let mut changed = join(&b.member, None);
    changed.protocols = vec![protocol("range", b'u', 0)];
    let ticket = leader.join(changed);
    leader.live(REBALANCE_MS, &[&a]);
    let b = leader.joined(ticket);
    assert_eq!((&b.leader, b.members.len()), (&b.member, 2));
    let leave = |instance| MemberCall::Leave(claim("", Some(instance), 0));
    assert_eq!(leader.now(leave("Z")), Err(Some(UnknownMember)));
    leader.now(leave("A")).unwrap();
    assert_eq!(leader.stored().members.len(), 1);
}
