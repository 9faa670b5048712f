//! Links and copies that are made a second time repeat nothing.

use millrace_engine::client_sessions::Farewell;

use super::exchanges::{DELAYED, DUE};
use super::replication::{WORK, with_replicas};
use super::state::{DEVICES, HOUR, PLANT};
use super::*;
use crate::tests::cluster::last_values::plant;

impl Site {
    /// Does what follows a restore from old volumes.
    pub(super) async fn renumbers(&self) {
        let broker = self.broker();
        let at = broker.wall();
        for shard in (0..=SHARDS).map(ShardId::new) {
            broker.begin_anew(shard, at).await.unwrap();
        }
    }

    pub(super) async fn follows_only(&self, topics: &str) {
        let asked = v1::CreateLinkRequest {
            spec: Some(v1::LinkSpec {
                queues: Vec::new(),
                ..spec("dr", topics)
            }),
            ..Default::default()
        };
        self.broker().create_link(asked).await.unwrap();
        self.synced().await;
    }
}

#[test]
fn a_new_link_removes_what_the_source_has_deleted_since_the_old_one() {
    sites(80, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        east.0.keep(0, ["gone=1", "kept=1"]).await;
        let names = ["gone", "moved", "own"];
        let [gone, moved, own] = names.map(|it| GroupName::new("shop", it).unwrap());
        east.commit_first(&gone).await;
        east.commit_first(&moved).await;
        for client_id in ["gone", "kept", "moved"] {
            let session = east.enrol(client_id, HOUR).await;
            session.disconnect(Farewell::Normal, None).await;
        }
        east.command("1").await;
        east.command("2").await;
        west.follows_all_topics().await;

        assert_eq!(west.broker().delete_link("dr").await, Ok(true));
        west.pass_seconds(2).await;
        west.commit_first(&own).await;
        west.commit_first(&moved).await;
        west.0.keep(0, ["own=1"]).await;
        assert_eq!(west.fetch("moved", 1).await, ["1"]);
        assert_eq!(east.fetch("gone", 2).await, ["1", "2"]);
        for client_id in ["gone", "moved"] {
            let session = east.connect(client_id, HOUR).await.unwrap();
            session
                .disconnect(Farewell::Normal, Some(Duration::ZERO))
                .await;
        }
        east.0.keep(0, ["gone="]).await;
        east.broker().delete_group(&gone).await.unwrap();
        east.broker().delete_group(&moved).await.unwrap();

        west.follows_all_topics().await;
        west.takes_over().await;

        assert_eq!(west.fetch("gone", 9).await, [""; 0]);
        assert_eq!(west.fetch("kept", 9).await, ["1", "2"]);
        assert_eq!(west.fetch("moved", 9).await, ["2"]);
        let mut values = west.0.values(0, "#").await;
        values.sort();
        assert_eq!(values, ["kept=1", "own=1"]);
        assert_eq!(west.find_group(&gone).await, Err(ErrorCode::NoSuchGroup));
        assert_eq!(west.find_group(&own).await, Ok(()));
        assert_eq!(west.find_group(&moved).await, Ok(()));
        west.sound_bodies().await;
    });
}

/// The old side has a queue outside the link, and both sides write to its topic after a promotion.
async fn discards_beside_own_queue(east: Site, west: Site, mode: Mode) {
    west.follows_only("shop/*").await;
    west.promote(mode).await.unwrap();
    west.shows(|it| it.stage() == Stage::Promoted).await;
    west.pass_seconds(5).await;
    east.broker()
        .reclaim_demoted(spec("", "shop/*"))
        .await
        .unwrap();
    east.publish(TOPIC, "east").await.unwrap();
    west.publish(TOPIC, "west").await.unwrap();
    east.follows_only("shop/*").await;

    east.discards(&[TOPIC]).await;

    east.pass_seconds(10).await;
    assert_eq!(east.take(BOUND).await, ["1", "2", "east", "west"]);
}

#[test]
fn a_queue_outside_the_link_keeps_its_position_in_a_new_copy() {
    sites(81, |east, west| {
        discards_beside_own_queue(east, west, Mode::Forced)
    });
}

#[test]
fn a_queue_outside_the_link_misses_nothing_at_offsets_that_both_sides_have_used() {
    sites(82, |east, west| {
        discards_beside_own_queue(east, west, Mode::Planned)
    });
}

#[test]
fn a_link_spares_the_group_of_a_deleted_link_with_other_topics() {
    const OTHER: &str = "topic/shop/other";
    sites(83, |east, west| async move {
        let group = GroupName::new("shop", "readers").unwrap();
        east.0.declare(vec![topic(OTHER, 1)]).await;
        east.publish(OTHER, "1").await.unwrap();
        east.commit_first(&group).await;
        west.follows_only("shop/orders").await;
        assert_eq!(west.broker().delete_link("dr").await, Ok(true));
        west.follows_only("shop/other").await;
        let own = vec![NewCursor {
            topic: address(OTHER),
            partition: 0,
            offset: Some(Offset::new(1)),
            text: String::new(),
        }];

        west.broker()
            .commit_cursors(&group, None, own)
            .await
            .unwrap();
        west.caught_up().await;

        let leader = west.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
        let found = west.0.broker(leader).group(&group).await.unwrap().group;
        assert!(found.cursors().contains_key(&address(OTHER)));
    });
}

#[test]
fn a_queue_of_the_standby_keeps_its_position_when_the_source_is_restored() {
    sites(84, |east, west| async move {
        west.follows_only("shop/*").await;
        west.0.declare(vec![bound(BOUND, TOPIC, "#")]).await;
        west.accept_one(BOUND).await;
        west.accept_one(BOUND).await;
        east.renumbers().await;
        east.publish(TOPIC, "new").await.unwrap();

        west.discards(&[TOPIC]).await;

        let next = loop {
            let broker = west.0.broker(west.leader(BOUND).await);
            match broker.receive(receive(BOUND, 1, SOON / 2)).await {
                // The shard may move to its preferred leader during the wait.
                Err(it) if it.code == ErrorCode::NotLeader => {}
                next => break next.unwrap(),
            }
        };
        assert_eq!(texts(&next), ["new"]);
    });
}

#[test]
fn a_group_of_the_standby_keeps_its_offset_when_the_source_is_restored() {
    sites(88, |east, west| async move {
        let group = GroupName::new("shop", "own").unwrap();
        west.follows_only("shop/*").await;
        west.commit_first(&group).await;
        east.renumbers().await;
        east.set(Fault::PullsCut);

        west.discards(&[TOPIC]).await;

        west.pass_seconds(90).await;
        let ahead = Read {
            address: address(TOPIC),
            partition: 0,
            from: Position::Offset(Offset::new(1)),
            messages_max: 1,
            bytes_max: 1,
        };
        let reader = west.0.broker(west.leader(TOPIC).await);
        assert!(reader.read(ahead).await.unwrap().records.is_empty());
        let leader = west.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
        let broker = west.0.broker(leader);
        let shard = group.shard(SHARDS);
        let stored = move |it: &millrace_engine::Shard| it.groups().get(&group).cloned();
        let found = broker.core.ask(shard, stored).await.unwrap().unwrap();
        let cursor = &found.cursors()[&address(TOPIC)][&0];
        let view = broker.catalogue().borrow().clone();
        let log = view.lookup(&address(TOPIC)).unwrap().partitions()[0].1;
        assert_eq!((cursor.log, cursor.offset), (log, Offset::new(1)));
    });
}

#[test]
fn a_group_of_the_standby_keeps_an_offset_in_a_partition_that_the_restored_source_lacks() {
    sites(89, |east, west| async move {
        let group = GroupName::new("shop", "own").unwrap();
        west.0.declare(vec![topic(TOPIC, 2)]).await;
        west.follows_only("shop/*").await;
        let cursors = vec![NewCursor {
            topic: address(TOPIC),
            partition: 1,
            offset: Some(Offset::default()),
            text: String::new(),
        }];
        let broker = west
            .0
            .broker(west.0.leader(group.shard(SHARDS), &[0, 1, 2]).await);
        broker.commit_cursors(&group, None, cursors).await.unwrap();
        east.renumbers().await;

        west.discards(&[TOPIC]).await;

        west.synced().await;
        let found = broker.group(&group).await.unwrap().group;
        let view = broker.catalogue().borrow().clone();
        let log = view.lookup(&address(TOPIC)).unwrap().partitions()[1].1;
        let cursor = found.cursors().get(&address(TOPIC)).map(|it| it[&1].log);
        assert_eq!(cursor, Some(log));
    });
}

#[test]
fn delayed_messages_from_before_the_restore_of_a_source_are_saved_and_come_once() {
    sites(90, |east, west| async move {
        east.declare_delayed().await;
        east.delay(&[20_000, 200_000]).await.unwrap();
        west.follows().await;
        east.renumbers().await;

        west.shows(|it| shown(it, DELAYED).state() == State::SourceReplaced)
            .await;
        let saved = west.discards(&[DELAYED, DUE, TOPIC, JOBS, BOUND]).await;

        assert_eq!(saved, ["20000 delayed", "200000 delayed"]);
        east.pass_seconds(20).await;
        east.accept_one(DUE).await;
        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        west.pass_seconds(200).await;
        assert_eq!(west.take(DUE).await, ["200000"]);
        assert_eq!(west.sound_bodies().await, 0);
    });
}

#[test]
fn sessions_and_last_values_that_a_restored_source_lacks_are_saved_and_do_not_return() {
    sites(85, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        east.0.keep(0, ["gone=1", "kept=new"]).await;
        let session = east.enrol("valve", HOUR).await;
        session.disconnect(Farewell::Normal, None).await;
        east.command("late").await;
        west.follows_all_topics().await;
        east.set(Fault::Cut);
        east.0.keep(0, ["gone=", "kept=old"]).await;
        assert_eq!(east.fetch("valve", 1).await, ["late"]);
        east.renumbers().await;
        east.set(Fault::None);

        west.shows(|it| shown(it, PLANT).state() == State::Diverged)
            .await;
        west.discards(&[TOPIC, JOBS, BOUND]).await;
        west.synced().await;
        let saved = west.discards(&[DEVICES, PLANT]).await;

        for text in ["late ", "new "] {
            assert!(saved.iter().any(|it| it.contains(text)), "{saved:?}");
        }
        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        assert_eq!(west.0.values(0, "#").await, ["kept=old"]);
        assert_eq!(west.fetch("valve", 9).await, [""; 0]);
    });
}

#[test]
fn a_standby_that_once_handed_over_saves_its_last_values_from_a_restored_source() {
    sites(86, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        west.follows_all_topics().await;
        west.takes_over().await;
        east.follows_all_topics().await;
        west.0.keep(0, ["kept=new"]).await;
        east.caught_up().await;
        west.set(Fault::Cut);
        west.0.keep(0, ["kept=old"]).await;
        west.renumbers().await;
        west.set(Fault::None);

        east.shows(|it| shown(it, PLANT).state() == State::Diverged)
            .await;
        east.discards(&[TOPIC, JOBS, BOUND]).await;
        east.synced().await;

        assert_eq!(east.discards(&[PLANT]).await, ["new retained"]);
    });
}

#[test]
fn a_source_that_was_once_restored_is_followed_while_another_shard_is_away() {
    const NEW: &str = "topic/shop/new";
    sites(87, |east, west| async move {
        east.renumbers().await;
        west.0.declare(with_replicas(1)).await;
        west.follows_only("shop/new").await;
        west.0.kill(west.leader(WORK).await);

        east.0.declare(vec![topic(NEW, 1)]).await;
        east.publish(NEW, "1").await.unwrap();

        west.pass_seconds(60).await;
        assert_eq!(west.records_of(NEW).await.len(), 1);
    });
}
