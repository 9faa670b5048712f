//! What a link copies beside its logs: ids, sequences, last values, sessions and groups' deletions.

use millrace_engine::client_sessions::{Farewell, SessionStart};
use millrace_engine::command::{Dedup, DedupId, OrderedBatch};
use millrace_engine::transaction::{Enlisting, Participant};
use millrace_types::{Qos, SubjectFilter, SubjectSubscription};

use super::*;
use crate::model::requests::Taken;
use crate::services::client_sessions::api::{ClientEvent, ClientWill, ConnectClient, Want};
use crate::services::client_sessions::session::ClientSession;
use crate::services::live::message::LiveMessage;
use crate::tests::cluster::last_values::plant;

pub(super) const DEVICES: &str = "topic/shop/amq.topic";
pub(super) const PLANT: &str = "topic/test/plant";
pub(super) const HOUR: Duration = Duration::from_secs(3_600);

fn numbered(sequence: u32) -> DedupId {
    DedupId::Ordered(OrderedBatch {
        producer: DedupId::key_of_producer(b"producer"),
        epoch: 0,
        sequence,
        continues: false,
    })
}

impl Site {
    /// Waits for a round and a pass that begin after this call.
    pub(super) async fn caught_up(&self) -> v1::LinkStatus {
        let (host, since) = (&self.0.host, self.0.host.elapsed());
        self.shows(|it| {
            let lag = Duration::try_from(it.progress_lag.unwrap()).unwrap();
            since + lag + ROUND_TRIP < host.elapsed()
        })
        .await
    }

    pub(super) async fn follows_all_topics(&self) {
        self.link("dr", "*/*").await.unwrap();
        self.caught_up().await;
    }

    /// True if the message was stored, false if it was a repetition.
    async fn stores(&self, to: &str, id: DedupId) -> bool {
        let mut sent = batch(&[message("once", "")]);
        sent.dedup = Some(Dedup { id, age_ms: 0 });
        let broker = self.0.broker(self.leader(to).await);
        let done = broker.publish(&address(to), vec![sent]).await.remove(0);
        matches!(done.unwrap().taken, Taken::Stored(_))
    }

    pub(super) async fn connect(
        &self,
        client_id: &str,
        expiry: Duration,
    ) -> Result<ClientSession, Refusal> {
        self.connect_with(client_id, expiry, None).await
    }

    async fn connect_with(
        &self,
        client_id: &str,
        expiry: Duration,
        will: Option<ClientWill>,
    ) -> Result<ClientSession, Refusal> {
        let connect = ConnectClient {
            exchange: address(DEVICES),
            client_id: client_id.into(),
            start: SessionStart::Resume,
            expiry,
            will,
            receive_max: 20,
            limits: Default::default(),
        };
        self.broker().connect_client("", connect).await
    }

    /// Leaves a session that is subscribed to everything.
    pub(super) async fn enrol(&self, client_id: &str, expiry: Duration) -> ClientSession {
        let mut session = self.connect(client_id, expiry).await.unwrap();
        let all = SubjectFilter::parse_pattern("#").unwrap();
        let all = SubjectSubscription::new(all, Qos::AtLeastOnce);
        assert_eq!(session.subscribe(vec![all]).await, [Ok(true)]);
        session
    }

    pub(super) async fn command(&self, text: &str) {
        let broker = self.broker();
        let (sent, now) = (message(text, "cmd"), broker.live_time());
        let sent = Arc::new(LiveMessage::new(&sent, Qos::AtLeastOnce, false, None, now));
        let view = broker.routing_view().await.unwrap();
        let exchange = broker.live_exchange(&address(DEVICES));
        exchange.publish(&view, sent, None).await.await.unwrap();
    }

    /// Connects, acknowledges at most `count` messages, and leaves. Returns their texts.
    pub(super) async fn fetch(&self, client_id: &str, count: usize) -> Vec<String> {
        let (mut session, mut texts) = (self.connect(client_id, HOUR).await.unwrap(), Vec::new());
        while texts.len() < count {
            let (next, broker) = (session.next_event(Want::Messages), self.broker());
            let event = broker.core.host.within(SOON / 10, next).await;
            let Some(ClientEvent::Stored(stored)) = event else {
                break;
            };
            let payload = stored.delivery.message.message().unwrap().payload;
            texts.push(String::from_utf8(payload.to_vec()).unwrap());
            session.acknowledge(stored.packet_id);
        }
        session.disconnect(Farewell::Normal, None).await;
        texts
    }

    pub(super) async fn commit_first(&self, group: &GroupName) {
        let cursors = vec![NewCursor {
            topic: address(TOPIC),
            partition: 0,
            offset: Some(Offset::new(1)),
            text: String::new(),
        }];
        let broker = self.broker();
        broker.commit_cursors(group, None, cursors).await.unwrap();
    }

    pub(super) async fn find_group(&self, group: &GroupName) -> Result<(), ErrorCode> {
        let leader = self.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
        let found = self.0.broker(leader).group(group).await;
        found.map(drop).map_err(|it| it.code)
    }

    /// Checks every data shard, and returns the number of held bodies.
    pub(super) async fn sound_bodies(&self) -> usize {
        let mut bodies = 0;
        for shard in (1..=SHARDS).map(ShardId::new) {
            let broker = self.0.broker(self.0.leader(shard, &self.0.alive()).await);
            let look =
                |it: &millrace_engine::Shard| it.check_invariants().map(|()| it.held().len());
            bodies += broker.core.ask(shard, look).await.unwrap().unwrap();
        }
        bodies
    }
}

#[test]
fn a_planned_promotion_and_the_way_back_keep_ids_and_sequences() {
    sites(40, |east, west| async move {
        let ids = [
            (JOBS, DedupId::of_message("early")),
            (TOPIC, DedupId::of_batch(b"native", 3, 0)),
            (TOPIC, numbered(0)),
        ];
        for (to, id) in ids {
            assert!(east.stores(to, id).await);
        }
        west.follows().await;
        assert!(east.stores(JOBS, DedupId::of_message("late")).await);

        west.takes_over().await;

        assert!(!west.stores(JOBS, DedupId::of_message("late")).await);
        for (to, id) in ids {
            assert!(!west.stores(to, id).await, "{id:?}");
        }
        assert!(west.stores(TOPIC, numbered(1)).await);
        east.follows().await;
        east.takes_over().await;
        assert!(!east.stores(TOPIC, numbered(1)).await);
        assert!(east.stores(TOPIC, numbered(2)).await);
        east.sound_bodies().await;
    });
}

#[test]
fn after_a_forced_promotion_an_id_counts_only_if_its_message_has_arrived() {
    sites(41, |east, west| async move {
        let [arrived, behind] = ["arrived", "behind"].map(DedupId::of_message);
        west.follows().await;
        assert!(east.stores(JOBS, arrived).await && east.stores(TOPIC, numbered(0)).await);
        west.caught_up().await;
        west.caught_up().await;
        east.set(Fault::PullsCut);
        assert!(east.stores(JOBS, behind).await && east.stores(TOPIC, numbered(1)).await);
        west.0.host.sleep(SOON / 2).await;

        west.promote(Mode::Forced).await.unwrap();

        assert!(!west.stores(JOBS, arrived).await);
        assert!(west.stores(JOBS, behind).await);
        assert!(west.stores(TOPIC, numbered(2)).await, "the gap is allowed");
    });
}

#[test]
fn last_values_follow_their_source_and_spare_those_of_the_standby() {
    sites(42, |east, west| async move {
        for site in [&east, &west] {
            site.0.has_exchanges().await;
            site.0.declare(vec![plant()]).await;
        }
        west.0.keep(0, ["own=w"]).await;
        east.0.keep(0, ["a=1", "b=1", "c=1"]).await;
        west.follows_all_topics().await;
        east.0.keep(0, ["a=2", "b=", "d=1"]).await;

        west.takes_over().await;

        let mut values = west.0.values(0, "#").await;
        values.sort();
        assert_eq!(values, ["a=2", "c=1", "d=1", "own=w"]);
        assert_eq!(west.sound_bodies().await, 4);

        west.0.keep(0, ["c="]).await;
        east.follows_all_topics().await;
        east.takes_over().await;
        let mut values = east.0.values(0, "#").await;
        values.sort();
        assert_eq!(values, ["a=2", "d=1", "own=w"]);
    });
}

#[test]
fn more_last_values_than_a_page_lists_are_copied() {
    sites(43, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        east.0
            .keep(0, (0..9_000).map(|it| format!("n.{it}=v")))
            .await;
        west.follows_all_topics().await;
        east.0.keep(0, ["n.0=", "n.999=", "z=v"]).await;

        west.takes_over().await;

        assert_eq!(west.0.values(0, "#").await.len(), 8_999);
    });
}

#[test]
fn sessions_go_on_after_a_planned_promotion_with_what_they_have_not_acknowledged() {
    sites(44, |east, west| async move {
        east.0.has_exchanges().await;
        for client_id in ["a", "b", "c", "d", "gone"] {
            let session = east.enrol(client_id, HOUR).await;
            session.disconnect(Farewell::Normal, None).await;
        }
        for text in ["1", "2", "3"] {
            east.command(text).await;
        }
        west.follows_all_topics().await;
        let refusal = west.connect("a", HOUR).await.unwrap_err();
        assert_eq!(refusal.metadata["reason"], "mirror");
        assert_eq!(east.fetch("a", 2).await, ["1", "2"]);
        let ending = east.connect("gone", HOUR).await.unwrap();
        ending
            .disconnect(Farewell::Normal, Some(Duration::ZERO))
            .await;
        east.command("4").await;

        west.takes_over().await;

        assert!(west.sound_bodies().await <= 4 * SHARDS as usize);
        west.command("5").await;
        assert_eq!(west.fetch("a", 9).await, ["3", "4", "5"]);
        assert_eq!(west.fetch("b", 9).await, ["1", "2", "3", "4", "5"]);
        assert_eq!(west.fetch("gone", 9).await, [""; 0]);

        east.follows_all_topics().await;
        east.takes_over().await;
        assert_eq!(east.fetch("b", 9).await, [""; 0]);
        assert_eq!(east.fetch("c", 9).await, ["1", "2", "3", "4", "5"]);
        east.sound_bodies().await;
    });
}

#[test]
fn a_full_standby_drops_what_sessions_have_acknowledged_and_says_that_it_lacks_more() {
    sites(44, |east, west| async move {
        east.0.has_exchanges().await;
        let clients = ["a", "b", "c", "d"];
        for client_id in clients {
            let session = east.enrol(client_id, HOUR).await;
            session.disconnect(Farewell::Normal, None).await;
        }
        east.command("1").await;
        east.command("2").await;
        west.follows_all_topics().await;
        (0..3).for_each(|node| west.0.disk(node).set_capacity(Some(0)));
        west.synced().await;
        east.command("3").await;
        west.shows(|it| it.problem.contains("disk")).await;

        for client_id in clients {
            assert_eq!(east.fetch(client_id, 1).await, ["1"]);
        }

        west.pass_seconds(15).await;
        let status = west.shows(|_| true).await;
        assert!(status.problem.starts_with(DEVICES), "{status:?}");
        assert!(status.lag.unwrap().seconds >= 15, "{status:?}");
        assert!(shown(&status, DEVICES).stuck);
        assert!(shown(&status, DEVICES).lag_messages > 0);
        let refusal = west.promote(Mode::Planned).await.unwrap_err();
        assert!(refusal.message.contains(DEVICES), "{refusal}");
        (0..3).for_each(|node| west.0.disk(node).set_capacity(None));
        east.set(Fault::Cut);
        west.promote(Mode::Forced).await.unwrap();
        for client_id in clients {
            assert_eq!(west.fetch(client_id, 9).await, ["2"]);
        }
    });
}

#[test]
fn the_messages_that_a_session_lacks_are_counted_also_when_source_and_driver_are_lost() {
    sites(44, |east, west| async move {
        east.0.has_exchanges().await;
        let _connected = east.enrol("a", HOUR).await;
        east.command("1").await;
        west.follows_all_topics().await;
        east.set(Fault::QuotaOf(DEVICES));
        for text in ["2", "3", "4"] {
            east.command(text).await;
        }

        west.pass_seconds(45).await;
        assert_eq!(west.shows(|_| true).await.lag_messages, 3);

        east.set(Fault::Cut);
        let driver = west.0.leader(ShardId::METADATA, &[0, 1, 2]).await;
        west.0.kill(driver);
        let status = west.shows(|it| it.problem.contains("is cut")).await;
        assert_eq!(shown(&status, DEVICES).lag_messages, 3);
        east.set(Fault::None);
        assert_eq!(west.caught_up().await.lag_messages, 0);
    });
}

#[test]
fn last_values_that_do_not_grow_pass_a_full_quota_and_a_full_disk_keeps_the_old_ones() {
    sites(42, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        let large = |subject, letter: &str| format!("{subject}={}", letter.repeat(500));
        let all = |letter| ["a", "b", "c"].map(|it| large(it, letter));
        let values = async || {
            west.pass_seconds(15).await;
            let mut values = west.0.values(0, "#").await;
            values.sort();
            (values, west.shows(|_| true).await.lag_messages)
        };
        east.0.keep(0, all("x")).await;
        west.follows_all_topics().await;

        east.set(Fault::QuotaOf(PLANT));
        east.0.keep(0, all("y")).await;
        assert_eq!(values().await, (all("y").to_vec(), 0));

        (0..3).for_each(|node| west.0.disk(node).set_capacity(Some(0)));
        west.synced().await;
        east.0.keep(0, ["a=small", "b=", &large("c", "z")]).await;
        assert_eq!(values().await, (vec![large("a", "y"), large("c", "y")], 2));

        east.set(Fault::None);
        (0..3).for_each(|node| west.0.disk(node).set_capacity(None));
        assert_eq!(values().await, (vec!["a=small".into(), large("c", "z")], 0));
    });
}

#[test]
fn the_time_of_a_copied_session_begins_with_the_promotion() {
    sites(45, |east, west| async move {
        east.0.has_exchanges().await;
        let expiry = Duration::from_secs(20);
        let _connected = [east.enrol("a", expiry).await, east.enrol("b", expiry).await];
        east.command("1").await;
        west.follows_all_topics().await;
        east.set(Fault::Cut);
        west.0.host.sleep(2 * expiry).await;

        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.fetch("a", 9).await, ["1"]);
        west.0.host.sleep(expiry).await;
        assert_eq!(west.fetch("b", 9).await, [""; 0]);
    });
}

#[test]
fn deleting_a_link_sends_no_will_of_a_client_that_is_at_the_source() {
    sites(49, |east, west| async move {
        east.0.has_exchanges().await;
        let (will, now) = (message("gone", "will"), east.broker().live_time());
        let will = ClientWill {
            message: LiveMessage::new(&will, Qos::AtLeastOnce, false, None, now),
            delay: Duration::ZERO,
        };
        let _device = east.connect_with("a", HOUR, Some(will)).await.unwrap();
        let _watcher = east.enrol("b", HOUR).await;
        east.command("1").await;
        west.follows_all_topics().await;

        assert_eq!(west.broker().delete_link("dr").await, Ok(true));

        west.pass_seconds(90).await;
        assert_eq!(west.fetch("b", 9).await, ["1"]);
    });
}

#[test]
fn state_outside_the_patterns_is_counted_by_kind() {
    sites(46, |east, west| async move {
        east.0.has_exchanges().await;
        west.link("dr", "shop/orders").await.unwrap();
        assert!(west.caught_up().await.uncopied.is_empty());

        let _connected = [east.enrol("a", HOUR).await, east.enrol("b", HOUR).await];

        let [left] = &west.caught_up().await.uncopied[..] else {
            panic!("one kind is not copied");
        };
        assert_eq!((&*left.kind, left.count), ("MQTT sessions", Some(2)));
        assert_eq!(left.examples, [DEVICES]);
    });
}

#[test]
fn an_older_source_is_not_said_to_lose_nothing() {
    let older: fn(&mut NodeOptions) = |it| it.feature_level_max = 5;
    sites_with(47, [older, |_| {}], |_, west| async move {
        west.follows().await;

        let status = west.caught_up().await;

        assert_eq!((&*status.problem, status.uncopied[0].count), ("", None));
    });
}

#[test]
fn a_group_goes_with_its_source_and_one_of_the_standby_stays() {
    sites(48, |east, west| async move {
        west.follows().await;
        let [copied, own] = ["copied", "own"].map(|it| GroupName::new("shop", it).unwrap());
        east.commit_first(&copied).await;
        west.commit_first(&own).await;
        west.synced().await;
        assert_eq!(west.find_group(&copied).await, Ok(()));

        east.broker().delete_group(&copied).await.unwrap();
        west.takes_over().await;

        assert_eq!(west.find_group(&copied).await, Err(ErrorCode::NoSuchGroup));
        assert_eq!(west.find_group(&own).await, Ok(()));
    });
}

#[test]
fn a_group_that_was_handed_over_and_deleted_there_does_not_come_back() {
    sites(50, |east, west| async move {
        let [gone, kept, own] =
            ["gone", "kept", "own"].map(|it| GroupName::new("shop", it).unwrap());
        east.commit_first(&gone).await;
        east.commit_first(&kept).await;
        west.follows().await;
        west.takes_over().await;
        west.broker().delete_group(&gone).await.unwrap();
        east.follows().await;
        east.commit_first(&own).await;

        east.takes_over().await;

        assert_eq!(east.find_group(&gone).await, Err(ErrorCode::NoSuchGroup));
        assert_eq!(east.find_group(&kept).await, Ok(()));
        assert_eq!(east.find_group(&own).await, Ok(()));
    });
}

#[test]
fn a_deleted_group_does_not_come_back_between_two_forced_promotions() {
    sites(51, |east, west| async move {
        let [gone, kept] = ["gone", "kept"].map(|it| GroupName::new("shop", it).unwrap());
        east.commit_first(&gone).await;
        east.commit_first(&kept).await;
        west.follows().await;
        west.promote(Mode::Forced).await.unwrap();
        west.broker().delete_group(&gone).await.unwrap();
        east.link("dr", "shop/*").await.unwrap();
        east.pass_seconds(3).await;

        east.promote(Mode::Forced).await.unwrap();

        assert_eq!(east.find_group(&gone).await, Err(ErrorCode::NoSuchGroup));
        assert_eq!(east.find_group(&kept).await, Ok(()));
    });
}

#[test]
fn after_a_forced_promotion_sessions_and_last_values_are_replaced_only_when_they_are_saved() {
    sites(52, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        for client_id in ["a", "gone"] {
            let session = east.enrol(client_id, HOUR).await;
            session.disconnect(Farewell::Normal, None).await;
        }
        east.0.keep(0, ["a=1", "b=1"]).await;
        west.follows_all_topics().await;
        east.set(Fault::Cut);
        east.command("lag").await;
        east.0.keep(0, ["a=lag"]).await;
        west.promote(Mode::Forced).await.unwrap();
        let ending = west.connect("gone", HOUR).await.unwrap();
        ending
            .disconnect(Farewell::Normal, Some(Duration::ZERO))
            .await;
        west.command("new").await;
        west.0.keep(0, ["b="]).await;

        east.link("dr", "*/*").await.unwrap();

        let status = east.synced().await;
        assert_eq!(shown(&status, DEVICES).state(), State::Diverged);
        assert!(shown(&status, PLANT).problem.contains("2 retained"));
        let saved = east.discards(&[DEVICES, PLANT, JOBS, BOUND]).await;
        let inboxes = ["lag in the inbox of a", "lag in the inbox of gone"];
        assert_eq!(
            saved,
            ["1 retained", inboxes[0], inboxes[1], "lag retained"]
        );
        east.shows(|it| it.trouble().is_none()).await;
        east.takes_over().await;
        assert_eq!(east.0.values(0, "#").await, ["a=1"]);
        assert_eq!(east.fetch("a", 9).await, ["new"]);
        east.command("later").await;
        assert_eq!(east.fetch("gone", 9).await, [""; 0]);
        east.sound_bodies().await;
    });
}

#[test]
fn sessions_are_saved_if_a_planned_promotion_has_ended_as_a_forced_one() {
    sites(53, |east, west| async move {
        east.0.has_exchanges().await;
        let session = east.enrol("a", HOUR).await;
        session.disconnect(Farewell::Normal, None).await;
        east.command("kept").await;
        west.follows_all_topics().await;
        let (id, old) = (GroupName::new("shop", "writer").unwrap(), east.broker());
        let producer = old.init_producer(&id, 600_000, None).await.unwrap();
        let topic = vec![Participant::Partition(address(TOPIC), 0)];
        let enlisted = old.enlist(&id, producer, topic, Enlisting::Add);
        enlisted.await.unwrap();
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("writer is open")).await;
        east.set(Fault::Cut);
        west.promote(Mode::Forced).await.unwrap();

        east.link("dr", "*/*").await.unwrap();

        let status = east.synced().await;
        assert_eq!(shown(&status, DEVICES).state(), State::Diverged);
        assert_eq!(east.discards(&[DEVICES]).await, ["kept in the inbox of a"]);
    });
}
