//! A bucket of S3, Google Cloud Storage or Azure. `object_store` signs requests and reads listings;
//! the connections, time limits, repetitions and the words of errors are ours.

mod azure;
mod failure;
mod google;
mod proxy;
mod s3;
mod store;
mod transport;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use millrace_backup::{Bucket, BucketCall, BucketError, ListedObject};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _, PutPayload};

use self::failure::{Failure, Target};
use self::store::CloudStore;
use crate::location::CloudPlace;
use crate::{BucketSettings, key};

pub(crate) use proxy::Proxy;

/// The most that S3 takes in one request.
const OBJECT_BYTES_MAX: u64 = 5 << 30;

/// How long a bucket is waited for. No limit is on the time of a whole request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// For a TCP connection.
    pub(crate) connect: Duration,
    /// For the next byte in either direction.
    pub(crate) silence: Duration,
    /// Before the second attempt. Each further pause is twice as long.
    pub(crate) pause: Duration,
}

impl Patience {
    pub(crate) const USUAL: Self = Self {
        connect: Duration::from_secs(5),
        silence: Duration::from_secs(8),
        pause: Duration::from_millis(100),
    };
}

/// How many attempts a call may make, and how many of them may run into a time limit.
struct Attempts {
    all: u32,
    timed_out: u32,
}

/// Until a call has succeeded, a failure is likely a wrong setting, and somebody waits to hear it.
const AT_FIRST: Attempts = Attempts {
    all: 3,
    timed_out: 1,
};
/// Later, a backup is worth 25 s of pauses, in which a server can restart.
const ONCE_IT_WORKED: Attempts = Attempts {
    all: 9,
    timed_out: 4,
};

pub(crate) struct CloudBucket {
    store: CloudStore,
    url: String,
    /// Empty, or ends with `/`.
    prefix: String,
    target: Target,
    pause: Duration,
    has_worked: AtomicBool,
}

impl CloudBucket {
    pub(crate) fn new(
        place: CloudPlace,
        settings: &BucketSettings,
        patience: Patience,
        proxy: Option<Proxy>,
    ) -> Result<Self, BucketError> {
        let url = place.to_string();
        let mut prefix = place.prefix.clone();
        if !prefix.is_empty() {
            prefix.push('/');
        }
        let (store, target) =
            store::build(place, settings, patience, proxy).map_err(BucketError::Refused)?;
        Ok(Self {
            store,
            url,
            prefix,
            target,
            pause: patience.pause,
            has_worked: AtomicBool::new(false),
        })
    }

    fn path(&self, key: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{key}", self.prefix))
            .map_err(|_| BucketError::Refused(format!("{key:?} is not a valid key of an object")))
    }

    /// Repeats a request while that may help. Each attempt is signed anew, since a signature is
    /// valid for 15 minutes only.
    async fn repeat<T, F>(&self, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut made = Attempts {
            all: 0,
            timed_out: 0,
        };
        loop {
            // Asked first, to tell a failure of the identity's server from one of the bucket.
            let failure = match (self.store.log_in)().await {
                Err(error) => Failure::Identity(Box::new(Failure::of(&error))),
                Ok(()) => match request().await {
                    Err(error) => Failure::of(&error),
                    Ok(answer) => {
                        self.has_worked.store(true, Ordering::Relaxed);
                        return Ok(answer);
                    }
                },
            };
            let has_worked = self.has_worked.load(Ordering::Relaxed);
            let allowed = if has_worked { ONCE_IT_WORKED } else { AT_FIRST };
            made.all += 1;
            made.timed_out += u32::from(failure.is_timeout());
            if !failure.may_pass() || made.all >= allowed.all || made.timed_out >= allowed.timed_out
            {
                return Err(failure);
            }
            tokio::time::sleep(self.pause * (1 << (made.all - 1))).await;
        }
    }

    fn explain(&self, failure: &Failure, verb: &str, key: &str) -> BucketError {
        failure.explain(&self.target, &format!("{verb} {}/{key}", self.url))
    }

    async fn upload(&self, path: Path, payload: PutPayload) -> object_store::Result<()> {
        let store = Arc::clone(&self.store.objects);
        let mut upload = async move { store.put(&path, payload).await.map(drop) }.boxed();
        // The first poll hashes the whole payload, which must not hold up a thread of clients.
        let begin = move || ((&mut upload).now_or_never(), upload);
        match tokio::task::spawn_blocking(begin).await? {
            (Some(result), _) => result,
            (None, upload) => upload.await,
        }
    }

    async fn download(
        &self,
        path: &Path,
        range: Option<Range<u64>>,
    ) -> object_store::Result<Bytes> {
        let options = GetOptions::new().with_range(range);
        let answer = self.store.objects.get_opts(path, options).await?;
        let length = answer.range.end - answer.range.start;
        let mut content = Vec::new();
        let capacity = usize::try_from(length).unwrap_or(usize::MAX);
        if length > OBJECT_BYTES_MAX || content.try_reserve_exact(capacity).is_err() {
            return Err(object_store::Error::Generic {
                store: "bucket",
                source: Box::new(Failure::TooLarge(length)),
            });
        }
        let mut pieces = answer.into_stream();
        while let Some(piece) = pieces.try_next().await? {
            content.extend_from_slice(&piece);
        }
        Ok(content.into())
    }
}

impl Bucket for CloudBucket {
    fn url(&self) -> &str {
        &self.url
    }

    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let path = self.path(key::of_object(key)?)?;
            let payload: PutPayload = parts.into_iter().filter(|it| !it.is_empty()).collect();
            let result = match payload.content_length() as u64 {
                length if length > OBJECT_BYTES_MAX => Err(Failure::TooLarge(length)),
                _ => {
                    self.repeat(|| self.upload(path.clone(), payload.clone()))
                        .await
                }
            };
            result.map_err(|failure| self.explain(&failure, "write", key))
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BucketCall<'a, Bytes> {
        Box::pin(async move {
            let path = self.path(key::of_object(key)?)?;
            // HTTP has no empty range, and servers read positions as signed numbers.
            let is_empty = range
                .as_ref()
                .is_some_and(|it| it.is_empty() || it.start >= 1 << 62);
            let range = range.map(|it| {
                if is_empty {
                    0..1
                } else {
                    it.start..it.end.min(1 << 62)
                }
            });
            match self.repeat(|| self.download(&path, range.clone())).await {
                Ok(_) if is_empty => Ok(Bytes::new()),
                Ok(content) => Ok(content),
                Err(Failure::Answer { status: 416, .. }) => Ok(Bytes::new()),
                Err(failure) if failure.is_missing() => Err(BucketError::Missing(key.to_owned())),
                Err(failure) => Err(self.explain(&failure, "read", key)),
            }
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<ListedObject>> {
        Box::pin(async move {
            let path = self.path(key::of_directory(directory)?)?;
            let listed = |found: object_store::ObjectMeta| {
                let key = found.location.as_ref().strip_prefix(&self.prefix);
                // Consoles create an empty object for a directory, which has the directory's path.
                let key = key.filter(|_| found.location != path).map(str::to_owned);
                let bytes = found.size;
                std::future::ready(Ok(key.map(|key| ListedObject { key, bytes })))
            };
            let list = || {
                self.store
                    .objects
                    .list(Some(&path))
                    .try_filter_map(listed)
                    .try_collect()
            };
            let mut objects: Vec<ListedObject> = (self.repeat(list).await)
                .map_err(|failure| self.explain(&failure, "list", directory))?;
            objects.sort_unstable_by(|one, other| one.key.cmp(&other.key));
            Ok(objects)
        })
    }

    fn directories<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<String>> {
        Box::pin(async move {
            let path = self.path(key::of_directory(directory)?)?;
            let listing = (self
                .repeat(|| self.store.objects.list_with_delimiter(Some(&path)))
                .await)
                .map_err(|failure| self.explain(&failure, "list", directory))?;
            let names = listing.common_prefixes.iter().filter_map(Path::filename);
            let mut names: Vec<String> = names.map(str::to_owned).collect();
            names.sort_unstable();
            Ok(names)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketCall<'a, ()> {
        Box::pin(async move {
            let path = self.path(key::of_object(key)?)?;
            match self.repeat(|| self.store.objects.delete(&path)).await {
                Err(failure) if !failure.is_missing() => Err(self.explain(&failure, "delete", key)),
                _ => Ok(()),
            }
        })
    }
}

impl fmt::Debug for CloudBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CloudBucket").field(&self.url).finish()
    }
}
