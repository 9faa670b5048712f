//! Schemas of additional containers, and of network settings of pods and Services.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::{
    about, exactly_one, flag, keyed, list, matching, mount, record, resource, schema, text,
    variable, with_rules,
};
use crate::amount::{CPU_FORM, SIZE_FORM};
use crate::common::LABEL_PATTERN;

/// The characters of an IP address of either family.
const ADDRESS_FORM: &str = "^[0-9a-fA-F.:]+$";

/// Schema of `initContainers` and `sidecars`.
pub(in crate::cluster) fn containers(_: &mut SchemaGenerator) -> Schema {
    let words = |what: &str| about(what, list(32, text("One word.", 4096)));
    let amounts = record(
        &[],
        json!({
            "cpu": matching(text("Processors, as a text such as `100m`.", 21), CPU_FORM),
            "memory": matching(text("Memory, as a text such as `64Mi`.", 21), SIZE_FORM),
        }),
    );
    let resources = json!({
        "requests": about("What Kubernetes reserves.", amounts.clone()),
        "limits": about("What cannot be exceeded.", amounts),
    });
    let container = record(
        &["name", "image"],
        json!({
            "name": matching(text("Its name.", 63), LABEL_PATTERN),
            "image": matching(text("Its image.", 512), "^[!-~]+$"),
            "command": words("Its program. Default: that of the image."),
            "args": words("Its arguments. Default: those of the image."),
            "env": about("Its variables. At most 32.", keyed(32, &["name"], variable(None))),
            "resources": about("Its processor time and memory.", record(&[], resources)),
            "volumeMounts": about("Its volumes. At most 8.", keyed(8, &["mountPath"], mount())),
        }),
    );
    let own = json!({
        "rule": "self.name != 'broker'",
        "message": "is the name of the broker's container",
        "fieldPath": ".name",
    });
    schema(keyed(4, &["name"], with_rules(container, &[own])))
}

pub(in crate::cluster) fn env_from(_: &mut SchemaGenerator) -> Schema {
    let reference = json!({
        "name": resource("Its name."),
        "optional": flag("Whether pods start without it. Default: false."),
    });
    let reference = record(&["name"], reference);
    let source = json!({
        "configMapRef": about("A ConfigMap in the cluster's namespace.", reference.clone()),
        "secretRef": about("A Secret in the cluster's namespace.", reference),
        "prefix": text("Text before the name of each variable.", 64),
    });
    let one = exactly_one(&["configMapRef", "secretRef"]);
    schema(list(8, with_rules(record(&[], source), &[one])))
}

pub(in crate::cluster) fn dns_config(_: &mut SchemaGenerator) -> Schema {
    let option = json!({ "name": text("Its name.", 63), "value": text("Its value.", 63) });
    let fields = json!({
        "nameservers": about("Further servers. At most 2.", list(2, address())),
        "searches": about("Further domains. At most 16.", list(16, resource("A domain."))),
        "options": about("Such as `ndots`. At most 16.", list(16, record(&["name"], option))),
    });
    schema(record(&[], fields))
}

pub(in crate::cluster) fn host_aliases(_: &mut SchemaGenerator) -> Schema {
    let fields = json!({
        "ip": address(),
        "hostnames": about("Its names. At most 16.", list(16, resource("A name."))),
    });
    schema(keyed(16, &["ip"], record(&["ip", "hostnames"], fields)))
}

pub(in crate::cluster) fn ip_family_policy(_: &mut SchemaGenerator) -> Schema {
    let values = ["SingleStack", "PreferDualStack", "RequireDualStack"];
    json_schema!({ "type": "string", "enum": values })
}

pub(in crate::cluster) fn traffic_distribution(_: &mut SchemaGenerator) -> Schema {
    let values = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    json_schema!({ "type": "string", "enum": values })
}

fn address() -> Value {
    matching(text("An IP address.", 45), ADDRESS_FORM)
}
