//! Tests of connects: takeovers, cancelled connects, and many at once.

use futures::future::{join, join_all};

use super::*;

#[test]
fn a_takeover_is_answered_after_the_earlier_connection_has_left_in_its_own_way() {
    for (seed, is_same_node) in [(401, false), (402, true)] {
        with_fleet(seed, move |fleet| async move {
            let [leader, first, other] = fleet.around("c").await;
            let wills = fleet.watch(leader, "will").await;
            let connect = fleet.with_will("c");
            let mut old = fleet.subscriber(first, connect, Qos::AtLeastOnce).await;
            fleet.send(leader, "1", Qos::AtLeastOnce).await;
            fleet.send(leader, "2", Qos::AtLeastOnce).await;
            let (one, two) = (fleet.stored(&mut old).await, fleet.stored(&mut old).await);

            let leave = async {
                let end = old.next_event(Want::OnlyEnd).await;
                assert_eq!(end, ClientEvent::Ended(SessionEnd::TakenOver));
                assert!(old.acknowledge(one.packet_id));
                old.disconnect(Farewell::Normal, None).await;
            };
            let since = fleet.host.elapsed();
            let second = if is_same_node { first } else { other };
            let ((), mut new) = join(leave, fleet.connect(second, lasting("c"))).await;

            assert!(fleet.host.elapsed() < since + Duration::from_millis(200));
            assert!(new.is_resumed());
            let repeated = seen(&fleet.stored(&mut new).await);
            assert_eq!(repeated, (two.packet_id, true, "2".into()));
            fleet.assert_quiet(&mut new).await;
            assert_eq!(wills.try_next(), Ok(None));
        });
    }
}

#[test]
fn a_connection_that_does_not_leave_loses_its_client_id_and_changes_nothing_more() {
    with_fleet(403, |fleet| async move {
        let [leader, first, second] = fleet.around("c").await;
        let wills = fleet.watch(leader, "will").await;
        let mut old = fleet.connect(first, fleet.with_will("c")).await;

        let since = fleet.host.elapsed();
        let new = fleet.connect(second, lasting("c")).await;

        assert!(fleet.host.elapsed() < since + Duration::from_secs(2));
        let taken = ClientEvent::Ended(SessionEnd::TakenOver);
        assert_eq!(old.try_next_event(Want::Messages), Some(taken));
        let late = old.subscribe(vec![to("a", Qos::AtLeastOnce)]).await;
        assert_eq!(
            late[0].clone().unwrap_err().code,
            ErrorCode::SessionTakenOver
        );
        old.disconnect(Farewell::WithWill, None).await;
        assert_eq!(
            fleet.connected_at(leader, "c").await,
            Some(fleet.id(second))
        );
        assert_eq!(fleet.watched(&wills, SOON).await.unwrap(), "c");
        assert_eq!(fleet.watched(&wills, SOON).await, None);
        drop(new);
    });
}

#[test]
fn of_three_connects_at_once_one_connection_is_left() {
    for seed in 404..408 {
        with_fleet(seed, |fleet| async move {
            let fleet = &fleet;
            let client = |node| async move {
                let connected = fleet.broker(node).connect_client("", lasting("c")).await;
                let mut session = match connected {
                    Ok(session) => session,
                    Err(refusal) if refusal.code == ErrorCode::SessionTakenOver => return None,
                    Err(refusal) => panic!("{refusal}"),
                };
                let end = session.next_event(Want::OnlyEnd);
                let end = fleet.within(Duration::from_secs(5), end).await;
                end.is_none().then_some((fleet.id(node), session))
            };

            let left: Vec<_> = join_all((0..3).map(client)).await;

            let left: Vec<_> = left.into_iter().flatten().collect();
            assert_eq!(left.len(), 1);
            assert_eq!(fleet.connected_at(0, "c").await, Some(left[0].0));
        });
    }
}

#[test]
fn another_user_neither_gets_a_session_nor_disturbs_its_connection() {
    with_fleet(408, |fleet| async move {
        let owner = fleet.broker(0).connect_client("ann", lasting("c")).await;

        let other = fleet.broker(1).connect_client("bob", lasting("c")).await;

        assert_eq!(other.unwrap_err().code, ErrorCode::Forbidden);
        fleet.assert_quiet(&mut owner.unwrap()).await;
    });
}

#[test]
fn a_connect_that_is_cancelled_at_any_moment_leaves_no_connection_and_no_will() {
    with_fleet(409, |fleet| async move {
        let [leader, node, _] = fleet.around("c").await;
        let wills = fleet.watch(leader, "will").await;
        // This connection keeps the node heard, so that silence cleans nothing up.
        let ids = (0..).map(|number| format!("other-{number}"));
        let mut ids = ids.filter(|id| fleet.home(id) == fleet.home("c"));
        let _other = fleet.connect(node, lasting(&ids.next().unwrap())).await;
        let first = fleet.subscriber(node, lasting("c"), Qos::AtLeastOnce).await;
        first.disconnect(Farewell::Normal, None).await;

        for cancelled in 0.. {
            let limit = Duration::from_micros(500 * cancelled);
            let connect = fleet.connect(node, fleet.with_will("c"));
            if let Some(session) = fleet.within(limit, connect).await {
                assert!(cancelled > 4, "{cancelled}");
                session.disconnect(Farewell::Normal, None).await;
                break;
            }
            assert_eq!(fleet.watched(&wills, Duration::from_secs(1)).await, None);
            assert_eq!(fleet.connected_at(leader, "c").await, None);
        }
    });
}

#[test]
fn a_clean_start_that_has_failed_in_a_partition_does_not_end_a_later_session() {
    with_fleet(410, |fleet| async move {
        let [leader, cut, other] = fleet.around("c").await;
        fleet.broker(cut).find_watchable(&exchange()).await.unwrap();
        fleet.isolate(cut);
        let clean = ConnectClient {
            start: SessionStart::Clean,
            ..lasting("c")
        };
        let refusal = fleet.broker(cut).connect_client("", clean).await;
        assert_eq!(refusal.unwrap_err().code, ErrorCode::ShardUnavailable);
        let mut session = fleet
            .subscriber(other, lasting("c"), Qos::AtLeastOnce)
            .await;

        fleet.join(cut);
        fleet.assert_quiet(&mut session).await;

        fleet.send(leader, "1", Qos::AtLeastOnce).await;
        assert_eq!(seen(&fleet.stored(&mut session).await).2, "1");
    });
}

#[test]
fn ten_thousand_sessions_return_from_a_dead_node_in_a_few_entries() {
    with_fleet(411, |fleet| async move {
        let fleet = &fleet;
        let ids: Vec<String> = (0..10_000).map(|it| format!("device-{it}")).collect();
        let subscribe = |id: &String| {
            let (connect, subscription) = (lasting(id), to(id, Qos::AtLeastOnce));
            async move {
                let mut session = fleet.connect(0, connect).await;
                assert_eq!(session.subscribe(vec![subscription]).await, [Ok(true)]);
                session
            }
        };
        let before = join_all(ids.iter().map(subscribe)).await;
        // A node's first subscription would wait for the dead node's lease on the catalogue.
        let _watcher = fleet.watch(1, "other").await;
        fleet.kill(0);
        drop(before);
        let homes = [ShardId::new(1), ShardId::new(2)];
        let entries = || async {
            let applied = join_all(homes.map(|home| fleet.applied(1, home))).await;
            applied.into_iter().map(LogIndex::get).sum::<u64>()
        };
        join_all(homes.map(|home| fleet.leader(home, &[1, 2]))).await;
        let (since, first) = (fleet.host.elapsed(), entries().await);

        let back = join_all(ids.iter().map(|id| fleet.connect(1, lasting(id)))).await;

        let (took, entries) = (fleet.host.elapsed() - since, entries().await - first);
        assert!(took < Duration::from_secs(3), "{took:?}");
        assert!(entries < 150, "{entries}");
        for (id, session) in ids.iter().zip(&back) {
            assert_eq!(session.subscriptions(), [to(id, Qos::AtLeastOnce)]);
        }
    });
}

#[test]
fn a_session_without_expiry_has_live_messages_and_ends_with_its_connection() {
    with_fleet(412, |fleet| async move {
        let brief = || ConnectClient {
            expiry: Duration::ZERO,
            ..lasting("c")
        };
        let mut session = fleet.subscriber(0, brief(), Qos::ExactlyOnce).await;
        fleet.send(1, "1", Qos::AtLeastOnce).await;
        let ClientEvent::Live(delivery) = fleet.event(&mut session).await else {
            panic!("the session has no inbox");
        };
        assert_eq!(delivery.qos, Qos::AtLeastOnce);
        session.disconnect(Farewell::Normal, None).await;

        let again = fleet.connect(2, brief()).await;

        assert!(!again.is_resumed() && !again.is_lasting());
        assert_eq!(again.subscriptions(), []);
    });
}
