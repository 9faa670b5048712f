//! Chooses the build directory of this clone: a directory of its own in the cache, outside of the
//! clone.
//!
//! Clones cannot share a build directory: cargo compares the modification times of files, not their
//! content, so it could use code that was built from another clone. But compiled dependencies do
//! not depend on the clone. Therefore a new build directory starts with hard links to the
//! dependencies of the clone that was built last. The first one starts with those of this program,
//! which cargo has just compiled into the clone's own `target`.

use std::ffi::OsStr;
use std::fs::{self, DirEntry, File, FileTimes};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result};

/// Name of the file in a build directory that contains the path of its clone.
const CLONE: &str = "clone";
/// Subdirectories that are useless for another clone.
const NOT_SHARED: [&str; 2] = ["incremental", "tmp"];
/// Beginning of the names of files that are built from the packages of this workspace. A library
/// has `lib` before it.
const OWN: &str = "millrace";

/// The build directory for the clone at `root`. If it does not exist, it is created and filled.
///
/// # Errors
/// When the directory cannot be created. Dependencies that cannot be linked are simply compiled
/// again.
pub(crate) fn directory(cache: &Path, root: &Path) -> Result<PathBuf> {
    let builds = cache.join("builds");
    let mut hasher = DefaultHasher::new();
    root.hash(&mut hasher);
    let own = builds.join(format!("{:016x}", hasher.finish()));
    if !own.join(CLONE).exists() {
        remove_abandoned(&builds);
        make(&builds, &own, root).with_context(|| format!("cannot make {}", own.display()))?;
    }
    // The modification time of this file shows which clone was built last.
    let used = File::options().append(true).open(own.join(CLONE));
    let now = FileTimes::new().set_modified(SystemTime::now());
    used.and_then(|file| file.set_times(now))
        .with_context(|| format!("cannot write to {}", own.display()))?;
    Ok(own)
}

/// Fills a temporary directory and renames it, so that an incomplete one is never used.
fn make(builds: &Path, own: &Path, root: &Path) -> Result<()> {
    fs::create_dir_all(builds)?;
    let part = builds.join(format!("part-{}", std::process::id()));
    let own_target = root.join("target");
    if let Some(compiled) = latest(builds).or_else(|| own_target.exists().then_some(own_target))
        && let Err(error) = share(&compiled, &part)
    {
        eprintln!("dependencies are compiled again: {error:#}");
        fs::remove_dir_all(&part).context("cannot remove what was begun")?;
    }
    fs::create_dir_all(&part)?;
    fs::write(part.join(CLONE), root.as_os_str().as_encoded_bytes())?;
    if let Err(error) = fs::rename(&part, own) {
        fs::remove_dir_all(&part)?;
        // Another process for the same clone may have created it in the meantime.
        if !own.join(CLONE).exists() {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Deletes build directories whose clone no longer exists.
fn remove_abandoned(builds: &Path) {
    for (build, clone) in clones(builds) {
        if !clone.exists() && latest(builds).as_ref() != Some(&build) {
            // If this fails, the next new clone tries again.
            let _still_there = fs::remove_dir_all(build);
        }
    }
}

/// The build directory that was used last.
fn latest(builds: &Path) -> Option<PathBuf> {
    let used = |build: &Path| fs::metadata(build.join(CLONE))?.modified();
    let known = clones(builds).into_iter();
    let dated = known.filter_map(|(build, _)| Some((used(&build).ok()?, build)));
    dated.max().map(|(_, build)| build)
}

/// All build directories with the paths of their clones.
fn clones(builds: &Path) -> Vec<(PathBuf, PathBuf)> {
    let entries = fs::read_dir(builds).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| {
        let clone = fs::read_to_string(entry.path().join(CLONE)).ok()?;
        Some((entry.path(), PathBuf::from(clone)))
    });
    named.collect()
}

/// Links the compiled packages from outside the workspace into another build directory.
fn share(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("cannot make {}", to.display()))?;
    let entries = fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))?;
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    // Link fingerprints first. A build that runs at the same time writes a fingerprint only after
    // the files that it describes.
    entries.sort_by_key(|entry| entry.file_name() != "fingerprint");
    for entry in entries {
        if is_shared(&entry) {
            let (path, target) = (entry.path(), to.join(entry.file_name()));
            if entry.file_type()?.is_dir() {
                share(&path, &target)?;
            } else {
                copy(&path, &target).with_context(|| format!("cannot copy {}", path.display()))?;
            }
        }
    }
    Ok(())
}

fn is_shared(entry: &DirEntry) -> bool {
    let name = entry.file_name();
    let name = name.to_string_lossy();
    let bare = name.strip_prefix("lib").unwrap_or(&name);
    !NOT_SHARED.contains(&&*name) && !bare.starts_with(OWN) && name != CLONE
}

/// Compilers replace libraries as a whole, so a hard link is as good as a copy. Cargo and build
/// scripts change their files in place, so these are copied, with their modification times.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let is_library = |extension: &OsStr| ["rlib", "rmeta", "so"].iter().any(|it| *it == extension);
    if from.extension().is_some_and(is_library) {
        return fs::hard_link(from, to);
    }
    fs::copy(from, to)?;
    let modified = fs::metadata(from)?.modified()?;
    let file = File::options().write(true).open(to);
    // A read-only file, such as a source beside a build script, gets a new modification time. Cargo
    // does not compare such files.
    file.map_or(Ok(()), |file| {
        file.set_times(FileTimes::new().set_modified(modified))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn a_second_clone_gets_dependencies_and_nothing_of_the_first_clone() {
        let place = std::env::temp_dir().join(format!("millrace-builds-{}", std::process::id()));
        let (one, two) = (place.join("one"), place.join("two"));
        fs::create_dir_all(&one).unwrap();
        fs::create_dir_all(&two).unwrap();
        write(&one.join("target/debug/build/clap/1/out/a.rlib"), "clap");
        let first = directory(&place, &one).unwrap();
        let clap = fs::read_to_string(first.join("debug/build/clap/1/out/a.rlib")).unwrap();
        assert_eq!(
            clap, "clap",
            "the first clone gets the dependencies of this program"
        );
        write(&first.join("debug/build/serde/1/out/a.rlib"), "serde");
        write(&first.join("debug/build/serde/1/fingerprint/hash"), "1");
        write(
            &first.join("debug/build/millrace-node/2/out/a.rlib"),
            "node",
        );
        write(
            &first.join("debug/build/millrace-node/2/fingerprint/hash"),
            "2",
        );
        write(&first.join("debug/incremental/serde/1"), "");

        let second = directory(&place, &two).unwrap();

        assert_ne!(first, second);
        let read = |path: &str| fs::read_to_string(second.join(path)).ok();
        assert_eq!(read("debug/build/serde/1/out/a.rlib").unwrap(), "serde");
        assert_eq!(read("debug/build/serde/1/fingerprint/hash").unwrap(), "1");
        assert_eq!(read("debug/build/millrace-node/2/out/a.rlib"), None);
        assert_eq!(read("debug/build/millrace-node/2/fingerprint/hash"), None);
        assert!(!second.join("debug/incremental").exists());
        assert_eq!(directory(&place, &two).unwrap(), second);

        fs::remove_dir_all(&one).unwrap();
        fs::create_dir_all(place.join("three")).unwrap();
        directory(&place, &place.join("three")).unwrap();
        assert!(!first.exists(), "the build of a removed clone is removed");
        assert!(second.exists());
        fs::remove_dir_all(place).unwrap();
    }
}
