//! Why a request failed, and how that is said to a user.
//!
//! Of a server's error only the code and the region are kept. Its other text may repeat the
//! request, with the access key's id and the session token.

use std::error::Error;
use std::io;

use hyper::http::response::Parts;
use millrace_backup::BucketError;
use object_store::client::{HttpError, HttpErrorKind};
use tokio_rustls::rustls::{self, CertificateError};

use crate::location::Provider;

/// Codes of answers with status 4xx after which the same request may succeed.
const PASSING_CODES: [&str; 5] = [
    "RequestTimeout",
    "OperationAborted",
    "IncompleteBody",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
];

/// The settings that errors name.
pub(super) struct Target {
    pub(super) provider: Provider,
    pub(super) bucket: String,
    pub(super) endpoint: String,
    pub(super) region: String,
    /// False if neither the system nor the settings have a CA.
    pub(super) has_roots: bool,
}

/// Each text goes on from the name of a server.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("cannot be reached: its name is not found")]
    UnknownHost,
    #[error("cannot be reached: {0}")]
    Unreachable(io::ErrorKind),
    #[error("cannot be reached through HTTPS_PROXY: {0}")]
    Proxy(String),
    #[error("is not trusted: {0}")]
    Untrusted(&'static str),
    #[error("does not complete a TLS handshake; check its port, and whether it is http://")]
    NoTls,
    #[error("does not answer in time")]
    Silent,
    #[error("closed the connection before its answer was complete")]
    Broken,
    /// An empty code or region was not in the answer.
    #[error("answers with status {status}{}{code}", if code.is_empty() { "" } else { ", " })]
    Answer {
        status: u16,
        code: String,
        region: String,
    },
    #[error("gives an answer that cannot be read")]
    Unreadable,
    #[error("has an object of {0} bytes, which is too large")]
    TooLarge(u64),
    /// The failure is that of the server which gives the workload its credentials.
    #[error("{0}")]
    Identity(Box<Self>),
}

impl Failure {
    /// The failure that the transport has put into the error.
    pub(super) fn of(error: &object_store::Error) -> Self {
        let found = causes(error).find_map(|cause| cause.downcast_ref::<Self>());
        found
            .cloned()
            .or_else(|| Self::of_batch(error))
            .unwrap_or(Self::Unreadable)
    }

    /// Azure deletes in batches, and has the status of a deletion in the body of a success.
    fn of_batch(error: &object_store::Error) -> Option<Self> {
        let text = error.to_string();
        let status = text.rsplit_once("(code: ")?.1.get(..3)?.parse().ok()?;
        let code = match status {
            403 => "AccessDenied",
            404 => "BlobNotFound",
            _ => "DeleteFailed",
        };
        let (code, region) = (code.to_owned(), String::new());
        Some(Self::Answer {
            status,
            code,
            region,
        })
    }

    pub(super) fn of_request(error: &hyper_util::client::legacy::Error) -> Self {
        if let Some(own) = causes(error).find_map(|cause| cause.downcast_ref::<Self>()) {
            return own.clone();
        }
        if let Some(tls) = causes(error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
            return match tls {
                rustls::Error::InvalidCertificate(why) => Self::Untrusted(distrust(why)),
                _ if error.is_connect() => Self::NoTls,
                _ => Self::Broken,
            };
        }
        if !error.is_connect() {
            let mut errors = causes(error).filter_map(|it| it.downcast_ref::<hyper::Error>());
            let is_not_http = errors.any(hyper::Error::is_parse);
            return if is_not_http {
                Self::Unreadable
            } else {
                Self::Broken
            };
        }
        // The connector's error has no other way to tell this.
        if causes(error).any(|cause| cause.to_string().starts_with("dns error")) {
            return Self::UnknownHost;
        }
        let last = causes(error)
            .filter_map(|it| it.downcast_ref::<io::Error>())
            .last();
        Self::Unreachable(last.map_or(io::ErrorKind::NotConnected, io::Error::kind))
    }

    pub(super) fn of_answer(head: &Parts, body: &str) -> Self {
        let header = head.headers.get("x-amz-bucket-region");
        let region = header.and_then(|it| it.to_str().ok());
        Self::Answer {
            status: head.status.as_u16(),
            code: word(element(body, "Code")),
            region: word(region.or_else(|| element(body, "Region"))),
        }
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Answer { code, .. } if code == "NoSuchKey" || code == "BlobNotFound")
    }

    pub(super) fn is_timeout(&self) -> bool {
        match self {
            Self::Identity(failure) => failure.is_timeout(),
            // A resolver that does not answer takes as long.
            Self::Silent | Self::Unreachable(io::ErrorKind::TimedOut) | Self::UnknownHost => true,
            _ => false,
        }
    }

    /// True if the same request may succeed later.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            Self::UnknownHost
            | Self::Unreachable(_)
            | Self::Proxy(_)
            | Self::Silent
            | Self::Broken => true,
            Self::Untrusted(_) | Self::NoTls | Self::Unreadable | Self::TooLarge(_) => false,
            Self::Identity(failure) => failure.may_pass(),
            Self::Answer { status, code, .. } => {
                matches!(status, 408 | 429 | 500 | 502..=504) || PASSING_CODES.contains(&&**code)
            }
        }
    }

    /// `action` is a verb and its object, such as `read s3://backups/main/x`.
    pub(super) fn explain(&self, target: &Target, action: &str) -> BucketError {
        let (endpoint, name) = (&target.endpoint, target.provider.name());
        let text = match self {
            Self::Identity(failure) if matches!(**failure, Self::Unreadable) => {
                "workload identity gives no credentials: its token or answer cannot be read".into()
            }
            Self::Identity(_) => {
                format!("workload identity gives no credentials: its server {self}")
            }
            Self::Untrusted(_) if !target.has_roots => format!(
                "the endpoint {endpoint} is not trusted: this system has no CA certificates; \
                 give the endpoint's CA"
            ),
            Self::UnknownHost | Self::Unreachable(_) | Self::Untrusted(_) | Self::NoTls => {
                format!("the endpoint {endpoint} {self}")
            }
            Self::Unreadable => format!("the endpoint {endpoint} {self}; check that it is {name}"),
            Self::TooLarge(bytes) => format!("cannot {action}: {bytes} bytes are too many"),
            _ => (self.wrong_setting(target, action))
                .unwrap_or_else(|| format!("cannot {action}: the endpoint {endpoint} {self}")),
        };
        if self.may_pass() {
            return BucketError::Unavailable(text);
        }
        BucketError::Refused(text)
    }

    fn wrong_setting(&self, target: &Target, action: &str) -> Option<String> {
        let Self::Answer {
            status,
            code,
            region,
        } = self
        else {
            return None;
        };
        let Target {
            bucket,
            endpoint,
            region: given,
            ..
        } = target;
        let name = target.provider.name();
        let is_elsewhere = !region.is_empty() && region != given;
        Some(match code.as_str() {
            "SignatureDoesNotMatch" => format!("the secret access key is wrong for {endpoint}"),
            "InvalidAccessKeyId" => format!("the access key id is not known at {endpoint}"),
            "ExpiredToken" | "InvalidToken" | "InvalidTokenId" => {
                format!("the session token is wrong or has expired for {endpoint}")
            }
            "AuthenticationRequired" | "AuthenticationFailed" | "AuthorizationFailure" => {
                format!("{endpoint} does not accept the credentials ({code})")
            }
            "InvalidObjectState" | "BlobArchived" => {
                format!("cannot {action}: it is archived, and has to be thawed first")
            }
            "NoSuchBucket" | "ContainerNotFound" => {
                format!("the bucket {bucket} does not exist at {endpoint}")
            }
            "InvalidBucketName" => format!("{bucket} is not a valid name of a bucket"),
            "RequestTimeTooSkewed" => {
                format!("the clocks of this machine and of {endpoint} differ too much")
            }
            "AccessDenied" | "AuthorizationPermissionMismatch" => {
                format!("the credentials have no permission to {action}")
            }
            _ if is_elsewhere && matches!(status, 301 | 307 | 400) => {
                format!("the bucket {bucket} is in the region {region}, not in {given}")
            }
            "PermanentRedirect" | "InvalidRegion" | "IllegalLocationConstraintException" => {
                format!("the bucket {bucket} is not in the region {given}")
            }
            "" if *status < 500 && !self.may_pass() => format!(
                "the endpoint {endpoint} does not answer like {name} (status {status}); \
                 check its port, and whether it is https://"
            ),
            _ => return None,
        })
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        Self::new(HttpErrorKind::Unknown, failure)
    }
}

/// The error and its sources. `io::Error` leaves out the error that it wraps, so that is added.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<io::Error>() {
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

fn distrust(why: &CertificateError) -> &'static str {
    match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is from an unknown CA; give that CA"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate is for another name"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired"
        }
        _ => "its certificate is not valid for a server, or not yet",
    }
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

/// The text if it is safe to show, and nothing otherwise.
fn word(text: Option<&str>) -> String {
    let text = text.filter(|it| it.len() <= 64 && crate::location::is_name(it));
    text.unwrap_or_default().to_owned()
}
