//! An API server with quotas, admission policies and mutating webhooks.

use millrace_operator::cluster::build;
use millrace_operator::cluster::facts::Rejection;
use millrace_operator::cluster::object::{Kind, Object};
use millrace_operator::cluster::plan::Step;
use millrace_operator::reasons;
use serde_json::{Value, json};

use super::World;

/// The API server's words for a refusal.
const DENIED: &str = "denied by the rule";
/// Fields without which the API server would not accept an object.
const IDENTITY: [&str; 4] = [
    "/apiVersion",
    "/kind",
    "/metadata/name",
    "/metadata/namespace",
];

#[derive(Clone, Debug)]
pub(crate) enum Rule {
    /// Refuses the writes whose description has this text.
    Refuse(String),
    /// Changes the value at this JSON pointer.
    Change(Kind, String),
    /// Removes the value at this JSON pointer.
    Remove(Kind, String),
    /// Removes the annotations of new pods.
    StripPods,
}

impl World {
    pub(crate) fn add_rule(&mut self, rule: Rule) {
        self.log.push(format!("* {rule:?}"));
        self.rules.push(rule);
    }

    pub(crate) fn lift_rules(&mut self) {
        self.log.push("* the rules are lifted".to_owned());
        self.rules.clear();
        self.observed.rejected.clear();
    }

    pub(crate) fn lose_object(&mut self, object: &Object) {
        self.log.push(format!("* {} is deleted", object.title()));
        self.observed
            .objects
            .remove(&(object.kind, object.name.clone()));
    }

    /// Each object that the operator builds, with the pointers to all its values.
    pub(crate) fn fields(&self) -> Vec<(Object, Vec<String>)> {
        let with_fields = |object: Object| {
            let mut pointers = Vec::new();
            leaves(&object.body, String::new(), &mut pointers);
            pointers.retain(|it| !IDENTITY.contains(&it.as_str()));
            (object, pointers)
        };
        build::objects(&self.desired)
            .into_iter()
            .map(with_fields)
            .collect()
    }

    /// Checks that the cluster is stable and gets no more writes, or says what a person has to do.
    pub(crate) fn assert_stable_or_stalled(&mut self) {
        let written = self.log.len();
        (0..4).for_each(|_| self.tick(usize::MAX));
        assert_eq!(self.log[written..], [""; 0]);
        if self.says("Stable").0 == "True" {
            return;
        }
        let stalled = self.condition("Stalled");
        let has = |text: &str| stalled.message.contains(text);
        let is_explained = match stalled.reason.as_str() {
            reasons::OBJECT_REFUSED => has("cannot ") && has(DENIED) && has("Change the spec"),
            reasons::OBJECT_CHANGED => has("cannot ") && has("would change") && has("Exempt"),
            _ => self.has_lost_data() || !self.observed.rejected.is_empty(),
        };
        assert!(is_explained, "{stalled:?}");
    }

    pub(super) fn rejection(&self, step: &Step) -> Option<Rejection> {
        let what = step.words();
        let refuses = |rule: &Rule| matches!(rule, Rule::Refuse(text) if what.contains(text));
        if self.rules.iter().any(refuses) {
            return Rejection::of(&what, 403, DENIED);
        }
        let (Step::Apply(object) | Step::Remake { object, .. }) = step else {
            return None;
        };
        let field = object.broken_field(&self.admitted(object))?;
        Some(Rejection::of_change(&what, &field))
    }

    /// False if the update would change the claim templates.
    pub(super) fn can_update(&self, object: &Object) -> bool {
        let claims = |it: &Value| it["spec"]["volumeClaimTemplates"].clone();
        self.observed.stored(object).map(claims) == Some(claims(&self.admitted(object)))
    }

    pub(super) fn store(&mut self, object: &Object) {
        let mut body = self.admitted(object);
        let revision = body["spec"]["template"].to_string();
        body["metadata"]["generation"] = json!(1);
        body["status"] = json!({ "observedGeneration": 1, "updateRevision": revision });
        self.observed
            .receipts
            .insert(object.title(), object.receipt(&body));
        self.observed
            .objects
            .insert((object.kind, object.name.clone()), body);
    }

    fn admitted(&self, object: &Object) -> Value {
        let mut body = object.body.clone();
        for rule in &self.rules {
            let (Rule::Change(kind, pointer) | Rule::Remove(kind, pointer)) = rule else {
                continue;
            };
            let Some(value) = body.pointer_mut(pointer).filter(|_| *kind == object.kind) else {
                continue;
            };
            *value = match &*value {
                Value::String(text) if pointer.ends_with("/image") => json!(format!("a/{text}")),
                _ if matches!(rule, Rule::Remove(..)) => Value::Null,
                Value::String(text) => json!(format!("1{text}")),
                Value::Bool(is) => json!(!is),
                other => json!(other.as_i64().unwrap_or_default() + 1),
            };
        }
        body
    }
}

fn leaves(value: &Value, at: String, pointers: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                leaves(value, format!("{at}/{}", key.replace('/', "~1")), pointers);
            }
        }
        Value::Array(items) => {
            for (index, value) in items.iter().enumerate() {
                leaves(value, format!("{at}/{index}"), pointers);
            }
        }
        _ => pointers.push(at),
    }
}
