//! Remembers which checks have passed on this machine, and with which inputs. A check with the same
//! inputs does not have to run again. The record is in the cache, and all clones share it. After it
//! is deleted, everything runs again.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::house::House;

/// Number of inputs that are remembered for each check: enough to switch between a few branches.
const REMEMBERED_MAX: usize = 16;

/// The record of passed checks.
pub(crate) struct Passed {
    directory: PathBuf,
}

impl Passed {
    pub(crate) fn open(house: &House) -> Self {
        Self {
            directory: house.cache().join("passed"),
        }
    }

    /// True if `check` has passed with these inputs.
    pub(crate) fn has(&self, check: &str, inputs: &str) -> bool {
        let known = fs::read_to_string(self.directory.join(check)).unwrap_or_default();
        known.lines().any(|line| line == inputs)
    }

    /// Records that `check` has passed with these inputs.
    ///
    /// # Errors
    /// When the cache cannot be written.
    pub(crate) fn add(&self, check: &str, inputs: &str) -> Result<()> {
        let others = self.others(check, inputs);
        let newest = [inputs.to_owned()].into_iter().chain(others);
        self.write(check, &newest.take(REMEMBERED_MAX).collect::<Vec<_>>())
    }

    /// Forgets that `check` has passed with these inputs, so that an earlier success does not hide
    /// a failure.
    ///
    /// # Errors
    /// When the cache cannot be written.
    pub(crate) fn remove(&self, check: &str, inputs: &str) -> Result<()> {
        self.write(check, &self.others(check, inputs))
    }

    fn others(&self, check: &str, inputs: &str) -> Vec<String> {
        let known = fs::read_to_string(self.directory.join(check)).unwrap_or_default();
        let others = known.lines().filter(|known| *known != inputs);
        others.map(str::to_owned).collect()
    }

    fn write(&self, check: &str, lines: &[String]) -> Result<()> {
        let path = self.directory.join(check);
        let write = || {
            fs::create_dir_all(&self.directory)?;
            fs::write(&path, lines.join("\n"))
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_inputs_are_found_again_until_they_fail() {
        let directory =
            std::env::temp_dir().join(format!("millrace-passed-{}", std::process::id()));
        let passed = Passed {
            directory: directory.clone(),
        };
        assert!(!passed.has("engine", "aa"));
        for number in 0..REMEMBERED_MAX {
            passed.add("engine", &format!("{number:02x}")).unwrap();
        }
        assert!(passed.has("engine", "00"));
        assert!(!passed.has("engine", "0"));
        assert!(!passed.has("server", "00"));
        passed.add("engine", "ff").unwrap();
        assert!(!passed.has("engine", "00"), "the oldest is forgotten");
        passed.remove("engine", "ff").unwrap();
        assert!(!passed.has("engine", "ff") && passed.has("engine", "01"));
        fs::remove_dir_all(directory).unwrap();
    }
}
