//! A directory as a bucket: each object is a file. All work is done on tokio's blocking threads.

mod files;

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use millrace_backup::{Bucket, BucketCall, BucketError, ListedObject};

use crate::key;

/// A file system shows no progress, and a network's may hang for ever. This is enough for a pack
/// of 64 MiB at 1 Mbit/s.
const CALL_TIME_MAX: Duration = Duration::from_mins(10);

#[derive(Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    url: String,
}

/// What a call does to its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Write,
    Read,
    List,
    Delete,
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Self {
        let url = format!("file://{}", root.display());
        Self { root, url }
    }

    async fn call<T: Send + 'static>(
        &self,
        verb: Verb,
        key: &str,
        work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BucketError> {
        let key = match verb {
            Verb::List => key::of_directory(key)?,
            Verb::Write | Verb::Read | Verb::Delete => key::of_object(key)?,
        };
        let (root, key) = (self.root.clone(), key.to_owned());
        let working = tokio::task::spawn_blocking(move || {
            check_root(&root, verb)?;
            work(&root, &key).map_err(|error| explain(&error, verb, &root, key))
        });
        let why = match tokio::time::timeout(CALL_TIME_MAX, working).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) => "was not reached, because the process stops",
            Err(_) => "does not answer",
        };
        let root = self.root.display();
        Err(BucketError::Unavailable(format!(
            "the directory {root} {why}"
        )))
    }
}

impl Bucket for Directory {
    fn url(&self) -> &str {
        &self.url
    }

    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BucketCall<'a, ()> {
        let write = move |root: &Path, key: &str| files::write(root, key, &parts);
        self.call(Verb::Write, key, write).boxed()
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BucketCall<'a, Bytes> {
        let range = range.unwrap_or(0..u64::MAX);
        let read = move |root: &Path, key: &str| files::read(&root.join(key), range);
        self.call(Verb::Read, key, read).boxed()
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
        self.call(Verb::List, directory, files::list).boxed()
    }

    fn directories<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<String>> {
        self.call(Verb::List, directory, files::directories).boxed()
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketCall<'a, ()> {
        self.call(Verb::Delete, key, files::delete).boxed()
    }
}

/// A write creates the root, but not its parent: that is likely a volume that is not mounted.
fn check_root(root: &Path, verb: Verb) -> Result<(), BucketError> {
    let needed = match root.parent() {
        Some(parent) if verb == Verb::Write && !root.exists() => parent,
        _ => root,
    };
    let shown = needed.display();
    Err(BucketError::Refused(match needed.metadata() {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => format!("{shown} is not a directory"),
        Err(error) if files::is_absent(&error) => format!("the directory {shown} does not exist"),
        Err(error) => format!("cannot use the directory {shown}: {error}"),
    }))
}

fn explain(error: &io::Error, verb: Verb, root: &Path, key: String) -> BucketError {
    let verb = match verb {
        Verb::Read if files::is_absent(error) => return BucketError::Missing(key),
        Verb::Read => "read",
        Verb::Write => "write",
        Verb::List => "list",
        Verb::Delete => "delete",
    };
    let text = format!("cannot {verb} {}: {error}", root.join(key).display());
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => BucketError::Refused(text),
        _ => BucketError::Unavailable(text),
    }
}
