//! A simulation must depend on its inputs only. In the crates below, only a few files may use
//! clocks, threads, random numbers and the runtime, and pass them on to all others. Collections
//! must have the same order in every run.

use crate::source::{code_lines, is_test_file};
use crate::tree::{File, Tree};

/// Sources that run in simulations.
const SIMULATED: [&str; 4] = [
    "broker/host/src/",
    "broker/node/src/",
    "broker/replica/src/",
    "broker/storage/src/",
];

/// Files that may use these things, because a simulation replaces them or does not use them.
const GIVERS: [&str; 7] = [
    "broker/host/src/one_thread.rs",
    "broker/host/src/system.rs",
    "broker/storage/src/disk/counted.rs",
    "broker/storage/src/disk/real.rs",
    "broker/storage/src/journal/appended.rs",
    "broker/storage/src/routine.rs",
    "broker/storage/src/signal.rs",
];

/// A forbidden word with the reason.
struct SimulationBan {
    word: &'static str,
    reason: &'static str,
}

const BANS: [SimulationBan; 12] = [
    SimulationBan {
        word: "Instant::now(",
        reason: CLOCK,
    },
    SimulationBan {
        word: "SystemTime::now(",
        reason: CLOCK,
    },
    SimulationBan {
        word: "since.elapsed()",
        reason: CLOCK,
    },
    SimulationBan {
        word: "start.elapsed()",
        reason: CLOCK,
    },
    SimulationBan {
        word: "started.elapsed()",
        reason: CLOCK,
    },
    SimulationBan {
        word: "thread::spawn",
        reason: THREAD,
    },
    SimulationBan {
        word: "thread::Builder",
        reason: THREAD,
    },
    SimulationBan {
        word: "thread::sleep",
        reason: THREAD,
    },
    SimulationBan {
        word: "getrandom",
        reason: "chance comes from `Host::random`",
    },
    SimulationBan {
        word: "HashMap",
        reason: ORDER,
    },
    SimulationBan {
        word: "HashSet",
        reason: ORDER,
    },
    SimulationBan {
        word: "thread_local!",
        reason: "outlives a node, and is not shared by its threads",
    },
];
const CLOCK: &str = "time comes from `Host` and the `now` of a step";
const THREAD: &str = "threads are routines, run by the host";
const ORDER: &str = "its order differs from run to run: `BTreeMap`, `BTreeSet`";
/// The parts of tokio that work without a running runtime.
const TOKIO: [&str; 3] = ["tokio::sync", "tokio::select!", "tokio_util::"];

/// Forbidden uses of clocks, threads, random numbers and the runtime, and `select!` without
/// `biased`, which chooses at random.
#[must_use]
pub fn chance_and_time(tree: &Tree) -> Vec<String> {
    let mut broken = Vec::new();
    for file in tree.sources().filter(|file| is_simulated(&file.path)) {
        let lines: Vec<&str> = file.text.lines().take(code_lines(file)).collect();
        for (index, line) in lines.iter().enumerate() {
            if line.trim_start().starts_with("//") {
                continue;
            }
            let next = lines.get(index + 1).copied().unwrap_or_default();
            broken.extend(
                faults(line, next)
                    .into_iter()
                    .map(|why| place(file, index, &why)),
            );
        }
    }
    broken
}

fn is_simulated(path: &str) -> bool {
    SIMULATED.iter().any(|root| path.starts_with(root))
        && !GIVERS.contains(&path)
        && !is_test_file(path)
}

fn faults(line: &str, next: &str) -> Vec<String> {
    let banned = BANS.iter().filter(|ban| line.contains(ban.word));
    let mut faults: Vec<String> = banned
        .map(|ban| format!("`{}`: {}", ban.word, ban.reason))
        .collect();
    let uses = line.match_indices("tokio").map(|(at, _)| &line[at..]);
    for used in uses.filter(|used| used.starts_with("tokio::") || used.starts_with("tokio_")) {
        if !TOKIO.iter().any(|allowed| used.starts_with(allowed)) {
            faults.push(format!("`{used}`: of tokio, only what needs no runtime"));
        }
    }
    if line.contains("select!") && next.trim() != "biased;" {
        faults.push("`select!`: draws lots unless it begins with `biased;`".to_owned());
    }
    faults
}

fn place(file: &File, index: usize, why: &str) -> String {
    format!("{}:{}: {why}", file.path, index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        let file = File {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let tree = Tree { files: vec![file] };
        chance_and_time(&tree).len()
    }

    #[test]
    fn clocks_threads_and_chance_are_the_hosts() {
        let node = "broker/node/src/a.rs";
        for line in [
            "let now = Instant::now();",
            "let took = started.elapsed();",
            "std::thread::spawn(f);",
            "getrandom::u64()",
            "use std::collections::HashMap;",
            "tokio::spawn(f);",
            "use tokio::runtime::Handle;",
            "tokio::time::timeout(d, f).await;",
            "tokio::select! {\n    a = b => {}",
        ] {
            assert_eq!(found(node, line), 1, "{line}");
            assert_eq!(found("broker/server/src/a.rs", line), 0);
            assert_eq!(found("broker/node/src/tests/a.rs", line), 0);
            assert_eq!(found("broker/host/src/system.rs", line), 0);
            let in_module = format!("//! A.\n#[cfg(test)]\nmod tests {{\n{line}\n}}\n");
            assert_eq!(found(node, &in_module), 0);
        }
    }

    #[test]
    fn what_needs_no_runtime_may_be_used() {
        let lines = "use tokio::sync::watch;\nuse tokio_util::sync::CancellationToken;\n\
            tokio::select! {\n    biased;\n// Instant::now()\n";
        assert_eq!(found("broker/node/src/a.rs", lines), 0);
    }
}
