//! Cargo chooses the features of dependencies by the packages that are selected, and compiles a
//! dependency again for each choice. `cargo xtask test --package NAME` therefore also selects this
//! package and all packages without a library, none of which adds anything to `--lib`. Together
//! they have to give every dependency the features that it has in a build of the whole workspace.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

#[test]
fn the_packages_without_a_library_select_the_features_of_the_workspace() {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo writes JSON");
    let packages = list(&metadata["packages"]).iter();
    let selection: Vec<&str> = packages
        .filter(|package| !list(&package["targets"]).iter().any(is_library))
        .flat_map(|package| ["--package", package["name"].as_str().expect("a name")])
        .collect();

    let (all, selected) = (features(&["--workspace"]), features(&selection));

    let missing: Vec<_> = all.difference(&selected).collect();
    assert!(
        missing.is_empty(),
        "add these with their features to tests/features/Cargo.toml: {missing:#?}"
    );
}

/// A line for each package that is built, with its features.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "--prefix=none", "--format={p} {f}"];
    let lines = cargo(&[&tree, selection].concat());
    let lines = lines.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.replace(" (*)", "")).collect()
}

fn is_library(target: &Value) -> bool {
    target["kind"][0] == "lib" || target["kind"][0] == "proc-macro"
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).args(arguments).output();
    let output = output.expect("cargo starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo {arguments:?}: {said}");
    String::from_utf8(output.stdout).expect("cargo writes text")
}
