//! Tests of the inboxes of client sessions on three nodes.

use millrace_engine::client_sessions::{
    ClientAnswer, ClientChange, ClientCommand, ClientConnect, ClientHost, ClientOutcome, Farewell,
    SessionStart, Takeover,
};
use millrace_engine::command::Command;
use millrace_engine::exchange::DeclaredExchange;
use millrace_engine::outcome::Outcome;
use millrace_types::{LiveSource, Qos, SubjectFilter, SubjectSubscription, Wall};

use super::*;
use crate::services::live::message::LiveMessage;

const EXCHANGE: &str = "topic/test/amq.topic";
const OWN: &str = "topic/test/own";
const HOME: ShardId = ShardId::new(1);
/// A node outside of the cluster, so that the tests alone number its batches and messages.
const HOST: ClientHost = ClientHost {
    node: NodeId::new(99),
    incarnation: 1,
};

impl Cluster {
    async fn order_batch(&self, number: u64, changes: Vec<ClientChange>) -> ClientAnswer {
        let leader = self.broker(self.leader(HOME, &self.alive()).await);
        let since = self.host.elapsed();
        while !leader.core.has_level(millrace_types::LIVE_LEVEL) {
            self.wait(since, "the feature level is known").await;
        }
        let host = HOST;
        let command = Command::clients(ClientCommand::Batch {
            host,
            number,
            changes,
        });
        match leader.core.order(HOME, command, Bytes::new()).await {
            Ok(Outcome::Clients(ClientOutcome::Answers(mut all))) => all.remove(0).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// Leaves the session of an absent client that has subscribed to `a.#`. Takes two batches.
    async fn leave_session(&self, batch: u64, exchange: &str, revision: u64) {
        let connect = ClientChange::Connect(Box::new(ClientConnect {
            exchange: address(exchange),
            revision,
            client_id: "c".into(),
            user: String::new(),
            start: SessionStart::Resume,
            takeover: Takeover::Force,
            expiry_ms: 3_600_000,
            receive_max: 10,
            will: None,
        }));
        let connected = self.order_batch(batch, vec![connect]).await;
        let ClientAnswer::Connected { epoch, .. } = connected else {
            panic!("{connected:?}");
        };
        let filter = SubjectFilter::parse_pattern("a.#").unwrap();
        let subscriptions = vec![SubjectSubscription::new(filter, Qos::AtLeastOnce)];
        let leave = ClientChange::Disconnect {
            epoch,
            farewell: Farewell::Normal,
            expiry_ms: None,
            sent_end: None,
        };
        let subscribe = ClientChange::Subscribe {
            epoch,
            subscriptions,
        };
        self.order_batch(batch + 1, vec![subscribe, leave]).await;
    }

    /// Offers messages with these subjects, numbered from 1. Each has its number as its text.
    async fn offer(&self, node: usize, subjects: &[&str]) -> Result<Vec<bool>, Refusal> {
        let numbered = |(number, subject): (u64, &&str)| {
            let (message, now) = (message(&number.to_string(), subject), Wall::default());
            let live = LiveMessage::new(&message, Qos::AtLeastOnce, false, None, now);
            (number, Arc::new(live))
        };
        let messages = (1..).zip(subjects).map(numbered).collect();
        let ClientHost {
            node: from,
            incarnation,
        } = HOST;
        let source = LiveSource::Node {
            node: from,
            incarnation,
        };
        let (broker, exchange) = (self.broker(node), address(EXCHANGE));
        broker
            .services()
            .live
            .offer_to_inboxes(HOME, source, &exchange, messages)
            .await
    }

    /// The texts of the messages in all inboxes, as a node reads them.
    async fn inbox_texts(&self, node: usize) -> Vec<Bytes> {
        let broker = self.broker(node);
        let bodies = broker
            .core
            .ask_current(HOME, |it| it.clients().bodies().collect());
        let bodies: Vec<_> = bodies.await.unwrap();
        let records = broker.core.read_held_records(HOME, &bodies).await.unwrap();
        let decoded = records
            .into_iter()
            .map(|it| LiveMessage::decode(it.unwrap()).unwrap());
        decoded.map(|it| it.message().unwrap().payload).collect()
    }
}

#[test]
fn only_wanted_messages_are_stored_and_once_although_their_leader_is_lost() {
    let story = |cluster: Cluster| async move {
        cluster.leave_session(1, EXCHANGE, 0).await;
        let leader = cluster.leader(HOME, &[0, 1, 2]).await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let applied = cluster.applied(leader, HOME).await;
        assert_eq!(cluster.offer(others[0], &["b"]).await, Ok(vec![false]));
        assert_eq!(cluster.applied(leader, HOME).await, applied);
        let hits = cluster.offer(others[0], &["b", "a.x", "b"]).await;
        assert_eq!(hits, Ok(vec![false, true, false]));

        cluster.kill(leader);
        let successor = cluster.leader(HOME, &others).await;
        let hits = cluster.offer(successor, &["b", "a.x", "b", "a"]).await;
        assert_eq!(hits, Ok(vec![false, true, false, true]));
        let figures = cluster.broker(successor).client_figures().await;
        let home = figures.iter().find(|it| it.shard == HOME).unwrap();
        assert_eq!((home.absent, home.inbox_messages), (1, 2));

        cluster.start(leader);
        cluster.catches_up(leader, successor, HOME).await;
        assert_eq!(cluster.inbox_texts(leader).await, ["2", "4"]);
    };
    live(301, |_| {}, story);
}

#[test]
fn a_leader_that_is_cut_off_does_not_say_that_nobody_wants_a_message() {
    let story = |cluster: Cluster| async move {
        cluster.leave_session(1, EXCHANGE, 0).await;
        let leader = cluster.leader(HOME, &[0, 1, 2]).await;
        cluster.isolate(leader);
        let refusal = cluster.offer(leader, &["b"]).await.unwrap_err();
        assert!(refusal.code.is_retryable(), "{refusal:?}");
    };
    live(302, |_| {}, story);
}

#[test]
fn sessions_go_with_their_exchange_and_those_of_a_built_in_one_stay() {
    let story = |cluster: Cluster| async move {
        cluster.leave_session(1, EXCHANGE, 0).await;
        let spec = DeclaredExchange::builtin(&address(EXCHANGE))
            .unwrap()
            .clone();
        let own = declared(OWN, DeclaredSpec::Exchange(spec));
        let (address, uid) = (own.address.clone(), own.uid.clone());
        cluster.declare(vec![own]).await;
        let broker = cluster.broker(cluster.leader(ShardId::METADATA, &[0, 1, 2]).await);
        let base_revision = broker.catalogue().borrow().revision();
        cluster.leave_session(3, OWN, base_revision).await;
        let exchanges = || {
            broker.core.ask_current(HOME, |state| {
                let all = state.clients().exchanges_after(None);
                all.map(|(it, _)| it.to_string()).collect::<Vec<_>>()
            })
        };
        cluster.host.sleep(Duration::from_secs(3)).await;
        assert_eq!(exchanges().await.unwrap(), [EXCHANGE, OWN]);

        let delta = TopologyDelta {
            cluster_id: None,
            base_revision,
            upserts: Vec::new(),
            removals: vec![Removed { address, uid }],
        };
        broker.apply_topology(delta).await.unwrap();
        let since = cluster.host.elapsed();
        while exchanges().await.unwrap() != [EXCHANGE] {
            cluster.wait(since, "the sessions are gone").await;
        }
    };
    live(303, |_| {}, story);
}
