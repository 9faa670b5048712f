//! A bucket in memory, with faults, for tests and the simulator.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{Bucket, BucketCall, BucketError, ListedObject};

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketOperation {
    /// [`Bucket::put`].
    Put,
    /// [`Bucket::get`].
    Get,
    /// [`Bucket::list`] or [`Bucket::directories`].
    List,
    /// [`Bucket::delete`].
    Delete,
}

/// What happens to a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BucketFate {
    /// It is carried out and answered.
    #[default]
    Served,
    /// It is not carried out, and fails as `Unavailable`.
    Lost,
    /// It is carried out, and fails as `Unavailable`.
    AnswerLost,
    /// It is not carried out, and fails as `Refused`.
    Refused,
}

/// Requests that a bucket has carried out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketTraffic {
    /// Objects written.
    pub puts: u64,
    /// Their size.
    pub bytes_put: u64,
    /// Objects or ranges read.
    pub gets: u64,
    /// Their size.
    pub bytes_got: u64,
}

type Hook = Arc<dyn Fn(BucketOperation, &str) -> BoxFuture<'static, BucketFate> + Send + Sync>;

/// A bucket in memory. Clones have the same objects, and each has its own faults.
#[derive(Clone, Default)]
pub struct MemoryBucket {
    content: Arc<Mutex<Content>>,
    hook: Option<Hook>,
}

#[derive(Default)]
struct Content {
    objects: BTreeMap<String, Bytes>,
    traffic: BucketTraffic,
}

impl MemoryBucket {
    /// Creates an empty bucket without faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The same objects, behind a hook that gets the kind and key of each request. The request
    /// waits for the hook's future, which can delay it, hang, or do something else before it.
    #[must_use]
    pub fn with_faults<F>(&self, hook: F) -> Self
    where
        F: Fn(BucketOperation, &str) -> BoxFuture<'static, BucketFate> + Send + Sync + 'static,
    {
        Self {
            content: Arc::clone(&self.content),
            hook: Some(Arc::new(hook)),
        }
    }

    /// A clone, as the functions of this crate take it.
    #[must_use]
    pub fn shared(&self) -> Arc<dyn Bucket> {
        Arc::new(self.clone())
    }

    /// All objects by key.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.lock().objects.clone()
    }

    /// Stores or replaces an object without a request.
    pub fn insert(&self, key: &str, content: impl Into<Bytes>) {
        self.lock().objects.insert(key.to_owned(), content.into());
    }

    /// Removes an object without a request.
    pub fn remove(&self, key: &str) {
        self.lock().objects.remove(key);
    }

    /// The requests of all clones so far.
    #[must_use]
    pub fn traffic(&self) -> BucketTraffic {
        self.lock().traffic
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn call<'a, T: Send>(
        &'a self,
        operation: BucketOperation,
        key: &'a str,
        serve: impl FnOnce(&mut Content) -> Result<T, BucketError> + Send + 'a,
    ) -> BucketCall<'a, T> {
        Box::pin(async move {
            let fate = match &self.hook {
                Some(hook) => hook(operation, key).await,
                None => BucketFate::Served,
            };
            let lost = || BucketError::Unavailable(format!("no answer for {key}"));
            match fate {
                BucketFate::Served => serve(&mut self.lock()),
                BucketFate::Lost => Err(lost()),
                BucketFate::AnswerLost => serve(&mut self.lock()).and_then(|_| Err(lost())),
                BucketFate::Refused => Err(BucketError::Refused(format!("no access to {key}"))),
            }
        })
    }
}

impl fmt::Debug for MemoryBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBucket").finish_non_exhaustive()
    }
}

impl Bucket for MemoryBucket {
    fn url(&self) -> &'static str {
        "memory://"
    }

    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BucketCall<'a, ()> {
        self.call(BucketOperation::Put, key, move |content| {
            let object = Bytes::from(parts.concat());
            content.traffic.puts += 1;
            content.traffic.bytes_put += object.len() as u64;
            content.objects.insert(key.to_owned(), object);
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BucketCall<'a, Bytes> {
        self.call(BucketOperation::Get, key, move |content| {
            let object = content.objects.get(key);
            let object = object.ok_or_else(|| BucketError::Missing(key.to_owned()))?;
            let inside = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(object.len());
            let Range { start, end } = range.unwrap_or(0..u64::MAX);
            let found = object.slice(inside(start)..inside(end.max(start)));
            content.traffic.gets += 1;
            content.traffic.bytes_got += found.len() as u64;
            Ok(found)
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
        self.call(BucketOperation::List, directory, move |content| {
            Ok(content.below(&prefix(directory)))
        })
    }

    fn directories<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<String>> {
        self.call(BucketOperation::List, directory, move |content| {
            let prefix = prefix(directory);
            let objects = content.below(&prefix);
            let names = objects.iter().filter_map(|object| {
                let (name, _) = object.key[prefix.len()..].split_once('/')?;
                Some(name.to_owned())
            });
            let mut names: Vec<String> = names.collect();
            names.sort();
            names.dedup();
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketCall<'a, ()> {
        self.call(BucketOperation::Delete, key, move |content| {
            content.objects.remove(key);
            Ok(())
        })
    }
}

impl Content {
    fn below(&self, prefix: &str) -> Vec<ListedObject> {
        let from = self.objects.range(prefix.to_owned()..);
        let below = from.take_while(|(key, _)| key.starts_with(prefix));
        let listed = below.map(|(key, object)| ListedObject {
            key: key.clone(),
            bytes: object.len() as u64,
        });
        listed.collect()
    }
}

fn prefix(directory: &str) -> String {
    match directory {
        "" => String::new(),
        _ => format!("{directory}/"),
    }
}
