//! Which keys are valid. Keys come from manifests, so one must never lead out of its bucket.

use millrace_backup::BucketError;

/// The limit of S3.
const KEY_BYTES_MAX: usize = 1024;

/// True for names with `/` between them, of which none is empty, `.` or `..`.
pub(crate) fn is_valid(key: &str) -> bool {
    let is_name = |part| !matches!(part, "" | "." | "..");
    key.len() <= KEY_BYTES_MAX && key.split('/').all(is_name) && !key.contains(char::is_control)
}

pub(crate) fn of_object(key: &str) -> Result<&str, BucketError> {
    if is_valid(key) {
        return Ok(key);
    }
    let start: String = key.chars().take(100).collect();
    Err(BucketError::Refused(format!(
        "{start:?} is not a valid key of an object"
    )))
}

/// The key of a directory, without a `/` at its end. The top is `""`.
pub(crate) fn of_directory(directory: &str) -> Result<&str, BucketError> {
    match directory.strip_suffix('/').unwrap_or(directory) {
        "" => Ok(""),
        key => of_object(key),
    }
}
