//! Problems that keep an accepted object from working as declared. Its references may name objects
//! that do not exist (they work as soon as these are declared), its patterns may match no subject,
//! or its shards may have another class than it requires.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{Address, Expression, LogId, never_matches};

use super::declared::{BindingStart, DeclaredQueue, DeclaredSpec};
use super::exchanges;
use super::placed::{Object, Placed, PlacedState};
use super::references::Reference;
use super::subscriptions;
use super::topology::Scene;

/// Upper bound of the length of a chain of dead-letter queues. A longer chain counts as a cycle,
/// because each hop costs a transfer between shards and the search along the chain has to end.
pub const DEAD_LETTER_HOPS_MAX: usize = 16;

/// A reason why an object does not work as declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The kind of problem, for programs.
    pub kind: ProblemKind,
    /// The explanation for people; it names the address.
    pub message: String,
}

/// Kinds of problems. Their names are a part of the API and do not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// The topic of a binding does not exist or is an orphan.
    TopicNotFound,
    /// The dead-letter queue does not exist or is an orphan. Dead letters wait.
    DeadLetterQueueNotFound,
    /// Dead letters would return to this queue, or pass through too many queues. They wait.
    DeadLetterCycle,
    /// No subject can match the pattern of a binding.
    SubjectNeverMatches,
    /// The object was placed with another replication than it requires now. It stays on its shards.
    ReplicationUnchanged,
    /// A binding with a start time was added to others. Only a warning: the queue works.
    StartIgnored,
    /// The exchange of a binding does not compare subjects. Only a warning.
    SubjectIgnored,
    /// The topic of a binding is in another namespace, and does not allow this one to subscribe.
    SubscriptionNotAllowed,
    /// The selector of a binding has a mistake that keeps it, or a part of it, from matching.
    SelectorNeverMatches,
}

impl ProblemKind {
    /// The name of the problem in the API.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::TopicNotFound => "TopicNotFound",
            Self::DeadLetterQueueNotFound => "DeadLetterQueueNotFound",
            Self::DeadLetterCycle => "DeadLetterCycle",
            Self::SubjectNeverMatches => "SubjectNeverMatches",
            Self::ReplicationUnchanged => "ReplicationUnchanged",
            Self::StartIgnored => "StartIgnored",
            Self::SubjectIgnored => "SubjectIgnored",
            Self::SubscriptionNotAllowed => "SubscriptionNotAllowed",
            Self::SelectorNeverMatches => "SelectorNeverMatches",
        }
    }
}

pub(super) fn problems(scene: &Scene<'_>, address: &Address) -> Vec<Problem> {
    let Some(placed) = scene.declared(address) else {
        return Vec::new();
    };
    if placed.state != PlacedState::Active {
        return Vec::new();
    }
    let references = placed.references().into_iter();
    let dangling = references.filter_map(|reference| {
        let target = reference.address();
        match placed.barred.get(target) {
            Some(bar) => Some(subscriptions::problem(address, target, *bar)),
            None => dangling(scene, address, reference),
        }
    });
    let found = dangling.chain(unmatchable(placed));
    let found = found.chain(exchanges::unmatchable(scene, placed));
    found.chain(misplaced(placed)).collect()
}

pub(super) fn warnings(scene: &Scene<'_>, address: &Address) -> Vec<Problem> {
    let mut found = problems(scene, address);
    let placed = scene.declared(address);
    if let Some(placed) = placed.filter(|placed| placed.state == PlacedState::Active) {
        found.extend(exchanges::unused_settings(scene, placed));
        // The start of a client's binding is only known from the history.
        let declared = placed.spec.bindings().iter();
        let timed = declared.filter(|binding| matches!(binding.start, BindingStart::At(_)));
        let bindings = timed.chain(&placed.bindings);
        let dated = bindings.filter_map(|binding| placed.history.present(binding));
        found.extend(dated.filter(|it| it.is_start_ignored).map(|it| Problem {
            kind: ProblemKind::StartIgnored,
            message: format!(
                "the start time of the binding {:?} is ignored: the queue was bound to {} already, \
                 and the binding began where the queue was",
                it.binding.filter.pattern, it.binding.topic
            ),
        }));
    }
    found
}

/// An object whose shards have another class than it requires, because messages never move to other
/// shards.
fn misplaced(placed: &Placed) -> Option<Problem> {
    let (has, asks) = (placed.class.replication, placed.spec.class().replication);
    let said = |replication: Option<u32>| match replication {
        Some(replication) => format!("a replication of {replication}"),
        None => String::from("the cluster's replication"),
    };
    (has != asks).then(|| Problem {
        kind: ProblemKind::ReplicationUnchanged,
        message: format!(
            "it was placed with {} and keeps it; for {}, declare another queue or topic, or delete \
             this one with its messages",
            said(has),
            said(asks)
        ),
    })
}

/// Bindings whose pattern matches no subject, or whose selector has a mistake.
fn unmatchable(placed: &Placed) -> impl Iterator<Item = Problem> {
    placed.all_bindings().flat_map(|binding| {
        let selector = binding.filter.selector.as_ref();
        let subject = never_matches(&binding.filter.pattern);
        let selector = selector.and_then(Expression::never_matches);
        let found = [
            (ProblemKind::SubjectNeverMatches, subject),
            (ProblemKind::SelectorNeverMatches, selector),
        ];
        let problem = |(kind, why): (_, Option<_>)| why.map(|message| Problem { kind, message });
        found.into_iter().filter_map(problem)
    })
}

/// What is wrong with a reference of the object at `address`.
fn dangling(scene: &Scene<'_>, address: &Address, reference: Reference<'_>) -> Option<Problem> {
    let object = scene.object(reference.address());
    let object = object.or_else(|| Object::builtin(reference.address()));
    let is_there = object.is_some_and(|object| !object.orphaned);
    let is_stored = object.is_some_and(|object| !object.is_exchange());
    let (kind, message) = match reference {
        Reference::Source(topic) if is_stored && !address.is_queue() => (
            ProblemKind::TopicNotFound,
            format!("{topic} is no exchange; a stored topic gives its copies only to queues"),
        ),
        Reference::Source(_) | Reference::Alternate(_) if is_there => return None,
        // The queue that a subject names need not exist.
        Reference::DeadRoute(target) if is_there || target.is_queue() => return None,
        Reference::DeadRoute(topic) => (
            ProblemKind::TopicNotFound,
            format!("{topic} is not declared; dead letters wait"),
        ),
        Reference::Alternate(topic) => (
            ProblemKind::TopicNotFound,
            format!("{topic} is not declared; messages that no binding matches are dropped"),
        ),
        Reference::Source(topic) => (
            ProblemKind::TopicNotFound,
            format!("{topic} is not declared; nothing is copied from it"),
        ),
        Reference::DeadLetters(target) if !is_there => (
            ProblemKind::DeadLetterQueueNotFound,
            format!("{target} is not declared; dead letters wait"),
        ),
        Reference::DeadLetters(target) => {
            let message = match chain(scene, address, target) {
                Chain::Ends => return None,
                Chain::Returns => {
                    format!("dead letters sent to {target} would come back in a cycle; they wait")
                }
                Chain::TooLong => format!(
                    "{target} begins a chain of more than {DEAD_LETTER_HOPS_MAX} dead-letter \
                     queues, or leads into a cycle; dead letters wait"
                ),
            };
            (ProblemKind::DeadLetterCycle, message)
        }
    };
    Some(Problem { kind, message })
}

/// The address to which a queue sends its dead letters; `None` for an implicit dead-letter queue.
pub(super) fn dead_letter_target(address: &Address, queue: &DeclaredQueue) -> Option<Address> {
    let implicit = address.dead_letter()?;
    Some(queue.dead_letter.queue.clone().unwrap_or(implicit))
}

/// Log of the dead-letter queue `target`; `None` while dead letters have to wait. An orphan still
/// has its log and refuses dead letters itself.
pub(super) fn dead_letter_log(
    scene: &Scene<'_>,
    address: &Address,
    target: &Address,
) -> Option<LogId> {
    let log = scene.queue(target)?;
    (chain(scene, address, target) == Chain::Ends).then_some(log)
}

/// Where a chain of dead-letter queues leads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Chain {
    Ends,
    Returns,
    TooLong,
}

/// Follows the dead letters that the queue at `address` sends to `target`.
fn chain(scene: &Scene<'_>, address: &Address, target: &Address) -> Chain {
    let mut at = target.clone();
    for _ in 0..DEAD_LETTER_HOPS_MAX {
        if at == *address {
            return Chain::Returns;
        }
        // No declaration exists for an implicit dead-letter queue, so a chain ends there.
        let next = match scene.declared(&at).map(|placed| &*placed.spec) {
            Some(DeclaredSpec::Queue(queue)) => dead_letter_target(&at, queue),
            Some(DeclaredSpec::Topic(_) | DeclaredSpec::Exchange(_)) | None => None,
        };
        match next {
            Some(next) => at = next,
            None => return Chain::Ends,
        }
    }
    Chain::TooLong
}
