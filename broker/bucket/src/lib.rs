//! Where backups are kept: S3, Google Cloud Storage, Azure Blob Storage, or a directory.
//!
//! [`open`] checks the settings and makes no request. The calls of a bucket need a tokio runtime.

mod cloud;
mod directory;
mod key;
mod location;
mod settings;
#[cfg(test)]
mod tests;

pub use settings::{BucketCredentials, BucketSettings, S3Options, open};
