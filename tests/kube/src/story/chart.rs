//! Tests the operator's chart without installing it: refused values, rendered objects, and the
//! rights of the operator.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use crate::case::{Case, Need, Verdict};
use crate::shell;
use crate::world::World;

pub(super) const CASES: &[Case] = &[
    Case {
        name: "the chart passes helm lint",
        need: Need::None,
        run: lint,
    },
    Case {
        name: "the chart refuses values that it does not know or that make no sense",
        need: Need::None,
        run: refuses,
    },
    Case {
        name: "a namespaced install has no right outside of its namespaces",
        need: Need::None,
        run: namespaced,
    },
    Case {
        name: "definitions are kept when the release goes",
        need: Need::None,
        run: definitions_kept,
    },
    Case {
        name: "a label of the pods and of everything is there once",
        need: Need::None,
        run: labels,
    },
    Case {
        name: "values that an upgrade reuses from 0.1.0 render the same objects",
        need: Need::None,
        run: reused_values,
    },
    Case {
        name: "the chart gives the operator the rights it declares, and no others",
        need: Need::None,
        run: rights,
    },
];

pub(super) const PLATFORMS: &[Case] = &[
    Case {
        name: "the chart names no user where OpenShift assigns one",
        need: Need::None,
        run: on_openshift,
    },
    Case {
        name: "kstatus, Argo CD's Lua and the parser of CronJobs agree with the operator",
        need: Need::None,
        run: oracles,
    },
];

/// Invalid values, each with a word that the error must contain.
const REFUSED: [(&str, &str); 12] = [
    ("imagee.repository=x", "imagee"),
    ("image.tag=latest", "image"),
    ("image.digest=sha256:short", "digest"),
    ("image.pullPolicy=Sometimes", "pullPolicy"),
    ("watch.scope=galaxy", "scope"),
    ("watch.namespaces={a}", "namespaces"),
    ("replicas=-1", "replicas"),
    ("crds.keep=false", "keep"),
    ("selfTest.timeout=soon", "timeout"),
    (
        "podLabels.app\\.kubernetes\\.io/name=x",
        "app.kubernetes.io/name",
    ),
    ("commonLabels.helm\\.sh/chart=x", "helm.sh/chart"),
    ("extraEnv[0].name=MILLRACE_LOG", "log.filter"),
];

fn lint(world: &mut World) -> Result<Verdict> {
    let chart = world.options.chart.clone();
    world
        .shell
        .helm(["lint".as_ref(), "--strict".as_ref(), chart.as_os_str()])?;
    Ok(Verdict::Holds)
}

fn on_openshift(world: &mut World) -> Result<Verdict> {
    let chart = world.options.chart.to_string_lossy();
    let yaml = world.shell.helm([
        "template",
        &chart,
        "--api-versions=security.openshift.io/v1",
        "--set=crds.enabled=false,podSecurityContext.fsGroup=7",
    ])?;
    ensure!(
        !yaml.contains("65532") && yaml.contains("fsGroup: 7"),
        "{yaml}"
    );
    Ok(Verdict::Holds)
}

fn refuses(world: &mut World) -> Result<Verdict> {
    for (value, reason) in REFUSED {
        match operator(world, &[value]) {
            Ok(_) => bail!("--set {value} is not refused"),
            Err(error) => {
                let said = format!("{error:#}");
                ensure!(
                    said.contains(reason),
                    "--set {value} is refused without a word: {said}"
                );
            }
        }
    }
    Ok(Verdict::Holds)
}

fn namespaced(world: &mut World) -> Result<Verdict> {
    let objects = operator(world, &["watch.scope=namespaces", "watch.namespaces={a,b}"])?;
    let kinds: Vec<&str> = objects
        .iter()
        .filter_map(|object| object["kind"].as_str())
        .collect();
    // The ClusterRoles for clients come with the definitions, and are bound to nobody.
    ensure!(!kinds.contains(&"ClusterRoleBinding"), "it has {kinds:?}");
    let namespaces: BTreeSet<&str> = objects
        .iter()
        .filter(|object| object["kind"] == "Role" && object["metadata"]["name"] == "millrace")
        .filter_map(|object| object["metadata"]["namespace"].as_str())
        .collect();
    ensure!(
        namespaces == BTreeSet::from(["a", "b"]),
        "it has roles in {namespaces:?}"
    );
    Ok(Verdict::Holds)
}

fn oracles(_: &mut World) -> Result<Verdict> {
    let mut go = Command::new("go");
    go.current_dir(millrace_cluster_tests::cache::source("tests/kube/oracles"));
    shell::run(go.args(["test", "-count=1", "."]))?;
    Ok(Verdict::Holds)
}

fn definitions_kept(world: &mut World) -> Result<Verdict> {
    let objects = operator(world, &[])?;
    let definitions: Vec<&Value> = objects
        .iter()
        .filter(|object| object["kind"] == "CustomResourceDefinition")
        .collect();
    ensure!(definitions.len() == 6, "{} definitions", definitions.len());
    for definition in definitions {
        let metadata = &definition["metadata"];
        ensure!(
            metadata["annotations"]["helm.sh/resource-policy"] == "keep",
            "{metadata}"
        );
    }
    for metadata in objects.iter().map(|it| &it["metadata"]) {
        let has = |key| metadata["annotations"].get(key).is_some();
        ensure!(
            has("helm.sh/resource-policy") == has("argocd.argoproj.io/sync-options"),
            "Argo CD prunes what Helm keeps: {metadata}"
        );
    }
    let without = operator(world, &["crds.enabled=false"])?;
    let is_once = |object: &Value| {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        object["kind"] == "CustomResourceDefinition" || name == "millrace-publisher"
    };
    ensure!(
        !without.iter().any(is_once),
        "crds.enabled=false renders what a second release cannot have"
    );
    Ok(Verdict::Holds)
}

/// Setting a value to null removes it, as if the chart had no default for it.
fn reused_values(world: &mut World) -> Result<Verdict> {
    let missing = [
        "extraEnv=null",
        "rbac.aggregate=null",
        "podSecurityContext=null",
        "securityContext=null",
        "selfTest.resources=null",
    ];
    let is_same = operator(world, &missing)? == operator(world, &[])?;
    ensure!(
        is_same,
        "the defaults in _helpers.tpl are not those of values.yaml"
    );
    Ok(Verdict::Holds)
}

/// `render` fails if a key occurs twice.
fn labels(world: &mut World) -> Result<Verdict> {
    let objects = operator(
        world,
        &["commonLabels.team=all", "podLabels.team=operators"],
    )?;
    let deployment = find(&objects, "Deployment", "millrace")?;
    let team = |metadata: &Value| metadata["labels"]["team"].clone();
    ensure!(team(&deployment["metadata"]) == "all");
    ensure!(team(&deployment["spec"]["template"]["metadata"]) == "operators");
    Ok(Verdict::Holds)
}

fn rights(world: &mut World) -> Result<Verdict> {
    let table = shell::run(Command::new(&world.options.operator).arg("rules"))?;
    let declared: Value = serde_json::from_str(&table).context("the operator's table")?;
    let whole = operator(world, &[])?;
    let narrow = operator(world, &["watch.scope=namespaces", "watch.namespaces={a}"])?;
    same(
        &[
            &declared["operator"],
            &declared["namespaces"],
            &declared["definitions"],
            &declared["tokens"],
            &declared["nodes"],
        ],
        find(&whole, "ClusterRole", "system-millrace")?,
    )?;
    same(
        &[&declared["operator"], &declared["namespace"]],
        find(&narrow, "Role", "millrace")?,
    )?;
    same(
        &[&declared["lease"]],
        find(&whole, "Role", "millrace-lease")?,
    )?;
    same(
        &[&declared["selfTest"]],
        find(&whole, "Role", "millrace-self-test")?,
    )?;
    Ok(Verdict::Holds)
}

/// Finds a rendered object by kind and name.
fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> Result<&'a Value> {
    let fits = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
    objects
        .iter()
        .find(fits)
        .with_context(|| format!("the chart has no {kind} {name}"))
}

fn same(declared: &[&Value], role: &Value) -> Result<()> {
    let declared: BTreeSet<Right> = declared.iter().flat_map(|rules| flat(rules)).collect();
    let given = flat(&role["rules"]);
    let missing: Vec<_> = declared.difference(&given).collect();
    let surplus: Vec<_> = given.difference(&declared).collect();
    let name = &role["metadata"]["name"];
    ensure!(missing.is_empty(), "{name} lacks {missing:?}");
    ensure!(
        surplus.is_empty(),
        "{name} has more than is declared: {surplus:?}"
    );
    Ok(())
}

/// Renders the operator's chart with these values.
fn operator(world: &World, values: &[&str]) -> Result<Vec<Value>> {
    render(world, &world.options.chart, values)
}

/// Renders a chart with these values.
///
/// # Errors
/// When Helm refuses the values.
pub(super) fn render(world: &World, chart: &Path, values: &[&str]) -> Result<Vec<Value>> {
    let chart = chart.to_string_lossy();
    let mut arguments = vec!["template", "millrace", &chart, "-n", "system"];
    for value in values {
        arguments.extend(["--set", value]);
    }
    let yaml = world.shell.helm(&arguments)?;
    let objects = serde_saphyr::from_multiple::<Value>(&yaml)?;
    let objects = objects.into_iter().filter(|object| !object.is_null());
    Ok(objects.collect())
}

/// API group, resource, verb, and the name of the only allowed object, if there is one.
type Right = (String, String, String, String);

fn flat(rules: &Value) -> BTreeSet<Right> {
    let texts = |value: &Value| -> Vec<String> {
        let items = value.as_array().cloned().unwrap_or_default();
        items
            .iter()
            .filter_map(|item| item.as_str().map(str::to_owned))
            .collect()
    };
    let mut rights = BTreeSet::new();
    for rule in rules.as_array().into_iter().flatten() {
        let mut names = texts(&rule["resourceNames"]);
        if names.is_empty() {
            names.push(String::new());
        }
        for group in texts(&rule["apiGroups"]) {
            for resource in texts(&rule["resources"]) {
                for verb in texts(&rule["verbs"]) {
                    let one = |name: &String| {
                        (group.clone(), resource.clone(), verb.clone(), name.clone())
                    };
                    rights.extend(names.iter().map(one));
                }
            }
        }
    }
    rights
}
