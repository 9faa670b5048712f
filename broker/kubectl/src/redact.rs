//! Removes data that does not belong in a bug report: values that may be secret, and fields that
//! only make it longer.

use serde_json::Value;

/// Replaces removed values.
const REDACTED: &str = "<redacted>";
/// An annotation in which `kubectl apply` keeps a copy of the whole resource.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Redacts a resource, including everything nested in it.
pub(crate) fn resource(value: &mut Value) {
    match value {
        Value::Object(object) => {
            object.remove("managedFields");
            object.remove(LAST_APPLIED);
            if let Some(Value::Array(variables)) = object.get_mut("env") {
                variables.iter_mut().for_each(variable);
            }
            // Users add these containers, and may pass them passwords.
            for list in ["initContainers", "sidecars"] {
                let added = object.get_mut(list).and_then(Value::as_array_mut);
                for container in added.into_iter().flatten().filter_map(Value::as_object_mut) {
                    container.retain(|field, _| field != "args" && field != "command");
                }
            }
            object.values_mut().for_each(resource);
        }
        Value::Array(items) => items.iter_mut().for_each(resource),
        _ => {}
    }
}

/// Removes the value of an environment variable. A reference to a Secret stays, because it contains
/// no secret itself.
fn variable(variable: &mut Value) {
    if let Some(value) = variable.get_mut("value") {
        *value = REDACTED.into();
    }
}

/// Removes a secret from a text, wherever it occurs.
pub(crate) fn text(text: &str, secret: Option<&str>) -> String {
    match secret.map(str::trim).filter(|secret| !secret.is_empty()) {
        Some(secret) => text.replace(secret, REDACTED),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_of_variables_go_and_references_stay() {
        let mut pod = json!({
            "metadata": {
                "name": "main-0",
                "managedFields": [{"manager": "kubelet"}],
                "annotations": {LAST_APPLIED: "{\"password\": 1}", "team": "a"},
            },
            "spec": {"containers": [{"env": [
                {"name": "PASSWORD", "value": "hunter2"},
                {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
            ]}]},
        });
        resource(&mut pod);
        assert_eq!(
            pod,
            json!({
                "metadata": {"name": "main-0", "annotations": {"team": "a"}},
                "spec": {"containers": [{"env": [
                    {"name": "PASSWORD", "value": REDACTED},
                    {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
                ]}]},
            })
        );
    }

    #[test]
    fn the_arguments_of_an_added_container_go() {
        let mut pod = json!({"sidecars": [{"name": "logs", "args": ["--password=hunter2"]}]});
        resource(&mut pod);
        assert_eq!(pod, json!({"sidecars": [{"name": "logs"}]}));
    }

    #[test]
    fn a_secret_in_a_log_goes() {
        assert_eq!(
            text("token abc refused", Some("abc\n")),
            "token <redacted> refused"
        );
        assert_eq!(text("token abc refused", Some("")), "token abc refused");
        assert_eq!(text("token abc refused", None), "token abc refused");
    }
}
