//! What a page or an action answers, before the server adds its headers.

use std::fmt::Display;

use bytes::Bytes;
use hyper::StatusCode;
use maud::{Html, html};
use millrace_types::{ErrorCode, Refusal};

use crate::layout;
use crate::text::Plain;
use crate::visit::Visit;

/// Fields that have another name in a query than in the call that refuses them.
const FIELD_NAMES: [(&str, &str); 5] = [
    ("page_token", "after"),
    ("header_value", "value"),
    ("cause.queue", "queue"),
    ("cause.reason", "reason"),
    ("cause.note", "note"),
];

/// A whole HTTP response.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) content_type: &'static str,
    pub(crate) body: Bytes,
    /// Makes the browser save the body under this name, of the characters `[A-Za-z0-9._-]`.
    pub(crate) attachment: Option<String>,
    /// The URL for the header `Location`.
    pub(crate) redirect: Option<String>,
}

/// The reason why a request fails, to be shown as a page.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
}

impl Reply {
    /// Status 200 with any body.
    pub(crate) fn new(content_type: &'static str, body: impl Into<Bytes>) -> Self {
        Self {
            status: StatusCode::OK,
            content_type,
            body: body.into(),
            attachment: None,
            redirect: None,
        }
    }

    /// Status 200 with a whole document.
    pub(crate) fn html(document: Html) -> Self {
        Self::new("text/html; charset=utf-8", document.into_string())
    }

    /// Status 303. Only the URL of an identity provider is not relative.
    pub(crate) fn redirect(to: impl Display) -> Self {
        Self {
            status: StatusCode::SEE_OTHER,
            redirect: Some(to.to_string()),
            ..Self::new("text/plain; charset=utf-8", Bytes::new())
        }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }
}

impl Fault {
    pub(crate) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { status, text }
    }

    /// Status 400 because of one field of the query or form.
    pub(crate) fn field(field: &str, why: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, format!("{field}: {why}"))
    }

    /// The error page. It has no navigation if the request has not passed the guards.
    pub(crate) fn reply(&self, visit: Option<&Visit<'_>>) -> Reply {
        let reply = match visit {
            Some(visit) => layout::page(visit, self.title(), self.explained()),
            None => layout::bare(self.title(), self.explained()),
        };
        reply.with_status(self.status)
    }

    pub(crate) fn title(&self) -> &'static str {
        match self.status.as_u16() {
            400 => "That request is not valid",
            401 => "Please log in",
            403 => "That is not allowed",
            404 => "Not found",
            409 => "That is not possible now",
            429 => "Too many requests",
            503 => "The cluster does not answer",
            _ => "That did not work",
        }
    }

    /// The content of the error page.
    pub(crate) fn explained(&self) -> Html {
        let is_outage = self.status.is_server_error();
        html! {
            header { div { small { "Error " (self.status.as_u16()) } h1 { (self.title()) } } }
            section.why.bad[is_outage].warn[!is_outage] { p { (Plain(&self.text)) } }
        }
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let status = match (refusal.code, refusal.code.grpc_code()) {
            (ErrorCode::Overloaded, _) | (_, 14) => StatusCode::SERVICE_UNAVAILABLE,
            (_, 3 | 11) => StatusCode::BAD_REQUEST,
            (_, 5) => StatusCode::NOT_FOUND,
            (_, 7) => StatusCode::FORBIDDEN,
            (_, 16) => StatusCode::UNAUTHORIZED,
            (_, 13) => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };
        let mut renamed = FIELD_NAMES.into_iter().filter_map(|(in_call, in_query)| {
            let why = refusal.message.strip_prefix(in_call)?.strip_prefix(": ")?;
            Some(format!("{in_query}: {why}"))
        });
        let text = renamed.next();
        Self::new(status, text.unwrap_or(refusal.message))
    }
}

#[cfg(test)]
mod tests {
    use millrace_cluster::argument::invalid;

    use super::*;

    #[test]
    fn a_refused_field_has_the_name_that_the_query_gives_it() {
        let fault = Fault::from(invalid("page_token", "is no token"));
        assert_eq!(fault.status, 400);
        assert_eq!(fault.text, "after: is no token");
    }
}
