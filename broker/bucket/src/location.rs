//! Reads the URLs of buckets and endpoints. No error repeats a URL, which may have a password.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use crate::key;

/// Leaves room for the keys of a backup within the 1024 bytes that S3 allows.
const PREFIX_BYTES_MAX: usize = 700;
/// The limit of Linux for a path.
const URL_BYTES_MAX: usize = 4096;
const FORMS: &str = "write s3://BUCKET/PREFIX, the same with gs:// or az://, or file:///DIRECTORY";

/// What the URL of a bucket names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Directory(PathBuf),
    Cloud(CloudPlace),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CloudPlace {
    pub(crate) provider: Provider,
    pub(crate) bucket: String,
    /// Empty, or a valid key.
    pub(crate) prefix: String,
}

impl Provider {
    /// The provider of a URL, and what follows the scheme.
    pub(crate) fn of(url: &str) -> Option<(Self, &str)> {
        let mut all = [Self::S3, Self::Google, Self::Azure].into_iter();
        all.find_map(|it| Some((it, url.strip_prefix(it.scheme())?)))
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::S3 => "S3",
            Self::Google => "Google Cloud Storage",
            Self::Azure => "Azure Blob Storage",
        }
    }

    const fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3://",
            Self::Google => "gs://",
            Self::Azure => "az://",
        }
    }
}

impl Location {
    /// Paths and prefixes are taken as they are written: `%` is not an escape.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let invalid = |why: &str| Err(format!("the bucket's URL {why}"));
        if url.is_empty() {
            return invalid(&format!("is empty; {FORMS}"));
        }
        if url.len() > URL_BYTES_MAX || url.contains(char::is_control) {
            return invalid("is too long, or has a control character");
        }
        let path = url.strip_prefix("file://").unwrap_or(url);
        if path.starts_with('/') {
            return Ok(Self::Directory(PathBuf::from(path).components().collect()));
        }
        let Some((provider, rest)) = Provider::of(url) else {
            return invalid(&match url.split_once("://") {
                Some(("http" | "https", _)) => {
                    format!("is a web address; {FORMS}, and give the server as the endpoint")
                }
                Some(("file", _)) | None => format!("is not an absolute path; {FORMS}"),
                Some(_) => format!("has an unknown scheme; {FORMS}"),
            });
        };
        if rest.contains(['@', '?', '#']) {
            return invalid("must not have a user, a password or a query; give credentials apart");
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_name(bucket) {
            let scheme = provider.scheme();
            return invalid(&format!("has no valid name of a bucket after {scheme}"));
        }
        let prefix = prefix.trim_end_matches('/');
        if !prefix.is_empty() && !key::is_valid(prefix) {
            return invalid("has a prefix with an empty part, `.` or `..`");
        }
        if prefix.len() > PREFIX_BYTES_MAX {
            return invalid(&format!(
                "has a prefix of more than {PREFIX_BYTES_MAX} bytes"
            ));
        }
        Ok(Self::Cloud(CloudPlace {
            provider,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        }))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(root) => write!(f, "file://{}", root.display()),
            Self::Cloud(place) => place.fmt(f),
        }
    }
}

impl fmt::Display for CloudPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.provider.scheme();
        match self.prefix.as_str() {
            "" => write!(f, "{scheme}{}", self.bucket),
            prefix => write!(f, "{scheme}{}/{prefix}", self.bucket),
        }
    }
}

/// The endpoint without a `/` at its end; empty if none is given.
///
/// This is stricter than the rules for URLs, because `object_store` panics on one that it cannot
/// read.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(String::new());
    }
    if text.contains(['@', '?', '#']) {
        return Err("the endpoint must not have a user, a password or a query".to_owned());
    }
    let Some(("http" | "https", rest)) = text.split_once("://") else {
        return Err("the endpoint must begin with https:// or http://".to_owned());
    };
    let mut parts = rest.trim_end_matches('/').split('/');
    let is_valid = parts.next().is_some_and(is_authority) && parts.all(is_name);
    if !is_valid || text.len() > URL_BYTES_MAX {
        return Err("the endpoint is not a valid URL; write https://HOST:PORT".to_owned());
    }
    Ok(text.trim_end_matches('/').to_owned())
}

/// The host of a valid endpoint; `None` if that is an IP address.
pub(crate) fn host_name(endpoint: &str) -> Option<&str> {
    let host = endpoint.split_once("://")?.1.split([':', '/']).next()?;
    (is_name(host) && host.parse::<Ipv4Addr>().is_err()).then_some(host)
}

/// True for text that can be a bucket, a region or a host, and needs no escape in a URL.
pub(crate) fn is_name(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '.' | '_');
    text.len() <= 255
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(is_allowed)
}

fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, port),
        _ => (text, "443"),
    };
    if port.starts_with('+') || !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return false;
    }
    if let Some(address) = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    // A host whose last label is a number has to be an address.
    let last = host
        .trim_end_matches('.')
        .rsplit('.')
        .next()
        .unwrap_or(host);
    if last.bytes().all(|it| it.is_ascii_digit()) || last.to_lowercase().starts_with("0x") {
        return host.parse::<Ipv4Addr>().is_ok();
    }
    is_name(host)
}
