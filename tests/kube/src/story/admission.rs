//! Tests the operator with a real quota, admission policy and mutating webhook.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::case::{Case, Need, Verdict};
use crate::lab::room::{CLUSTER, Kind, Room, condition};
use crate::lab::{CLOSED, LABEL, Lab};
use crate::shell::Shell;
use crate::wait;
use crate::world::World;

/// A refusal stalls a cluster after a minute.
const LIMIT: Duration = Duration::from_secs(150);
/// The kinds of the objects that a case creates outside its namespace.
const GLOBAL: &str =
    "mutatingwebhookconfigurations,validatingadmissionpolicies,validatingadmissionpolicybindings";

pub(crate) const CASES: &[Case] = &[Case {
    name: "admission: a cluster works behind a webhook, a policy and a quota, or says why not",
    need: Need::None,
    run: all,
}];

fn all(world: &mut World) -> Result<Verdict> {
    let Some(lab) = Lab::open(world)? else {
        return Ok(Verdict::Skipped(CLOSED.to_owned()));
    };
    let shell = &world.shell;
    let names = ["webhook", "stripping", "policy", "invalid label", "quota"];
    let result = lab.all(&names, |name| {
        let room = Room::new(&lab)?;
        let mut site = Site { shell, room };
        let result = match *name {
            "webhook" => site.mutated(),
            "stripping" => site.stripped(),
            "policy" => site.denied(),
            "invalid label" => site.invalid(),
            _ => site.over_quota(),
        };
        result.with_context(|| site.room.operator.said())
    });
    shell.kubectl(&["delete", GLOBAL, "-l", LABEL])?;
    result.map(|()| Verdict::Holds)
}

/// Puts a registry before the image and raises the CPU request. Only at creation, it labels the
/// claim template.
fn mutate(request: &Value) -> Vec<Value> {
    const BROKER: &str = "/spec/template/spec/containers/0";
    let add = |path: &str, value: &str| json!({ "op": "add", "path": path, "value": value });
    let mut patch = vec![
        add(&format!("{BROKER}/image"), "mirror.test/lab:1"),
        add(&format!("{BROKER}/resources/requests/cpu"), "750m"),
    ];
    if request["operation"] == "CREATE" {
        patch.push(add(
            "/spec/volumeClaimTemplates/0/metadata/labels/team",
            "a",
        ));
    }
    patch
}

/// Removes all annotations.
fn strip(request: &Value) -> Vec<Value> {
    let remove = json!({ "op": "remove", "path": "/metadata/annotations" });
    let has_some = request["object"]["metadata"]["annotations"].is_object();
    Vec::from_iter(has_some.then_some(remove))
}

/// A room, and kubectl for the objects that rooms do not know.
struct Site<'a> {
    shell: &'a Shell,
    room: Room<'a>,
}

impl Site<'_> {
    fn mutated(&mut self) -> Result<()> {
        let webhook = json!({
            "name": "mirror.millrace.dev", "clientConfig": self.room.lab.webhook(mutate)?,
            "rules": Self::rules(), "namespaceSelector": self.selector(),
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        });
        self.register(
            "MutatingWebhookConfiguration",
            "webhooks",
            &json!([webhook]),
        )?;
        self.wait_probe("mirror.test")?;
        self.declare(&json!({}))?;
        self.room.wait_declared()?;
        let first = self.uids("pods")?;
        let image = &self.get("pod/main-0")?["spec"]["containers"][0]["image"];
        ensure!(image == "mirror.test/lab:1", "{image}");

        let mut spec = json!({ "pod": { "labels": { "a": "b" } } });
        self.declare(&spec)?;
        self.room.wait_declared()?;
        let second = self.uids("pods")?;
        ensure!(second.iter().all(|it| !first.contains(it)), "a pod is old");

        self.room.operator.stop()?;
        spec["service"] = json!({ "type": "NodePort" });
        self.declare(&spec)?;
        self.room.wait_declared()?;
        ensure!(self.uids("pods")? == second, "a new operator restarts pods");
        Ok(())
    }

    fn stripped(&mut self) -> Result<()> {
        let pods = json!([{
            "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"],
            "operations": ["CREATE", "UPDATE"],
        }]);
        let webhook = json!({
            "name": "strip.millrace.dev", "clientConfig": self.room.lab.webhook(strip)?,
            "rules": pods, "namespaceSelector": self.selector(),
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        });
        let (kind, namespace) = ("MutatingWebhookConfiguration", self.room.namespace.clone());
        self.declare(&json!({}))?;
        self.room.wait_declared()?;
        self.register(kind, "webhooks", &json!([webhook]))?;
        wait::until_true("the rule is in force", LIMIT, || {
            let probe = ["annotate", "-n", &namespace, "pod/main-0", "a=b"];
            let probed = self
                .shell
                .json(&[&probe[..], &["--dry-run=server"]].concat())?;
            Ok(probed["metadata"]["annotations"].is_null())
        })?;
        let first = self.uids("pods")?;
        self.declare(&json!({ "pod": { "labels": { "a": "b" } } }))?;
        let second = wait::until("all pods are restarted", LIMIT, || {
            let now = self.uids("pods")?;
            let is_new = now.len() == 3 && now.iter().all(|it| !first.contains(it));
            Ok(is_new.then_some(now))
        })?;
        self.wait_stalled("ObjectChanged", "metadata.annotations")?;
        self.shell.kubectl(&["delete", kind, &namespace])?;
        self.room.wait_declared()?;
        ensure!(self.uids("pods")? == second, "a pod has restarted twice");
        Ok(())
    }

    fn denied(&mut self) -> Result<()> {
        self.declare(&json!({}))?;
        self.room.wait_declared()?;
        let policy = json!({
            "matchConstraints": {
                "resourceRules": Self::rules(), "namespaceSelector": self.selector(),
            },
            "validations": [{ "expression": "false", "message": "needs a cost center" }],
        });
        self.register("ValidatingAdmissionPolicy", "spec", &policy)?;
        let binding = json!({ "policyName": self.room.namespace, "validationActions": ["Deny"] });
        self.register("ValidatingAdmissionPolicyBinding", "spec", &binding)?;
        self.wait_probe("needs a cost center")?;
        let change = json!({ "storage": { "labels": { "backup": "daily" } } });
        self.survives(&change, "ObjectRefused", "needs a cost center")
    }

    fn invalid(&mut self) -> Result<()> {
        self.declare(&json!({}))?;
        self.room.wait_declared()?;
        let change = json!({
            "storage": { "labels": { "backup": "daily" } },
            "pod": { "labels": { "cost center": "a" } },
        });
        self.survives(&change, "ObjectInvalid", "cost center")
    }

    /// Checks that a change stalls the cluster, deletes nothing, and can be reverted.
    fn survives(&mut self, change: &Value, reason: &str, words: &str) -> Result<()> {
        let before = self.uids("statefulsets,pods")?;
        self.declare(change)?;
        self.wait_stalled(reason, words)?;
        self.declare(&json!({}))?;
        self.room.wait_declared()?;
        ensure!(
            self.uids("statefulsets,pods")? == before,
            "something was deleted"
        );
        Ok(())
    }

    fn over_quota(&mut self) -> Result<()> {
        let namespace = self.room.namespace.clone();
        let hard = "--hard=services.loadbalancers=0,count/poddisruptionbudgets.policy=0";
        self.shell
            .kubectl(&["create", "quota", "q", "-n", &namespace, hard])?;
        wait::until_true("the quota counts", LIMIT, || {
            Ok(self.get("quota/q")?["status"]["used"]
                .as_object()
                .is_some_and(|it| it.len() == 2))
        })?;
        let mut spec = json!({ "service": { "type": "LoadBalancer" } });
        self.declare(&spec)?;
        wait::until_true("the brokers serve", LIMIT, || {
            Ok(self.condition("Ready")?["status"] == "True")
        })?;
        let first = self.uids("pods")?;
        spec["pod"] = json!({ "labels": { "a": "b" } });
        self.declare(&spec)?;
        wait::until_true("all pods are restarted", LIMIT, || {
            let now = self.uids("pods")?;
            Ok(now.len() == 3 && now.iter().all(|it| !first.contains(it)))
        })?;
        self.wait_stalled("ObjectRefused", "Service main")?;
        self.shell
            .kubectl(&["delete", "quota", "q", "-n", &namespace])?;
        self.room.wait_declared()
    }

    /// Declares three brokers with these further fields.
    fn declare(&self, fields: &Value) -> Result<()> {
        let mut spec = fields.clone();
        spec["replicas"] = json!(3);
        spec["scheduling"] = json!({ "nodeSelector": { LABEL: "nowhere" } });
        self.room.apply(Kind::Cluster, CLUSTER, &spec)
    }

    fn condition(&self, type_: &str) -> Result<Value> {
        let cluster = self.room.get(Kind::Cluster, CLUSTER)?;
        Ok(condition(&cluster.context("the cluster is gone")?, type_))
    }

    fn wait_stalled(&self, reason: &str, words: &str) -> Result<()> {
        wait::until_true("the cluster is stalled", LIMIT, || {
            let (stalled, ready) = (self.condition("Stalled")?, self.condition("Ready")?);
            let message = stalled["message"].as_str().unwrap_or_default();
            ensure!(
                stalled["reason"] == reason && message.contains(words),
                "{stalled}"
            );
            ensure!(
                ready["status"] == "True" && ready["reason"] == reason,
                "{ready}"
            );
            Ok(true)
        })
    }

    /// Waits until the dry run of a StatefulSet shows a text: the API server loads rules with a
    /// delay.
    fn wait_probe(&self, text: &str) -> Result<()> {
        let labels = json!({ "a": "b" });
        let requests = |name: &str| json!({ "requests": { name: 1 } });
        let broker = json!({ "name": "a", "image": "a", "resources": requests("cpu") });
        let pod = json!({ "containers": [broker] });
        let claim = json!({
            "metadata": { "name": "a", "labels": labels },
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": requests("storage") },
        });
        let probe = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": { "name": "probe", "namespace": self.room.namespace },
            "spec": {
                "selector": { "matchLabels": labels }, "volumeClaimTemplates": [claim],
                "template": { "metadata": { "labels": labels }, "spec": pod },
            },
        });
        let create = ["create", "--dry-run=server", "-o", "json", "-f", "-"];
        wait::until_true("the rule is in force", LIMIT, || {
            let said = self.shell.kubectl_with(&create, &probe.to_string());
            let said = said.unwrap_or_else(|error| format!("{error:#}"));
            ensure!(said.contains(text), "{said}");
            Ok(true)
        })
    }

    fn register(&self, kind: &str, field: &str, value: &Value) -> Result<()> {
        let object = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, field: value,
            "metadata": { "name": self.room.namespace, "labels": { LABEL: "true" } },
        });
        self.shell
            .apply(&self.room.namespace, &object.to_string())
            .map(drop)
    }

    fn rules() -> Value {
        json!([{
            "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["statefulsets"],
            "operations": ["CREATE", "UPDATE"],
        }])
    }

    fn selector(&self) -> Value {
        json!({ "matchLabels": { "kubernetes.io/metadata.name": self.room.namespace } })
    }

    fn get(&self, what: &str) -> Result<Value> {
        self.shell.json(&["get", "-n", &self.room.namespace, what])
    }

    fn uids(&self, kinds: &str) -> Result<Vec<Value>> {
        let list = self.get(kinds)?;
        let items = list["items"].as_array().into_iter().flatten();
        Ok(items.map(|it| it["metadata"]["uid"].clone()).collect())
    }
}
