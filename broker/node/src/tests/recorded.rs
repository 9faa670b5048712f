//! Tests with recordings: data directories that released versions wrote with every feature they
//! have. `docs/internals/formats.md` describes them. No test here reads the system's clock.

mod features;
mod incomplete;
#[path = "../../examples/checksums/replay.rs"]
mod replay;
mod serving;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use millrace_engine::{Catalogue, Shard};
use millrace_proto::v1::{DescribeResponse, PeekedMessage, StreamMessage, TopologyState};
use prost::Message as _;
use tempfile::TempDir;

use replay::State;

/// The released versions. A directory that is missing fails the tests.
const VERSIONS: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];
/// The names of a version's recordings, each with the feature level that brings it.
const NAMES: [(&str, u32); 5] = [
    ("journal", 1),
    ("checkpoints", 1),
    ("cluster", 1),
    ("restored", 4),
    ("emptied", 5),
];

/// The answers of the released broker just before it was killed; see `recording.rs` of
/// `millrace-cluster-tests`.
#[derive(Clone, prost::Message)]
struct Held {
    #[prost(uint64, tag = "1")]
    at_ms: u64,
    #[prost(message, required, tag = "2")]
    topology: TopologyState,
    #[prost(message, repeated, tag = "3")]
    objects: Vec<HeldObject>,
}

#[derive(Clone, prost::Message)]
struct HeldObject {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(message, required, tag = "2")]
    description: DescribeResponse,
    #[prost(message, repeated, tag = "3")]
    queued: Vec<PeekedMessage>,
    #[prost(message, repeated, tag = "4")]
    stored: Vec<StreamMessage>,
    #[prost(bool, tag = "5")]
    is_orphan: bool,
}

#[derive(Clone, Copy, Debug)]
struct Recording {
    version: &'static str,
    name: &'static str,
}

impl Recording {
    fn all() -> impl Iterator<Item = Self> {
        VERSIONS.into_iter().flat_map(|version| {
            let level = level_of(version);
            let names = NAMES.into_iter().filter(move |(_, since)| *since <= level);
            names.map(move |(name, _)| Self { version, name })
        })
    }

    /// True if the node was one of three.
    fn is_of_cluster(self) -> bool {
        matches!(self.name, "cluster" | "emptied")
    }

    fn file(self, name: &str) -> PathBuf {
        released().join(self.version).join(self.name).join(name)
    }

    /// A copy of the data directory.
    fn unpack(self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        let archive = GzDecoder::new(File::open(self.file("data.tar.gz")).unwrap());
        tar::Archive::new(archive).unpack(copy.path()).unwrap();
        copy
    }

    /// True if the logs are replayed from their first entries, even where they have a checkpoint.
    fn has_every_entry(self) -> bool {
        matches!(self.name, "journal" | "emptied")
    }

    fn logs(self) -> Vec<replay::Log> {
        let logs = replay::read(self.unpack().path());
        let mut logs = logs.unwrap_or_else(|error| panic!("{self:?}: {error}"));
        for log in &mut logs {
            log.checkpoint.take_if(|_| self.has_every_entry());
        }
        logs
    }

    /// The lines of `checksums.txt`, with one exception. When a full queue is configured, version
    /// 0.2.0 clears its flag `starved`, so that its bindings try again, and 0.1.0 keeps it. Both
    /// are released, and the later one counts: a second file has its lines where they differ.
    fn checksums(self) -> Vec<String> {
        let own = fs::read_to_string(self.file("checksums.txt")).unwrap();
        let later = match (self.version, self.name) {
            ("0.1.0", "journal") => fs::read_to_string(self.file("checksums-0.2.0.txt")).unwrap(),
            _ => String::new(),
        };
        let place = |line: &str| line.rsplit_once(' ').unwrap().0.to_owned();
        let later: BTreeMap<_, _> = later.lines().map(|line| (place(line), line)).collect();
        let valid = |line| {
            later
                .get(&place(line))
                .map_or(line, |later| later)
                .to_owned()
        };
        own.lines().map(valid).collect()
    }

    fn held(self) -> Held {
        Held::decode(&*fs::read(self.file("held.binpb")).unwrap()).unwrap()
    }
}

fn released() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/released")
}

fn level_of(version: &str) -> u32 {
    let level = fs::read_to_string(released().join(version).join("level")).unwrap();
    level.trim().parse().unwrap()
}

/// Replays all recordings, and compares a state with the released one after `every` entries and at
/// the end of each log. `between` gets the state after each entry.
fn assert_released_checksums(every: usize, between: fn(&mut State) -> replay::Result<()>) {
    for recording in Recording::all() {
        let released = recording.checksums();
        let mut released = released.iter().map(String::as_str);
        for log in recording.logs() {
            let mut left = log.entries().count();
            let replayed = log.replay(|entry, state| {
                let line = released.next();
                left -= usize::from(entry.is_some());
                if entry.is_none() || left.is_multiple_of(every) {
                    assert_eq!(
                        Some(log.line(entry, state).as_str()),
                        line,
                        "{recording:?}: shard, index and checksum differ after {}",
                        entry.map_or_else(|| "the start".to_owned(), features::shown)
                    );
                }
                between(state)
            });
            replayed.unwrap_or_else(|error| panic!("{recording:?}: {error}"));
        }
        assert_eq!(released.next(), None, "{recording:?}: entries are missing");
    }
}

/// A checksum covers the whole snapshot. A new numbered field leaves it alone while the field has
/// its default, and only entries of the field's own level may change that: the released version
/// could not read the snapshot otherwise. So these checksums hold for every later version.
///
/// A checksum costs far more than an entry. The next test, a long one, compares after each entry,
/// and so names the first that leads to another state.
#[test]
fn the_entries_lead_to_the_states_that_the_released_version_had() {
    assert_released_checksums(16, |_| Ok(()));
}

/// Equal checksums mean equal snapshots, so each of these is a checkpoint that the released version
/// could have written.
#[test]
fn the_replay_may_begin_with_a_checkpoint_after_any_entry() {
    assert_released_checksums(1, |state| {
        match state {
            State::Metadata(catalogue) => **catalogue = Catalogue::restore(&catalogue.snapshot())?,
            State::Data(shard) => **shard = Shard::restore(&shard.freeze().encode())?,
        }
        Ok(())
    });
}

#[test]
fn recordings_are_what_their_names_say() {
    assert_eq!(fs::read_dir(released()).unwrap().count(), VERSIONS.len());
    for recording in Recording::all() {
        let copy = recording.unpack();
        for log in recording.logs() {
            let is_as_named = match recording.has_every_entry() {
                // The logs of a cluster begin behind index 1.
                true => log.entries().any(|it| it.index.get() <= 2),
                false => log.checkpoint.is_some(),
            };
            assert!(is_as_named, "{recording:?}");
            assert!(log.entries().next().is_some(), "{recording:?}");
        }
        let segments = fs::read_dir(copy.path().join("shards/1/segments"));
        let has_segments = segments.is_ok_and(|mut segments| segments.next().is_some());
        assert!(has_segments || recording.name != "checkpoints");
    }
}
