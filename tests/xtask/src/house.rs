//! Knows the paths of the clone, the cache and the binaries, and calls cargo in such a way that all
//! commands share the compiled dependencies.
//!
//! The cache is `MILLRACE_CACHE`, by default `~/.cache/millrace`. Each clone has its own build
//! directory there, unless `CARGO_TARGET_DIR` is set.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

use crate::{builds, pgo, progress};

/// The profiles in which a broker can be measured.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Optimised {
    /// Compiles quickly after a change
    Release,
    /// What is shipped, with link-time and profile-guided optimisation; for published figures
    Dist,
}

/// The paths of a clone, its build directory and the cache.
pub(crate) struct House {
    root: PathBuf,
    cache: PathBuf,
    target: PathBuf,
    triple: String,
    optimised: Optimised,
}

impl House {
    /// Finds the clone from which this program was built.
    ///
    /// # Errors
    /// When there is no home directory for the cache, or `rustc` cannot be run.
    pub(crate) fn open(optimised: Optimised) -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .context("the clone is gone")?
            .to_path_buf();
        let cache = match env::var_os("MILLRACE_CACHE") {
            Some(path) => PathBuf::from(path),
            None => home_cache()?,
        };
        let target = match env::var_os("CARGO_TARGET_DIR") {
            Some(path) => PathBuf::from(path),
            None => builds::directory(&cache, &root)?,
        };
        let triple = match env::var("CARGO_BUILD_TARGET") {
            Ok(triple) => triple,
            Err(_) => host_triple()?,
        };
        let target = std::path::absolute(target)?;
        let cache = std::path::absolute(cache)?;
        Ok(Self {
            root,
            cache,
            target,
            triple,
            optimised,
        })
    }

    /// Top directory of the clone.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Target triple of all builds.
    pub(crate) fn triple(&self) -> &str {
        &self.triple
    }

    /// The cache, which all clones share: builds, Kubernetes and images.
    pub(crate) fn cache(&self) -> &Path {
        &self.cache
    }

    /// The environment of conda-forge's programs. All commands find them.
    pub(crate) fn tools(&self) -> PathBuf {
        self.cache.join("tools")
    }

    /// Where programs are put that are compiled or unpacked. All commands find them.
    pub(crate) fn compiled_tools(&self) -> PathBuf {
        self.cache.join("compiled-tools")
    }

    /// Path of a binary in the dev profile, whether it is built or not.
    pub(crate) fn binary(&self, name: &str) -> PathBuf {
        self.binary_of("debug", name)
    }

    /// Path of a binary in another profile. `profile` is the name of its directory.
    pub(crate) fn binary_of(&self, profile: &str, name: &str) -> PathBuf {
        self.target.join(&self.triple).join(profile).join(name)
    }

    /// Name of the profile for optimised builds, and of its directory.
    pub(crate) fn optimised_profile(&self) -> &'static str {
        match self.optimised {
            Optimised::Release => "release",
            Optimised::Dist => "dist",
        }
    }

    /// Path of a binary that [`House::build_release`] builds, whether it is built or not.
    pub(crate) fn release_binary(&self, name: &str) -> PathBuf {
        self.binary_of(self.optimised_profile(), name)
    }

    /// The broker that `cargo profiling` builds.
    pub(crate) fn profiling_broker(&self) -> PathBuf {
        self.target.join(&self.triple).join("profiling/millrace")
    }

    /// Creates a command that runs in the clone, with the environment variables that the test
    /// suites need.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        let own = [self.tools(), self.compiled_tools()].map(|place| place.join("bin"));
        let path = env::var_os("PATH").unwrap_or_default();
        // A cache with a colon in its name cannot be part of the variable.
        let path = env::join_paths(own.into_iter().chain(env::split_paths(&path))).unwrap_or(path);
        command
            .env("PATH", path)
            .current_dir(&self.root)
            .env("MILLRACE_CACHE", &self.cache)
            .env("CARGO_TARGET_DIR", &self.target)
            .env("CARGO_BUILD_TARGET", &self.triple);
        command
    }

    /// Creates a cargo command that uses the build directory of the clone.
    pub(crate) fn cargo<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut command = self.command(cargo);
        command.args(arguments);
        command
    }

    /// Creates a cargo command for the dev profile in which clippy compiles the workspace's own
    /// packages, so that one build serves the lints and all tests. Clippy switches off some
    /// optimisations; therefore other profiles use [`House::cargo`].
    pub(crate) fn cargo_with_lints<'a>(
        &self,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> Command {
        let mut command = self.cargo(arguments);
        command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
        command
    }

    /// Builds binaries in the dev profile. The whole workspace is selected, although only the
    /// dependencies of these binaries are built, and so is one small test. With fewer packages, or
    /// without a test, the dependencies would get other features and be compiled again.
    ///
    /// # Errors
    /// When something does not build.
    pub(crate) fn build(&self, names: &[&str]) -> Result<()> {
        self.build_with(names, &[])
    }

    /// Builds an optimised binary. Only its own package is selected, so that other packages do not
    /// add features.
    ///
    /// # Errors
    /// When it does not build.
    pub(crate) fn build_release(&self, name: &str, features: &[&str]) -> Result<()> {
        if let ("millrace", Optimised::Dist) = (name, self.optimised) {
            return pgo::build(self, &[]);
        }
        let mut arguments = vec!["build", "--profile", self.optimised_profile()];
        arguments.extend(progress::quiet_in_logs());
        arguments.extend(["--package", name, "--bin", name]);
        for feature in features {
            arguments.extend(["--features", feature]);
        }
        let step = format!("the optimised build of {name}");
        eprintln!("starting {step} (the first time takes minutes)");
        progress::during(&step, || succeed(&mut self.cargo(arguments)))
    }

    /// Like [`House::build`], with additional features.
    ///
    /// # Errors
    /// When something does not build.
    pub(crate) fn build_with(&self, names: &[&str], features: &[&str]) -> Result<()> {
        let mut arguments = vec!["build", "--workspace", "--test", "rules"];
        arguments.extend(progress::quiet_in_logs());
        for feature in features {
            arguments.extend(["--features", feature]);
        }
        for name in names {
            arguments.extend(["--bin", name]);
        }
        eprintln!(
            "building {} (the first time takes minutes)",
            names.join(", ")
        );
        succeed(&mut self.cargo_with_lints(arguments))
    }
}

/// Builds an integration test and returns the path of its program.
///
/// # Errors
/// When it does not build.
pub(crate) fn test_program(house: &House, name: &str) -> Result<PathBuf> {
    let build = [
        "test",
        "--quiet",
        "--workspace",
        "--no-run",
        "--message-format=json",
    ];
    let told = output(house.cargo_with_lints(build).args(["--test", name]))?;
    let named = format!("\"name\":\"{name}\"");
    let mut artifacts = told.lines().filter(|line| line.contains(&named));
    let program = artifacts.find_map(|line| {
        let value = line.split_once("\"executable\":\"")?.1;
        Some(PathBuf::from(value.split_once('"')?.0))
    });
    program.with_context(|| format!("cargo names no program for test {name}"))
}

/// Runs a command to its end. It uses the terminal of this process.
///
/// # Errors
/// When it cannot be started, or fails.
pub(crate) fn succeed(command: &mut Command) -> Result<()> {
    let shown = show(command);
    let status = command
        .status()
        .with_context(|| format!("cannot start {shown}"))?;
    if !status.success() {
        bail!("{shown}: {status}");
    }
    Ok(())
}

/// Runs a command and returns its stdout.
///
/// # Errors
/// When it cannot be started, fails, or does not write text.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let shown = show(command);
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {shown}"))?;
    if !output.status.success() {
        bail!("{shown}: {}", output.status);
    }
    String::from_utf8(output.stdout).with_context(|| format!("{shown} wrote something not text"))
}

/// The command line as a user would type it, without environment variables.
pub(crate) fn show(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let name = program.file_name().unwrap_or(program.as_os_str());
    let mut words = vec![name.to_string_lossy().into_owned()];
    words.extend(
        command
            .get_args()
            .map(|word| word.to_string_lossy().into_owned()),
    );
    words.join(" ")
}

fn home_cache() -> Result<PathBuf> {
    let home = env::var_os("HOME").context("set HOME or MILLRACE_CACHE: builds need a place")?;
    Ok(PathBuf::from(home).join(".cache/millrace"))
}

fn host_triple() -> Result<String> {
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let told = output(Command::new(rustc).arg("-vV"))?;
    let host = told.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host.context("rustc -vV names no host")?.to_owned())
}
