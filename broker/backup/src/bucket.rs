//! The interface to the place where backups are kept. Brokers use S3 or a directory
//! (`millrace-bucket`); tests and the simulator use memory.

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Objects by key. A key is relative to the bucket's prefix, and has `/` between its parts.
///
/// An object appears whole or not at all, and is durable when `put` returns. Every call ends: an
/// implementation has timeouts, and repeats a failed request a few times.
pub trait Bucket: Debug + Send + Sync + 'static {
    /// The URL for messages. It has no credentials.
    fn url(&self) -> &str;

    /// Stores an object, whose content is the parts one after the other.
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> BucketCall<'a, ()>;

    /// Reads an object, or a range of it. Returns fewer bytes if the object ends within the range,
    /// and none if it ends before.
    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BucketCall<'a, Bytes>;

    /// All objects below a directory, in the order of their keys.
    fn list<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<ListedObject>>;

    /// The names of the directories directly below a directory, in order. `""` is the top.
    fn directories<'a>(&'a self, directory: &'a str) -> BucketCall<'a, Vec<String>>;

    /// Deletes an object. It is no error if there is none.
    fn delete<'a>(&'a self, key: &'a str) -> BucketCall<'a, ()>;
}

/// A call of a [`Bucket`].
pub type BucketCall<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// Its whole key.
    pub key: String,
    /// Its size.
    pub bytes: u64,
}

/// Why a call failed. The texts name the object and the cause, and never a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// There is no object with this key.
    #[error("the object {0} is missing")]
    Missing(String),
    /// Wrong credentials, missing rights, or no such bucket: trying again will not help.
    #[error("{0}")]
    Refused(String),
    /// The bucket did not answer, or failed. A write may have happened.
    #[error("{0}")]
    Unavailable(String),
}
