//! Starts a node on a copy that lacks one file or folder, and again when the copy is complete.

use std::collections::BTreeMap;
use std::fs;
use std::io::IoSlice;
use std::path::Path;

use millrace_storage::{Crash, Disk as _, MemoryDisk, OpenMode};

use super::{Held, Recording, serving};
use crate::tests::host::{TestHost, WALL_START};
use crate::tests::*;
use crate::{Host as _, StartError};

const DATA: &str = "/data";

/// Files with their content, and folders without. A folder comes before what is in it.
type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

fn read(from: &Path, to: &Path) -> Tree {
    let mut tree = Tree::new();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            tree.extend(read(&from, &to));
        }
        tree.insert(to, from.is_file().then(|| fs::read(from).unwrap()));
    }
    tree
}

fn put(disk: &MemoryDisk, tree: &Tree) {
    disk.create_dir_all(Path::new(DATA)).unwrap();
    for (path, content) in tree {
        let Some(content) = content else {
            disk.create_dir_all(path).unwrap();
            continue;
        };
        disk.remove(path).ok();
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        file.write_all_at(&[IoSlice::new(content)], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(path.parent().unwrap()).unwrap();
    }
}

/// Runs a node from the time of the recording on, and then kills it.
fn run<F>(
    disk: &MemoryDisk,
    held: &Held,
    story: impl FnOnce(Broker, TestHost) -> F,
) -> Result<(), StartError>
where
    F: Future<Output = ()> + Send + 'static,
{
    let host = TestHost::new(1);
    host.set_wall_ahead(Duration::from_millis(held.at_ms) - Duration::from_secs(WALL_START));
    let (on, runs) = (Arc::new(disk.clone()), Arc::new(host.clone()));
    let broker = Broker::start_on(on, runs, Arc::new(Alone), options_at(DATA))?;
    host.run(story(broker, host.clone()));
    disk.crash(Crash::Random(7));
    host.kill();
    Ok(())
}

async fn shows_all(broker: Broker, host: TestHost, held: Held) {
    host.sleep(Duration::from_millis(500)).await;
    for object in held.objects.iter().filter(|it| !it.is_orphan) {
        serving::compare_messages(&broker, object).await;
    }
}

fn assert_unchanged(disk: &MemoryDisk, tree: &Tree, under: &Path) {
    for (path, content) in tree.iter().filter(|(path, _)| path.starts_with(under)) {
        let is_same = content.is_none() || disk.content(path).ok() == *content;
        assert!(is_same, "{} has changed", path.display());
    }
}

/// A disk that lacks some paths of a tree, what it has, and the rest.
fn without(tree: &Tree, paths: &[&Path]) -> (MemoryDisk, Tree, Tree) {
    let is_there = |(path, _): &(PathBuf, _)| !paths.iter().any(|it| path.starts_with(it));
    let (there, rest) = tree.clone().into_iter().partition(is_there);
    let disk = MemoryDisk::new();
    put(&disk, &there);
    (disk, there, rest)
}

/// Returns whether the first start was refused.
fn start_twice(tree: &Tree, held: &Held, left_out: &[&Path]) -> bool {
    let (disk, there, rest) = without(tree, left_out);
    let story = |broker, host| shows_all(broker, host, held.clone());

    let first = run(&disk, held, story);

    if let Err(error) = &first {
        // Nothing else tells the index of a checkpoint, or that a segment was a linked one.
        let path = left_out[0].strip_prefix(DATA).unwrap().to_str().unwrap();
        let name = path.split(['-', '.']).next().unwrap();
        assert!(
            format!("{error:?}").to_lowercase().contains(name),
            "{error:?}"
        );
        assert_unchanged(&disk, &there, Path::new(DATA));
    }
    put(&disk, &rest);
    run(&disk, held, story).unwrap();
    first.is_err()
}

#[test]
fn a_single_node_shows_everything_or_names_what_is_missing_and_changes_nothing() {
    let (journal, contents) = (Path::new("/data/journal"), Path::new("/data/contents"));
    for recording in Recording::all().filter(|it| !it.is_of_cluster()) {
        let tree = read(recording.unpack().path(), Path::new(DATA));
        let held = recording.held();
        // Version 0.1.0 keeps no list of the journal's files, so nothing shows that one is missing.
        let is_known = |path: &&PathBuf| tree.contains_key(contents) || !path.starts_with(journal);
        for path in tree.keys().filter(is_known) {
            println!("{recording:?} without {}", path.display());
            start_twice(&tree, &held, &[path]);
        }
        if recording.name == "checkpoints" {
            assert!(start_twice(&tree, &held, &[journal, contents]));
        }
    }
}

#[test]
fn a_node_of_a_cluster_keeps_the_files_of_its_shards_while_no_other_node_answers() {
    for recording in Recording::all().filter(|it| it.name == "cluster") {
        let tree = read(recording.unpack().path(), Path::new(DATA));
        let held = recording.held();
        for path in tree.keys() {
            println!("{recording:?} without {}", path.display());
            let (disk, there, _) = without(&tree, &[path]);

            let started = run(&disk, &held, |_, host| host.sleep(Duration::from_secs(2)));

            let kept = if started.is_ok() {
                "/data/shards"
            } else {
                DATA
            };
            assert_unchanged(&disk, &there, Path::new(kept));
        }
    }
}
