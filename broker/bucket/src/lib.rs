//! Where backups are kept: a bucket of S3, or a directory.
