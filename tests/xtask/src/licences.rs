//! Collects the licence texts for the binaries: our own, and those of every crate and library that
//! is linked into them. The texts come from the packages that cargo has downloaded for the build;
//! nothing is downloaded here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::house::House;

/// Packages whose binaries are released.
const SHIPPED: [&str; 3] = ["millrace", "millrace-kubectl", "millrace-operator"];
/// Names of files with licence texts, in capitals.
const NAMES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "NOTICE", "UNLICENSE"];
/// Licence texts of glibc, which is also linked, on Debian.
const GLIBC: [&str; 2] = [
    "/usr/share/doc/libc6/copyright",
    "/usr/share/common-licenses/LGPL-2.1",
];

/// Options of `cargo xtask licences`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// File to write
    #[arg(default_value = "LICENSES.txt")]
    out: PathBuf,
    /// Target triple of the binaries [default: this machine]
    #[arg(long, value_name = "TRIPLE")]
    target: Option<String>,
}

/// Each text with the names of everything that it applies to.
type Texts = BTreeMap<String, BTreeSet<String>>;

/// Writes the file that the options name.
///
/// # Errors
/// As [`write()`].
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    let triple = options.target.as_deref().unwrap_or(house.triple());
    write(house, triple, &options.out)
}

/// Writes the texts for binaries of the target `triple` to the file `out`.
///
/// # Errors
/// When cargo cannot list the packages, or a text cannot be read.
pub(crate) fn write(house: &House, triple: &str, out: &Path) -> Result<()> {
    let mut cargo = house.command("cargo");
    cargo.args(["metadata", "--locked", "--format-version=1"]);
    cargo.args(["--filter-platform", triple]);
    let metadata: Value = serde_json::from_str(&output(&mut cargo)?)?;
    let mut texts = Texts::new();
    for package in linked(&metadata)? {
        add(&mut texts, package)?;
    }
    standard_library(&mut texts)?;
    for path in GLIBC {
        read(&mut texts, "glibc", Path::new(path))?;
    }
    let own = house.root().join("LICENSE");
    let own = fs::read_to_string(&own).with_context(|| format!("no {}", own.display()))?;
    fs::write(out, document(&own, &texts))
        .with_context(|| format!("cannot write {}", out.display()))
}

/// The packages of other projects that are linked into the binaries.
fn linked(metadata: &Value) -> Result<Vec<&Value>> {
    let by_id = |list: &'_ Value| -> BTreeMap<String, usize> {
        let items = list.as_array().into_iter().flatten().enumerate();
        items.map(|(at, item)| (text(&item["id"]), at)).collect()
    };
    let (packages, nodes) = (&metadata["packages"], &metadata["resolve"]["nodes"]);
    let (package_at, node_at) = (by_id(packages), by_id(nodes));
    let ids = package_at.iter();
    let mut ahead: Vec<String> = ids
        .filter(|(_, at)| SHIPPED.contains(&packages[**at]["name"].as_str().unwrap_or_default()))
        .map(|(id, _)| id.clone())
        .collect();
    ensure!(
        ahead.len() == SHIPPED.len(),
        "cargo does not know {SHIPPED:?}"
    );
    let mut seen = BTreeSet::new();
    while let Some(id) = ahead.pop() {
        let node = &nodes[*node_at.get(&id).context("a package without a node")?];
        if !seen.insert(id) {
            continue;
        }
        let is_linked = |dependency: &&Value| {
            let mut kinds = dependency["dep_kinds"].as_array().into_iter().flatten();
            kinds.any(|kind| kind["kind"].is_null())
        };
        let all = node["deps"].as_array().into_iter().flatten();
        ahead.extend(all.filter(is_linked).map(|one| text(&one["pkg"])));
    }
    let linked = seen.iter().map(|id| &packages[package_at[id]]);
    // Packages without a source are the project's own.
    Ok(linked
        .filter(|package| !package["source"].is_null())
        .collect())
}

fn add(texts: &mut Texts, package: &Value) -> Result<()> {
    let name = format!("{} {}", text(&package["name"]), text(&package["version"]));
    let manifest = PathBuf::from(text(&package["manifest_path"]));
    let folder = manifest.parent().context("a manifest has a folder")?;
    let mut found = false;
    for path in files(folder)? {
        read(texts, &name, &path)?;
        found = true;
    }
    if !found {
        let authors = package["authors"].as_array().into_iter().flatten();
        let authors: Vec<String> = authors.map(text).collect();
        let said = format!(
            "The package has no licence text. It says: {}. Authors: {}. {}",
            text(&package["license"]),
            authors.join(", "),
            text(&package["repository"])
        );
        texts.entry(said).or_default().insert(name);
    }
    Ok(())
}

/// Adds the texts of Rust's standard library, which is also linked.
fn standard_library(texts: &mut Texts) -> Result<()> {
    let sysroot = output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let path = Path::new(sysroot.trim()).join("share/doc/rust/COPYRIGHT-library.html");
    let page = fs::read_to_string(&path).with_context(|| format!("no {}", path.display()))?;
    let names = texts.entry(without_tags(&page)).or_default();
    names.insert("the Rust standard library".to_owned());
    Ok(())
}

/// Converts an HTML page to text, without consecutive empty lines.
fn without_tags(page: &str) -> String {
    let mut parts = page.split('<');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(part.split_once('>').map_or("", |(_, rest)| rest));
    }
    for (entity, character) in [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ] {
        text = text.replace(entity, character);
    }
    let mut lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.dedup_by(|next, last| next.is_empty() && last.is_empty());
    lines.join("\n")
}

/// Files of a directory whose names are those of licence texts.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("no {}", folder.display()))?;
    let is_licence = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.to_uppercase();
        path.is_file() && NAMES.iter().any(|start| name.starts_with(start))
    };
    let mut files: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(is_licence)
        .collect();
    files.sort();
    Ok(files)
}

fn read(texts: &mut Texts, name: &str, path: &Path) -> Result<()> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = String::from_utf8_lossy(&bytes).replace('\r', "");
    let names = texts.entry(text.trim().to_owned()).or_default();
    names.insert(name.to_owned());
    Ok(())
}

fn document(own: &str, texts: &Texts) -> String {
    let line = "=".repeat(80);
    let mut document = format!("Millrace\n{line}\n\n{}\n", own.trim());
    let mut parts: Vec<(Vec<&str>, &String)> = texts
        .iter()
        .map(|(text, names)| (names.iter().map(String::as_str).collect(), text))
        .collect();
    parts.sort();
    for (names, text) in parts {
        let names = names.join(", ");
        document.push_str(&format!("\n{line}\n{names}\n{line}\n\n{text}\n"));
    }
    document
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {said}");
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::house::Optimised;

    #[test]
    fn every_crate_in_the_binaries_is_in_the_file_and_no_tool_of_the_tests() {
        let folder = std::env::temp_dir().join(format!("licences-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let out = folder.join("LICENSES.txt");
        let options = Options {
            out: out.clone(),
            target: None,
        };

        run(&House::open(Optimised::Release).unwrap(), &options).unwrap();

        let written = fs::read_to_string(&out).unwrap();
        fs::remove_dir_all(&folder).unwrap();
        for name in ["tokio 1.", "kube 5.", "glibc", "the Rust standard library"] {
            assert!(written.contains(name), "no text of {name}");
        }
        assert!(!written.contains("proptest 1."), "proptest is not shipped");
    }
}
