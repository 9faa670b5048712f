//! The index of exchanges: examples from RabbitMQ, and a comparison with a naive matcher.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_engine::exchange::{
    BindingIndex, Condition, Envelope, ExchangeBinding, ExchangeType, Expected, HeaderValue,
    Matching, Selector,
};
use proptest::prelude::*;
use proptest::sample::select;

use crate::support::address;

const EXCHANGE: &str = "topic/t/x";

type Headers = BTreeMap<String, HeaderValue>;

fn bound(exchange: &str, queue: usize, selector: Selector) -> Arc<ExchangeBinding> {
    Arc::new(ExchangeBinding {
        destination: address(&format!("queue/t/{queue}")),
        source: address(exchange),
        selector,
    })
}

fn keyed(key: &str) -> Selector {
    Selector::new(key.to_owned(), Vec::new(), Matching::All)
}

/// The numbers of the queues that get a message.
fn found(
    index: &BindingIndex,
    kind: ExchangeType,
    keys: &[&str],
    headers: &Headers,
) -> BTreeSet<usize> {
    let headers = &|name: &str| Vec::from_iter(headers.get(name).cloned());
    let all = index.matches(
        &address(EXCHANGE),
        kind,
        Envelope {
            keys,
            headers,
            fields: &(),
        },
    );
    all.iter().map(|it| it.name().parse().unwrap()).collect()
}

fn matches(pattern: &str, key: &str) -> bool {
    let mut index = BindingIndex::default();
    index.insert(bound(EXCHANGE, 0, keyed(pattern)));
    !found(&index, ExchangeType::Topic, &[key], &Headers::new()).is_empty()
}

#[test]
fn patterns_match_as_in_rabbitmq() {
    for (pattern, key, expected) in [
        ("", "", true),
        ("#", "", true),
        ("*", "", false),
        ("", "a", false),
        ("*.*", ".", true),
        ("a.*.b", "a..b", true),
        ("a.b", "a..b", false),
        ("a.*", "a.", true),
        ("a.*", "a", false),
        ("a.#", "a", true),
        ("a*", "ab", false),
        ("a*", "a*", true),
        ("a#", "a#.b", false),
        ("#.b.#", "b", true),
        ("a", "*", false),
        ("a", "#", false),
    ] {
        assert_eq!(matches(pattern, key), expected, "{pattern:?} and {key:?}");
    }
}

#[test]
fn many_hashes_do_not_make_the_search_go_back() {
    let pattern = "#.a.".repeat(50);
    let key = "a.".repeat(120);
    assert!(!matches(&format!("{pattern}b"), &format!("{key}c")));
    assert!(matches(&format!("{pattern}b"), &format!("{key}b")));
}

#[test]
fn a_consistent_hash_follows_the_weights_and_a_new_queue_only_takes_keys() {
    let mut index = BindingIndex::default();
    index.insert(bound(EXCHANGE, 0, keyed("1")));
    index.insert(bound(EXCHANGE, 1, keyed("3")));
    let spread = |index: &BindingIndex| -> Vec<usize> {
        let kind = ExchangeType::ConsistentHash;
        let keys = (0..2_000).map(|key| key.to_string());
        keys.flat_map(|key| found(index, kind, &[&key], &Headers::new()))
            .collect()
    };
    let before = spread(&index);
    assert_eq!(before.len(), 2_000);
    let light = before.iter().filter(|queue| **queue == 0).count();
    assert!((400..600).contains(&light), "{light}");
    index.insert(bound(EXCHANGE, 2, keyed("4")));
    let mut both = before.iter().zip(spread(&index));
    assert!(both.all(|(before, after)| after == *before || after == 2));
}

fn naive_words(pattern: &[&str], key: &[&str]) -> bool {
    match (pattern, key) {
        ([], _) => key.is_empty(),
        (["#", rest @ ..], _) => (0..=key.len()).any(|at| naive_words(rest, &key[at..])),
        (_, []) => false,
        ([word, rest @ ..], [first, others @ ..]) => {
            (*word == "*" || word == first) && naive_words(rest, others)
        }
    }
}

fn naive_key(kind: ExchangeType, pattern: &str, key: &str) -> bool {
    let words = |text| match text {
        "" => Vec::new(),
        _ => str::split(text, '.').collect(),
    };
    match kind {
        ExchangeType::Topic => naive_words(&words(pattern), &words(key)),
        ExchangeType::Direct => pattern == key,
        _ => true,
    }
}

/// A binding: its key, its conditions (`None` for any value), and which of them have to hold.
type Wish = (String, BTreeMap<String, Option<HeaderValue>>, Matching);

fn naive_headers((_, conditions, matching): &Wish, headers: &Headers) -> bool {
    let with_x = matches!(matching, Matching::All | Matching::Any);
    let (mut held, mut failed) = (0, 0);
    for (name, wanted) in conditions {
        if with_x || !name.starts_with("x-") {
            match headers.get(name) {
                Some(value) if wanted.as_ref().is_none_or(|it| it == value) => held += 1,
                _ => failed += 1,
            }
        }
    }
    match matching {
        Matching::All | Matching::AllButX => failed == 0,
        Matching::Any | Matching::AnyButX => held > 0,
        Matching::NotCompared => true,
    }
}

fn selector((key, conditions, matching): &Wish) -> Selector {
    let conditions = conditions.iter().map(|(name, wanted)| Condition {
        name: name.clone(),
        expected: wanted.clone().map_or(Expected::Present, Expected::Equal),
    });
    Selector::new(key.clone(), conditions.collect(), *matching)
}

fn any_key() -> impl Strategy<Value = String> {
    let word = select(&["a", "a", "b", "", "*", "#", "#", "a*", "a-"][..]);
    prop::collection::vec(word, 0..5).prop_map(|words| words.join("."))
}

fn any_name() -> impl Strategy<Value = String> {
    select(&["a", "b", "x-a"][..]).prop_map(String::from)
}

fn any_value() -> impl Strategy<Value = HeaderValue> {
    use HeaderValue::{Boolean, Integer, Text, Void};
    select(vec![Text("1".into()), Integer(1), Boolean(true), Void])
}

fn any_wish() -> impl Strategy<Value = Wish> {
    use Matching::{All, AllButX, Any, AnyButX, NotCompared};
    let conditions = prop::collection::btree_map(any_name(), prop::option::of(any_value()), 0..3);
    let matching = select(vec![All, AllButX, Any, AnyButX, NotCompared, NotCompared]);
    (any_key(), conditions, matching)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn the_index_finds_what_a_naive_matcher_finds(
        wishes in prop::collection::vec((any_wish(), prop::bool::weighted(0.8)), 0..30),
        keys in prop::collection::vec(any_key(), 1..3),
        headers in prop::collection::btree_map(any_name(), any_value(), 0..4),
    ) {
        let mut index = BindingIndex::default();
        for (queue, (wish, _)) in wishes.iter().enumerate() {
            index.insert(bound(EXCHANGE, queue, selector(wish)));
            for neighbour in ["topic/t/w", "topic/t/x.a"] {
                index.insert(bound(neighbour, queue + 100, selector(wish)));
            }
        }
        for (queue, (wish, is_kept)) in wishes.iter().enumerate() {
            prop_assert!(*is_kept || index.remove(&bound(EXCHANGE, queue, selector(wish))));
        }
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        for kind in [ExchangeType::Topic, ExchangeType::Direct, ExchangeType::Headers] {
            let expected = wishes.iter().enumerate().filter(|(_, (wish, is_kept))| {
                let by_key = keys.iter().any(|key| naive_key(kind, &wish.0, key));
                *is_kept && by_key && naive_headers(wish, &headers)
            });
            let expected: BTreeSet<_> = expected.map(|(queue, _)| queue).collect();
            prop_assert_eq!(found(&index, kind, &keys, &headers), expected, "{:?}", kind);
        }
    }
}
