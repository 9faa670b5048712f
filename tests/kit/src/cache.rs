//! Keeps what tests install and compile between runs, outside of the clone. Each test runs in a
//! process of its own, so files lock the directories.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use tokio::task::spawn_blocking;

/// Directories in which a developer's own commands leave packages and build results.
const NOT_SOURCES: [&str; 5] = [".venv", "__pycache__", "build", "node_modules", "target"];

/// Path of a file or directory of the repository.
#[must_use]
pub fn source(name: &str) -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).unwrap_or(package).join(name)
}

/// The top directory of the cache.
///
/// # Errors
/// When neither `MILLRACE_CACHE` nor `HOME` is set.
pub fn directory() -> Result<PathBuf> {
    if let Some(cache) = std::env::var_os("MILLRACE_CACHE") {
        return Ok(cache.into());
    }
    let home = std::env::var_os("HOME").context("HOME is not set, nor MILLRACE_CACHE")?;
    Ok(Path::new(&home).join(".cache/millrace"))
}

/// The directory `name` in the cache. Unless it was made from the present content of `sources`,
/// which are paths in the repository, it is emptied and `make` fills it.
///
/// # Errors
/// When `make` fails. The next call then begins again.
pub async fn prepared(
    name: &str,
    sources: &[&str],
    make: impl AsyncFnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let _lock = lock(name).await?;
    let folder = directory()?.join("prepared").join(name);
    let sources: Vec<PathBuf> = sources.iter().map(|name| source(name)).collect();
    refresh(&folder, &sources, make).await?;
    Ok(folder)
}

/// Waits until no other process holds the lock `name`. Closing the file releases it.
///
/// # Errors
/// When the cache cannot be written.
pub async fn lock(name: &str) -> Result<File> {
    let locks = directory()?.join("locks");
    fs::create_dir_all(&locks)?;
    let file = File::create(locks.join(name.replace('/', "-")))?;
    Ok(spawn_blocking(move || file.lock().map(|()| file)).await??)
}

/// The files at or below `path` in the order of their names, without packages and build results.
///
/// # Errors
/// When a directory cannot be read.
pub fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !NOT_SOURCES.iter().any(|name| entry.file_name() == *name) {
            found.extend(files(&entry.path())?);
        }
    }
    found.sort();
    Ok(found)
}

async fn refresh(
    folder: &Path,
    sources: &[PathBuf],
    make: impl AsyncFnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let (stamp, digest) = (folder.join(".made-from"), digest(sources)?);
    if fs::read_to_string(&stamp).is_ok_and(|known| known == digest) {
        return Ok(());
    }
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder)?;
    make(folder).await?;
    Ok(fs::write(stamp, digest)?)
}

/// A hash of names and contents, which is the same in every clone.
fn digest(sources: &[PathBuf]) -> Result<String> {
    let mut hasher = DefaultHasher::new();
    for source in sources {
        for file in files(source)? {
            let content = fs::read(&file);
            let content = content.with_context(|| format!("cannot read {}", file.display()))?;
            (file.strip_prefix(source)?, content).hash(&mut hasher);
        }
    }
    Ok(format!("{:016x}", hasher.finish()))
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[tokio::test]
    async fn a_directory_is_made_again_after_a_change_or_a_failure_only() -> Result<()> {
        let place = tempfile::tempdir()?;
        let (folder, sources) = (place.path().join("made"), [place.path().join("client")]);
        fs::create_dir_all(sources[0].join("build"))?;
        fs::write(sources[0].join("main.go"), "1")?;
        let writing = |name: &'static str| async move |at: &Path| Ok(fs::write(at.join(name), "")?);
        let made = |name: &str| folder.join(name).exists();

        refresh(&folder, &sources, writing("first")).await?;
        fs::write(sources[0].join("build/main"), "")?;
        refresh(&folder, &sources, writing("second")).await?;
        assert!(made("first") && !made("second"));

        fs::write(sources[0].join("main.go"), "2")?;
        let failed = refresh(&folder, &sources, async |_: &Path| bail!("no network")).await;
        assert!(failed.is_err());
        refresh(&folder, &sources, writing("third")).await?;
        assert!(made("third") && !made("first"));
        Ok(())
    }
}
