//! Writes generated files: protocol code from `proto/`, resource definitions from `crds/`, the
//! copies in charts and clients, and the reference of fields. All of them are committed. [`run`]
//! writes them, and [`drift`] lists those that are out of date.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};

use crate::fields;
use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::version;

/// Directory of the chart with copies of the resource definitions.
const CHART_CRDS: &str = "charts/millrace/charts/crds/templates";
/// Directory of the chart whose values contain specs of resources.
const CLUSTER_CHART: &str = "charts/millrace-cluster";

/// A directory with generated files.
struct Product {
    /// The committed directory, relative to the clone.
    committed: &'static str,
    /// Writes the files to the given directory.
    write: fn(&House, &Path) -> Result<()>,
}

/// Directory of the Python client. It creates its message classes from the protocol's descriptors
/// when it is imported.
const PYTHON_CLIENT: &str = "proto/clients/python/src/millrace_client";

/// The client for Node has the protocol's messages in TypeScript.
const NODE_CLIENT: &str = "proto/clients/node/src/generated";

/// The client for Java has the protocol's messages as classes, in a file among its own.
const JAVA_CLIENT: &str = "proto/clients/java/src/main/java/dev/millrace/client";

const PRODUCTS: [Product; 8] = [
    Product {
        committed: "proto/src/generated",
        write: write_proto,
    },
    Product {
        committed: PYTHON_CLIENT,
        write: write_python_descriptors,
    },
    Product {
        committed: NODE_CLIENT,
        write: write_node_messages,
    },
    Product {
        committed: JAVA_CLIENT,
        write: write_java_messages,
    },
    Product {
        committed: "crds/yaml",
        write: write_crds,
    },
    Product {
        committed: CHART_CRDS,
        write: write_chart_crds,
    },
    Product {
        committed: CLUSTER_CHART,
        write: write_values_schema,
    },
    Product {
        committed: "docs/reference",
        write: write_field_reference,
    },
];

/// Writes all generated files.
///
/// # Errors
/// When a generator fails, or a file cannot be written.
pub(crate) fn run(house: &House) -> Result<()> {
    write(house, None)
}

/// Writes the generated files of one directory, or of all.
///
/// # Errors
/// As [`run`]; when the directory has no generated files.
pub(crate) fn write(house: &House, only: Option<&str>) -> Result<()> {
    let is_chosen =
        |it: &Product| only.is_none_or(|only| Path::new(only) == Path::new(it.committed));
    if !PRODUCTS.iter().any(is_chosen) {
        let directories = PRODUCTS.map(|it| it.committed).join(", ");
        bail!("generated files are only in {directories}");
    }
    if only.is_none() {
        version::write(house.root())?;
    }
    for product in PRODUCTS.into_iter().filter(is_chosen) {
        let fresh = Fresh::make(house, &product)?;
        let committed = house.root().join(product.committed);
        for name in fresh.changed(&committed)? {
            let (from, to) = (fresh.path.join(&name), committed.join(&name));
            if from.exists() {
                fs::create_dir_all(&committed)?;
                fs::copy(&from, &to).with_context(|| format!("cannot write {}", to.display()))?;
            } else {
                fs::remove_file(&to).with_context(|| format!("cannot remove {}", to.display()))?;
            }
            println!("wrote {}/{name}", product.committed);
        }
    }
    Ok(())
}

/// Paths of committed files that differ from newly generated ones.
///
/// # Errors
/// When a generator fails.
pub(crate) fn drift(house: &House) -> Result<Vec<String>> {
    let mut drifted = version::drift(house.root())?;
    for product in PRODUCTS {
        let fresh = Fresh::make(house, &product)?;
        let committed = house.root().join(product.committed);
        let changed = fresh.changed(&committed)?;
        drifted.extend(
            changed
                .iter()
                .map(|name| format!("{}/{name}", product.committed)),
        );
    }
    Ok(drifted)
}

/// A temporary directory with newly generated files. Dropping it deletes the directory.
struct Fresh {
    path: PathBuf,
}

impl Fresh {
    fn make(house: &House, product: &Product) -> Result<Self> {
        let name = product.committed.replace('/', "-");
        let path = house
            .cache()
            .join("generated")
            .join(format!("{name}-{}", std::process::id()));
        fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.display()))?;
        let fresh = Self { path };
        (product.write)(house, &fresh.path)?;
        if names(&fresh.path)?.is_empty() {
            bail!("nothing was generated for {}", product.committed);
        }
        Ok(fresh)
    }

    /// Names of the files that differ from those in `committed`, in order.
    fn changed(&self, committed: &Path) -> Result<Vec<String>> {
        let mut all = names(&self.path)?;
        all.extend(names(committed)?);
        all.sort();
        all.dedup();
        let same = |name: &String| {
            let (fresh, old) = (
                fs::read(self.path.join(name)),
                fs::read(committed.join(name)),
            );
            matches!((fresh, old), (Ok(fresh), Ok(old)) if fresh == old)
        };
        all.retain(|name| !same(name));
        Ok(all)
    }
}

impl Drop for Fresh {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Names of the files in a directory, without subdirectories; empty if it does not exist.
fn names(directory: &Path) -> Result<Vec<String>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}

fn write_proto(house: &House, out: &Path) -> Result<()> {
    // This binary has a feature of its own, because only it needs the protobuf compiler.
    house.build_with(&["generate-proto"], &["millrace-proto/generate"])?;
    succeed(house.command(house.binary("generate-proto")).arg(out))
}

fn write_crds(house: &House, out: &Path) -> Result<()> {
    house.build(&["generate-crds"])?;
    succeed(house.command(house.binary("generate-crds")).arg(out))
}

/// Converts the generated definitions to Helm templates. Helm must keep them when the release is
/// uninstalled, because deleting a definition deletes all its resources.
fn write_chart_crds(house: &House, out: &Path) -> Result<()> {
    let definitions = house.root().join("crds/yaml");
    for name in names(&definitions)? {
        let yaml = fs::read_to_string(definitions.join(&name))?;
        let template = chart_template(&yaml).with_context(|| format!("crds/yaml/{name}"))?;
        fs::write(out.join(&name), template)?;
    }
    for written_by_hand in ["_helpers.tpl", "refuse-older.yaml", "roles.yaml"] {
        let file = house.root().join(CHART_CRDS).join(written_by_hand);
        fs::copy(&file, out.join(written_by_hand))
            .with_context(|| format!("{} is missing", file.display()))?;
    }
    Ok(())
}

/// Copies the files of a directory in which only one file is generated.
fn copy_committed(house: &House, committed: &str, out: &Path) -> Result<()> {
    let committed = house.root().join(committed);
    for name in names(&committed)? {
        fs::copy(committed.join(&name), out.join(&name))
            .with_context(|| format!("cannot copy {name}"))?;
    }
    Ok(())
}

fn write_python_descriptors(house: &House, out: &Path) -> Result<()> {
    copy_committed(house, PYTHON_CLIENT, out)?;
    let descriptors = house.root().join("proto/src/generated/descriptor.bin");
    fs::copy(descriptors, out.join("protocol.bin")).context("the descriptors are missing")?;
    Ok(())
}

/// True if the machine has the program that writes `product`. Without it, the committed file counts
/// as fresh, except in CI.
fn can_write(house: &House, product: &str, need: Need) -> Result<bool> {
    let Some(lack) = Machine::of(house).lack(need) else {
        return Ok(true);
    };
    if lack.report(product).failed > 0 {
        bail!("{product} cannot be generated");
    }
    Ok(false)
}

fn write_node_messages(house: &House, out: &Path) -> Result<()> {
    if !can_write(house, NODE_CLIENT, Need::Node)? {
        return copy_committed(house, NODE_CLIENT, out);
    }
    let mut generate = house.command("node");
    generate.args([
        "proto/clients/node/generate.mjs",
        "proto/src/generated/descriptor.bin",
    ]);
    succeed(generate.arg(out))
}

fn write_java_messages(house: &House, out: &Path) -> Result<()> {
    copy_committed(house, JAVA_CLIENT, out)?;
    if !can_write(house, JAVA_CLIENT, Need::Java)? {
        return Ok(());
    }
    let mut generate = house.command("java");
    generate.args([
        "proto/clients/java/Generate.java",
        "proto/src/generated/descriptor.bin",
    ]);
    succeed(generate.arg(out))
}

fn write_values_schema(house: &House, out: &Path) -> Result<()> {
    copy_committed(house, CLUSTER_CHART, out)?;
    house.build(&["generate-values"])?;
    succeed(house.command(house.binary("generate-values")).arg(out))
}

fn write_field_reference(house: &House, out: &Path) -> Result<()> {
    copy_committed(house, "docs/reference", out)?;
    let directory = house.root().join("crds/yaml");
    let mut definitions = Vec::new();
    // In reverse order, the short definitions that most readers look for come first.
    for name in names(&directory)?
        .into_iter()
        .collect::<BTreeSet<_>>()
        .iter()
        .rev()
    {
        let yaml = fs::read_to_string(directory.join(name))?;
        let definition = serde_saphyr::from_str(&yaml);
        definitions.push(definition.map_err(|error| anyhow!("crds/yaml/{name}: {error}"))?);
    }
    Ok(fs::write(
        out.join("fields.md"),
        fields::page(&definitions),
    )?)
}

fn chart_template(yaml: &str) -> Result<String> {
    const METADATA: &str = "\nmetadata:\n";
    let body = yaml.trim_start_matches("---\n");
    let Some(at) = body.find(METADATA) else {
        bail!("no metadata at the top level");
    };
    if body.contains("\n  annotations:") || body.contains("\n  labels:") {
        bail!("annotations and labels are added here; the generator must not write them");
    }
    let (before, after) = body.split_at(at + METADATA.len());
    let after = after.replace("{{", "{{ \"{{\" }}");
    Ok(format!(
        "{{{{- /* Generated by `cargo xtask generate` from crds/yaml; do not edit. */ -}}}}\n\
         {before}  annotations:\n    helm.sh/resource-policy: keep\n    \
         argocd.argoproj.io/sync-options: Prune=false,Delete=false\n  labels:\n    \
         {{{{- include \"crds.labels\" . | nindent 4 }}}}\n{after}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_definition_becomes_a_kept_template() {
        let yaml = "apiVersion: v1\nkind: X\nmetadata:\n  name: x\nspec: 'a {{ b }}'\n";
        let template = chart_template(yaml).unwrap();
        assert!(
            template.contains("metadata:\n  annotations:\n    helm.sh/resource-policy: keep\n")
        );
        assert!(template.contains("nindent 4 }}\n  name: x\nspec: 'a {{ \"{{\" }} b }}'\n"));
    }

    #[test]
    fn a_definition_without_metadata_is_refused() {
        assert!(chart_template("kind: X\n").is_err());
    }
}
