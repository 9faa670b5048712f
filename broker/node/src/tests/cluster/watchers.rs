//! Tests of watchers on nodes that stay healthy: matching, order, and subscribers that are slow.

mod faults;

use millrace_engine::catalogue::{ExchangeListener, Removed};
use millrace_engine::exchange::{DeclaredExchange, ExchangeType};
use millrace_types::{ErrorCode, LIVE_LEVEL, LiveSource, Qos, SubjectFilter, SubjectSubscription};

use super::*;
use crate::services::live::confirm::LiveConfirm;
use crate::services::live::delivery::LiveDelivery;
use crate::services::live::message::LiveMessage;
use crate::services::live::watcher::{Takes, WatchOptions, Watcher};

const EXCHANGE: &str = "topic/test/amq.topic";
const OWN: &str = "topic/test/own";
/// Payload of the messages that fill backlogs and lanes.
const LARGE_BYTES: usize = 256 << 10;

fn subscription(pattern: &str, qos: Qos) -> SubjectSubscription {
    SubjectSubscription::new(SubjectFilter::parse_pattern(pattern).unwrap(), qos)
}

fn text(delivery: &LiveDelivery) -> String {
    String::from_utf8(delivery.message.message().unwrap().payload.to_vec()).unwrap()
}

/// Takes all messages that wait.
fn waiting(watcher: &Watcher) -> Vec<String> {
    let all = std::iter::from_fn(|| watcher.try_next().unwrap());
    all.map(|it| text(&it)).collect()
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

impl Cluster {
    async fn has_live_level(&self) {
        for node in self.alive() {
            let mut view = self.broker(node).catalogue();
            let known = view.wait_for(|view| view.roster().feature_level() >= LIVE_LEVEL);
            known.await.unwrap();
        }
    }

    async fn watch(&self, node: usize, pattern: &str, qos: Qos) -> Watcher {
        self.has_live_level().await;
        let watcher = (self.broker(node)).watcher(&address(EXCHANGE), WatchOptions::default());
        watcher.subscribe(subscription(pattern, qos)).await.unwrap();
        watcher
    }

    fn live_message(&self, node: usize, text: &str, subject: &str, qos: Qos) -> LiveMessage {
        let now = self.broker(node).live_time();
        LiveMessage::new(&message(text, subject), qos, false, None, now)
    }

    async fn send_live(&self, node: usize, message: LiveMessage) -> LiveConfirm {
        let broker = self.broker(node);
        broker
            .publish_live(&address(EXCHANGE), Arc::new(message))
            .await
    }

    /// Publishes with the subject `a`.
    async fn send_text(&self, node: usize, text: &str, qos: Qos) -> LiveConfirm {
        self.send_live(node, self.live_message(node, text, "a", qos))
            .await
    }

    async fn send_large(&self, node: usize, qos: Qos) -> LiveConfirm {
        self.send_text(node, &"x".repeat(LARGE_BYTES), qos).await
    }

    /// The other nodes and the shards to which a node would send.
    fn listeners(&self, node: usize) -> Vec<ExchangeListener> {
        let view = self.broker(node).catalogue().borrow().clone();
        view.topology()
            .unwrap()
            .listeners(&address(EXCHANGE))
            .collect()
    }
}

#[test]
fn a_subscription_holds_at_all_nodes_when_it_returns_and_each_publisher_keeps_its_order() {
    let story = |cluster: Cluster| async move {
        cluster.has_live_level().await;
        for node in 0..3 {
            let confirm = cluster
                .send_text(node, "early", Qos::AtLeastOnce)
                .await
                .now();
            assert_eq!(
                confirm,
                Some(Ok(false)),
                "nobody listens, so nobody is asked"
            );
        }
        let mut watchers = Vec::new();
        for node in 0..3 {
            watchers.push(cluster.watch(node, "*", Qos::ExactlyOnce).await);
        }
        let mut confirms = Vec::new();
        for number in 0..1_500 {
            let qos = [Qos::AtMostOnce, Qos::AtLeastOnce][number % 2];
            for node in 0..3 {
                let sent = cluster.live_message(node, &number.to_string(), &node.to_string(), qos);
                confirms.push(cluster.send_live(node, sent).await);
            }
        }
        for confirm in confirms {
            assert_eq!(confirm.await, Ok(true));
        }
        for watcher in &watchers {
            let mut by_node: BTreeMap<String, Vec<String>> = BTreeMap::new();
            while let Some(delivery) = watcher.try_next().unwrap() {
                let texts = by_node.entry(delivery.message.subject.clone()).or_default();
                texts.push(text(&delivery));
            }
            assert_eq!(
                by_node.into_values().collect::<Vec<_>>(),
                vec![numbers(0..1_500); 3]
            );
        }
        let unwanted = cluster.live_message(0, "no", "a.b", Qos::AtLeastOnce);
        assert_eq!(cluster.send_live(0, unwanted).await.await, Ok(false));
    };
    live(401, |_| {}, story);
}

#[test]
fn overlapping_subscriptions_make_one_delivery_with_their_options() {
    alone(402, |cluster| async move {
        cluster.has_live_level().await;
        let watcher = |takes| {
            let client_id = Some("me".to_owned());
            (cluster.broker(0)).watcher(&address(EXCHANGE), WatchOptions { client_id, takes })
        };
        let (all, lasting) = (watcher(Takes::All), watcher(Takes::AtMostOnceOnly));
        let mut wide = subscription("#", Qos::AtMostOnce);
        (wide.id, wide.retain_as_published) = (Some(9), true);
        let mut narrow = subscription("a.*", Qos::AtLeastOnce);
        (narrow.id, narrow.no_local) = (Some(4), true);
        for one in [&subscription("z", Qos::AtMostOnce), &wide, &narrow] {
            all.subscribe(one.clone()).await.unwrap();
            lasting.subscribe(one.clone()).await.unwrap();
        }
        let seen = async |sender: &str| {
            let mut sent = cluster.live_message(0, "m", "a.b", Qos::ExactlyOnce);
            (sent.sender, sent.retain) = (Some(sender.to_owned()), true);
            cluster.send_live(0, sent).await.await.unwrap();
            [&all, &lasting].map(|watcher| {
                let first = watcher.try_next().unwrap();
                assert_eq!(watcher.try_next(), Ok(None));
                first.map(|it| (it.qos.number(), it.retain, it.subscription_ids))
            })
        };
        assert_eq!(seen("other").await, [Some((1, true, vec![4, 9])), None]);
        assert_eq!(
            seen("me").await,
            [Some((0, true, vec![9])), Some((0, true, vec![9]))]
        );

        assert!(all.unsubscribe(&wide.filter) && !all.unsubscribe(&wide.filter));
        narrow.qos = Qos::AtMostOnce;
        lasting.subscribe(narrow).await.unwrap();
        assert_eq!(
            seen("other").await,
            [Some((1, false, vec![4])), Some((0, true, vec![4, 9]))]
        );
        let figures = cluster.broker(0).live_figures();
        assert_eq!((figures.watchers, figures.subscriptions), (2, 5));
    });
}

#[test]
fn clients_that_come_and_go_change_the_catalogue_once_and_an_idle_node_leaves_it() {
    let story = |cluster: Cluster| async move {
        drop(cluster.watch(1, "a", Qos::AtLeastOnce).await);
        let revision = || cluster.broker(1).catalogue().borrow().revision();
        let (before, since) = (revision(), cluster.host.elapsed());
        for pattern in ["a", "b.*", "#"] {
            drop(cluster.watch(1, pattern, Qos::AtLeastOnce).await);
        }
        assert_eq!((revision(), cluster.host.elapsed()), (before, since));

        cluster.host.sleep(Duration::from_secs(31)).await;
        assert_eq!(cluster.listeners(0), []);
        let watcher = cluster.watch(1, "a", Qos::AtLeastOnce).await;
        assert_eq!(
            cluster.send_text(0, "m", Qos::AtLeastOnce).await.await,
            Ok(true)
        );
        assert_eq!(waiting(&watcher), ["m"]);
    };
    live(403, |_| {}, story);
}

#[test]
fn a_watcher_that_does_not_read_loses_qos_0_and_delays_nobody() {
    alone(404, |cluster| async move {
        let stuck = cluster.watch(0, "a", Qos::AtMostOnce).await;
        let reading = cluster.watch(0, "a", Qos::AtMostOnce).await;
        for _ in 0..40 {
            assert_eq!(
                cluster.send_large(0, Qos::AtLeastOnce).await.now(),
                Some(Ok(true))
            );
            assert_eq!(waiting(&reading).len(), 1);
        }
        assert_eq!((stuck.dropped(), reading.dropped()), (8, 0));
        assert_eq!(waiting(&stuck).len(), 32);
        let figures = cluster.broker(0).live_figures();
        assert_eq!((figures.dropped, figures.backlog_bytes), (8, 0));
    });
}

#[test]
fn a_watcher_that_does_not_read_qos_1_slows_its_publisher_for_a_second_and_is_ended() {
    for (seed, publisher) in [(405, 0), (406, 1)] {
        let story = |cluster: Cluster| async move {
            let stuck = cluster.watch(0, "a", Qos::AtLeastOnce).await;
            let (since, mut taken) = (cluster.host.elapsed(), 0);
            while cluster
                .send_large(publisher, Qos::AtLeastOnce)
                .await
                .await
                .unwrap()
            {
                taken += 1;
                assert!(taken <= 128, "the backlog has a limit");
            }
            let slowed = cluster.host.elapsed() - since;
            assert!((1_000..1_800).contains(&slowed.as_millis()), "{slowed:?}");
            assert_eq!(taken, 128);
            assert_eq!(stuck.next().await.unwrap_err().code, ErrorCode::Overloaded);
            let figures = cluster.broker(0).live_figures();
            assert_eq!((figures.watchers_ended, figures.backlog_bytes), (1, 0));
        };
        live(seed, |_| {}, story);
    }
}

#[test]
fn a_publisher_is_slowed_to_the_rate_of_a_watcher_that_keeps_reading() {
    alone(407, |cluster| async move {
        let watcher = cluster.watch(0, "a", Qos::AtLeastOnce).await;
        let publish = async {
            for _ in 0..200 {
                assert_eq!(
                    cluster.send_large(0, Qos::AtLeastOnce).await.await,
                    Ok(true)
                );
            }
        };
        let read = async {
            for _ in 0..200 {
                watcher.next().await.unwrap();
                cluster.host.sleep(Duration::from_millis(50)).await;
                assert!(cluster.broker(0).live_figures().backlog_bytes < 4 << 20);
            }
        };
        futures::future::join(publish, read).await;
    });
}

#[test]
fn a_message_counts_once_against_the_budget_and_a_reader_survives_when_others_use_it_up() {
    let story = |cluster: Cluster| async move {
        let mut stuck = Vec::new();
        for _ in 0..100 {
            stuck.push(cluster.watch(0, "a", Qos::AtMostOnce).await);
        }
        let reading = cluster.watch(0, "a", Qos::AtLeastOnce).await;
        for _ in 0..30 {
            cluster.send_large(0, Qos::AtLeastOnce).await.await.unwrap();
            assert_eq!(waiting(&reading).len(), 1);
        }
        for _ in 0..8 {
            cluster.send_large(0, Qos::AtLeastOnce).await.await.unwrap();
        }
        assert_eq!(
            waiting(&reading).len(),
            8,
            "there is still room for a burst"
        );
        assert!(
            stuck.iter().all(|it| it.dropped() == 30),
            "{}",
            stuck[0].dropped()
        );
    };
    founded(
        408,
        (1, |options| options.memory_bytes_max = 16 << 20),
        story,
    );
}

#[test]
fn an_expired_message_is_not_delivered() {
    alone(409, |cluster| async move {
        let watcher = cluster.watch(0, "a", Qos::AtLeastOnce).await;
        for (text, ttl_ms) in [("short", 100), ("long", 300)] {
            let mut sent = cluster.live_message(0, text, "a", Qos::AtLeastOnce);
            sent.ttl_ms = Some(ttl_ms);
            cluster.send_live(0, sent).await.await.unwrap();
        }
        cluster.host.sleep(Duration::from_millis(200)).await;
        assert_eq!(waiting(&watcher), ["long"]);
    });
}

#[test]
fn numbered_messages_that_another_node_repeats_arrive_once() {
    let story = |cluster: Cluster| async move {
        let near = cluster.watch(0, "a", Qos::ExactlyOnce).await;
        let far = cluster.watch(2, "a", Qos::ExactlyOnce).await;
        for (node, range) in [(0, 0..3), (1, 1..5), (2, 0..6)] {
            let numbered = |number: u64| {
                let sent = cluster.live_message(node, &number.to_string(), "a", Qos::AtMostOnce);
                (number * 10, Arc::new(sent))
            };
            let (broker, source) = (cluster.broker(node), LiveSource::Outbox(ShardId::new(1)));
            let (exchange, messages) = (address(EXCHANGE), range.map(numbered).collect());
            let live = &broker.services().live;
            live.deliver_numbered(source, &exchange, messages)
                .await
                .unwrap();
        }
        assert_eq!(
            [waiting(&near), waiting(&far)],
            [numbers(0..6), numbers(0..6)]
        );
    };
    live(410, |_| {}, story);
}

#[test]
fn watchers_need_an_exchange_of_the_type_topic_and_end_with_it() {
    let story = |cluster: Cluster| async move {
        cluster.has_live_level().await;
        let mut own = DeclaredExchange::plain(ExchangeType::Topic);
        own.deletion = DeletionPolicy::Delete;
        let own = declared(OWN, DeclaredSpec::Exchange(own));
        let removals = vec![Removed {
            address: own.address.clone(),
            uid: own.uid.clone(),
        }];
        cluster.declare(vec![own]).await;
        let watching = async |exchange: &str| {
            let watcher = cluster
                .broker(1)
                .watcher(&address(exchange), WatchOptions::default());
            let subscribed = watcher.subscribe(subscription("#", Qos::AtMostOnce)).await;
            assert_eq!(
                watcher.subscriptions().len(),
                usize::from(subscribed.is_ok())
            );
            subscribed.map(|()| watcher).map_err(|refusal| refusal.code)
        };
        assert_eq!(
            watching("topic/test/none").await.err(),
            Some(ErrorCode::NoSuchTopic)
        );
        assert_eq!(
            watching("topic/test/amq.fanout").await.err(),
            Some(ErrorCode::WrongKind)
        );
        let watcher = watching(OWN).await.unwrap();

        let leader = cluster.broker(cluster.leader(ShardId::METADATA, &[0, 1, 2]).await);
        let base_revision = leader.catalogue().borrow().resources_revision();
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision,
            upserts: Vec::new(),
            removals,
        };
        leader.apply_topology(delta).await.unwrap();
        assert_eq!(
            watcher.next().await.unwrap_err().code,
            ErrorCode::NoSuchTopic
        );
    };
    live(411, |_| {}, story);
}

#[test]
fn a_stored_message_stays_what_it_is() {
    let (sender, now) = (Some("c".to_owned()), millrace_types::Wall::from_millis(5));
    let mut sent = LiveMessage::new(&message("m", "a"), Qos::ExactlyOnce, true, sender, now);
    (sent.epoch, sent.ttl_ms) = (Some(9), Some(7));
    let bytes =
        Bytes::from_static(b"\x01\x01a\x02\x01\x01\x01c\x01\x09\x05\x01\x07\x0a\x01m\x1a\x01a");
    assert_eq!(sent.encode(), bytes);
    assert_eq!(LiveMessage::decode(bytes.clone()), Some(sent));
    assert_eq!(LiveMessage::decode(bytes.slice(..6)), None);
}
