//! Tests of deliveries to lasting sessions: packet ids, windows, memory, changed subscriptions.

use futures::future::join;

use super::*;

#[test]
fn a_client_returns_at_another_node_and_gets_what_it_missed_with_the_same_packet_ids() {
    with_fleet(421, |fleet| async move {
        let mut first = fleet.subscriber(0, lasting("c"), Qos::AtLeastOnce).await;
        let shared = ("$share/g/b".to_owned(), to("b", Qos::AtLeastOnce));
        let remembered = first.remember_shared(shared.0.clone(), Some(shared.1.clone()));
        remembered.await.unwrap();
        for text in ["1", "2", "3"] {
            fleet.send(1, text, Qos::AtLeastOnce).await;
        }
        let (one, two) = (
            fleet.stored(&mut first).await,
            fleet.stored(&mut first).await,
        );
        assert!(first.acknowledge(two.packet_id) && !first.acknowledge(two.packet_id));
        first.disconnect(Farewell::Normal, None).await;
        fleet.send(1, "4", Qos::AtLeastOnce).await;
        fleet.send(1, "not kept", Qos::AtMostOnce).await;
        fleet.host.sleep(Duration::from_secs(60)).await;

        let mut second = fleet.connect(2, lasting("c")).await;

        assert_eq!(second.subscriptions(), [to("a.#", Qos::AtLeastOnce)]);
        assert_eq!(second.shared_subscriptions(), [shared]);
        let repeated = seen(&fleet.stored(&mut second).await);
        assert_eq!(repeated, (one.packet_id, true, "1".into()));
        for text in ["3", "4"] {
            let (_, is_repeat, found) = seen(&fleet.stored(&mut second).await);
            assert_eq!((is_repeat, found.as_str()), (false, text));
        }
        fleet.send(1, "5", Qos::AtMostOnce).await;
        let event = fleet.event(&mut second).await;
        assert!(matches!(event, ClientEvent::Live(it) if text_of(&it.message) == "5"));
    });
}

#[test]
fn no_more_messages_are_open_than_the_client_takes_and_expired_ones_are_skipped() {
    with_fleet(422, |fleet| async move {
        let connect = ConnectClient {
            receive_max: 1,
            ..lasting("c")
        };
        let mut session = fleet.subscriber(0, connect, Qos::AtLeastOnce).await;
        let mut brief = fleet.live_message("a.x", "brief", Qos::AtLeastOnce);
        brief.ttl_ms = Some(1_000);
        fleet.send(1, "1", Qos::AtLeastOnce).await;
        fleet.send_live(1, brief).await;
        fleet.send(1, "3", Qos::AtLeastOnce).await;

        let one = fleet.stored(&mut session).await;
        fleet.assert_quiet(&mut session).await;
        session.acknowledge(one.packet_id);

        assert_eq!(seen(&fleet.stored(&mut session).await).2, "3");
    });
}

#[test]
fn a_message_with_qos_2_that_the_client_has_is_released_and_not_sent_again() {
    with_fleet(423, |fleet| async move {
        let mut first = fleet.subscriber(0, lasting("c"), Qos::ExactlyOnce).await;
        fleet.send(1, "1", Qos::ExactlyOnce).await;
        let packet_id = fleet.stored(&mut first).await.packet_id;
        assert_eq!(first.mark_received(packet_id).await, Ok(true));
        assert_eq!(first.mark_received(packet_id + 1).await, Ok(false));
        fleet.kill(0);

        let mut second = fleet.connect(1, lasting("c")).await;
        let released = ClientEvent::Released { packet_id };
        assert_eq!(fleet.event(&mut second).await, released);
        assert!(second.acknowledge(packet_id));
        second.disconnect(Farewell::Normal, None).await;

        let mut third = fleet.connect(2, lasting("c")).await;
        fleet.assert_quiet(&mut third).await;
    });
}

#[test]
fn a_publish_with_qos_2_that_is_repeated_at_another_node_arrives_once() {
    with_fleet(424, |fleet| async move {
        let watcher = fleet.watch(2, "a.#").await;
        let message = |text| fleet.live_message("a.x", text, Qos::ExactlyOnce);
        let mut first = fleet.connect(0, lasting("c")).await;
        assert_eq!(first.publish_once(7, message("1")).await.await, Ok(true));
        drop(first);

        let mut second = fleet.connect(1, lasting("c")).await;
        assert_eq!(second.publish_once(7, message("1")).await.await, Ok(false));
        assert_eq!(second.release(7).await, Ok(true));
        assert_eq!(second.release(7).await, Ok(false));
        assert_eq!(second.publish_once(7, message("2")).await.await, Ok(true));

        for text in [Some("1"), Some("2"), None] {
            assert_eq!(fleet.watched(&watcher, SOON).await.as_deref(), text);
        }
    });
}

#[test]
fn a_queue_stores_two_publishes_with_qos_2_and_one_dedup_id_once() {
    const JOBS: &str = "queue/test/jobs";
    with_fleet(424, |fleet| async move {
        let bound = binding("topic/test/amq.topic", "a.x");
        let jobs = queue_with(JOBS, |it| it.bindings.extend([bound]));
        fleet.declare(vec![jobs]).await;
        let mut session = fleet.connect(0, lasting("c")).await;

        for (packet_id, id) in [(1, "first"), (2, "first"), (3, "last")] {
            let mut job = message(id, "a.x");
            job.dedup_id = id.into();
            let (sender, now) = (Some("c".to_owned()), fleet.broker(0).live_time());
            let live = LiveMessage::new(&job, Qos::ExactlyOnce, false, sender, now);
            assert_eq!(session.publish_once(packet_id, live).await.await, Ok(true));
        }

        let broker = fleet.broker(fleet.leader(fleet.shard(JOBS), &fleet.alive()).await);
        for expected in ["first", "last"] {
            let received = broker.receive(receive(JOBS, 1, SOON)).await.unwrap();
            assert_eq!(texts(&received), [expected]);
        }
    });
}

#[test]
fn a_wait_for_disk_space_does_not_move_the_dedup_window_of_a_copy() {
    const JOBS: &str = "queue/test/jobs";
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    with_changed_fleet(431, reserve, |fleet| async move {
        let jobs = queue_with(JOBS, |it| {
            (it.limits.messages_max, it.dedup_ms) = (Some(1), 60_000);
            it.bindings.push(binding("topic/test/amq.topic", "a.x"));
        });
        fleet.declare(vec![jobs]).await;
        fleet.host.sleep(SOON).await;
        let [home, one, other] = fleet.around("c").await;
        let leader = fleet.leader(fleet.shard(JOBS), &fleet.alive()).await;
        let full = if one == leader { other } else { one };
        let mut session = fleet.connect(home, lasting("c")).await;
        let broker = fleet.broker(leader);
        let live = |id: &str| {
            let mut job = message(id, "a.x");
            job.dedup_id = id.into();
            let sender = Some("c".to_owned());
            LiveMessage::new(&job, Qos::ExactlyOnce, false, sender, broker.live_time())
        };
        let work = || async {
            let taken = broker.receive(receive(JOBS, 1, SOON)).await.unwrap();
            let accept = |it| settle_tag(it, Settle::Accept);
            let tags = taken.iter().map(accept).collect();
            assert!(broker.settle(None, tags).await.iter().all(Result::is_ok));
            texts(&taken)
        };
        assert_eq!(session.publish_once(1, live("x")).await.await, Ok(true));
        assert_eq!(session.publish_once(2, live("a")).await.await, Ok(true));
        // The queue counts ages only after it has refused a copy that is no longer recent.
        fleet.host.sleep(Duration::from_secs(15)).await;

        fleet.disk(full).set_capacity(Some(0));
        fleet.host.sleep(Duration::from_secs(200)).await;
        assert_eq!(work().await, ["x"]);
        fleet.disk(full).set_capacity(None);
        assert_eq!(work().await, ["a"]);

        assert_eq!(session.publish_once(3, live("a")).await.await, Ok(true));
        assert_eq!(work().await, ["a"]);
    });
}

#[test]
fn clients_that_do_not_read_stay_within_a_budget_and_hold_up_nobody() {
    const MEMORY: u64 = 64 << 20;
    let change = |options: &mut NodeOptions| options.memory_bytes_max = MEMORY;
    with_changed_fleet(425, change, |fleet| async move {
        let mut reader = fleet.subscriber(0, lasting("c"), Qos::AtLeastOnce).await;
        let (mut stuck, large) = (Vec::new(), "x".repeat(400 << 10));
        for number in 0..60 {
            let id = format!("stuck-{number}");
            let mut session = fleet.connect(0, lasting(&id)).await;
            session.subscribe(vec![to(&id, Qos::AtLeastOnce)]).await;
            assert_eq!(session.try_next_event(Want::Messages), None);
            let message = fleet.live_message(&id, &large, Qos::AtLeastOnce);
            fleet.send_live(1, message).await;
            stuck.push(session);

            fleet.send(1, &id, Qos::AtLeastOnce).await;
            let stored = fleet.stored(&mut reader).await;
            assert_eq!(seen(&stored).2, id);
            reader.acknowledge(stored.packet_id);
            let used = fleet.broker(0).services().sessions.fetched_bytes() as u64;
            assert!(used < MEMORY / 4 + (1 << 20), "{used}");
        }

        for session in &mut stuck {
            assert_eq!(
                seen(&fleet.stored(session).await),
                (1, false, large.clone())
            );
        }
        assert_eq!(fleet.broker(0).services().sessions.fetched_bytes(), 0);
    });
}

#[test]
fn subscriptions_that_change_their_qos_lose_and_double_no_message() {
    const COUNT: usize = 600;
    with_fleet(426, |fleet| async move {
        let [_, node, publisher] = fleet.around("c").await;
        let mut session = fleet.subscriber(node, lasting("c"), Qos::AtLeastOnce).await;
        let publish = async {
            let (broker, mut confirms) = (fleet.broker(publisher), Vec::new());
            for number in 0..COUNT {
                let message = fleet.live_message("a.x", &number.to_string(), Qos::AtLeastOnce);
                confirms.push(broker.publish_live(&exchange(), Arc::new(message)).await);
                fleet.host.sleep(Duration::from_millis(1)).await;
            }
            for confirm in confirms {
                confirm.await.unwrap();
            }
        };
        let change = async {
            for (filter, qos, is_new) in [
                ("a.#", Qos::AtMostOnce, false),
                ("a.#", Qos::ExactlyOnce, false),
                ("a.#", Qos::AtMostOnce, false),
                ("a.x", Qos::AtLeastOnce, true),
            ] {
                fleet.host.sleep(Duration::from_millis(10)).await;
                assert_eq!(session.subscribe(vec![to(filter, qos)]).await, [Ok(is_new)]);
            }
            let filters = ["a.x", "b"].map(|it| to(it, Qos::AtMostOnce).filter);
            let removed = session.unsubscribe(filters.into()).await;
            assert_eq!(removed, Ok(vec![true, false]));
        };
        join(publish, change).await;

        let mut numbers: Vec<usize> = Vec::new();
        let limit = Duration::from_secs(1);
        while let Some(event) = fleet
            .within(limit, session.next_event(Want::Messages))
            .await
        {
            let delivery = match event {
                ClientEvent::Live(delivery) => delivery,
                ClientEvent::Stored(stored) => {
                    session.acknowledge(stored.packet_id);
                    stored.delivery
                }
                other => panic!("{other:?}"),
            };
            numbers.push(text_of(&delivery.message).parse().unwrap());
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..COUNT));
    });
}

#[test]
fn subscriptions_beyond_the_limit_are_refused_one_by_one_and_take_no_messages() {
    with_fleet(427, |fleet| async move {
        let mut connect = lasting("c");
        connect.limits.subscriptions = 100;
        let mut session = fleet.connect(0, connect).await;
        let mut all: Vec<_> = (0..100)
            .map(|it| to(&format!("b.{it}"), Qos::AtLeastOnce))
            .collect();
        all.extend([to("a.x", Qos::AtMostOnce), to("b.0", Qos::AtMostOnce)]);

        let results = session.subscribe(all).await;

        assert!(results[..100].iter().all(|it| *it == Ok(true)));
        assert_eq!(
            results[100].clone().unwrap_err().code,
            ErrorCode::LimitReached
        );
        assert_eq!(results[101], Ok(false));
        fleet.send(1, "1", Qos::AtMostOnce).await;
        fleet.assert_quiet(&mut session).await;
    });
}

#[test]
fn messages_that_waited_for_disk_space_arrive_once_and_in_order() {
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    with_changed_fleet(429, reserve, |fleet| async move {
        let [leader, full, _] = fleet.around("c").await;
        let mut session = fleet
            .subscriber(leader, lasting("c"), Qos::AtLeastOnce)
            .await;
        let watcher = fleet.watch(leader, "a.#").await;
        let broker = fleet.broker(leader);
        let view = broker.routing_view().await.unwrap();
        let subscribers = broker.live_exchange(&exchange());
        let (arrears, pause) = (crate::InboxArrears::default(), Duration::from_secs(10));
        let texts = ["1", "2"];
        let messages = texts.map(|it| Arc::new(fleet.live_message("a.x", it, Qos::AtLeastOnce)));
        let send =
            |at: usize| subscribers.publish(&view, Arc::clone(&messages[at]), Some(&arrears));

        fleet.disk(full).set_capacity(Some(0));
        fleet.host.sleep(pause).await;
        send(0).await.await.unwrap();
        let mut first = Box::pin(arrears.deliver(&messages[0]));
        assert_eq!(fleet.within(pause, &mut first).await, None);
        fleet.disk(full).set_capacity(None);
        fleet.host.sleep(pause).await;
        send(1).await.await.unwrap();
        first.await.unwrap();
        arrears.deliver(&messages[1]).await.unwrap();

        for text in texts {
            assert_eq!(seen(&fleet.stored(&mut session).await).2, text);
            assert_eq!(fleet.watched(&watcher, pause).await.unwrap(), text);
        }
        fleet.assert_quiet(&mut session).await;
        assert_eq!(fleet.watched(&watcher, pause).await, None);
    });
}

#[test]
fn messages_of_other_protocols_wait_for_disk_space_also_without_their_publisher() {
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    with_changed_fleet(430, reserve, |fleet| async move {
        let [leader, full, other] = fleet.around("c").await;
        let mut session = fleet
            .subscriber(leader, lasting("c"), Qos::AtLeastOnce)
            .await;
        let watcher = fleet.watch(leader, "a.#").await;
        let (broker, pause) = (fleet.broker(other), Duration::from_secs(100));
        fleet.disk(full).set_capacity(Some(0));
        fleet.host.sleep(pause).await;
        let (view, exchange) = (broker.routing_view().await.unwrap(), exchange());
        let (texts, exchanges) = (["1", "2", "3"], [&exchange]);
        let messages = texts.map(|it| message(it, "a.x"));
        let send = |at: usize| broker.pass_to_listeners(&view, &exchanges, &messages[at]);

        drop(send(0).await);
        let mut second = send(1).await;
        assert_eq!(fleet.within(pause, &mut second).await, None);
        let refusal = broker.check_inboxes(&exchanges).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DiskFull);
        let third = send(2).await;
        fleet.disk(full).set_capacity(None);

        assert_eq!((second.await, third.await), (Ok(true), Ok(true)));
        assert_eq!(broker.check_inboxes(&exchanges), Ok(()));
        for text in texts {
            assert_eq!(seen(&fleet.stored(&mut session).await).2, text);
            assert_eq!(fleet.watched(&watcher, pause).await.unwrap(), text);
        }
        fleet.assert_quiet(&mut session).await;
        assert_eq!(fleet.watched(&watcher, pause).await, None);
    });
}
