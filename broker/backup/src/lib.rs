//! Backups: their format, increments, pruning, verification and restore.

mod bucket;

pub use bucket::{Bucket, BucketCall, BucketError, ListedObject};
