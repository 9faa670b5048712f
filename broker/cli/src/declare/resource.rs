//! Builds a Queue or Topic from settings, and checks and compiles it as `crds` does with YAML.

use std::cell::LazyCell;

use millrace_crds::topology::{compile_queue, compile_topic};
use millrace_crds::{Checker, GROUP, VERSION, crds};
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{QueueSpec, TopicSpec, TopologyObject};
use millrace_types::Address;
use serde_json::{Value, json};

use super::setting::{Setting, at, insert};
use crate::exit::Failure;

const ONLY_RESOURCES: &str = "it says what happens when a resource is deleted, and there is none; \
     `millrace delete` removes the messages at once";

/// The fields that a client cannot declare, each with the reason.
pub(super) const REFUSED: [(&str, &str); 8] = [
    ("bindings", "`millrace bind` makes bindings"),
    ("clusterRef", "the cluster is the one that is called"),
    ("deletionPolicy", ONLY_RESOURCES),
    ("name", "the address has the name"),
    ("orphanTTL", ONLY_RESOURCES),
    (
        "paused",
        "nothing could end this state; `millrace pause` stops a queue until `millrace resume`",
    ),
    (
        "subjects",
        "only YAML can narrow permissions: any client that may declare could delete this exchange",
    ),
    (
        "subscriberNamespaces",
        "only YAML can share a topic with other namespaces",
    ),
];

/// A queue or topic as it is sent to the broker.
#[derive(Debug)]
pub(super) struct Declaration {
    /// Has only the given settings, since the broker compares whatever is set.
    pub(super) object: TopologyObject,
    /// Paths and values of settings that the protocol cannot tell from absent ones, such as
    /// `ordering=None`. The broker does not compare these.
    pub(super) unsent: Vec<(String, Value)>,
}

/// Makes declarations with the same settings. The definitions are read only if there are settings.
pub(super) struct Compiler {
    pub(super) settings: Vec<Setting>,
    definitions: LazyCell<Value>,
    checker: Option<Checker>,
}

impl Compiler {
    pub(super) fn new(settings: Vec<Setting>) -> Self {
        Self {
            settings,
            definitions: LazyCell::new(|| json!(crds())),
            checker: None,
        }
    }

    /// The schema of `spec` of `Queue` or `Topic`.
    pub(super) fn schema(&self, kind: &str) -> &Value {
        let mut all = self.definitions.as_array().into_iter().flatten();
        let found = all.find(|it| it["spec"]["names"]["kind"] == kind);
        let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
        found
            .and_then(|it| it.pointer(path))
            .unwrap_or(&Value::Null)
    }

    /// # Errors
    /// Wrong usage, if a setting is unknown, invalid, not for clients or for the other kind.
    pub(super) fn compile(&mut self, address: &Address) -> Result<Declaration, Failure> {
        let wrong = |text: String| Failure::usage(format_args!("{address}: {text}"));
        let (kind, name) = match address {
            Address::Queue { name, .. } => ("Queue", name),
            Address::Topic { name, .. } => ("Topic", name),
            Address::DeadLetter { .. } => {
                let text = format!("{address} comes and goes with its queue");
                return Err(Failure::usage(text));
            }
        };
        let resource = |spec: Value| {
            let mut resource = json!({ "apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind });
            resource["metadata"] = json!({ "name": "declared", "namespace": address.namespace() });
            resource["spec"] = spec;
            resource["spec"]["name"] = name.as_str().into();
            resource
        };
        let spec = self.spec(kind).map_err(wrong)?;
        let whole = resource(spec.clone());
        if !self.settings.is_empty() {
            self.check(&whole).map_err(wrong)?;
        }
        let mut object = compiled(&whole).map_err(wrong)?;
        let mut unsent = Vec::new();
        let is_older = |path: &str| {
            self.settings
                .iter()
                .any(|it| it.has_broker_bounds && it.path == path)
        };
        for (path, value) in leaves(&spec).into_iter().filter(|it| !is_older(&it.0)) {
            let is_unsent = compiled(&resource(without(&spec, &path))).is_ok_and(|it| it == object);
            if is_unsent {
                unsent.push((path, value));
            }
        }
        self.add_targets(&mut object);
        if let Some(Spec::Queue(queue)) = &mut object.spec {
            queue.explicit_overflow = unsent.iter().any(|it| it.0 == "limits.overflow");
        }
        Ok(Declaration { object, unsent })
    }

    fn spec(&self, kind: &str) -> Result<Value, String> {
        let (other, advice) = match kind {
            "Queue" => ("Topic", "is for topics: declare queues separately"),
            _ => ("Queue", "is for queues: declare topics separately"),
        };
        let mut spec = json!({});
        for setting in &self.settings {
            let option = &setting.option;
            let first = setting.path.split(['.', '[']).next();
            if let Some((_, reason)) = REFUSED.iter().find(|it| Some(it.0) == first) {
                return Err(format!("{option} is not for `declare`: {reason}"));
            }
            let field = setting.field(self.schema(kind)).map_err(|unknown| {
                match setting.field(self.schema(other)) {
                    Ok(_) => format!("{option} {advice}"),
                    Err(_) => format!("{option}: {unknown}"),
                }
            })?;
            if !insert(&mut spec, &setting.path, setting.value(field)) {
                return Err(format!("{option} contradicts another option"));
            }
        }
        Ok(spec)
    }

    /// Checks a resource as the API server would, except for values that the broker alone bounds.
    fn check(&mut self, resource: &Value) -> Result<(), String> {
        // The name is part of an address, which is valid. A reference is checked with a plain name.
        let mut resource = resource.clone();
        let lenient = self.settings.iter().filter(|it| it.has_broker_bounds);
        let mut left_to_broker = vec!["name"];
        for setting in lenient {
            left_to_broker.push(&setting.path);
            let pointer = format!("/spec/{}", setting.path.replace('.', "/"));
            if let (Some(_), Some(name)) = (&setting.target, resource.pointer_mut(&pointer)) {
                *name = "target".into();
            }
        }
        let checker = self.checker.get_or_insert_with(Checker::new);
        let report = checker.check(&resource.to_string(), "default");
        let errors = report.errors.iter().filter_map(|error| {
            let path = error.field.strip_prefix("spec.").unwrap_or(&error.field);
            (!left_to_broker.contains(&path)).then(|| format!("{path}: {}", error.message))
        });
        let errors: Vec<String> = errors.collect();
        match errors.is_empty() {
            true => Ok(()),
            false => Err(errors.join("; ")),
        }
    }

    /// Puts the addresses of `--dead-letter` and `--alternate` into the declaration.
    fn add_targets(&self, object: &mut TopologyObject) {
        for target in self.settings.iter().filter_map(|it| it.target.as_ref()) {
            let place = match &mut object.spec {
                Some(Spec::Queue(spec)) if target.is_queue() => {
                    &mut spec.dead_letter.get_or_insert_default().queue
                }
                Some(Spec::Queue(spec)) => &mut spec.dead_letter.get_or_insert_default().topic,
                Some(Spec::Topic(spec)) => &mut spec.exchange.get_or_insert_default().alternate,
                None => continue,
            };
            *place = target.to_string();
        }
    }
}

/// Compiles a resource, without the defaults of fields that it does not have.
fn compiled(resource: &Value) -> Result<TopologyObject, String> {
    let unreadable = |error: serde_json::Error| error.to_string();
    let object = match resource["kind"] == "Queue" {
        true => compile_queue(&serde_json::from_value(resource.clone()).map_err(unreadable)?),
        false => compile_topic(&serde_json::from_value(resource.clone()).map_err(unreadable)?),
    };
    let mut object = object.map_err(|error| error.to_string())?;
    let given = Given(&resource["spec"]);
    match &mut object.spec {
        Some(Spec::Queue(spec)) => given.keep_in_queue(spec),
        Some(Spec::Topic(spec)) => given.keep_in_topic(spec),
        None => {}
    }
    Ok(TopologyObject {
        address: object.address,
        spec: object.spec,
        ..TopologyObject::default()
    })
}

/// A spec without defaults. Its methods list the fields whose default is not zero in the protocol.
struct Given<'a>(&'a Value);

impl Given<'_> {
    fn keep<T: Default>(&self, path: &str, field: &mut T) {
        if at(self.0, path).is_none() {
            *field = T::default();
        }
    }

    fn keep_in_queue(&self, spec: &mut QueueSpec) {
        let delivery = spec.delivery.get_or_insert_default();
        self.keep("delivery.ackDeadline", &mut delivery.ack_deadline);
        self.keep("delivery.maxInFlight", &mut delivery.max_in_flight);
        self.keep("delivery.maxDeliveries", &mut delivery.max_deliveries);
        let backoff = delivery.backoff.get_or_insert_default();
        self.keep("delivery.backoff.initial", &mut backoff.initial);
        self.keep("delivery.backoff.max", &mut backoff.max);
        self.keep("delivery.backoff.factorPercent", &mut backoff.factor_milli);
        let limits = spec.limits.get_or_insert_default();
        self.keep("limits.maxMessageBytes", &mut limits.max_message_bytes);
        self.keep("dedup.window", &mut spec.dedup_window);
        self.keep("deletionPolicy", &mut spec.deletion_policy);
    }

    fn keep_in_topic(&self, spec: &mut TopicSpec) {
        self.keep("partitions", &mut spec.partitions);
        self.keep("limits.maxMessageBytes", &mut spec.max_message_bytes);
        self.keep("dedup.window", &mut spec.dedup_window);
        self.keep("deletionPolicy", &mut spec.deletion_policy);
    }
}

/// The paths and values of all fields that are not objects.
fn leaves(object: &Value) -> Vec<(String, Value)> {
    let mut found = Vec::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        if !value.is_object() {
            found.push((name.clone(), value.clone()));
        }
        let inner = leaves(value).into_iter();
        found.extend(inner.map(|(path, value)| (format!("{name}.{path}"), value)));
    }
    found
}

fn without(spec: &Value, path: &str) -> Value {
    let mut rest = spec.clone();
    let mut names = path.split('.');
    let last = names.next_back().unwrap_or_default();
    let parent = names.try_fold(&mut rest, |value, name| value.get_mut(name));
    if let Some(fields) = parent.and_then(Value::as_object_mut) {
        fields.remove(last);
    }
    rest
}
