//! Finds tests that would never run, because a manifest says `test = false` or `doctest = false`.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::edges::Package;
use crate::tree::{File, Tree};

/// A library, program, example or integration test, as `cargo metadata` describes it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Target {
    kind: Vec<String>,
    src_path: PathBuf,
    test: bool,
    doctest: bool,
}

/// Files with a test or an example that their target does not run. `root` is the top of the clone.
#[must_use]
pub fn skipped_tests(tree: &Tree, root: &Path, packages: &[Package]) -> Vec<String> {
    let mut broken = Vec::new();
    for target in packages.iter().flat_map(|package| &package.targets) {
        let path = relative(&target.src_path, root);
        let files = modules(tree, &path, path.parent().unwrap_or(&path));
        if files.is_empty() {
            broken.push(format!("{}: not in the clone", path.display()));
        }
        for File { path, text } in files {
            if !target.test && has_test(text) {
                broken.push(format!(
                    "{path}: its tests need `test = true` in Cargo.toml"
                ));
            }
            if target.kind == ["lib"] && !target.doctest && has_example(text) {
                broken.push(format!(
                    "{path}: its examples need `doctest = true` in Cargo.toml"
                ));
            }
        }
    }
    broken
}

/// The path below `root`, without `..`.
fn relative(path: &Path, root: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for name in path.strip_prefix(root).unwrap_or(path) {
        if name == ".." {
            plain.pop();
        } else {
            plain.push(name);
        }
    }
    plain
}

/// The file at `path` and those of all modules below it. Its own modules are in `directory`.
fn modules<'a>(tree: &'a Tree, path: &Path, directory: &Path) -> Vec<&'a File> {
    let wanted = path.to_string_lossy();
    let Some(file) = tree.files.iter().find(|file| file.path == wanted) else {
        return Vec::new();
    };
    let mut files = vec![file];
    let statements = file.text.lines().filter_map(|line| line.strip_suffix(';'));
    for (_, name) in statements.filter_map(|line| line.split_once("mod ")) {
        let inner = directory.join(name);
        files.extend(modules(tree, &inner.with_extension("rs"), &inner));
    }
    files
}

fn has_test(text: &str) -> bool {
    let marks = ["#[test]", "#[tokio::test", "#[cfg(test)]"];
    let mut lines = text.lines().map(str::trim_start);
    lines.any(|line| marks.iter().any(|mark| line.starts_with(mark)))
}

/// True if the documentation includes a file, or has a fenced block that is not marked as `text`.
fn has_example(text: &str) -> bool {
    let lines = || text.lines().map(str::trim_start);
    let docs = lines().filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let fences = docs.filter_map(|line| line.trim().strip_prefix("```"));
    fences.step_by(2).any(|language| language != "text")
        || lines().any(|line| line.starts_with('#') && line.contains("doc = include_str!"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_and_examples_are_found_in_the_modules_of_a_target_that_runs_none() {
        let metadata = r#"{"packages": [{"name": "a", "dependencies": [], "targets": [
            {"kind": ["lib"], "src_path": "/r/a/lib.rs", "test": true, "doctest": false},
            {"kind": ["bin"], "src_path": "/r/b/../a/main.rs", "test": false, "doctest": false}
        ]}]}"#;
        let files = [
            ("a/lib.rs", "//! ```text\n//! ```\npub mod shown;\n#[test]"),
            ("a/shown.rs", "/// ```\n/// ```"),
            ("a/main.rs", "mod outer;"),
            ("a/outer.rs", "mod inner;"),
            ("a/outer/inner.rs", "    #[tokio::test]"),
        ];
        let files = files.map(|(path, text)| File {
            path: path.into(),
            text: text.into(),
        });
        let tree = Tree {
            files: files.into(),
        };
        let found = skipped_tests(&tree, Path::new("/r"), &crate::packages(metadata).unwrap());
        let expected = [
            "a/shown.rs: its examples need `doctest = true` in Cargo.toml",
            "a/outer/inner.rs: its tests need `test = true` in Cargo.toml",
        ];
        assert_eq!(found, expected);
    }
}
