//! Counts the instructions and allocations of a broker with valgrind's callgrind. Instructions of
//! the kernel are not included, and a large copy counts as one instruction per byte.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;

/// Starts the binary beside it. Without instrumentation, the start is several times as fast.
const SCRIPT: &str = r#"#!/bin/sh
here=$(dirname "$0")
exec valgrind --quiet --tool=callgrind --fair-sched=yes --instr-atstart=no --compress-strings=no \
  --callgrind-out-file="$here/counts" --vgdb-prefix="$here/vgdb" "$here/millrace" "$@"
"#;
/// The functions of the C library through which Rust allocates.
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// The files of one run under callgrind.
pub(super) struct Callgrind(TempDir);

/// What all threads have done.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Counted {
    pub(super) instructions: u64,
    /// `None` if the binary has no symbols.
    pub(super) allocations: Option<u64>,
}

impl Callgrind {
    pub(super) fn new(binary: &Path) -> Result<Self> {
        let this = Self(TempDir::with_prefix("millrace-callgrind-")?);
        symlink(fs::canonicalize(binary)?, this.0.path().join("millrace"))?;
        fs::write(this.program(), SCRIPT)?;
        fs::set_permissions(this.program(), fs::Permissions::from_mode(0o755))?;
        Ok(this)
    }

    /// The program to start in place of the binary.
    pub(super) fn program(&self) -> PathBuf {
        self.0.path().join("start")
    }

    pub(super) async fn start(&self, pid: u32) -> Result<()> {
        self.tell(pid, "instrumentation on").await
    }

    pub(super) async fn stop(&self, pid: u32) -> Result<Counted> {
        self.tell(pid, "dump").await?;
        self.tell(pid, "instrumentation off").await?;
        let dump = fs::read(self.0.path().join("counts.1"))?;
        parse(&String::from_utf8_lossy(&dump)).context("callgrind has counted nothing")
    }

    async fn tell(&self, pid: u32, order: &str) -> Result<()> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--vgdb-prefix={}/vgdb", self.0.path().display()));
        // Without ptrace, the broker reads the order when it next runs, which its timers ensure.
        vgdb.arg("--max-invoke-ms=0").arg(format!("--pid={pid}"));
        let output = vgdb.args(order.split(' ')).output().await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "vgdb {order}: {said}");
        Ok(())
    }
}

/// In a dump, `fn=` names a caller, `cfn=` a function that it calls, and `calls=` how often.
fn parse(dump: &str) -> Option<Counted> {
    let (mut caller, mut called) = ("", "");
    let (mut instructions, mut allocations) = (None, None);
    for line in dump.lines() {
        match line.split_once(['=', ':']) {
            Some(("totals", total)) => instructions = total.trim().parse().ok(),
            Some(("fn", name)) => caller = name,
            Some(("cfn", name)) => called = name,
            Some(("calls", calls))
                if ALLOCATORS.contains(&called) && !ALLOCATORS.contains(&caller) =>
            {
                *allocations.get_or_insert(0) += calls.split(' ').next()?.parse::<u64>().ok()?;
            }
            _ => {}
        }
    }
    Some(Counted {
        instructions: instructions?,
        allocations,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_the_allocator_count_once_and_are_unknown_without_symbols() {
        let dump = "fn=a::b\ncfn=malloc\ncalls=3 0\n0 90\ncfn=free\ncalls=3 0\n0 60\n\
                    cfn=realloc\ncalls=2 0\n0 80\nfn=realloc\ncfn=malloc\ncalls=1 0\ntotals: 500\n";
        let counted = |allocations| Counted {
            instructions: 500,
            allocations,
        };
        assert_eq!(parse(dump), Some(counted(Some(5))));
        assert_eq!(parse("fn=0x10\ntotals: 500\n"), Some(counted(None)));
        assert_eq!(parse(""), None);
    }
}
