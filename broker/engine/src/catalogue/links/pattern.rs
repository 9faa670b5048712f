//! The patterns by which a link selects queues and topics.

use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::Address;

/// True if one of these patterns, as in `ClusterLink`, selects an address.
#[must_use]
pub fn link_matches(patterns: &[String], address: &Address) -> bool {
    let kind = if address.is_queue() { "queue" } else { "topic" };
    let of_address = [kind, address.namespace(), address.name()];
    let mut all = patterns.iter().filter_map(|it| parts(it));
    all.any(|parts| {
        parts
            .iter()
            .zip(of_address)
            .all(|(part, text)| matches(part, text))
    })
}

/// A pattern as an address of each of its kinds, with the stars in place.
#[must_use]
pub fn pattern_addresses(pattern: &str) -> Vec<Address> {
    let Some([kind, namespace, name]) = parts(pattern) else {
        return Vec::new();
    };
    let queue = (kind != "topic").then(|| Address::Queue {
        namespace: namespace.into(),
        name: name.into(),
    });
    let topic = (kind != "queue").then(|| Address::Topic {
        namespace: namespace.into(),
        name: name.into(),
    });
    queue.into_iter().chain(topic).collect()
}

/// Kind, namespace and name.
pub(super) fn parts(pattern: &str) -> Option<[&str; 3]> {
    let (first, rest) = pattern.split_once('/')?;
    let parts = match (first, rest.split_once('/')) {
        ("queue" | "topic", Some((namespace, name))) => [first, namespace, name],
        _ => ["*", first, rest],
    };
    (!parts.contains(&"")).then_some(parts)
}

/// True if some address matches both patterns.
pub(super) fn overlap(one: &str, other: &str) -> bool {
    let meet = |(one, other): (&str, &str)| match (ends(one), ends(other)) {
        (Some((a, x)), Some((b, y))) => {
            (a.starts_with(b) || b.starts_with(a)) && (x.ends_with(y) || y.ends_with(x))
        }
        _ => matches(one, other) || matches(other, one),
    };
    let both = parts(one).zip(parts(other));
    both.is_some_and(|(one, other)| one.into_iter().zip(other).all(meet))
}

/// The text before the first star, and that after the last.
fn ends(part: &str) -> Option<(&str, &str)> {
    Some((part.split_once('*')?.0, part.rsplit_once('*')?.1))
}

fn matches(part: &str, text: &str) -> bool {
    let Some((head, tail)) = ends(part) else {
        return part == text;
    };
    let middle = text.strip_prefix(head).and_then(|it| it.strip_suffix(tail));
    let mut pieces = part[head.len()..part.len() - tail.len()].split('*');
    middle
        .and_then(|it| pieces.try_fold(it, |rest, piece| Some(rest.split_once(piece)?.1)))
        .is_some()
}
