//! Determines which files a check depends on, and computes a hash of their content. It uses the
//! working tree, including changes that are not committed.
//!
//! A package depends on its own files, on the packages it is built with, and on the entries of
//! `[package.metadata.inputs]` in its `Cargo.toml`: `files` lists paths that its tests read,
//! relative to the workspace, and `packages` lists packages whose programs its tests run.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::house::{House, output};
use crate::workspace::{Dependency, Package, Workspace};

/// Files that every check depends on.
const COMMON: [&str; 6] = [
    ".cargo",
    ".config",
    "Cargo.lock",
    "Cargo.toml",
    "rust-toolchain.toml",
    "tests/xtask",
];

/// The packages of the workspace, and a snapshot of its files.
pub(crate) struct Inputs {
    workspace: Workspace,
    tree: Tree,
    rustc: String,
}

impl Inputs {
    /// Takes a snapshot of the working tree.
    ///
    /// # Errors
    /// When the directory is not a git checkout, or cargo cannot read the workspace.
    pub(crate) fn open(house: &House) -> Result<Self> {
        Self::of(house.root(), Workspace::open(house)?)
    }

    fn of(root: &Path, workspace: Workspace) -> Result<Self> {
        Ok(Self {
            workspace,
            tree: Tree::write(root)?,
            rustc: output(Command::new("rustc").arg("-vV"))?,
        })
    }

    /// Names of all packages of the workspace.
    pub(crate) fn packages(&self) -> impl Iterator<Item = &str> {
        self.workspace.packages.keys().map(String::as_str)
    }

    /// Hash of everything that the tests of `packages` depend on, and of `files`.
    ///
    /// # Errors
    /// When a package or file does not exist, or git fails.
    pub(crate) fn hash(&self, packages: &[&str], files: &[&str]) -> Result<String> {
        let mut built = BTreeSet::new();
        let mut paths: BTreeSet<String> = COMMON.iter().chain(files).map(|f| (*f).into()).collect();
        for name in packages {
            let package = self.workspace.package(name)?;
            paths.extend(package.files_for_tests().iter().cloned());
            self.add(name, &mut built)?;
            let needed = own_dependencies(package).map(|it| &it.name);
            for needed in needed.chain(package.programs_for_tests()) {
                self.add(needed, &mut built)?;
            }
        }
        for name in built {
            paths.extend(self.own_files(self.workspace.package(&name)?)?);
        }
        let mut lines = vec![self.rustc.clone()];
        for path in paths {
            lines.push(format!("{} {path}", self.tree.hash(&path)?));
        }
        self.tree.hash_of_text(&lines.join("\n"))
    }

    /// Adds a package and everything that it is built with, without what only its tests need.
    fn add(&self, name: &str, built: &mut BTreeSet<String>) -> Result<()> {
        if built.insert(name.to_owned()) {
            let needed = own_dependencies(self.workspace.package(name)?);
            for needed in needed.filter(|it| it.kind.as_deref() != Some("dev")) {
                self.add(&needed.name, built)?;
            }
        }
        Ok(())
    }

    /// Files in the directory of a package, without the packages below it.
    fn own_files(&self, package: &Package) -> Result<Vec<String>> {
        let directory = package.manifest_path.parent().context("no directory")?;
        let directory = directory.strip_prefix(&self.tree.root)?.to_string_lossy();
        let is_package = |path: &str| {
            let manifest = self.tree.root.join(path).join("Cargo.toml");
            let mut packages = self.workspace.packages.values();
            packages.any(|it| it.manifest_path == manifest)
        };
        let mut files = self.tree.list(&directory)?;
        files.retain(|path| !is_package(path) && !path.ends_with("/README.md"));
        Ok(files)
    }
}

/// The dependencies that are packages of the workspace.
fn own_dependencies(package: &Package) -> impl Iterator<Item = &Dependency> {
    package.dependencies.iter().filter(|it| it.path.is_some())
}

/// The working tree as a git tree object. Git deletes old objects by itself.
struct Tree {
    root: PathBuf,
    id: String,
}

impl Tree {
    fn write(root: &Path) -> Result<Self> {
        let mut tree = Self {
            root: root.to_path_buf(),
            id: String::new(),
        };
        let index = env::temp_dir().join(format!("millrace-index-{}", std::process::id()));
        let path = ["rev-parse", "--path-format=absolute", "--git-path", "index"];
        let own = output(tree.git().args(path)).context("this is no git checkout")?;
        // Start with the clone's index, so that git reads only the files that have changed.
        fs::copy(own.trim_end(), &index).context("the clone has no index")?;
        let with_index = |arguments: &[&str]| {
            let mut git = tree.git();
            output(git.env("GIT_INDEX_FILE", &index).args(arguments))
        };
        let written = with_index(&["add", "--all"]).and_then(|_| with_index(&["write-tree"]));
        fs::remove_file(&index)?;
        written?.trim_end().clone_into(&mut tree.id);
        Ok(tree)
    }

    /// The hash of a file or directory.
    fn hash(&self, path: &str) -> Result<String> {
        if path == "." {
            return Ok(self.id.clone());
        }
        let named = format!("{}:{path}", self.id);
        let hash = output(
            self.git()
                .args(["rev-parse", "--verify", "--quiet", &named]),
        );
        let hash = hash.with_context(|| format!("an input of a check is missing: {path}"))?;
        Ok(hash.trim_end().to_owned())
    }

    /// Paths directly below a directory.
    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let below = format!("{directory}/");
        let listed = output(
            self.git()
                .args(["ls-tree", "--name-only", "-z", &self.id, &below]),
        )?;
        let paths = listed.split_terminator('\0').map(str::to_owned);
        Ok(paths.collect())
    }

    fn hash_of_text(&self, text: &str) -> Result<String> {
        let mut child = self
            .git()
            .args(["hash-object", "--stdin"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut stdin = child.stdin.take().context("stdin is piped")?;
        stdin.write_all(text.as_bytes())?;
        drop(stdin);
        let told = child.wait_with_output()?;
        ensure!(told.status.success(), "git hash-object: {}", told.status);
        Ok(String::from_utf8(told.stdout)?.trim_end().to_owned())
    }

    fn git(&self) -> Command {
        let mut git = Command::new("git");
        git.current_dir(&self.root);
        git
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const FILES: [(&str, &str); 14] = [
        (".config/nextest.toml", ""),
        (".cargo/config.toml", ""),
        ("Cargo.lock", "version = 4\n"),
        (
            "Cargo.toml",
            "[workspace]\nmembers = [\"engine\", \"server\", \"server/client\"]\n",
        ),
        ("rust-toolchain.toml", ""),
        ("tests/xtask/main.rs", ""),
        ("docs/errors.md", "errors"),
        ("docs/other.md", "other"),
        ("engine/Cargo.toml", "[package]\nname = \"engine\"\n"),
        ("engine/src/lib.rs", "// engine"),
        (
            "server/Cargo.toml",
            "[package]\nname = \"server\"\n[dependencies]\nengine = { path = \"../engine\" }\n\
             [package.metadata.inputs]\nfiles = [\"docs/errors.md\"]\n",
        ),
        ("server/src/lib.rs", "// server"),
        ("server/client/Cargo.toml", "[package]\nname = \"client\"\n"),
        ("server/client/src/lib.rs", "// client"),
    ];

    /// The hash of each package's inputs.
    fn hashes(root: &Path) -> BTreeMap<String, String> {
        let mut cargo = Command::new("cargo");
        cargo.args(["metadata", "--no-deps", "--format-version", "1"]);
        let metadata = output(cargo.current_dir(root)).unwrap();
        let inputs = Inputs::of(root, Workspace::parse(&metadata).unwrap()).unwrap();
        let hash = |name: &str| (name.to_owned(), inputs.hash(&[name], &[]).unwrap());
        inputs.packages().map(hash).collect()
    }

    #[test]
    fn a_package_depends_on_what_it_is_built_with_and_what_its_tests_read() {
        let root = env::temp_dir().join(format!("millrace-inputs-{}", std::process::id()));
        for (path, text) in FILES {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        for arguments in [["init", "--quiet"], ["add", "--all"]] {
            output(Command::new("git").args(arguments).current_dir(&root)).unwrap();
        }
        let before = hashes(&root);
        assert_eq!(hashes(&root), before, "nothing changed");
        for (changed, concerned) in [
            ("engine/src/lib.rs", &["engine", "server"][..]),
            ("server/src/new.rs", &["server"]),
            ("server/client/src/lib.rs", &["client"]),
            ("docs/errors.md", &["server"]),
            ("docs/other.md", &[]),
            ("Cargo.lock", &["client", "engine", "server"]),
        ] {
            let path = root.join(changed);
            let old = fs::read(&path).ok();
            fs::write(&path, "# changed\nversion = 4\n").unwrap();
            let now = hashes(&root);
            let differing = now.keys().filter(|name| now[*name] != before[*name]);
            assert_eq!(differing.collect::<Vec<_>>(), concerned, "{changed}");
            old.map_or_else(|| fs::remove_file(&path), |old| fs::write(&path, old))
                .unwrap();
        }
        fs::remove_dir_all(root).unwrap();
    }
}
