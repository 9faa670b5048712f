//! Checks what this machine has, installs what it lacks, and decides what a lack means for a test
//! run. With `CI=true`, only what the kernel lacks is a skip, and every other lack is a failure.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, bail, ensure};

use crate::failures;
use crate::house::{House, show, succeed};
use crate::needs::{Need, Recipe, Source};
use crate::tally::Tally;

/// Copies the programs of Debian's package `$1` into the directory `$2`.
const UNPACK: &str = r#"place=$(mktemp -d); trap 'rm -r "$place"' EXIT; cd "$place"
apt-get download -qq "$1"; dpkg -x ./*.deb .; mkdir -p "$2"; cp usr/bin/* "$2""#;

/// This machine, with the programs that were installed into the cache.
pub(crate) struct Machine<'a> {
    house: &'a House,
}

/// Why something cannot run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lack {
    cause: Cause,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Program,
    Root,
    Kernel,
}

impl<'a> Machine<'a> {
    pub(crate) fn of(house: &'a House) -> Self {
        Self { house }
    }

    /// True if nothing of the need is missing. Unlike [`Machine::lack`], it installs nothing.
    pub(crate) fn has(&self, need: Need) -> bool {
        let recipe = need.recipe();
        let is_offered = |check: &str| self.is_root() && self.holds(check);
        self.holds(recipe.has_programs) && recipe.has_kernel.is_none_or(is_offered)
    }

    /// Names of the needs whose programs are not there and could be installed.
    pub(crate) fn missing(&self, needs: impl Iterator<Item = Need>) -> Vec<&'static str> {
        let recipes: BTreeMap<_, _> = needs.map(Need::recipe).map(|it| (it.name, it)).collect();
        let is_missing = |it: &&Recipe| !it.sources.is_empty() && !self.holds(it.has_programs);
        let missing = recipes.into_values().filter(is_missing);
        missing.map(|recipe| recipe.name).collect()
    }

    /// Installs the programs of a need unless they are there, and returns what is still missing.
    pub(crate) fn lack(&self, need: Need) -> Option<Lack> {
        self.lack_of(need.recipe())
    }

    /// Like [`Machine::lack`], for commands that can do nothing without it.
    ///
    /// # Errors
    /// When something is missing. The error says what, and how it is installed.
    pub(crate) fn require(&self, need: Need) -> Result<()> {
        self.lack(need).map_or(Ok(()), |lack| bail!(lack.reason))
    }

    fn lack_of(&self, recipe: &Recipe) -> Option<Lack> {
        let name = recipe.name;
        let lack = |cause, reason| Some(Lack { cause, reason });
        if recipe.has_kernel.is_some() && !self.is_root() {
            return lack(Cause::Root, format!("{name} needs root"));
        }
        if let Err(reasons) = self.provide(recipe) {
            return lack(Cause::Program, format!("{name} is missing{reasons}"));
        }
        match recipe.has_kernel {
            Some(check) if !self.holds(check) => lack(
                Cause::Kernel,
                format!("the kernel or the container does not offer {name}: `{check}` fails"),
            ),
            _ => None,
        }
    }

    /// The error has the reason of each source.
    fn provide(&self, recipe: &Recipe) -> Result<(), String> {
        let mut reasons = String::new();
        if self.holds(recipe.has_programs) {
            return Ok(());
        }
        for source in recipe.sources {
            match self.install(*source) {
                Ok(()) if self.holds(recipe.has_programs) => return Ok(()),
                Ok(()) => reasons += &format!("; {source:?} is too old"),
                Err(error) => reasons += &format!("; {error:#}"),
            }
        }
        Err(reasons)
    }

    fn install(&self, source: Source) -> Result<()> {
        let tools = self.house.tools();
        match source {
            Source::Conda(package) => {
                ensure!(
                    self.lack(Need::Micromamba).is_none(),
                    "micromamba would install {package}"
                );
                let is_first = !tools.join("conda-meta").exists();
                let mut micromamba = self.house.command("micromamba");
                micromamba.arg(if is_first { "create" } else { "install" });
                micromamba.args("--quiet --yes --override-channels -c conda-forge".split(' '));
                announced(micromamba.arg("--prefix").arg(tools).arg(package))
            }
            Source::Debian(packages) => {
                ensure!(self.is_root(), "as root: apt-get install {packages}");
                announced(self.house.command("apt-get").args(["update", "-qq"]))?;
                let mut apt = self.house.command("apt-get");
                apt.env("DEBIAN_FRONTEND", "noninteractive");
                apt.args(["install", "-qq", "--yes", "--no-install-recommends"]);
                announced(apt.args(packages.split(' ')))
            }
            Source::Unpacked(package) => {
                if self.is_root() {
                    announced(self.house.command("apt-get").args(["update", "-qq"]))?;
                }
                let mut shell = self.house.command("sh");
                shell.args(["-ec", UNPACK, "unpack", package]);
                announced(shell.arg(self.house.compiled_tools().join("bin")))
            }
            Source::Cargo(package) => {
                // Outside of the clone and its build directory, whose settings do not fit.
                let mut cargo = Command::new("cargo");
                let root = self.house.compiled_tools();
                fs::create_dir_all(&root).context("cannot write to the cache")?;
                cargo.current_dir(&root).env_remove("CARGO_TARGET_DIR");
                cargo.args(["install", "--quiet", "--locked", "--debug", package]);
                announced(cargo.arg("--root").arg(&root))
            }
            Source::GoInstall(package) => {
                let mut go = self.house.command("go");
                go.env("GOBIN", self.house.compiled_tools().join("bin"));
                announced(go.args(["install", package]))
            }
        }
    }

    fn is_root(&self) -> bool {
        self.holds("[ $(id -u) = 0 ]")
    }

    fn holds(&self, script: &str) -> bool {
        let mut shell = self.house.command("sh");
        shell.args(["-c", script]);
        shell.stdout(Stdio::null()).stderr(Stdio::null());
        shell.status().is_ok_and(|status| status.success())
    }
}

impl Lack {
    /// Prints that a test or a part does not run, and counts it.
    pub(crate) fn report(&self, name: &str) -> Tally {
        let tally = self.tally(env::var("CI").ok().as_deref());
        let word = if tally.failed > 0 {
            "FAILED"
        } else {
            "SKIPPED"
        };
        let line = format!("{word} {name}: {}", self.reason);
        println!("{line}");
        failures::keep(line);
        tally
    }

    /// `ci` is the value of the environment variable.
    fn tally(&self, ci: Option<&str>) -> Tally {
        if ci == Some("true") && self.cause != Cause::Kernel {
            return Tally::of(false);
        }
        Tally {
            skipped: 1,
            ..Tally::default()
        }
    }
}

fn announced(command: &mut Command) -> Result<()> {
    // Parts run side by side, and two installers cannot change the same place at once.
    static INSTALLING: Mutex<()> = Mutex::new(());
    let _alone = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
    println!("installing: {}", show(command));
    succeed(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_ci_only_what_the_kernel_lacks_is_a_skip() {
        for (cause, ci, is_failure) in [
            (Cause::Program, Some("true"), true),
            (Cause::Root, Some("true"), true),
            (Cause::Kernel, Some("true"), false),
            (Cause::Program, None, false),
            (Cause::Root, Some("false"), false),
        ] {
            let reason = String::new();
            let tally = Lack { cause, reason }.tally(ci);
            let counts = (tally.passed, tally.failed == 1, tally.skipped == 1);
            assert_eq!(counts, (0, is_failure, !is_failure), "{cause:?} {ci:?}");
        }
    }
}
