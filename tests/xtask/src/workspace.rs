//! Reads the packages of the workspace from cargo, and selects the test programs of one of them in
//! such a way that nothing is compiled a second time.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::house::{House, output};

/// The packages of the workspace.
pub(crate) struct Workspace {
    pub(crate) packages: BTreeMap<String, Package>,
}

/// A package, as `cargo metadata` describes it.
#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) manifest_path: PathBuf,
    pub(crate) dependencies: Vec<Dependency>,
    targets: Vec<Target>,
    metadata: Option<Metadata>,
}

/// A dependency of a package.
#[derive(Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    /// `dev` if only tests use it.
    pub(crate) kind: Option<String>,
    /// Only the packages of the workspace have one.
    pub(crate) path: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    test: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    inputs: TestInputs,
}

/// `[package.metadata.inputs]` of a manifest.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TestInputs {
    files: Vec<String>,
    packages: Vec<String>,
}

impl Workspace {
    /// # Errors
    /// When cargo cannot read the workspace.
    pub(crate) fn open(house: &House) -> Result<Self> {
        let metadata = ["metadata", "--no-deps", "--format-version", "1"];
        Self::parse(&output(&mut house.cargo(metadata))?)
    }

    /// # Errors
    /// When the text is not what `cargo metadata` writes.
    pub(crate) fn parse(metadata: &str) -> Result<Self> {
        #[derive(Deserialize)]
        struct Listed {
            packages: Vec<Package>,
        }
        let packages = serde_json::from_str::<Listed>(metadata)?.packages;
        let packages = packages.into_iter().map(|it| (it.name.clone(), it));
        let packages = packages.collect();
        Ok(Self { packages })
    }

    /// Finds a package by its name, which may lack `millrace-`.
    ///
    /// # Errors
    /// When there is none. The error lists all.
    pub(crate) fn package(&self, name: &str) -> Result<&Package> {
        let found = self.packages.get(name);
        let found = found.or_else(|| self.packages.get(&format!("millrace-{name}")));
        found.with_context(|| {
            let known: Vec<&str> = self.packages.keys().map(String::as_str).collect();
            let known = known.join(", ");
            format!("the workspace has no package {name:?}; it has {known}")
        })
    }

    /// Options with which cargo builds the test programs of this package and no others, or `None`
    /// if it has no tests. `tests/features` explains why further packages are selected.
    pub(crate) fn select_tests(&self, package: &Package) -> Option<Vec<String>> {
        let tested = package.targets.iter().filter(|target| target.test);
        let mut options: Vec<String> = tested.map(Target::option).collect();
        if options.is_empty() {
            return None;
        }
        let is_selected =
            |it: &&Package| it.name == package.name || !it.targets.iter().any(Target::is_library);
        let selected = self.packages.values().filter(is_selected);
        options.extend(selected.map(|it| format!("--package={}", it.name)));
        Some(options)
    }
}

impl Package {
    /// Paths that its tests read, relative to the workspace.
    pub(crate) fn files_for_tests(&self) -> &[String] {
        self.metadata.as_ref().map_or(&[], |it| &it.inputs.files)
    }

    /// Packages whose programs its tests run. Each has a program of its own name.
    pub(crate) fn programs_for_tests(&self) -> &[String] {
        self.metadata.as_ref().map_or(&[], |it| &it.inputs.packages)
    }
}

impl Target {
    fn is_library(&self) -> bool {
        self.kind.iter().any(|it| it == "lib" || it == "proc-macro")
    }

    fn option(&self) -> String {
        if self.is_library() {
            return "--lib".to_owned();
        }
        format!("--{}={}", self.kind.concat(), self.name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_other_library_is_selected_with_the_tests_of_a_package() {
        let package = |name: &str, targets: &[(&str, &str, bool)]| {
            let target = |(kind, it, test)| json!({ "kind": [kind], "name": it, "test": test });
            let targets: Vec<_> = targets.iter().copied().map(target).collect();
            json!({ "name": name, "manifest_path": "", "dependencies": [], "targets": targets })
        };
        let packages = [
            package("millrace-a", &[("lib", "a", true), ("test", "big", true)]),
            package("millrace-b", &[("lib", "b", false), ("bin", "b", false)]),
            package("millrace-c", &[("bin", "c", true)]),
        ];
        let workspace = Workspace::parse(&json!({ "packages": packages }).to_string()).unwrap();
        let select = |name| {
            let options = workspace.select_tests(workspace.package(name).unwrap());
            options.map(|options| options.join(" "))
        };

        assert_eq!(
            select("a").unwrap(),
            "--lib --test=big --package=millrace-a --package=millrace-c"
        );
        assert_eq!(select("millrace-b"), None);
        assert_eq!(select("c").unwrap(), "--bin=c --package=millrace-c");
        let error = workspace.package("d").err().unwrap().to_string();
        assert!(error.ends_with("it has millrace-a, millrace-b, millrace-c"));
    }
}
