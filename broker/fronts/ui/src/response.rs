//! Gives a reply the headers that keep a browser from running, framing or storing it, and counts
//! it in the memory budget until it is written.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode};
use millrace_front::{Link, Portion};
use millrace_types::ErrorCode;

use crate::reply::Reply;

/// Adds the last slash to a prefix that a proxy has removed from the path. Only the browser knows
/// that it is missing, and no file can be loaded by a relative URL until it is there.
const ADD_SLASH: &str = concat!(
    r#"<script>location.pathname.endsWith("/")||"#,
    r#"location.replace(location.href.replace(/^[^?#]*/,"$&/"))</script>"#
);

/// The hash is that of the script in `ADD_SLASH`.
const POLICY: &str = "default-src 'none'; \
    script-src 'self' 'sha256-DbbRs4qGtyIkjhhkJpOQNJDJ6d3NoM8thguq1ffTydY='; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'; \
    base-uri 'none'";

const ALWAYS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers send `Origin: null` with a form.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
];

/// Headers that replace or add to the usual ones.
pub(crate) type ExtraHeaders = Vec<(&'static str, String)>;

struct CountedBody {
    bytes: Bytes,
    _memory: Option<Portion>,
}

impl AsRef<[u8]> for CountedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The page at the root of the folder, with the script that mends its URL.
pub(crate) fn at_root(mut reply: Reply) -> Reply {
    let text = std::str::from_utf8(&reply.body).unwrap_or_default();
    if let Some((head, rest)) = text.split_once("</head>") {
        reply.body = format!("{head}{ADD_SLASH}</head>{rest}").into();
    }
    reply
}

pub(crate) fn finish(link: &Link, reply: Reply, mut extra: ExtraHeaders) -> Response<Full<Bytes>> {
    if let Some(reason) = refusal_of(reply.status) {
        link.count_refusals(reason, 1);
    }
    extra.push(("content-type", reply.content_type.to_owned()));
    extra.extend(reply.redirect.map(|to| ("location", to)));
    if let Some(name) = reply.attachment {
        let disposition = format!("attachment; filename=\"{name}\"");
        extra.push(("content-disposition", disposition));
    }
    match reply.status.as_u16() {
        401 => extra.push(("www-authenticate", "Bearer realm=\"Millrace\"".to_owned())),
        405 => extra.push(("allow", "GET, HEAD".to_owned())),
        429 | 503 => extra.push(("retry-after", "5".to_owned())),
        _ => {}
    }
    let memory = link.unread().map(|it| it.enter(reply.body.len() as u64));
    let mut response = Response::new(Full::new(Bytes::from_owner(CountedBody {
        bytes: reply.body,
        _memory: memory,
    })));
    *response.status_mut() = reply.status;
    let headers = response.headers_mut();
    for (name, value) in ALWAYS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    for (name, value) in extra {
        if let Ok(value) = HeaderValue::try_from(value.into_bytes()) {
            if name != "set-cookie" {
                headers.remove(name);
            }
            headers.append(name, value);
        }
    }
    response
}

/// The reason under which metrics count a status.
fn refusal_of(status: StatusCode) -> Option<ErrorCode> {
    match status.as_u16() {
        400 | 405 | 413 => Some(ErrorCode::InvalidArgument),
        401 => Some(ErrorCode::Unauthenticated),
        403 => Some(ErrorCode::Forbidden),
        429 => Some(ErrorCode::Overloaded),
        500 => Some(ErrorCode::Internal),
        503 => Some(ErrorCode::ShardUnavailable),
        _ => None,
    }
}
