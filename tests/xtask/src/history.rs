//! Remembers when each area of the long tests has last run and passed on this machine, and on which
//! code. It chooses the areas for `--stale`, and lists the state of all. The record is in the
//! cache, and all clones share it.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::house::House;
use crate::progress::minutes;
use crate::tally::Tally;

/// The record of all areas.
pub(crate) struct History {
    directory: PathBuf,
}

/// The record of one area.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Record {
    last_run: Option<Run>,
    last_pass: Option<Run>,
}

/// One run of an area.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Run {
    pub(crate) ended: SystemTime,
    pub(crate) took: Duration,
    /// The commit, as the summary names it.
    pub(crate) commit: String,
    /// Hash of all files of the clone.
    pub(crate) files: String,
    pub(crate) tally: Tally,
}

impl History {
    pub(crate) fn open(house: &House) -> Self {
        Self {
            directory: house.cache().join("long"),
        }
    }

    /// The record of an area. If it cannot be read, the area counts as never run.
    pub(crate) fn of(&self, area: &str) -> Record {
        let text = fs::read(self.directory.join(area)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// # Errors
    /// When the cache cannot be written.
    pub(crate) fn add(&self, area: &str, run: Run) -> Result<()> {
        let mut record = self.of(area);
        if run.tally.has_passed() {
            record.last_pass = Some(run.clone());
        }
        record.last_run = Some(run);
        let (path, text) = (self.directory.join(area), serde_json::to_vec(&record)?);
        let write = || {
            fs::create_dir_all(&self.directory)?;
            fs::write(&path, text)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Record {
    /// Sorts the area first that has gone longest without a pass. Of those without any, the one
    /// that was tried longest ago comes first, so that a failing area does not take every turn.
    pub(crate) fn staleness(&self) -> impl Ord + use<> {
        [&self.last_pass, &self.last_run].map(|run| run.as_ref().map(|run| run.ended))
    }

    /// True if `--stale` starts the area: it has not passed with these files, and its last pass
    /// fits into the time that is left. Without a pass its time is unknown, and it starts.
    pub(crate) fn is_due(&self, files: &str, left: Duration) -> bool {
        let fits = self.last_pass.as_ref().is_none_or(|it| it.took <= left);
        !left.is_zero() && fits && !self.is_current(files)
    }

    /// The state of the area in words.
    pub(crate) fn describe(&self, files: &str, now: SystemTime) -> String {
        let when = |run: &Run| {
            let ago = ago(now.duration_since(run.ended).unwrap_or_default());
            format!("{ago} on {}, in {}", run.commit, minutes(run.took))
        };
        match (&self.last_run, &self.last_pass) {
            (None, _) => "has never run".to_owned(),
            (Some(run), _) if self.is_current(files) => {
                format!("passed with these files {}", when(run))
            }
            (Some(run), _) if run.tally.has_passed() => format!("passed {}", when(run)),
            (Some(run), pass) => {
                let pass = pass.as_ref().map_or_else(|| "never".to_owned(), when);
                let (when, tally) = (when(run), run.tally);
                format!("DID NOT PASS {when} ({tally}); last pass: {pass}")
            }
        }
    }

    fn is_current(&self, files: &str) -> bool {
        let run = self.last_run.as_ref();
        run.is_some_and(|run| run.tally.has_passed() && run.files == files)
    }
}

fn ago(time: Duration) -> String {
    match time.as_secs() / 60 {
        minutes @ ..120 => format!("{minutes} min ago"),
        minutes @ ..2880 => format!("{} hours ago", minutes / 60),
        minutes => format!("{} days ago", minutes / 1440),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SKIPPED: Tally = Tally {
        passed: 3,
        failed: 0,
        skipped: 1,
    };

    fn at(hour: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_hours(hour)
    }

    /// The records after runs of ten minutes, each at an hour and with the files `old` or `new`.
    fn history(name: &str) -> History {
        let directory = format!("millrace-{name}-{}", std::process::id());
        let directory = std::env::temp_dir().join(directory);
        let history = History { directory };
        for (area, hour, files, tally) in [
            ("older", 1, "old", Tally::of(true)),
            ("broken", 2, "new", Tally::of(true)),
            ("newer", 3, "old", Tally::of(true)),
            ("current", 4, "new", Tally::of(true)),
            ("broken", 5, "new", Tally::of(false)),
            ("skipped", 6, "new", SKIPPED),
        ] {
            let run = Run {
                ended: at(hour),
                took: Duration::from_mins(10),
                commit: format!("c{hour}"),
                files: files.to_owned(),
                tally,
            };
            history.add(area, run).unwrap();
        }
        history
    }

    #[test]
    fn areas_without_a_recent_pass_come_first_if_they_fit() {
        let history = history("stale");
        let mut areas = ["current", "newer", "broken", "older", "skipped", "never"];
        areas.sort_by_key(|area| history.of(area).staleness());
        let due = |minutes| -> Vec<&str> {
            let left = Duration::from_mins(minutes);
            let is_due = |area: &&str| history.of(area).is_due("new", left);
            areas.into_iter().filter(is_due).collect()
        };

        assert_eq!(due(10), ["never", "skipped", "older", "broken", "newer"]);
        assert_eq!(due(9), ["never", "skipped"]);
        assert_eq!(due(0), [""; 0]);
        fs::remove_dir_all(&history.directory).unwrap();
    }

    #[test]
    fn a_failure_is_not_hidden_by_an_earlier_pass() {
        let history = history("states");
        let state = |area| history.of(area).describe("new", at(50));

        assert_eq!(state("never"), "has never run");
        assert_eq!(state("older"), "passed 2 days ago on c1, in 10 min  0 s");
        assert_eq!(
            state("current"),
            "passed with these files 46 hours ago on c4, in 10 min  0 s"
        );
        assert_eq!(
            state("broken"),
            "DID NOT PASS 45 hours ago on c5, in 10 min  0 s (0 passed, 1 failed, 0 skipped); \
             last pass: 2 days ago on c2, in 10 min  0 s"
        );
        assert!(state("skipped").ends_with("1 skipped); last pass: never"));
        fs::remove_dir_all(&history.directory).unwrap();
    }
}
