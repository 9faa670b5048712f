//! Last values: order and repetition, limits, expiry, removal, and the search by filter.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::Shard;
use millrace_engine::command::Command;
use millrace_engine::last_values::{
    ExchangeLife, GUARD_MS, KeepValues, LastValueChange, NewValue, REMOVED_MAX, ValueAmount,
    ValueSearch,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{
    ErrorCode, FilterWord, LIVE_LEVEL, LiveSource, NodeId, ShardId, SubjectFilter, Wall,
};
use proptest::prelude::*;

use crate::fields::check_after;
use crate::support::{Bench, EPOCH, address, queue_spec};

const OUTBOX: LiveSource = LiveSource::Outbox(ShardId::new(2));
const PLENTY: ValueAmount = ValueAmount {
    count: u64::MAX,
    bytes: u64::MAX,
};

/// A shard with one exchange. The size of a value tells which one it is.
struct Values {
    bench: Bench,
    life: Arc<ExchangeLife>,
    limit: ValueAmount,
}

const fn node(id: u64) -> LiveSource {
    let (node, incarnation) = (NodeId::new(id), 7);
    LiveSource::Node { node, incarnation }
}

fn life(exchange: &str, born: u64) -> Arc<ExchangeLife> {
    let address = address(exchange);
    Arc::new(ExchangeLife { address, born })
}

/// A value that was published at the start of the test; size 0 deletes.
fn value(number: u64, subject: &str, size: u32) -> NewValue {
    NewValue {
        number,
        subject: subject.into(),
        size: Some(size).filter(|size| *size > 0),
        expires: None,
        publisher: 1,
        epoch: None,
        published_at: Wall::from_millis(EPOCH),
    }
}

fn command(change: LastValueChange) -> Command {
    let values = Some(Box::new(change));
    Command::LastValues { values }
}

impl Values {
    fn new() -> Self {
        Self {
            bench: Bench::new(queue_spec()),
            life: life("topic/test/x", 3),
            limit: PLENTY,
        }
    }

    fn keeping(&self, source: LiveSource, values: Vec<NewValue>) -> Command {
        command(LastValueChange::Keep(KeepValues {
            exchange: Arc::clone(&self.life),
            source,
            limit: self.limit,
            values,
        }))
    }

    /// Applies a command, and checks the references and the snapshot.
    fn apply(&mut self, command: Command) -> Outcome {
        let outcome = self.bench.apply(command).outcome;
        let shard = &self.bench.shard;
        let mut bodies: Vec<_> = shard.last_values().bodies().map(|it| (it, 1)).collect();
        bodies.sort_unstable();
        assert!(shard.held().references().eq(bodies));
        assert_eq!(shard.held().bytes(), shard.last_values().total().bytes);
        assert_eq!(Shard::restore(&shard.snapshot()).as_ref(), Ok(shard));
        outcome
    }

    fn keep(&mut self, source: LiveSource, values: Vec<NewValue>) -> Vec<Option<ErrorCode>> {
        let Outcome::Settled(results) = self.apply(self.keeping(source, values)) else {
            panic!("each value has a result");
        };
        results.into_iter().map(|it| Some(it.err()?.code)).collect()
    }

    /// The values that match, and the number of searches that it took to find them.
    fn search(&self, filter: &SubjectFilter, bytes_max: u64) -> (Vec<(String, u32)>, usize) {
        let (shard, mut all, mut searches) = (&self.bench.shard, Vec::new(), 0);
        let mut next = Some(String::new());
        while let Some(from) = next {
            let search = ValueSearch {
                exchange: Arc::clone(&self.life),
                filter: filter.clone(),
                from,
                now: Wall::from_millis(EPOCH + self.bench.now),
                bytes_max,
            };
            let found = shard.last_values().find(&search, shard.held());
            let sized = found.values.iter();
            let sized = sized.map(|(it, body)| (it.to_string(), shard.held().size(*body).unwrap()));
            let page: Vec<_> = sized.collect();
            let bytes: u32 = page.iter().map(|(_, size)| size).sum();
            assert!(page.len() <= 1 || u64::from(bytes) <= bytes_max);
            all.extend(page);
            (next, searches) = (found.next, searches + 1);
        }
        (all, searches)
    }

    /// All values, as `SUBJECT=SIZE`.
    fn all(&self) -> String {
        let (all, _) = self.search(&SubjectFilter::parse_pattern("#").unwrap(), u64::MAX);
        Vec::from_iter(all.iter().map(|(it, size)| format!("{it}={size}"))).join(" ")
    }
}

#[test]
fn a_repeated_or_overtaken_command_brings_no_older_value_back() {
    for source in [node(1), OUTBOX] {
        let mut values = Values::new();
        let first = vec![value(1, "a", 10), value(2, "b", 10), value(3, "a", 11)];
        values.keep(source, first.clone());
        assert_eq!(values.all(), "a=11 b=10");
        values.keep(node(2), vec![value(1, "a", 20), value(2, "b", 0)]);

        assert_eq!(values.keep(source, first), [None; 3]);
        assert_eq!(values.all(), "a=20");

        values.keep(source, vec![value(3, "a", 11), value(9, "c", 12)]);
        values.keep(source, vec![value(5, "c", 13)]);
        assert_eq!(values.all(), "a=20 c=12");
    }
}

#[test]
fn only_the_numbers_of_an_outbox_are_remembered_for_ever() {
    let mut values = Values::new();
    values.keep(OUTBOX, vec![value(1, "a", 10)]);
    values.keep(node(1), vec![value(1, "b", 10)]);
    values.bench.now += 3_600_000;
    values.keep(node(2), vec![value(1, "a", 0), value(2, "b", 0)]);
    values.bench.now += 2 * GUARD_MS;

    values.keep(OUTBOX, vec![value(1, "a", 10)]);
    values.keep(node(1), vec![value(1, "b", 10)]);

    assert_eq!(values.all(), "b=10");
}

#[test]
fn a_delayed_value_is_refused_if_its_publisher_has_stored_a_newer_one_elsewhere() {
    const REFUSED: Option<ErrorCode> = Some(ErrorCode::RevisionConflict);
    for (why, newer_size, delay_ms, publisher, source, result, left) in [
        ("overtaken", 20, 2_000, 1, node(1), REFUSED, "a=20"),
        ("deleted since", 0, 2_000, 1, node(1), REFUSED, ""),
        ("clocks differ a little", 20, 400, 1, node(1), None, "a=10"),
        ("another publisher", 20, 2_000, 2, node(1), None, "a=10"),
        ("a slow clock", 20, GUARD_MS, 1, node(1), None, "a=10"),
        ("acknowledged before", 20, 2_000, 1, OUTBOX, None, "a=10"),
    ] {
        let mut values = Values::new();
        values.bench.now = 500;
        let mut newer = value(2, "a", newer_size);
        newer.published_at = Wall::from_millis(EPOCH + 500);
        values.keep(node(2), vec![value(1, "a", 5), newer]);
        values.bench.now += delay_ms;
        let mut late = value(1, "a", 10);
        late.publisher = publisher;
        assert_eq!(values.keep(source, vec![late]), [result], "{why}");
        assert_eq!(values.all(), left, "{why}");
    }
}

#[test]
fn the_later_connection_of_a_client_wins_whatever_the_dates_are() {
    const REFUSED: Option<ErrorCode> = Some(ErrorCode::RevisionConflict);
    // The stored value has the epoch 5 and the date 500.
    for (why, stored_size, publisher, epoch, date, now, result, left) in [
        ("a short freeze", 20, 1, 4, 9_000, 9_000, REFUSED, "a=20"),
        ("a long freeze", 20, 1, 4, 600_000, 600_000, REFUSED, "a=20"),
        ("deleted since", 0, 1, 4, 9_000, 9_000, REFUSED, ""),
        ("newer, by a slow clock", 20, 1, 6, 0, 9_000, None, "a=10"),
        ("the same connection", 20, 1, 5, 9_000, 9_000, None, "a=10"),
        ("another client", 20, 2, 4, 9_000, 9_000, None, "a=10"),
        ("epochs began again", 20, 1, 1, 0, 4_000_000, None, "a=10"),
    ] {
        let mut values = Values::new();
        values.bench.now = 500;
        let mut stored = value(2, "a", stored_size);
        (stored.epoch, stored.published_at) = (Some(5), Wall::from_millis(EPOCH + 500));
        values.keep(node(2), vec![value(1, "a", 5), stored]);
        values.bench.now = now;
        let new = NewValue {
            publisher,
            epoch: Some(epoch),
            published_at: Wall::from_millis(EPOCH + date),
            ..value(1, "a", 10)
        };
        assert_eq!(values.keep(node(1), vec![new]), [result], "{why}");
        assert_eq!(values.all(), left, "{why}");
    }
}

#[test]
fn a_namespace_at_its_limit_can_only_replace_and_delete() {
    const FULL: Option<ErrorCode> = Some(ErrorCode::LimitReached);
    let mut values = Values::new();
    (values.limit.count, values.limit.bytes) = (2, 100);
    let batch = vec![
        value(1, "a", 40),
        value(2, "b", 61),
        value(3, "b", 60),
        value(4, "c", 1),
        value(5, "a", 41),
        value(6, "a", 30),
    ];
    let results = [None, FULL, None, FULL, FULL, None];
    assert_eq!(values.keep(node(1), batch.clone()), results);
    values.keep(node(2), vec![value(1, "b", 0)]);
    assert_eq!(values.keep(node(1), batch), results, "the same outcome");
    assert_eq!(values.all(), "a=30");

    values.life = life("topic/test/y", 4);
    let two = || vec![value(1, "a", 1), value(2, "b", 1)];
    assert_eq!(values.keep(node(1), two()), [None, FULL]);
    values.life = life("topic/other/y", 5);
    assert_eq!(values.keep(node(1), two()), [None, None]);

    // The message of an outbox is delivered in any case, so the old value is outdated.
    assert_eq!(values.keep(OUTBOX, vec![value(1, "a", 200)]), [FULL]);
    assert_eq!(values.all(), "b=1");
}

#[test]
fn an_expired_value_is_hidden_at_once_and_removed_by_a_command() {
    let mut values = Values::new();
    let brief = |number, subject| NewValue {
        expires: Some(Wall::from_millis(EPOCH + 1_000)),
        ..value(number, subject, 10)
    };
    let batch = vec![brief(1, "a"), brief(2, "b"), value(3, "b", 20)];
    values.keep(node(1), batch);
    values.bench.now = 1_000;
    assert_eq!(values.all(), "a=10 b=20");
    values.bench.now = 1_001;
    assert_eq!(values.all(), "b=20");

    let (table, now) = (values.bench.shard.last_values(), EPOCH + 1_001);
    let skip = millrace_engine::Skip {
        from: Wall::from_millis(EPOCH),
        ms: 1_000,
    };
    assert!(table.has_expired(Wall::from_millis(now), None));
    assert!(!table.has_expired(Wall::from_millis(now), Some(skip)));
    let outcome = values.apply(command(LastValueChange::Expire));
    assert_eq!(outcome, Outcome::Numbered(1));
    assert_eq!(values.bench.shard.held().bytes(), 20);
}

#[test]
fn a_deleted_exchange_is_forgotten_in_steps_and_its_successor_keeps_its_values() {
    let mut values = Values::new();
    let many = (0..=REMOVED_MAX as u64).map(|n| value(n, &n.to_string(), 1));
    values.keep(node(1), many.collect());
    let old = std::mem::replace(&mut values.life, life("topic/test/x", 9));
    assert_eq!(values.all(), "");
    values.keep(node(1), vec![value(1, "7", 5)]);

    for removed in [REMOVED_MAX as u64, 1] {
        let outcome = values.apply(command(LastValueChange::Forget(Arc::clone(&old))));
        assert_eq!(outcome, Outcome::Numbered(removed));
    }

    assert_eq!(values.all(), "7=5");
    let table = values.bench.shard.last_values();
    assert!(table.exchanges(None).eq([&values.life]));
}

#[test]
fn a_search_jumps_over_the_subjects_that_cannot_match() {
    let mut values = Values::new();
    let subject = |n: u64| format!("site{}.device{}.state", n % 5, n / 5);
    let many = (0..20_000).map(|n| value(n, &subject(n), 1));
    values.keep(node(1), many.collect());
    for (pattern, count) in [("*.device77.#", 5), ("*.*", 0), ("site3.device1.*", 1)] {
        let (found, searches) = values.search(&SubjectFilter::parse_pattern(pattern).unwrap(), 99);
        assert_eq!(found.len(), count, "{pattern}");
        assert!(searches == 1 || pattern == "*.*", "{pattern}: {searches}");
    }
}

#[test]
fn last_values_stay_what_they_are() {
    let mut values = Values::new();
    values.limit.count = 2;
    values.keep(OUTBOX, vec![value(1, "gone", 5)]);
    let mut brief = value(2, "a.b", 300);
    brief.expires = Some(Wall::from_millis(EPOCH + 9));
    let batch = vec![
        value(1, "gone", 0),
        brief,
        value(3, "c", 1),
        value(4, "d", 1),
    ];
    let command = values.keeping(node(1), batch);
    check_after(values.bench, "last_values", LIVE_LEVEL, &command);
}

/// Words around the dot in the order of bytes, and those that filters treat specially.
fn word() -> impl Strategy<Value = &'static str> {
    prop::sample::select(&["", "a", "a-", "a/", "ab", "b", "$s", "$", "%", "*", "é"][..])
}

fn subject() -> impl Strategy<Value = String> {
    prop::collection::vec(word(), 1..4).prop_map(|words| words.join("."))
}

fn filter() -> impl Strategy<Value = SubjectFilter> {
    let text = word().prop_map(|it| FilterWord::Text(it.into()));
    let words = prop::collection::vec(prop_oneof![text, Just(FilterWord::One)], 0..4);
    (words, any::<bool>()).prop_filter_map("no filter", |(mut words, has_rest)| {
        words.extend(has_rest.then_some(FilterWord::Rest));
        SubjectFilter::new(words).ok()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_search_finds_what_a_map_has_whichever_commands_are_repeated(
        steps in prop::collection::vec(
            (0..3_u64, prop::collection::vec((subject(), 0..9_u32), 1..30), 0..40_usize),
            1..20,
        ),
        filters in prop::collection::vec(filter(), 20),
        bytes_max in 1..60_u64,
    ) {
        let (mut values, mut model) = (Values::new(), BTreeMap::new());
        let (mut sent, mut numbers) = (Vec::new(), 0..);
        for (source, batch, repeated) in steps {
            model.extend(batch.iter().cloned());
            let batch = batch.iter().zip(&mut numbers).map(|((it, size), n)| value(n, it, *size));
            let command = values.keeping(node(source), batch.collect());
            sent.push(command.clone());
            for command in std::iter::once(&command).chain(sent.get(repeated)) {
                values.apply(command.clone());
            }
        }
        for filter in filters {
            let wanted = model.clone().into_iter();
            let wanted = wanted.filter(|(subject, size)| *size > 0 && filter.matches(subject));
            prop_assert_eq!(values.search(&filter, bytes_max).0, Vec::from_iter(wanted));
        }
        prop_assert_eq!(values.bench.replayed(), values.bench.shard);
    }
}
