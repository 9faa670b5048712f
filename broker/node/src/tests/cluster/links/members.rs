//! What a planned promotion does with the members of groups.

use millrace_engine::group::{Committer, GroupFault};

use super::workers::BRIEF;
use super::*;
use crate::model::groups::beats::{FoundTopic, FoundTopics, MemberBeat, TopicNames};
use crate::model::groups::calls::{JoinGroup, MemberCall, MemberClaim, MemberReply, NamedBytes};
use crate::services::mirrors::readers::ArrivingReader;

fn readers() -> GroupName {
    GroupName::new("shop", "readers").unwrap()
}

/// The first call of a Kafka consumer that subscribes to some topics.
fn joining(topics: &[&str]) -> MemberCall {
    let mut bytes = vec![0, 0, 0, 0, 0, u8::try_from(topics.len()).unwrap()];
    for topic in topics {
        bytes.extend([0, u8::try_from(topic.len()).unwrap()]);
        bytes.extend(topic.as_bytes());
    }
    MemberCall::Join(JoinGroup {
        session_ms: 600_000,
        rebalance_ms: 600_000,
        protocol_type: "consumer".into(),
        protocols: vec![NamedBytes {
            name: "range".into(),
            bytes: bytes.into(),
        }],
        ..JoinGroup::default()
    })
}

impl Site {
    async fn coordinator(&self) -> Broker {
        let leader = self.0.leader(readers().shard(SHARDS), &[0, 1, 2]).await;
        self.0.broker(leader)
    }

    async fn call_as_member(&self, call: MemberCall) -> Result<MemberReply, Refusal> {
        self.coordinator().await.member_call(&readers(), call).await
    }

    /// The first call of a member whose partitions the broker assigns.
    fn first_beat(&self) -> MemberBeat {
        let view = self.broker().catalogue().borrow().clone();
        let topic = FoundTopic {
            address: TOPIC.into(),
            log: view.require_partition(&address(TOPIC), 0).unwrap().1.get(),
            partitions: 1,
        };
        MemberBeat {
            session_ms: 600_000,
            rebalance_ms: 600_000,
            names: Some(TopicNames {
                addresses: vec![TOPIC.into()],
            }),
            found: Some(FoundTopics {
                revision: view.revision(),
                topics: vec![topic],
            }),
            ..MemberBeat::default()
        }
    }
}

#[test]
fn the_wait_for_a_silent_member_ends_before_the_messages_of_a_stopped_queue_expire() {
    sites(77, |east, west| async move {
        east.declare_with(|it| it.rules.ttl_ms = Some(15_000)).await;
        west.follows().await;
        east.publish(BRIEF, "done").await.unwrap();
        east.accept_one(BRIEF).await;
        let first = MemberCall::Beat(Box::new(east.first_beat()));
        east.call_as_member(first).await.unwrap();
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("not committed")).await;

        east.publish(BRIEF, "in time").await.unwrap();

        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert_eq!(west.take(BRIEF).await, ["in time"]);
    });
}

#[test]
fn a_promotion_waits_for_the_first_commit_of_a_member_and_dismisses_it() {
    sites(60, |east, west| async move {
        west.follows().await;
        let first = MemberCall::Beat(Box::new(east.first_beat()));
        let joined = east.call_as_member(first.clone()).await.unwrap();
        let joined = joined.beat.unwrap();
        west.promote(Mode::Planned).await.unwrap();

        west.shows(|it| it.problem.contains("not committed")).await;
        let view = east.broker().catalogue().borrow().clone();
        let topology = view.topology().unwrap();
        let stage = topology.handover(&address(JOBS)).unwrap().stage;
        let waits = |it| stage >= topology.closing_stage(&address(it));
        assert_eq!([TOPIC, JOBS].map(waits), [true, false]);
        let by = Committer {
            member: joined.member.clone(),
            instance: None,
            generation: joined.epoch,
        };
        let cursors = vec![NewCursor {
            topic: address(TOPIC),
            partition: 0,
            offset: Some(Offset::new(2)),
            text: String::new(),
        }];
        let (broker, group) = (east.broker(), readers());
        let committed = broker.commit_cursors(&group, Some(by), cursors).await;
        assert_eq!(committed, Ok(vec![Ok(())]));
        west.shows(|it| it.problem.contains("still has members"))
            .await;
        let next = MemberBeat {
            claim: MemberClaim {
                member: joined.member,
                instance: None,
                generation: joined.epoch,
            },
            ..MemberBeat::default()
        };
        let dismissed = east.call_as_member(MemberCall::Beat(Box::new(next))).await;
        let fault = GroupFault::of(&dismissed.unwrap_err());
        assert_eq!(fault, Some(GroupFault::UnknownMember));
        let refused = east.call_as_member(first).await.unwrap_err();
        assert!(refused.message.contains("handed over"), "{refused}");

        west.shows(|it| it.stage() == Stage::Promoted).await;
        let copy = west.coordinator().await.group(&group).await.unwrap().group;
        assert_eq!(copy.cursors()[&address(TOPIC)][&0].offset, Offset::new(2));
        // No former member is in the way back.
        east.follows().await;
        east.takes_over().await;
    });
}

#[test]
fn a_silent_member_holds_up_no_promotion_and_only_other_topics_can_be_joined() {
    sites(61, |east, west| async move {
        west.follows().await;
        let joined = east.call_as_member(joining(&["orders"])).await.unwrap();

        west.takes_over().await;

        let late = MemberCall::Heartbeat(MemberClaim {
            member: joined.member,
            instance: None,
            generation: joined.generation,
        });
        let fault = GroupFault::of(&east.call_as_member(late).await.unwrap_err());
        assert_eq!(fault, Some(GroupFault::UnknownMember));
        let refused = east.call_as_member(joining(&["orders"])).await.unwrap_err();
        assert!(refused.message.contains("handed over"), "{refused}");
        east.call_as_member(joining(&["own/events"])).await.unwrap();
    });
}

#[test]
fn a_member_without_a_cursor_starts_where_its_partition_ended_at_the_promotion() {
    sites(62, |_, west| async move {
        west.follows().await;
        west.takes_over().await;
        west.publish(TOPIC, "3").await.unwrap();
        let first = MemberBeat {
            client: "tail".into(),
            ..west.first_beat()
        };
        let joining = west.call_as_member(MemberCall::Beat(Box::new(first)));
        joining.await.unwrap();
        let broker = west.broker();
        let ends = |client: &str| {
            broker.ends_at_promotion(ArrivingReader {
                topic: address(TOPIC),
                client: client.into(),
                host: String::new(),
            })
        };

        assert_eq!(ends("tail").await, Ok([(0, Offset::new(2))].into()));
        assert_eq!(ends("monitor").await, Ok([].into()));
        west.pass_seconds(300).await;
        assert_eq!(ends("tail").await, Ok([].into()));
    });
}

#[test]
fn a_dry_run_names_the_consumers_that_also_read_a_topic_outside_the_link() {
    sites(63, |east, west| async move {
        west.follows().await;
        west.synced().await;
        for (group, topics) in [
            ("both", &["orders", "own/events"][..]),
            ("moving", &["orders"]),
            ("staying", &["own/events"]),
        ] {
            let group = GroupName::new("shop", group).unwrap();
            let leader = east.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
            let broker = east.0.broker(leader);
            broker.member_call(&group, joining(topics)).await.unwrap();
        }
        let asked = v1::PromoteLinkRequest {
            name: "dr".into(),
            mode: Mode::Planned.into(),
            dry_run: true,
            topics: Vec::new(),
        };

        let forecast = west.broker().promote_link(asked).await.unwrap();

        let named = Vec::from_iter(forecast.uncopied.iter().flat_map(|it| &it.examples));
        assert_eq!(named, ["group/shop/both reads topic/own/events"]);
    });
}

#[test]
fn the_way_back_reports_a_group_that_still_runs_at_the_old_side() {
    sites(64, |east, west| async move {
        west.follows().await;
        west.synced().await;
        east.call_as_member(joining(&["orders"])).await.unwrap();
        west.promote(Mode::Forced).await.unwrap();
        west.shows(|it| it.stage() == Stage::Promoted).await;
        west.commit_first(&readers()).await;

        east.follows().await;

        let text = "group/shop/readers still has members in this cluster";
        east.shows(|it| it.stopped().next().is_some()).await;
        east.discards(&[JOBS, BOUND]).await;
        east.shows(|it| it.problem.contains(text)).await;
    });
}

#[test]
fn a_former_source_says_that_it_sends_clients_away_until_they_may_read_its_copies() {
    sites(65, |east, west| async move {
        west.follows().await;
        assert!(!west.synced().await.sends_clients_away);
        west.takes_over().await;
        east.follows().await;
        assert!(east.synced().await.sends_clients_away);

        let broker = east.broker();
        broker.reclaim_demoted(spec("", "shop/*")).await.unwrap();

        assert!(!east.synced().await.sends_clients_away);
        assert_eq!(east.publish(TOPIC, "no").await, Err(ErrorCode::NotAllowed));
        east.call_as_member(joining(&["orders"])).await.unwrap();
    });
}

#[test]
fn a_member_that_comes_to_the_standby_during_a_promotion_waits_for_its_end() {
    sites(66, |east, west| async move {
        west.follows().await;
        east.call_as_member(joining(&["orders"])).await.unwrap();
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("not committed")).await;

        let early = west.call_as_member(joining(&["orders"])).await.unwrap_err();

        assert!(early.code.is_retryable(), "{early}");
        west.shows(|it| it.stage() == Stage::Promoted).await;
        west.call_as_member(joining(&["orders"])).await.unwrap();
    });
}
