//! Where backups are kept: a bucket of S3, or a directory.
//!
//! [`open`] checks the settings and makes no request. The calls of a bucket need a tokio runtime.

mod directory;
mod key;
mod location;
mod s3;
mod settings;
#[cfg(test)]
mod tests;

pub use settings::{BucketCredentials, BucketSettings, open};
