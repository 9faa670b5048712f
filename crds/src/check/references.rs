//! Checks references between the resources of one text. All findings are warnings: in Kubernetes,
//! the missing resource may be created later.

use std::collections::{BTreeMap, BTreeSet};

use millrace_types::rabbitmq::BUILT_IN;
use millrace_types::{Expression, never_matches};
use serde_json::Value;

use super::report::Problem;
use super::violation::Violation;
use crate::documents::Document;
use crate::path::Path;

/// Longest cycle of dead-letter queues that is detected. It limits the work for each queue.
const CIRCLE_MAX: usize = 32;
/// Longest chain of dead-letter queues that brokers follow, including the implicit one at its end.
const CHAIN_MAX: usize = 16;

/// Kind and namespace of a resource, and the name by which clients and other resources refer to it.
pub(super) type Name = (String, String, String);

/// Warns about references to topics and queues that the text does not contain, bindings that no
/// message can match, and cycles and long chains of dead-letter queues.
pub(super) fn warnings(accepted: &[(Document, Value)]) -> Vec<Problem> {
    let names: BTreeSet<Name> = accepted.iter().map(|(_, object)| name(object)).collect();
    let targets = targets(accepted);
    let subscribers = accepted.iter().map(|(_, it)| (name(it), it));
    let shared = subscribers.map(|(name, it)| (name, &it["spec"]["subscriberNamespaces"]));
    let shared: BTreeMap<Name, &Value> = shared.collect();
    let mut warnings = Vec::new();
    for (document, object) in accepted {
        let mut warn = |violation| warnings.push(Problem::new(document, violation));
        missing(object, &names).into_iter().for_each(&mut warn);
        barred(object, &shared).into_iter().for_each(&mut warn);
        unmatchable(object).into_iter().for_each(&mut warn);
        circle(object, &targets).into_iter().for_each(&mut warn);
    }
    warnings
}

/// Returns the resources in their order. Of several with the same name, only the last is kept.
pub(super) fn last_of_each(accepted: Vec<(Document, Value)>) -> Vec<Value> {
    let mut seen = BTreeSet::new();
    let mut objects: Vec<Value> = accepted
        .into_iter()
        .rev()
        .map(|(_, object)| object)
        .filter(|object| seen.insert(name(object)))
        .collect();
    objects.reverse();
    objects
}

pub(super) fn name(object: &Value) -> Name {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    let name = match &object["spec"]["name"] {
        own @ Value::String(_) => own,
        _ => &metadata["name"],
    };
    (
        text(&object["kind"]),
        text(&metadata["namespace"]),
        text(name),
    )
}

fn missing(object: &Value, names: &BTreeSet<Name>) -> Vec<Violation> {
    let (_, namespace, _) = name(object);
    let spec = Path::root().field("spec");
    let absent = |kind: &str, reference: &Value| {
        let wanted = reference["name"].as_str()?;
        let home = reference["namespace"].as_str().unwrap_or(&namespace);
        let name = (kind.to_owned(), home.to_owned(), wanted.to_owned());
        let message = format!("there is no {kind} {wanted} in the text");
        let is_built_in = kind == "Topic" && BUILT_IN.contains(&wanted);
        (!is_built_in && !names.contains(&name)).then_some(message)
    };
    let mut found = Vec::new();
    let bindings = object["spec"]["bindings"].as_array();
    for (i, binding) in bindings.into_iter().flatten().enumerate() {
        let at = spec.field("bindings").item(i).field("topic").field("name");
        found.extend(absent("Topic", &binding["topic"]).map(|m| Violation::invalid(at, m)));
    }
    let topic = &object["spec"]["deadLetter"]["topicRef"];
    let at = spec.field("deadLetter").field("topicRef").field("name");
    found.extend(absent("Topic", topic).map(|m| Violation::invalid(at, m)));
    let at = spec.field("alternateRef").field("name");
    let alternate = absent("Topic", &object["spec"]["alternateRef"]);
    found.extend(alternate.map(|m| Violation::invalid(at, m)));
    let queue = &object["spec"]["deadLetter"]["queueRef"];
    let at = spec.field("deadLetter").field("queueRef").field("name");
    found.extend(absent("Queue", queue).map(|m| Violation::invalid(at, m)));
    found
}

/// Finds bindings to topics of other namespaces that do not allow them. `shared` has the
/// `subscriberNamespaces` of each resource.
fn barred(object: &Value, shared: &BTreeMap<Name, &Value>) -> Vec<Violation> {
    let (_, own, _) = name(object);
    let bindings = object["spec"]["bindings"].as_array();
    let bindings = bindings.into_iter().flatten().enumerate();
    let spec = Path::root().field("spec");
    bindings
        .filter_map(|(i, binding)| {
            let home = binding["topic"]["namespace"].as_str();
            let (home, topic) = (home?, binding["topic"]["name"].as_str()?);
            let allowed = shared.get(&("Topic".to_owned(), home.to_owned(), topic.to_owned()))?;
            let mut allowed = allowed.as_array().into_iter().flatten();
            if home == own || allowed.any(|it| *it == *own || *it == "*") {
                return None;
            }
            let at = spec.field("bindings").item(i).field("topic");
            let message = format!("Topic {topic} does not have {own} in subscriberNamespaces");
            Some(Violation::invalid(at.field("namespace"), message))
        })
        .collect()
}

/// Finds bindings whose pattern no subject can match, or whose selector has a mistake.
fn unmatchable(object: &Value) -> Vec<Violation> {
    let bindings = object["spec"]["bindings"].as_array();
    let bindings = bindings.into_iter().flatten().enumerate();
    let spec = Path::root().field("spec");
    bindings
        .flat_map(|(i, binding)| {
            let selector = binding["selector"].as_str();
            let selector = selector.and_then(|it| Expression::parse(it).ok()?.never_matches());
            let subject = binding["subject"].as_str().and_then(never_matches);
            let at = spec.field("bindings").item(i);
            [("subject", subject), ("selector", selector)]
                .map(|(field, why)| Some(Violation::invalid(at.field(field), why?)))
        })
        .flatten()
        .collect()
}

/// Maps each queue to the queue that receives its dead letters. Queues with an implicit dead-letter
/// queue are left out.
fn targets(accepted: &[(Document, Value)]) -> BTreeMap<Name, Name> {
    let target = |object: &Value| {
        let (kind, namespace, _) = name(object);
        let target = object["spec"]["deadLetter"]["queueRef"]["name"].as_str()?;
        Some((name(object), (kind, namespace, target.to_owned())))
    };
    accepted
        .iter()
        .filter_map(|(_, object)| target(object))
        .collect()
}

fn circle(object: &Value, targets: &BTreeMap<Name, Name>) -> Option<Violation> {
    // `targets` has only names: without this line, a queue without a dead-letter queue would get
    // that of another resource with the same name.
    object["spec"]["deadLetter"]["queueRef"]["name"].as_str()?;
    let start = name(object);
    let mut way = vec![start.2.clone()];
    let mut at = &start;
    let field = Path::root().field("spec").field("deadLetter");
    let field = field.field("queueRef").field("name");
    while let Some(next) = targets.get(at).filter(|_| way.len() <= CIRCLE_MAX) {
        at = next;
        way.push(at.2.clone());
        if *at == start {
            let message = format!("dead letters go round: {}", way.join(" -> "));
            return Some(Violation::invalid(field, message));
        }
    }
    let message = format!(
        "begins a chain of more than {CHAIN_MAX} dead-letter queues, or leads into a cycle"
    );
    (way.len() > CHAIN_MAX).then(|| Violation::invalid(field, message))
}
