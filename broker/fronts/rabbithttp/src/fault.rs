//! Errors, in the form in which RabbitMQ sends them.

use hyper::StatusCode;
use millrace_types::{ErrorCode, Refusal};
use serde_json::{Value, json};

#[derive(Debug)]
pub(crate) struct HttpFault {
    pub(crate) status: StatusCode,
    /// The reason in metrics.
    pub(crate) code: ErrorCode,
    reason: String,
    /// The fields of a health check that has failed.
    check: Option<Box<Value>>,
}

impl HttpFault {
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        let code = match status {
            StatusCode::UNAUTHORIZED => ErrorCode::Unauthenticated,
            StatusCode::SERVICE_UNAVAILABLE => ErrorCode::ShardUnavailable,
            _ => ErrorCode::InvalidArgument,
        };
        let reason = reason.into();
        Self {
            status,
            code,
            reason,
            check: None,
        }
    }

    pub(crate) fn bad(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, reason)
    }

    pub(crate) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason)
    }

    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    /// A health check that has failed. `details` is an object.
    pub(crate) fn unhealthy(reason: &str, mut details: Value) -> Self {
        details["status"] = "failed".into();
        details["reason"] = reason.into();
        Self {
            check: Some(Box::new(details)),
            ..Self::unavailable(reason)
        }
    }

    /// Names the part of the request that has failed.
    pub(crate) fn about(mut self, subject: &str) -> Self {
        self.reason = format!("{subject}: {}", self.reason);
        self
    }

    pub(crate) fn body(&self) -> Value {
        if let Some(check) = &self.check {
            return Value::clone(check);
        }
        let error = match self.status {
            StatusCode::BAD_REQUEST => "bad_request",
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => "not_authorized",
            StatusCode::NOT_FOUND => "Object Not Found",
            other => other.canonical_reason().unwrap_or_default(),
        };
        json!({"error": error, "reason": self.reason})
    }
}

impl From<Refusal> for HttpFault {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal.code {
            ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic | ErrorCode::Orphaned => {
                StatusCode::NOT_FOUND
            }
            ErrorCode::Unauthenticated | ErrorCode::CredentialExpired => StatusCode::UNAUTHORIZED,
            ErrorCode::Forbidden | ErrorCode::NotAllowed => StatusCode::FORBIDDEN,
            ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            code if code.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self {
            status,
            code: refusal.code,
            reason: refusal.message,
            check: None,
        }
    }
}
