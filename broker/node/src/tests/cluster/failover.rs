//! Tests of a leader's failure: another node takes over and has all acknowledged messages.

use millrace_types::{Applied, ErrorCode};

use super::*;

const QUEUE: &str = "queue/test/orders";

#[test]
fn three_nodes_elect_a_leader_and_acknowledge_what_two_have_synced() {
    live(
        1,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let leader = cluster.leader(shard, &[0, 1, 2]).await;
            cluster.publish(leader, QUEUE, "one").await.unwrap();

            // Another node refuses the call and names the leader.
            let other = (leader + 1) % 3;
            let refusal = cluster.publish(other, QUEUE, "no").await.unwrap_err();
            assert_eq!(
                (refusal.code, refusal.applied),
                (ErrorCode::NotLeader, Applied::No)
            );
            assert_eq!(
                refusal.metadata["leader"],
                cluster.id(leader).get().to_string()
            );

            // A cluster of three continues without one of them.
            cluster.kill(other);
            cluster.publish(leader, QUEUE, "two").await.unwrap();
            assert_eq!(cluster.take(leader, QUEUE).await, ["one", "two"]);
        },
    );
}

#[test]
fn when_a_leader_dies_another_one_leads_and_nothing_acknowledged_is_lost() {
    for seed in [11, 12, 13] {
        live(
            seed,
            |_| {},
            |cluster| async move {
                cluster.declare(vec![queue(QUEUE)]).await;
                let shard = cluster.shard(QUEUE);
                let first = cluster.leader(shard, &[0, 1, 2]).await;
                let mut expected = Vec::new();
                for number in 0..20 {
                    let text = format!("message {number}");
                    cluster.publish(first, QUEUE, &text).await.unwrap();
                    expected.push(text);
                }

                cluster.kill(first);
                let died = cluster.host.elapsed();
                let rest = cluster.alive();
                let second = cluster.leader(shard, &rest).await;
                assert!(cluster.host.elapsed() - died < ELECTION);
                cluster.publish(second, QUEUE, "after").await.unwrap();
                expected.push("after".into());

                // The former leader follows now. After catching up, it can lead again.
                cluster.start(first);
                let term = cluster.status(second, shard).await.term;
                cluster.catches_up(first, second, shard).await;
                assert_eq!(
                    cluster.status(second, shard).await.term,
                    term,
                    "nobody was disturbed"
                );
                cluster.kill(second);
                let third = cluster.leader(shard, &cluster.alive()).await;
                assert_eq!(cluster.take(third, QUEUE).await, expected);
            },
        );
    }
}

#[test]
fn a_leader_whose_disk_hangs_lets_its_callers_go_when_it_is_replaced() {
    live(
        15,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let first = cluster.leader(shard, &[0, 1, 2]).await;
            cluster.publish(first, QUEUE, "before").await.unwrap();
            let life = cluster.members()[first].life.clone().unwrap();
            let _hanging = life.take_journal();
            let began = cluster.host.elapsed();

            // The other two commit it.
            let refusal = cluster.publish(first, QUEUE, "hung").await.unwrap_err();

            assert_eq!(
                (refusal.code, refusal.applied),
                (ErrorCode::NotLeader, Applied::Unknown)
            );
            let waited = cluster.host.elapsed() - began;
            assert!(waited < Duration::from_secs(5) + ELECTION, "{waited:?}");
            let others = [(first + 1) % 3, (first + 2) % 3];
            let second = cluster.leader(shard, &others).await;
            assert_eq!(cluster.take(second, QUEUE).await, ["before", "hung"]);
        },
    );
}

#[test]
fn a_leader_that_is_to_go_down_has_another_one_lead_while_it_still_serves() {
    live(
        14,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let first = cluster.leader(shard, &[0, 1, 2]).await;
            cluster.publish(first, QUEUE, "one").await.unwrap();

            cluster.broker(first).leave().await;
            let refusal = cluster.publish(first, QUEUE, "no").await.unwrap_err();
            assert_eq!(refusal.code, ErrorCode::NotLeader);
            let others = [(first + 1) % 3, (first + 2) % 3];
            let second = cluster.leader(shard, &others).await;
            cluster.publish(second, QUEUE, "two").await.unwrap();
            assert_eq!(cluster.take(second, QUEUE).await, ["one", "two"]);
        },
    );
}

#[test]
fn a_leader_that_nobody_hears_refuses_and_what_it_had_taken_is_unknown() {
    live(
        21,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let first = cluster.leader(shard, &[0, 1, 2]).await;
            cluster.publish(first, QUEUE, "before").await.unwrap();

            cluster.isolate(first);
            let began = cluster.host.elapsed();
            let refusal = cluster.publish(first, QUEUE, "perhaps").await.unwrap_err();
            assert_eq!(
                (refusal.code, refusal.applied),
                (ErrorCode::NotLeader, Applied::Unknown)
            );
            assert!(cluster.host.elapsed() - began < Duration::from_millis(1_700));
            let refusal = cluster.publish(first, QUEUE, "no").await.unwrap_err();
            assert_eq!(
                (refusal.code, refusal.applied),
                (ErrorCode::NotLeader, Applied::No)
            );
            assert!(refusal.retry_after_ms.is_some());

            let rest: Vec<usize> = (0..3).filter(|node| *node != first).collect();
            let second = cluster.leader(shard, &rest).await;
            cluster.publish(second, QUEUE, "meanwhile").await.unwrap();
            let term = cluster.status(second, shard).await.term;

            // An isolated node asks whether it would get votes before it raises the term, so that
            // its return does not cause an election.
            cluster.host.sleep(Duration::from_secs(10)).await;
            cluster.join(first);
            cluster.follows(first, shard).await;
            assert_eq!(cluster.status(second, shard).await.term, term);
            assert_eq!(cluster.leader(shard, &[0, 1, 2]).await, second);
            // The message that only the isolated leader had was never committed, and is gone.
            assert_eq!(cluster.take(second, QUEUE).await, ["before", "meanwhile"]);
        },
    );
}

#[test]
fn a_node_that_drains_hands_over_what_it_leads_though_messages_go_on_coming() {
    live(
        51,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let first = cluster.leader(shard, &[0, 1, 2]).await;
            cluster.publish(first, QUEUE, "before").await.unwrap();
            let rest: Vec<usize> = (0..3).filter(|node| *node != first).collect();
            let began = cluster.host.elapsed();
            let drained = Arc::new(Mutex::new(None));
            let place = Arc::clone(&drained);
            let leaving = cluster.clone();
            cluster.host.spawn(Box::pin(async move {
                leaving.broker(first).drain().await;
                *place.lock().unwrap() = Some(leaving.host.elapsed());
            }));

            let second = cluster.leader(shard, &rest).await;

            let gap = cluster.host.elapsed() - began;
            assert!(
                gap < Duration::from_millis(500),
                "{gap:?}, no election by time"
            );
            let mut count = 0;
            while drained.lock().unwrap().is_none() {
                cluster.publish(second, QUEUE, "meanwhile").await.unwrap();
                count += 1;
                cluster.wait(began, "it has drained").await;
            }
            let took = drained.lock().unwrap().unwrap() - began;
            assert!(took < Duration::from_secs(6), "{took:?}");
            cluster.kill(first);
            assert_eq!(cluster.take(second, QUEUE).await.len(), count + 1);
        },
    );
}

#[test]
fn a_message_that_a_lost_node_may_have_been_passing_on_has_not_failed() {
    const JOBS: &str = "queue/test/jobs";
    let story = |cluster: Cluster| async move {
        let jobs = queue_with(JOBS, |it| it.lease_ms = 4_000);
        cluster.declare(vec![jobs]).await;
        // A change of leader spares messages too, so the leaderships have to be balanced first.
        cluster.host.sleep(3 * SOON).await;
        let leader = cluster.leader(cluster.shard(JOBS), &[0, 1, 2]).await;
        cluster.publish(leader, JOBS, "job").await.unwrap();
        let broker = cluster.broker(leader);
        let attempts = async || {
            let mut call = receive(JOBS, 1, SOON);
            call.policy = crate::FailurePolicy::Count;
            broker.receive(call).await.unwrap()[0].attempts
        };
        assert_eq!(attempts().await, 0);

        broker.disconnected(cluster.id((leader + 1) % 3));

        assert_eq!([attempts().await, attempts().await], [0, 1]);
    };
    live(97, |_| {}, story);
}

#[test]
fn a_node_that_was_lost_before_a_change_of_leader_spares_no_later_receive() {
    let story = |cluster: Cluster| async move {
        let orders = queue_with(QUEUE, |it| it.lease_ms = 4_000);
        cluster.declare(vec![orders]).await;
        // No entry records this time, so the next leader begins before it.
        cluster.host.sleep(6 * SOON).await;
        let shard = cluster.shard(QUEUE);
        let leader = cluster.leader(shard, &[0, 1, 2]).await;
        let (broker, other) = (cluster.broker(leader), (leader + 1) % 3);
        let heir = cluster.id(other);
        broker.disconnected(heir);

        broker.core.hand_over_here(shard, heir).await.unwrap();
        cluster.leader(shard, &[other]).await;
        // The leadership returns to the preferred node by itself.
        cluster.host.sleep(SOON).await;
        cluster.publish(leader, QUEUE, "job").await.unwrap();

        for attempts in [0, 1] {
            let mut call = receive(QUEUE, 1, SOON);
            call.policy = crate::FailurePolicy::Count;
            assert_eq!(broker.receive(call).await.unwrap()[0].attempts, attempts);
        }
    };
    live(97, |_| {}, story);
}
