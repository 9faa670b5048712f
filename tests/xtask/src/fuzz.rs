//! Runs the fuzz targets of `tests/fuzz` with libFuzzer, guided by code coverage, on stable Rust.
//!
//! LLVM's coverage pass is part of every rustc. libFuzzer is compiled from the C++ sources in
//! `libfuzzer-sys`, which needs a C++ compiler. All interesting inputs are kept in the cache. An
//! input that reaches new code is also added to the committed corpus, as long as that stays small.
//! An input that violates a promise is minimised and always added.

use std::fs;
use std::num::NonZero;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};

use crate::house::{House, output, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// Compiler options for libFuzzer's instrumentation, the same as in `cargo fuzz`, but without
/// sanitizers: stable Rust does not have them, and the tested code is safe Rust.
const COVERAGE: [&str; 6] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
/// Time limit for a single input. Inputs have a few KiB at most, so a slower one is a finding.
const TIMEOUT_SECONDS: u32 = 10;
/// Memory limit of libFuzzer. The targets check smaller limits of their own.
const MEMORY_MIB: u32 = 2048;
/// Upper bound for the committed inputs of a target, in bytes. All targets together have a few
/// hundred KiB.
const CORPUS_BYTES_MAX: u64 = 24 << 10;
/// Upper bound for the number of committed inputs of a target, so that they can still be reviewed.
const CORPUS_FILES_MAX: usize = 64;
/// Time limit for minimising an input.
const MINIMIZE_SECONDS: u32 = 20;
/// Prefix of the names of inputs that once violated a promise.
const CRASH: &str = "crash-";

/// Options of `cargo xtask fuzz`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The target to run; `tests/fuzz/src/target.rs` describes what each promises
    #[arg(long, required_unless_present = "all", conflicts_with = "all")]
    target: Option<String>,
    /// Run all targets, one after the other
    #[arg(long)]
    all: bool,
    /// Duration for each target
    #[arg(long, default_value_t = 60)]
    seconds: u32,
}

/// The directories of one target.
struct Place {
    target: String,
    /// Upper bound for the size of an input.
    bytes_max: String,
    /// All interesting inputs, in the cache.
    found: PathBuf,
    /// The committed corpus, in the clone.
    committed: PathBuf,
    /// Inputs that violated a promise and are not minimised yet.
    broken: PathBuf,
}

/// Runs the selected targets.
///
/// # Errors
/// When there is no C++ compiler, something does not build, or a promise was violated.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    Machine::of(house).require(Need::Cxx)?;
    let program = build(house)?;
    let mut broken = Vec::new();
    for (target, bytes_max) in targets(&program)? {
        if options.target.as_ref().is_some_and(|one| *one != target) {
            continue;
        }
        let place = Place::new(house, target, bytes_max)?;
        println!("== {}", place.target);
        broken.extend(fuzz(house, &program, &place, options.seconds)?);
        keep(house, &program, &place)?;
    }
    for path in &broken {
        println!("BROKEN by {}", path.display());
    }
    if broken.is_empty() {
        Ok(())
    } else {
        bail!("{} inputs break what is promised", broken.len())
    }
}

/// Runs every target for `seconds`, one on each core at a time, and counts each as a check. Only an
/// input that violates a promise is added to the committed corpus.
///
/// # Errors
/// When something does not build.
pub(crate) fn check_all(house: &House, seconds: u32) -> Result<Tally> {
    let program = build(house)?;
    let mut places = Vec::new();
    for (target, bytes_max) in targets(&program)? {
        places.push(Place::new(house, target, bytes_max)?);
    }
    let check = |place: &Place| -> Result<()> {
        let broken = fuzz(house, &program, place, seconds)?;
        ensure!(broken.is_empty(), "broken by {broken:?}");
        Ok(())
    };
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let mut tally = Tally::default();
    for together in places.chunks(cores) {
        thread::scope(|scope| {
            let mut runs = Vec::new();
            for place in together {
                runs.push((place, scope.spawn(move || check(place))));
            }
            for (place, run) in runs {
                let result = run.join().unwrap_or_else(|panic| resume_unwind(panic));
                tally += Tally::check(&place.target, result);
            }
        });
    }
    Ok(tally)
}

fn build(house: &House) -> Result<PathBuf> {
    let arguments = [
        "build",
        "--quiet",
        "--profile=fuzz",
        "--package=millrace-fuzz",
        "--features=libfuzzer",
        "--bin=millrace-fuzz",
    ];
    eprintln!("building the fuzz targets (the first time takes minutes)");
    succeed(house.cargo(arguments).env("RUSTFLAGS", COVERAGE.join(" ")))?;
    Ok(house.binary_of("fuzz", "millrace-fuzz"))
}

/// The names of all targets, each with the upper bound for its inputs.
fn targets(program: &Path) -> Result<Vec<(String, String)>> {
    let told = output(Command::new(program).env("MILLRACE_FUZZ_TARGET", "list"))?;
    let lines = told.lines().filter_map(|line| line.split_once(' '));
    Ok(lines
        .map(|(name, bytes)| (name.to_owned(), bytes.to_owned()))
        .collect())
}

impl Place {
    fn new(house: &House, target: String, bytes_max: String) -> Result<Self> {
        let cache = house.cache().join("fuzz");
        let place = Self {
            found: cache.join(&target),
            committed: house.root().join("tests/fuzz/corpus").join(&target),
            broken: cache.join("broken").join(&target),
            target,
            bytes_max,
        };
        for directory in [&place.found, &place.committed, &place.broken] {
            fs::create_dir_all(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        Ok(place)
    }

    /// Creates a command for the fuzz program, with the options that every run needs.
    fn program(&self, house: &House, program: &Path) -> Command {
        let mut command = house.command(program);
        command.env("MILLRACE_FUZZ_TARGET", &self.target);
        command.arg(format!("-max_len={}", self.bytes_max));
        command.arg(format!("-timeout={TIMEOUT_SECONDS}"));
        command.arg(format!("-rss_limit_mb={MEMORY_MIB}"));
        command.arg(format!("-artifact_prefix={}/", self.broken.display()));
        command
    }
}

/// Runs libFuzzer. Returns the inputs that violated a promise, minimised and added to the committed
/// corpus.
fn fuzz(house: &House, program: &Path, place: &Place, seconds: u32) -> Result<Vec<PathBuf>> {
    let mut command = place.program(house, program);
    command.env("MILLRACE_FUZZ_SEEDS", &place.found);
    command.arg(format!("-max_total_time={seconds}"));
    command.args(["-print_final_stats=1", "-verbosity=1"]);
    command.arg(&place.found).arg(&place.committed);
    let status = command.status().context("cannot start the fuzz targets")?;
    if status.success() {
        return Ok(Vec::new());
    }
    let mut kept = Vec::new();
    for (path, _) in files(&place.broken)? {
        kept.push(minimized(house, program, place, &path)?);
    }
    if kept.is_empty() {
        bail!("{}: {status}, and no input is to blame", place.target);
    }
    Ok(kept)
}

fn minimized(house: &House, program: &Path, place: &Place, path: &Path) -> Result<PathBuf> {
    let name = path.file_name().context("a file has a name")?;
    let name = name.to_string_lossy();
    let hash = name.rsplit('-').next().unwrap_or(&name);
    let target = place.committed.join(format!("{CRASH}{hash}"));
    let mut command = place.program(house, program);
    command.arg("-minimize_crash=1");
    command.arg(format!("-max_total_time={MINIMIZE_SECONDS}"));
    command.arg(format!("-exact_artifact_path={}", target.display()));
    // The exit code only shows that the input still violates the promise.
    command.arg(path).status().context("cannot minimise")?;
    if !target.exists() {
        // libFuzzer could not make it any smaller.
        fs::copy(path, &target)?;
    }
    fs::remove_file(path)?;
    Ok(target)
}

/// Adds inputs that reach new code to the committed corpus, the smallest first, as long as there is
/// space.
fn keep(house: &House, program: &Path, place: &Place) -> Result<()> {
    let merged = place.found.with_extension("merged");
    // Remove the result of an earlier run.
    drop(fs::remove_dir_all(&merged));
    fs::create_dir_all(&merged)?;
    let committed = files(&place.committed)?;
    for (path, _) in &committed {
        fs::copy(
            path,
            merged.join(path.file_name().context("a file has a name")?),
        )?;
    }
    let mut command = place.program(house, program);
    command.args(["-merge=1", "-verbosity=0"]);
    command.arg(&merged).arg(&place.found);
    succeed(&mut command)?;
    let mut room = CORPUS_BYTES_MAX.saturating_sub(committed.iter().map(|(_, bytes)| bytes).sum());
    let mut places = CORPUS_FILES_MAX.saturating_sub(committed.len());
    for (path, bytes) in files(&merged)? {
        let name = path.file_name().context("a file has a name")?;
        let target = place.committed.join(name);
        if bytes <= room && places > 0 && !target.exists() {
            fs::copy(&path, &target)?;
            (room, places) = (room - bytes, places - 1);
        }
    }
    fs::remove_dir_all(&merged)?;
    Ok(())
}

/// The files of a directory with their sizes, the smallest first.
fn files(directory: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        files.push((entry.path(), entry.metadata()?.len()));
    }
    files.sort_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
    Ok(files)
}
