//! Finds declared bindings that do not fit the type of their exchange.

use alloc::format;
use alloc::vec::Vec;

use super::super::declared::{BindingStart, DeclaredBinding};
use super::super::placed::Placed;
use super::super::problem::{Problem, ProblemKind};
use super::super::topology::Scene;
use super::{exchange_at, indexed};
use crate::exchange::ExchangeType;

/// Bindings with a wildcard to a direct exchange, which compares whole subjects.
pub(in super::super) fn unmatchable(scene: &Scene<'_>, queue: &Placed) -> Vec<Problem> {
    let has_wildcard = |pattern: &str| pattern.split('.').any(|word| matches!(word, "*" | "#"));
    let wrong = typed(scene, queue).filter(|(binding, kind)| {
        *kind == ExchangeType::Direct && has_wildcard(&binding.filter.pattern)
    });
    let problem = |(binding, _): (&DeclaredBinding, _)| Problem {
        kind: ProblemKind::SubjectNeverMatches,
        message: format!(
            "{} is a direct exchange, which knows no wildcards: only the subject {:?} matches",
            binding.topic, binding.filter.pattern
        ),
    };
    wrong.map(problem).collect()
}

/// Settings of bindings that their exchanges do not use.
pub(in super::super) fn unused_settings(scene: &Scene<'_>, queue: &Placed) -> Vec<Problem> {
    let mut found = Vec::new();
    for (binding, kind) in typed(scene, queue) {
        let (topic, pattern) = (&binding.topic, &binding.filter.pattern);
        if matches!(binding.start, BindingStart::At(_)) {
            found.push(Problem {
                kind: ProblemKind::StartIgnored,
                message: format!("the start time is ignored: {topic} keeps no messages"),
            });
        }
        let why = match kind {
            ExchangeType::Fanout | ExchangeType::Headers if pattern != "#" => {
                "compares no subjects"
            }
            ExchangeType::ConsistentHash if indexed(queue, binding).weight().is_none() => {
                "takes a weight in its place, and uses 1"
            }
            _ => continue,
        };
        found.push(Problem {
            kind: ProblemKind::SubjectIgnored,
            message: format!("the subject {pattern:?} is ignored: {topic} {why}"),
        });
    }
    found
}

/// The bindings of a queue to exchanges, each with the type of its exchange.
fn typed<'a>(
    scene: &Scene<'_>,
    queue: &'a Placed,
) -> impl Iterator<Item = (&'a DeclaredBinding, ExchangeType)> {
    queue.all_bindings().filter_map(move |binding| {
        let exchange = exchange_at(&binding.topic, scene.declared(&binding.topic))?;
        Some((binding, exchange.kind))
    })
}
