//! Schemas of fields that have the form of Kubernetes' Pod. Each allows only the part that a
//! broker's pod may use; other fields, such as host paths and privileges, are refused as unknown.

use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use super::service::RANGE_FORM;
use super::{LABEL_VALUE_PATTERN, QUALIFIED_PATTERN, SUBDOMAIN_PATTERN};
use crate::amount::{SIZE_FORM, SIZE_SPELLING};
use crate::common::LABEL_PATTERN;

mod overrides;

pub(super) use overrides::{
    containers, dns_config, env_from, host_aliases, ip_family_policy, traffic_distribution,
};

/// Environment variables of the broker that users may set, because the operator does not.
const BROKER_VARIABLES: &str =
    "['MILLRACE_LOG_FORMAT', 'MILLRACE_MEMORY_LIMIT', 'MILLRACE_WORKERS']";
/// Paths that the broker's image and the operator's mounts use. A volume must not be mounted at or
/// below them, nor at `/etc`, where it would hide some of them.
const OWN_PATHS: &str = "^/(etc|(data|tmp|dev|proc|sys|millrace|millrace-operator|\
     etc/millrace)(/.*)?)$";

/// Schema of an environment variable, with a further rule if there is one.
fn variable(rule: Option<Value>) -> Value {
    let source = record(
        &[],
        json!({
            "configMapKeyRef": key_of("A key of a ConfigMap in the cluster's namespace."),
            "secretKeyRef": key_of("A key of a Secret in the cluster's namespace."),
            "fieldRef": about(
                "A field of the pod.",
                record(&["fieldPath"], json!({
                    "fieldPath": text("Its path, such as `status.hostIP`.", 253),
                })),
            ),
        }),
    );
    let source = with_rules(
        source,
        &[exactly_one(&[
            "configMapKeyRef",
            "secretKeyRef",
            "fieldRef",
        ])],
    );
    let variable = record(
        &["name"],
        json!({
            "name": text("Its name.", 128),
            "value": text("Its value. `$(NAME)` stands for another variable.", 4096),
            "valueFrom": about("Where its value comes from, instead of `value`.", source),
        }),
    );
    let rules = [
        json!({
            "rule": "self.name.matches('^[A-Za-z_][A-Za-z0-9_]*$')",
            "message": "must be letters, digits and `_`, with no digit first",
            "fieldPath": ".name",
        }),
        json!({
            "rule": "!has(self.value) || !has(self.valueFrom)",
            "message": "is not for a variable that has a value",
            "fieldPath": ".valueFrom",
        }),
    ];
    let rules: Vec<Value> = rules.into_iter().chain(rule).collect();
    with_rules(variable, &rules)
}

/// Schema of `env`.
pub(super) fn env(_: &mut SchemaGenerator) -> Schema {
    let own = format!(
        "self.name != 'POD_NAME' && \
         (!self.name.startsWith('MILLRACE_') || self.name in {BROKER_VARIABLES})"
    );
    let own = json!({
        "rule": own,
        "message": "is set by the operator; of the broker's own variables, only \
             MILLRACE_LOG_FORMAT, MILLRACE_MEMORY_LIMIT and MILLRACE_WORKERS may be set",
        "fieldPath": ".name",
    });
    schema(keyed(64, &["name"], variable(Some(own))))
}

/// Schema of `volumes`.
pub(super) fn volumes(_: &mut SchemaGenerator) -> Schema {
    let claim = record(
        &["claimName"],
        json!({
            "claimName": resource("Name of the PVC, which all brokers share."),
            "readOnly": flag("Whether brokers may only read it. Default: false."),
        }),
    );
    let driver = record(
        &["driver"],
        json!({
            "driver": text("Name of the driver.", 63),
            "readOnly": flag("Whether brokers may only read it. Default: false."),
            "volumeAttributes": about(
                "What the driver wants to know. At most 32.",
                texts(32, 4096, None),
            ),
            "nodePublishSecretRef": about(
                "A Secret for the driver.",
                record(&["name"], json!({ "name": resource("Name of the Secret.") })),
            ),
        }),
    );
    let directory = record(
        &[],
        json!({
            "medium": choice("Where it is. Default: on the node's disk.", &["", "Memory"]),
            "sizeLimit": with_rules(
                text("Largest size, as a quantity. Default: none.", 21),
                &[json!({
                    "rule": format!("self.matches('{SIZE_FORM}')"),
                    "message": format!("must be written {SIZE_SPELLING}"),
                })],
            ),
        }),
    );
    let sources = [
        "configMap",
        "secret",
        "emptyDir",
        "persistentVolumeClaim",
        "csi",
    ];
    let volume = record(
        &["name"],
        json!({
            "name": matching(text("What `volumeMounts` call it.", 63), LABEL_PATTERN),
            "configMap": about("A ConfigMap in the cluster's namespace.", files("name")),
            "secret": about("A Secret in the cluster's namespace.", files("secretName")),
            "emptyDir": about("A directory that goes with the pod.", directory),
            "persistentVolumeClaim": about("A PVC in the cluster's namespace.", claim),
            "csi": about("A volume that a CSI driver makes with the pod.", driver),
        }),
    );
    let own = json!({
        "rule": "!(self.name in ['data', 'tmp', 'control', 'settings', 'tls']) && \
             !self.name.startsWith('millrace-')",
        "message": "is the name of a volume of the operator: data, tmp, control, settings, tls, \
             and whatever begins with millrace-",
        "fieldPath": ".name",
    });
    schema(keyed(
        16,
        &["name"],
        with_rules(volume, &[own, exactly_one(&sources)]),
    ))
}

/// Schema of `volumeMounts`.
pub(super) fn volume_mounts(_: &mut SchemaGenerator) -> Schema {
    let free = json!({
        "rule": format!(
            "self.mountPath.matches('^(/[^/:]+)+$') && \
             !self.mountPath.matches('/[.][.]?(/|$)') && !self.mountPath.matches('{OWN_PATHS}')"
        ),
        "message": "must be an absolute path like /etc/ssl/certs, and none that the broker uses: \
             /data, /tmp, /etc/millrace and programs",
        "fieldPath": ".mountPath",
    });
    schema(keyed(32, &["mountPath"], with_rules(mount(), &[free])))
}

/// Schema of `securityContext`: only user and groups. The privileges always follow the `restricted`
/// Pod Security Standard.
pub(super) fn security_context(_: &mut SchemaGenerator) -> Schema {
    let id = |about: &str| number(about, 1, i32::MAX.into());
    let label = |about: &str| text(about, 256);
    schema(record(
        &[],
        json!({
            "runAsUser": id("User of the broker, never root. Default: 65532."),
            "runAsGroup": id("Its group. Default: 65532."),
            "fsGroup": id("Group that the disks belong to. Default: 65532."),
            "fsGroupChangePolicy": choice(
                "When a disk is given to that group. Default: OnRootMismatch.",
                &["OnRootMismatch", "Always"],
            ),
            "supplementalGroups": about(
                "More groups. At most 16.",
                list(16, json!({ "type": "integer", "minimum": 1, "maximum": i32::MAX })),
            ),
            "seLinuxOptions": about("SELinux labels.", record(&[], json!({
                "level": label("Level."),
                "role": label("Role."),
                "type": label("Type."),
                "user": label("User."),
            }))),
        }),
    ))
}

/// Schema of `affinity`.
pub(super) fn affinity(_: &mut SchemaGenerator) -> Schema {
    let term = record(
        &[],
        json!({
            "matchExpressions": about("Conditions on labels.", list(16, node_condition())),
            "matchFields": about("Conditions on fields.", list(4, node_condition())),
        }),
    );
    let terms = record(
        &["nodeSelectorTerms"],
        json!({ "nodeSelectorTerms": about("Any of these has to hold.", list(8, term.clone())) }),
    );
    let some = json!({
        "rule": "size(self.nodeSelectorTerms) > 0",
        "message": "must have a term: without one, no node fits",
        "fieldPath": ".nodeSelectorTerms",
    });
    let terms = with_rules(terms, &[some]);
    let nodes = record(
        &[],
        json!({
            "requiredDuringSchedulingIgnoredDuringExecution":
                about("A pod waits for such a node.", terms),
            "preferredDuringSchedulingIgnoredDuringExecution":
                about("Such a node is better.", weighted("preference", term)),
        }),
    );
    schema(record(
        &[],
        json!({
            "nodeAffinity": about("Which nodes.", nodes),
            "podAffinity": about("Near which pods.", pods()),
            "podAntiAffinity": about(
                "Away from which pods. The brokers of the cluster keep apart by `spread`.",
                pods(),
            ),
        }),
    ))
}

/// Schema of `topologySpreadConstraints`.
pub(super) fn topology_spread(_: &mut SchemaGenerator) -> Schema {
    let policy = |about: &str| choice(about, &["Honor", "Ignore"]);
    let domain = text("Label of nodes that names a domain.", 317);
    let domain = matching(domain, QUALIFIED_PATTERN);
    let constraint = record(
        &["maxSkew", "topologyKey", "whenUnsatisfiable"],
        json!({
            "maxSkew": number("Most brokers that a domain may have more than another.", 1, 9),
            "topologyKey": domain,
            "whenUnsatisfiable": choice(
                "Whether a pod waits when it cannot be so.",
                &["DoNotSchedule", "ScheduleAnyway"],
            ),
            "minDomains": number("Least number of domains, with DoNotSchedule.", 1, 64),
            "nodeAffinityPolicy": policy("Whether only nodes count that the pods may run on."),
            "nodeTaintsPolicy": policy("Whether only nodes count whose taints they tolerate."),
        }),
    );
    let minimum = json!({
        "rule": "!has(self.minDomains) || self.whenUnsatisfiable == 'DoNotSchedule'",
        "message": "is for whenUnsatisfiable DoNotSchedule",
        "fieldPath": ".minDomains",
    });
    let keys = ["topologyKey", "whenUnsatisfiable"];
    schema(keyed(8, &keys, with_rules(constraint, &[minimum])))
}

/// Schema of `networkPolicy.clients` and `networkPolicy.metrics`.
pub(super) fn network_peers(_: &mut SchemaGenerator) -> Schema {
    let range = json!({ "type": "string", "maxLength": 43, "pattern": RANGE_FORM });
    let block = record(
        &["cidr"],
        json!({
            "cidr": about("The range, such as `10.0.0.0/8`.", range.clone()),
            "except": about(
                "Ranges within it that are left out. At most 16.",
                list(16, range),
            ),
        }),
    );
    let peer = record(
        &[],
        json!({
            "podSelector": about("Labels of pods.", label_selector()),
            "namespaceSelector": about("Labels of the pods' namespaces.", label_selector()),
            "ipBlock": about("A range of addresses, instead of pods.", block),
        }),
    );
    let one = json!({
        "rule": "has(self.ipBlock) != (has(self.podSelector) || has(self.namespaceSelector))",
        "message": "must have either ipBlock, or podSelector and namespaceSelector or one of them",
    });
    schema(list(32, with_rules(peer, &[one])))
}

fn mount() -> Value {
    record(
        &["name", "mountPath"],
        json!({
            "name": text("Name of one of `volumes`.", 63),
            "mountPath": text("An absolute path.", 512),
            "subPath": text("Path within the volume. Default: all of it.", 512),
            "readOnly": flag("Whether the container may only read it. Default: false."),
        }),
    )
}

fn label_selector() -> Value {
    let labels = texts(16, 63, Some(LABEL_VALUE_PATTERN));
    record(
        &[],
        json!({
            "matchLabels": about("Labels with their values.", labels),
            "matchExpressions": about("Conditions on labels.", list(16, label_condition())),
        }),
    )
}

fn pods() -> Value {
    let selector = label_selector();
    let term = record(
        &["topologyKey"],
        json!({
            "labelSelector": about("Labels of those pods.", selector.clone()),
            "namespaces": about(
                "Their namespaces. Default: the cluster's.",
                list(16, json!({ "type": "string", "maxLength": 63, "pattern": LABEL_PATTERN })),
            ),
            "namespaceSelector": about("Labels of their namespaces.", selector),
            "topologyKey": matching(
                text("Label of nodes whose value says what is near.", 317),
                QUALIFIED_PATTERN,
            ),
        }),
    );
    record(
        &[],
        json!({
            "requiredDuringSchedulingIgnoredDuringExecution":
                about("A pod waits until all of it holds.", list(8, term.clone())),
            "preferredDuringSchedulingIgnoredDuringExecution":
                about("A node where it holds is better.", weighted("podAffinityTerm", term)),
        }),
    )
}

fn weighted(name: &str, term: Value) -> Value {
    let properties = json!({
        "weight": number("What it is worth.", 1, 100),
        name: about("What should hold.", term),
    });
    list(8, record(&["weight", name], properties))
}

fn node_condition() -> Value {
    let compared = json!({
        "rule": "self.operator in ['Exists', 'DoesNotExist'] ? !has(self.values) || \
             size(self.values) == 0 : has(self.values) && size(self.values) > 0 && \
             (self.operator in ['In', 'NotIn'] || size(self.values) == 1)",
        "message": "are for In and NotIn, and one is for Gt and Lt",
        "fieldPath": ".values",
    });
    let operators = ["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
    condition(&operators, compared)
}

fn label_condition() -> Value {
    let compared = json!({
        "rule": "(self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)",
        "message": "are for In and NotIn, and needed there",
        "fieldPath": ".values",
    });
    condition(&["In", "NotIn", "Exists", "DoesNotExist"], compared)
}

fn condition(operators: &[&str], rule: Value) -> Value {
    let condition = record(
        &["key", "operator"],
        json!({
            "key": matching(text("What is compared.", 317), QUALIFIED_PATTERN),
            "operator": choice("How.", operators),
            "values": about("With what.", list(32, json!({ "type": "string", "maxLength": 63 }))),
        }),
    );
    with_rules(condition, &[rule])
}

/// Schema of a volume that has the keys of a ConfigMap or Secret as files. `name` is the field with
/// the name of that object.
fn files(name: &str) -> Value {
    let mode = |about: &str| number(about, 0, 0o777);
    let item = record(
        &["key", "path"],
        json!({
            "key": text("The key.", 253),
            "path": text("Path of its file in the volume.", 512),
            "mode": mode("Mode of the file, in decimal or with a leading zero."),
        }),
    );
    record(
        &[name],
        json!({
            name: resource("Its name."),
            "items": about("Which keys. Default: all. At most 32.", list(32, item)),
            "defaultMode": mode("Mode of the files, in decimal or with a leading zero: 0440."),
            "optional": flag("Whether pods start without it. Default: false."),
        }),
    )
}

fn key_of(what: &str) -> Value {
    let properties = json!({
        "name": resource("Its name."),
        "key": text("The key.", 253),
        "optional": flag("Whether pods start without it. Default: false."),
    });
    about(what, record(&["name", "key"], properties))
}

fn exactly_one(fields: &[&str]) -> Value {
    let count: Vec<String> = fields
        .iter()
        .map(|field| format!("(has(self.{field}) ? 1 : 0)"))
        .collect();
    json!({
        "rule": format!("{} == 1", count.join(" + ")),
        "message": format!("must have one of {}", fields.join(", ")),
    })
}

fn schema(value: Value) -> Schema {
    Schema::try_from(value).expect("an object is a schema")
}

fn about(text: &str, mut schema: Value) -> Value {
    schema["description"] = text.into();
    schema
}

fn matching(mut schema: Value, pattern: &str) -> Value {
    schema["pattern"] = pattern.into();
    schema
}

fn with_rules(mut schema: Value, rules: &[Value]) -> Value {
    schema["x-kubernetes-validations"] = rules.into();
    schema
}

fn text(about: &str, characters_max: u32) -> Value {
    json!({ "type": "string", "maxLength": characters_max, "description": about })
}

fn resource(about: &str) -> Value {
    matching(text(about, 253), SUBDOMAIN_PATTERN)
}

fn number(about: &str, min: i64, max: i64) -> Value {
    json!({ "type": "integer", "minimum": min, "maximum": max, "description": about })
}

fn flag(about: &str) -> Value {
    json!({ "type": "boolean", "description": about })
}

fn choice(about: &str, values: &[&str]) -> Value {
    json!({ "type": "string", "enum": values, "description": about })
}

fn list(items_max: u32, items: Value) -> Value {
    json!({ "type": "array", "maxItems": items_max, "items": items })
}

/// Schema of a list that several field managers may add items to.
fn keyed(items_max: u32, keys: &[&str], items: Value) -> Value {
    let mut list = list(items_max, items);
    list["x-kubernetes-list-type"] = "map".into();
    list["x-kubernetes-list-map-keys"] = keys.into();
    list
}

fn texts(entries_max: u32, characters_max: u32, pattern: Option<&str>) -> Value {
    let mut value = json!({ "type": "string", "maxLength": characters_max });
    if let Some(pattern) = pattern {
        value["pattern"] = pattern.into();
    }
    json!({ "type": "object", "maxProperties": entries_max, "additionalProperties": value })
}

fn record(required: &[&str], properties: Value) -> Value {
    let mut record = json!({ "type": "object", "properties": properties });
    if !required.is_empty() {
        record["required"] = required.into();
    }
    record
}
