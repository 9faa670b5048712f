//! Measures the cost of a message in counts instead of time: instructions, journal bytes, journal
//! records and syncs. A change that makes messages more expensive is therefore noticed on any
//! machine. Run by `cargo xtask costs`.

mod work;

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum as _;

pub use work::{Work, run};

/// A count may exceed its budget by this much, because processors and allocators differ slightly.
const TOLERANCE_PERCENT: u64 = 5;
/// Names of the counts, in the order of [`Counts`].
const NAMES: [&str; 4] = ["instructions", "journal bytes", "journal records", "syncs"];

/// Counts for a thousand messages of 1 KiB: instructions, journal bytes, journal records, syncs.
type Counts = [u64; 4];

/// The budget of each kind of work, in the build profile of simulations, which includes some
/// checks. A large copy counts as one instruction per byte. When a change makes a count smaller, it
/// also lowers the budget here.
const BUDGETS: [(Work, Counts); 4] = [
    (Work::QueuePublish, [34_200_000, 1_090_000, 1_016, 16]),
    (Work::QueueConsume, [11_900_000, 21_000, 23, 11]),
    (Work::TopicPublish, [8_000_000, 1_030_000, 11, 1]),
    (Work::TopicRead, [404_000, 0, 0, 0]),
];

/// Compares all counts with their budgets and prints a summary. Returns whether no budget was
/// exceeded.
///
/// # Errors
/// When this program cannot run itself under valgrind.
pub fn compare() -> Result<bool> {
    let (mut passed, mut failed) = (0, 0);
    for (work, budget) in &BUDGETS {
        println!("{work:?}, a thousand messages:");
        for ((name, count), budget) in NAMES.iter().zip(count(*work)?).zip(budget) {
            let is_within = count <= budget + budget * TOLERANCE_PERCENT / 100;
            let verdict = if is_within { "ok" } else { "FAILED" };
            println!("  {verdict} {count} {name}, {budget} allowed");
            *(if is_within { &mut passed } else { &mut failed }) += 1;
        }
    }
    println!("cases: {passed} passed, {failed} failed, 0 skipped");
    Ok(failed == 0)
}

/// Runs this program again under valgrind, which counts the instructions within `measured`.
fn count(work: Work) -> Result<Counts> {
    let name = work.to_possible_value().context("the work has no name")?;
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg("--toggle-collect=*costs*measured*")
        .arg(std::env::current_exe()?)
        .args(["--cost-of", name.get_name()])
        .stdin(Stdio::null())
        .output()
        .context("cannot start valgrind, which counts instructions: apt-get install valgrind")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {said}", output.status);
    let collected = said
        .lines()
        .find_map(|line| Some(line.split_once("Collected :")?.1.trim()));
    let instructions: u64 = collected
        .with_context(|| format!("valgrind has counted nothing: {said}"))?
        .parse()?;
    let told = String::from_utf8(output.stdout)?;
    let figures = told.split_whitespace().map(str::parse);
    let figures: Vec<u64> = figures.collect::<Result<_, _>>()?;
    let &[bytes, records, syncs] = figures.as_slice() else {
        bail!("{told:?} are no three numbers");
    };
    let counts = [instructions, bytes, records, syncs];
    Ok(counts.map(|count| count * 1_000 / work::MESSAGES))
}
