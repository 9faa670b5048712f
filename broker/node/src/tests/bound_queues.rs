//! Many queues that are bound to one topic, with a clock that stands still unless a test waits.

use millrace_engine::Shard;
use millrace_engine::catalogue::{DeadRoute, ProblemKind};
use millrace_engine::spec::Overflow;
use millrace_host::Host as _;
use millrace_types::{Offset, ShardId};

use super::host::TestHost;
use super::simulated::World;
use super::starts::{TOPIC, change, declare_topic, taken};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn name(number: usize) -> String {
    format!("queue/test/q{number}")
}

/// Declares queues, each of which is bound with its number as the subject.
async fn declare_numbered(broker: &Broker, count: usize) {
    let numbers: Vec<usize> = (0..count).collect();
    for some in numbers.chunks(500) {
        let queue = |number: &usize| bound(&name(*number), TOPIC, &number.to_string());
        change(broker, some.iter().map(queue).collect()).await;
    }
}

async fn publish(broker: &Broker, text: &str, subject: &str) {
    let sent = vec![batch(&[message(text, subject)])];
    let results = broker.publish(&address(TOPIC), sent).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

/// The number of entries that all data shards have applied.
pub(super) async fn commands(broker: &Broker) -> u64 {
    let mut sum = 0;
    for shard in 1..=broker.core.data_shards() {
        let applied = |shard: &Shard| shard.applied().get();
        sum += broker.core.ask(ShardId::new(shard), applied).await.unwrap();
    }
    sum
}

/// The reads of the partition and the commands that 50 single messages for one queue cause.
fn work(queues: usize) -> (u64, u64) {
    World::new(51).live(move |host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        declare_numbered(&broker, queues).await;
        host.sleep(SECOND * 3).await;
        let reads = || broker.core.figures.partition_reads.get();
        let before = (reads(), commands(&broker).await);

        for number in 0..50 {
            publish(&broker, &number.to_string(), "7").await;
            host.sleep(Duration::from_millis(20)).await;
        }
        host.sleep(SECOND * 3).await;

        let work = (reads() - before.0, commands(&broker).await - before.1);
        assert_eq!(taken(&host, &broker, &name(7)).await.1, 50);
        let view = broker.catalogue().borrow().clone();
        let (_, partition) = view.require_partition(&address(TOPIC), 0).unwrap();
        let lowest = broker.core.catalogue.logs.lowest_cursor(partition);
        assert_eq!(
            lowest,
            Some(Offset::new(50)),
            "retention waits for no queue"
        );
        work
    })
}

fn assert_no_dearer_than_ten(queues: usize) {
    let (few, many) = (work(10), work(queues));
    println!("reads and commands: {few:?} with 10 queues, {many:?} with {queues}");
    assert!(many.0 <= few.0 * 5 / 4, "reads: {few:?}, {many:?}");
    assert!(many.1 <= few.1 * 5 / 4, "commands: {few:?}, {many:?}");
}

#[test]
fn a_thousand_bound_queues_cost_the_reads_and_commands_of_ten() {
    assert_no_dearer_than_ten(1_000);
}

#[test]
fn the_queues_of_all_shards_lengthen_the_pause_between_two_advances() {
    // The messages take a second. A thousand queues make pauses of 100 ms, in each of two shards.
    let (appends, transfers, advances) = (50, 50, 2 * 12);

    let (_, commands) = work(1_000);

    assert!(commands <= appends + transfers + advances, "{commands}");
}

/// Takes long in a debug build, so it runs in `test --long benchmarks`.
#[test]
fn ten_thousand_bound_queues_cost_the_reads_and_commands_of_ten() {
    assert_no_dearer_than_ten(millrace_types::BOUND_QUEUES_MAX);
}

#[test]
fn a_full_queue_holds_up_no_other_and_gets_everything_later() {
    const SMALL: &str = "queue/test/small";
    World::new(52).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        declare_numbered(&broker, 8).await;
        let small = queue_with(SMALL, |queue| {
            queue.limits.messages_max = Some(3);
            queue.bindings.push(binding(TOPIC, "0"));
        });
        change(&broker, vec![small]).await;

        for number in 0..80 {
            publish(&broker, &number.to_string(), &(number % 8).to_string()).await;
            host.sleep(Duration::from_millis(4)).await;
        }

        let share = |first: usize| (first..80).step_by(8).map(|it| it.to_string());
        for number in 0..8 {
            let got = taken(&host, &broker, &name(number)).await;
            assert_eq!(got, (share(number).collect(), 10));
        }
        let mut all = Vec::new();
        while let (some, count @ 1..) = taken(&host, &broker, SMALL).await {
            assert_eq!(some.len(), count);
            all.extend(some);
        }
        assert!(all.into_iter().eq(share(0)));
    });
}

#[test]
fn a_queue_that_is_bound_later_gets_what_the_others_have_passed() {
    World::new(53).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        declare_numbered(&broker, 8).await;
        for text in ["a", "b"] {
            publish(&broker, text, "late").await;
        }

        change(&broker, vec![bound(&name(9), TOPIC, "late")]).await;
        publish(&broker, "c", "late").await;

        let got = taken(&host, &broker, &name(9)).await;
        assert_eq!(got, (["a", "b", "c"].map(str::to_owned).into(), 3));
    });
}

#[test]
fn a_binding_that_is_removed_holds_no_retention_back() {
    World::new(54).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        declare_numbered(&broker, 1).await;
        publish(&broker, "a", "0").await;

        change(&broker, vec![queue(&name(0))]).await;
        host.sleep(SECOND * 3).await;

        let view = broker.catalogue().borrow().clone();
        let (_, partition) = view.require_partition(&address(TOPIC), 0).unwrap();
        assert_eq!(broker.core.catalogue.logs.lowest_cursor(partition), None);
    });
}

#[test]
fn a_dead_letter_does_not_return_through_a_stored_topic() {
    World::new(57).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        let circle = queue_with(&name(0), |queue| {
            let (to, subject) = (address(TOPIC), None);
            queue.dead_letter.route = Some(DeadRoute { to, subject });
            queue.limits.messages_max = Some(2);
            queue.rules.overflow = Overflow::DeadLetter;
            queue.bindings.push(binding(TOPIC, "#"));
        });
        change(&broker, vec![circle, bound(&name(1), TOPIC, "#")]).await;

        for text in ["a", "b", "c"] {
            let sent = vec![batch(&[message(text, "")])];
            let results = broker.publish(&address(&name(0)), sent).await;
            assert!(results.iter().all(Result::is_ok), "{results:?}");
        }

        assert_eq!(taken(&host, &broker, &name(1)).await, (vec!["a".into()], 1));
        assert_eq!(taken(&host, &broker, &name(0)).await.0, ["b", "c"]);
    });
}

#[test]
fn a_queue_that_is_full_from_the_start_counts_what_it_misses() {
    World::new(58).live(|host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        let brief = topic_with(TOPIC, 1, |spec| spec.age_ms_max = Some(3_000));
        let small = queue_with(&name(0), |queue| {
            queue.limits.messages_max = Some(1);
            queue.bindings.push(binding(TOPIC, "#"));
        });
        change(&broker, vec![brief, small]).await;
        let sent = vec![batch(&[message("fill", "")])];
        assert!(broker.publish(&address(&name(0)), sent).await[0].is_ok());
        for text in ["a", "b", "c"] {
            publish(&broker, text, "").await;
        }
        host.sleep(SECOND * 60).await;

        // The second queue is bound too late to miss anything.
        change(&broker, vec![bound(&name(1), TOPIC, "#")]).await;
        assert_eq!(taken(&host, &broker, &name(0)).await.0, ["fill"]);
        host.sleep(SECOND * 3).await;

        assert_eq!(broker.core.figures.missed_messages.get(), 3);
    });
}

#[test]
fn messages_that_are_trimmed_during_a_read_count_as_missed() {
    // Several queues in a shard share one read.
    for count in [1, 12] {
        World::new(60).live(move |host: TestHost, broker| async move {
            declare_topic(&host, &broker).await;
            let small = |number| {
                queue_with(&name(number), |queue| {
                    queue.limits.messages_max = Some(2);
                    queue.bindings.push(binding(TOPIC, "#"));
                })
            };
            change(&broker, (0..count).map(small).collect()).await;
            for number in 0..10 {
                publish(&broker, &number.to_string(), "").await;
            }
            host.sleep(SECOND).await;
            let short = topic_with(TOPIC, 1, |spec| spec.messages_max = Some(1));
            change(&broker, vec![short]).await;

            // The pumps keep the extent from before the trim, and read the store after it.
            let view = broker.catalogue().borrow().clone();
            let (shard, log) = view.require_partition(&address(TOPIC), 0).unwrap();
            let logs = &broker.core.catalogue.logs;
            let untrimmed = *logs.extent(log).unwrap().borrow();
            assert_eq!(untrimmed.start, Offset::default());
            logs.remove(log);
            logs.add_partition(shard, log, untrimmed);

            for number in 0..count {
                let (mut got, _) = taken(&host, &broker, &name(number)).await;
                got.extend(taken(&host, &broker, &name(number)).await.0);
                assert_eq!(got, ["0", "1", "8", "9"]);
            }
            assert_eq!(broker.core.figures.missed_messages.get(), 6 * count as u64);
        });
    }
}

#[test]
fn a_queue_of_another_namespace_gets_copies_only_while_the_topic_allows_it() {
    const SUBSCRIBER: &str = "queue/billing/events";
    let allowing = |namespace: &str| {
        let mut declared = topic(TOPIC, 1);
        if let DeclaredSpec::Topic(spec) = &mut declared.spec {
            spec.subscriber_namespaces = vec![namespace.to_owned()];
        }
        vec![declared]
    };
    World::new(59).live(move |host: TestHost, broker| async move {
        declare_topic(&host, &broker).await;
        let is_refused = || {
            let view = broker.catalogue().borrow().clone();
            let problems = view.topology().unwrap().problems(&address(SUBSCRIBER));
            let mut kinds = problems.iter().map(|it| it.kind);
            kinds.any(|kind| kind == ProblemKind::SubscriptionNotAllowed)
        };
        change(&broker, vec![bound(SUBSCRIBER, TOPIC, "#")]).await;
        publish(&broker, "early", "").await;
        assert_eq!(taken(&host, &broker, SUBSCRIBER).await.1, 0);
        assert!(is_refused());

        change(&broker, allowing("billing")).await;
        publish(&broker, "allowed", "").await;
        let (got, _) = taken(&host, &broker, SUBSCRIBER).await;
        assert_eq!(got, ["early", "allowed"]);
        assert!(!is_refused());

        change(&broker, allowing("other")).await;
        host.sleep(SECOND).await;
        publish(&broker, "late", "").await;
        assert_eq!(taken(&host, &broker, SUBSCRIBER).await.1, 0);
        assert!(is_refused());
    });
}
