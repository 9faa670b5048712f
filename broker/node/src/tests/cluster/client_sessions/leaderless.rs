//! Tests that a shard with sessions and without a leader holds up only the messages that need it.

use millrace_engine::Way;
use millrace_engine::catalogue::{
    CatalogueCommand, DeadRoute, ExchangeCommand, HomeStep, ListenerChange,
};
use millrace_engine::command::{Dedup, DedupId, outbox_source};
use millrace_engine::commit::{CommitId, ExchangeWay};
use millrace_engine::exchange::{DeclaredExchange, ExchangeType};
use millrace_proto::v1;

use super::*;
use crate::base::concurrency::PUMPS;
use crate::services::commits::copies::CommitCopies;
use crate::services::commits::{PlannedCommit, WhenFull};
use crate::services::delays::{Delays, delayed_record};

const DELAYED: &str = "topic/test/delayed";
const OTHER: &str = "topic/test/other";
const JOBS: &str = "queue/test/jobs";
/// Longer than a lane of live messages waits for a shard.
const OUTAGE: Duration = Duration::from_secs(70);

/// The shard of `JOBS` works, and the other one has no leader. Each has a subscriber.
struct Outage {
    fleet: Fleet,
    healthy: ShardId,
    subscribers: [String; 2],
}

impl Outage {
    async fn begin(fleet: &Fleet, mut objects: Vec<Declared>) -> Self {
        let plain = || DeclaredExchange::plain(ExchangeType::Topic);
        let mut delayed = plain();
        delayed.is_delayed = true;
        let sources = [DELAYED, OTHER, "topic/test/amq.topic"];
        objects.extend([
            declared(DELAYED, DeclaredSpec::Exchange(delayed)),
            declared(OTHER, DeclaredSpec::Exchange(plain())),
            queue_with(JOBS, |it| {
                it.bindings.extend(sources.map(|it| binding(it, "*.job")))
            }),
        ]);
        fleet.declare(objects).await;
        let healthy = fleet.shard(JOBS);
        let away = ShardId::new(SHARDS + 1 - healthy.get());
        let subscribers = [healthy, away].map(|it| client_at(fleet, it, exchange(), "s").client_id);
        for id in &subscribers {
            drop(fleet.subscriber(0, lasting(id), Qos::AtLeastOnce).await);
        }
        // Shards move to their preferred leaders first.
        fleet.host.sleep(SOON).await;
        assert!(fleet.broker(0).inbox_shards(&exchange()).contains(&away));
        assert!(fleet.broker(0).inbox_shards(&address(OTHER)).is_empty());
        fleet.net.state().silent = Some(away);
        let fleet = fleet.clone();
        Self {
            fleet,
            healthy,
            subscribers,
        }
    }

    async fn leader(&self) -> usize {
        self.fleet.leader(self.healthy, &self.fleet.alive()).await
    }

    /// Returns true if the messages have arrived in time.
    async fn commit(&self, id: &str, copies: CommitCopies) -> bool {
        let commit = PlannedCommit {
            id: CommitId {
                key: DedupId::key_of_producer(id.as_bytes()),
                account: "test".into(),
                age_ms: None,
            },
            home: self.healthy,
            settlements: Vec::new(),
            cursors: None,
            copies,
            when_full: WhenFull::Refuse,
            patience: SOON,
            arrival_wait: Duration::from_secs(5),
        };
        let broker = self.fleet.broker(self.leader().await);
        broker.commit(commit).await.unwrap().has_arrived
    }

    fn for_subscribers(&self, exchange: Address, text: &str) -> CommitCopies {
        let mut copies = CommitCopies::default();
        let one = self.fleet.live_message("a.x", text, Qos::AtLeastOnce);
        (copies.add_to_exchange(exchange, ExchangeWay::Listeners, &one)).unwrap();
        copies
    }

    async fn assert_delayed_commit_arrives(&self, text: &str) {
        let (mut job, mut copies) = (message(text, "b.job"), CommitCopies::default());
        let (name, value) = ("x-delay".into(), Some(v1::header::Value::Integer(100)));
        job.headers.push(v1::Header { name, value });
        let mut stored = self.fleet.live_message("", "", Qos::AtLeastOnce);
        stored.record = delayed_record(&job, &[]);
        let added = copies.add_to_exchange(address(DELAYED), ExchangeWay::Delay, &stored);
        added.unwrap();
        assert!(self.commit(text, copies).await, "the commit waits");
        self.assert_jobs(&[text]).await;
    }

    async fn assert_jobs(&self, expected: &[&str]) {
        let broker = self.fleet.broker(self.leader().await);
        let jobs = broker.receive(receive(JOBS, 100, SOON)).await.unwrap();
        assert_eq!(texts(&jobs), expected);
        let accepted = jobs
            .iter()
            .map(|it| settle_tag(it, Settle::Accept))
            .collect();
        assert!(
            broker
                .settle(None, accepted)
                .await
                .iter()
                .all(Result::is_ok)
        );
    }

    /// Ends the outage, after which both subscribers must have exactly these messages.
    async fn end(&self, expected: &[&str]) {
        let fleet = &self.fleet;
        fleet.host.sleep(OUTAGE).await;
        fleet.net.state().silent = None;
        fleet.host.sleep(SOON).await;
        let leader = self.leader().await;
        for id in &self.subscribers {
            let mut session = fleet.connect(leader, lasting(id)).await;
            for text in expected {
                let (packet_id, _, got) = seen(&fleet.stored(&mut session).await);
                assert_eq!(got, *text);
                session.acknowledge(packet_id);
            }
            fleet.assert_quiet(&mut session).await;
        }
        let broker = fleet.broker(leader);
        let left = broker.core.ask(self.healthy, |it| it.outbox().messages());
        assert_eq!(left.await, Ok(0));
        // These include the balance.
        let invariants = broker.core.ask(self.healthy, |it| it.check_invariants());
        assert_eq!(invariants.await, Ok(Ok(())));
    }
}

fn client_at(fleet: &Fleet, home: ShardId, exchange: Address, prefix: &str) -> ConnectClient {
    let (broker, mut ids) = (fleet.broker(0), (0..).map(|n| format!("{prefix}{n}")));
    let id = ids.find(|id| broker.core.home_shard(&exchange, id) == home);
    ConnectClient {
        exchange,
        ..lasting(&id.unwrap())
    }
}

#[test]
fn commits_and_due_messages_pass_an_exchange_that_waits_which_then_catches_up_in_order() {
    with_fleet(471, |fleet| async move {
        let outage = Outage::begin(&fleet, Vec::new()).await;
        let client = client_at(&fleet, outage.healthy, exchange(), "p");
        let mut publisher = fleet.connect(0, client).await;
        let first = fleet.live_message("a.job", "first", Qos::ExactlyOnce);
        publisher.publish_once(1, first).await.await.unwrap();
        outage.assert_delayed_commit_arrives("behind one").await;

        // More than the portion in which due messages enter the outbox.
        let mut copies = CommitCopies::default();
        for subject in std::iter::repeat_n("b.x", 1_100).chain(["a.x"]) {
            let one = fleet.live_message(subject, "committed", Qos::AtLeastOnce);
            (copies.add_to_exchange(exchange(), ExchangeWay::Listeners, &one)).unwrap();
        }
        let last = fleet.live_message("a.job", "last", Qos::ExactlyOnce);
        assert!(!outage.commit("backlog", copies).await);
        publisher.publish_once(2, last).await.await.unwrap();
        drop(publisher);
        outage.assert_delayed_commit_arrives("behind many").await;

        fleet.kill(outage.leader().await);
        fleet.host.sleep(SOON).await;
        outage.assert_delayed_commit_arrives("new leader").await;

        outage.end(&["first", "committed", "last"]).await;
        outage.assert_jobs(&["first", "last"]).await;
    });
}

#[test]
fn a_message_that_waits_reaches_the_watchers_of_an_exchange_that_is_bound_meanwhile() {
    with_fleet(474, |fleet| async move {
        let outage = Outage::begin(&fleet, Vec::new()).await;
        let watcher = (fleet.broker(0)).watcher(&address(OTHER), WatchOptions::default());
        let subscription = to("a.#", Qos::AtLeastOnce);
        watcher.subscribe(subscription).await.unwrap();
        let client = client_at(&fleet, outage.healthy, exchange(), "p");
        let mut publisher = fleet.connect(0, client).await;
        let first = fleet.live_message("a.x", "first", Qos::ExactlyOnce);
        publisher.publish_once(1, first).await.await.unwrap();
        outage.assert_delayed_commit_arrives("passes").await;
        let second = outage.for_subscribers(address(OTHER), "second");
        outage.commit("second", second).await;

        let mut spec = DeclaredExchange::plain(ExchangeType::Topic);
        spec.bindings.push(binding("topic/test/amq.topic", "#"));
        let mut other = declared(OTHER, DeclaredSpec::Exchange(spec));
        other.generation += 1;
        // The declaration may wait for all shards.
        futures::future::join(fleet.declare(vec![other]), outage.end(&["first"])).await;

        for text in ["first", "second"] {
            assert_eq!(fleet.watched(&watcher, SOON).await.unwrap(), text);
        }
    });
}

#[test]
fn a_message_that_was_delayed_under_the_id_of_level_5_is_not_delayed_again() {
    with_fleet(475, |fleet| async move {
        let outage = Outage::begin(&fleet, Vec::new()).await;
        let held = outage.for_subscribers(exchange(), "held");
        assert!(!outage.commit("held", held).await);
        let mut copies = outage.for_subscribers(address(DELAYED), "holds the job");
        let mut job = fleet.live_message("", "", Qos::AtLeastOnce);
        job.record = delayed_record(&message("job", "b.job"), &[]);
        (copies.add_to_exchange(address(DELAYED), ExchangeWay::Delay, &job)).unwrap();
        assert!(!outage.commit("job", copies).await);

        let (broker, shard) = (fleet.broker(outage.leader().await), outage.healthy);
        let last = broker.core.ask(shard, |it| it.outbox().last_unrouted());
        let number = last.await.unwrap().unwrap();
        let producer = outbox_source(shard).get().to_be_bytes().repeat(9);
        let id = DedupId::of_batch(&producer, number, number);
        let (delays, dedup) = (Delays::new(&broker.core), Some(Dedup { id, age_ms: 0 }));
        let stored = delays.delay(shard, &address(DELAYED), job.record, dedup, Way::Copy);
        stored.unwrap().answer().await.unwrap();

        outage.end(&["held"]).await;
        outage.assert_jobs(&["job"]).await;
    });
}

#[test]
fn a_client_of_another_exchange_gets_its_will_sent_and_publishes_again() {
    with_fleet(472, |fleet| async move {
        let outage = Outage::begin(&fleet, Vec::new()).await;
        let mut returned = Vec::new();
        for (exchange, text) in [(exchange(), "held"), (address(OTHER), "free")] {
            let client = || client_at(&fleet, outage.healthy, exchange.clone(), "p");
            let message = fleet.live_message("a.job", text, Qos::AtLeastOnce);
            let will = Some(ClientWill {
                message,
                delay: Duration::ZERO,
            });
            let _old = fleet.connect(0, ConnectClient { will, ..client() }).await;
            returned.push(fleet.connect(0, client()).await);
        }

        let held = returned[0].take_predecessors().unwrap();
        if let Some(free) = returned[1].take_predecessors() {
            assert!(fleet.within(SOON, free).await.is_some_and(|it| it.is_ok()));
        }
        assert!(fleet.within(SOON, held).await.is_none());
        outage.assert_jobs(&["free"]).await;

        outage.end(&["held"]).await;
        outage.assert_jobs(&["held"]).await;
    });
}

#[test]
fn dead_letters_that_wait_for_sessions_stop_no_other_pump_and_arrive_once() {
    with_fleet(473, |fleet| async move {
        let permits = PUMPS.of(&fleet.broker(0).core.options);
        let mut queues = Vec::from_iter((0..3 * permits).map(|n| format!("queue/test/q{n}")));
        let route = || DeadRoute {
            to: exchange(),
            subject: Some("a.x".into()),
        };
        let source = |at: &String| queue_with(at, |it| it.dead_letter.route = Some(route()));
        let sources = queues.iter().map(source).collect();
        let outage = Outage::begin(&fleet, sources).await;
        queues.retain(|it| fleet.shard(it) == outage.healthy);
        assert!(queues.len() > permits);

        let leader = outage.leader().await;
        let (broker, mut rejected) = (fleet.broker(leader), Vec::new());
        for queue in &queues {
            fleet.publish(leader, queue, "dead").await.unwrap();
            let taken = broker.receive(receive(queue, 1, SOON)).await.unwrap();
            rejected.push(settle_tag(&taken[0], Settle::Reject { note: "no".into() }));
        }
        assert!(
            broker
                .settle(None, rejected)
                .await
                .iter()
                .all(Result::is_ok)
        );

        outage.assert_delayed_commit_arrives("job").await;
        outage.end(&vec!["dead"; queues.len()]).await;
    });
}

#[test]
fn a_dead_letter_that_waits_arrives_once_although_its_queue_changes_leader() {
    with_fleet(476, |fleet| async move {
        let queues = Vec::from_iter((0..4).map(|n| format!("queue/test/q{n}")));
        let (to, subject) = (exchange(), Some("a.x".into()));
        let route = DeadRoute { to, subject };
        let source = |at: &String| queue_with(at, |it| it.dead_letter.route = Some(route.clone()));
        // The outage is longer than their dedup window.
        let topics = ["topic/test/t0", "topic/test/t1"];
        let bound = topics.map(|at| {
            let mut topic = topic_with(at, 1, |it| it.dedup_ms = 1_000);
            if let DeclaredSpec::Topic(it) = &mut topic.spec {
                it.bindings.push(binding("topic/test/amq.topic", "a.x"));
            }
            topic
        });
        let outage = Outage::begin(&fleet, queues.iter().map(source).chain(bound).collect()).await;
        let mut queues = queues.iter();
        let queue = queues.find(|it| fleet.shard(it) == outage.healthy).unwrap();
        let leader = outage.leader().await;
        let watcher = fleet.watch((leader + 1) % 3, "a.#").await;

        let broker = fleet.broker(leader);
        fleet.publish(leader, queue, "dead").await.unwrap();
        let taken = broker.receive(receive(queue, 1, SOON)).await.unwrap();
        let rejected = settle_tag(&taken[0], Settle::Reject { note: "no".into() });
        assert!(broker.settle(None, vec![rejected]).await[0].is_ok());
        assert_eq!(fleet.watched(&watcher, SOON).await.unwrap(), "dead");
        fleet.host.sleep(SOON).await;
        fleet.kill(leader);

        outage.end(&["dead"]).await;
        assert_eq!(fleet.watched(&watcher, SOON).await, None);
        let broker = fleet.broker(outage.leader().await);
        for shard in (1..=SHARDS).map(ShardId::new) {
            let ends = broker.core.ask(shard, |it| {
                Vec::from_iter(it.partitions().map(|it| it.end().get()))
            });
            assert_eq!(ends.await.unwrap(), [1]);
        }
    });
}

/// Publishes while shard 2 has no leader, and expects the message in the inbox of `client`.
async fn assert_passes_shard_2(fleet: &Fleet, client: ConnectClient) {
    fleet.net.state().silent = Some(ShardId::new(2));
    fleet.host.sleep(SOON).await;
    let sent = fleet.send(1, "passes", Qos::AtLeastOnce);
    assert_eq!(fleet.within(SOON, sent).await, Some(()));
    let mut session = fleet.connect(2, client).await;
    assert_eq!(seen(&fleet.stored(&mut session).await).2, "passes");
}

#[test]
fn an_exchange_does_not_need_a_shard_without_its_sessions() {
    with_fleet(477, |fleet| async move {
        let client = || client_at(&fleet, ShardId::new(1), exchange(), "s");
        drop(fleet.subscriber(0, client(), Qos::AtLeastOnce).await);
        assert_eq!(fleet.broker(0).inbox_shards(&exchange()), [ShardId::new(1)]);
        assert_passes_shard_2(&fleet, client()).await;
    });
}

#[test]
fn a_shard_is_not_needed_after_its_last_lasting_session_and_again_with_the_next() {
    with_fleet(478, |fleet| async move {
        let client = |home, prefix| client_at(&fleet, ShardId::new(home), exchange(), prefix);
        let expiry = Duration::ZERO;
        let _clean = (fleet.connect(
            0,
            ConnectClient {
                expiry,
                ..client(2, "c")
            },
        ))
        .await;
        drop(fleet.subscriber(0, client(1, "s"), Qos::AtLeastOnce).await);
        let (broker, id) = (fleet.broker(0), client(2, "s").client_id);
        // The next session comes before the mark, behind it, and after the removal.
        for seconds in (0..30).step_by(3) {
            let mut session = fleet.subscriber(0, lasting(&id), Qos::AtLeastOnce).await;
            fleet.host.sleep(OUTAGE).await;
            fleet.send(1, "both", Qos::AtLeastOnce).await;
            assert_eq!(seen(&fleet.stored(&mut session).await).2, "both");
            broker.delete_client(&exchange(), &id).await.unwrap();
            fleet.host.sleep(Duration::from_secs(seconds)).await;
        }
        assert_eq!(broker.inbox_shards(&exchange()), [ShardId::new(1)]);
        let id = client(1, "s").client_id;
        broker.delete_client(&exchange(), &id).await.unwrap();
        drop(fleet.subscriber(0, client(1, "s"), Qos::AtLeastOnce).await);
        assert_passes_shard_2(&fleet, client(1, "s")).await;
    });
}

#[test]
fn an_exchange_that_had_sessions_at_level_5_comes_to_need_only_their_shards() {
    with_fleet(479, |fleet| async move {
        let client = || client_at(&fleet, ShardId::new(1), exchange(), "s");
        let change = ListenerChange::Sessions {
            exchange: exchange(),
        };
        change_listeners(&fleet, change).await;
        drop(fleet.subscriber(0, client(), Qos::AtLeastOnce).await);
        assert_eq!(fleet.broker(0).inbox_shards(&exchange()).len(), 2);
        fleet.host.sleep(OUTAGE).await;
        assert_passes_shard_2(&fleet, client()).await;
    });
}

#[test]
fn a_session_that_a_recovery_has_brought_back_lists_its_shard_when_it_is_resumed() {
    with_fleet(480, |fleet| async move {
        drop(fleet.subscriber(0, lasting("s"), Qos::AtLeastOnce).await);
        for step in [HomeStep::Mark, HomeStep::Remove { seen: u64::MAX }] {
            let (exchange, shard) = (exchange(), fleet.home("s"));
            change_listeners(
                &fleet,
                ListenerChange::Home {
                    exchange,
                    shard,
                    step,
                },
            )
            .await;
        }
        fleet.host.sleep(SOON).await;
        assert_eq!(fleet.broker(0).inbox_shards(&exchange()), []);
        let mut session = fleet.connect(0, lasting("s")).await;
        fleet.send(1, "arrives", Qos::AtLeastOnce).await;
        assert_eq!(seen(&fleet.stored(&mut session).await).2, "arrives");
    });
}

async fn change_listeners(fleet: &Fleet, change: ListenerChange) {
    let exchange = Some(ExchangeCommand::Listen(change));
    let (broker, command) = (fleet.broker(0), CatalogueCommand::Exchange { exchange });
    broker.core.change_catalogue(command).await.unwrap();
}
