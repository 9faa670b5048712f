//! Reads the fields of a request within their limits, and within the memory budget.

use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use millrace_front::{Link, Purpose, Reservation};
use tokio::time::{Instant, timeout_at};

use crate::query::Query;
use crate::reply::Fault;

/// Upper bound for the form of an action. A payload of 1 MiB fits, also if every byte is escaped.
const FORM_BYTES_MAX: usize = 4 << 20;
/// Upper bound for a form that is read before its sender is known. A token fits.
const SMALL_FORM_BYTES_MAX: usize = 8 << 10;
/// A form is in memory as it came, as fields, as a message, and in the reply.
const COPIES: usize = 4;
/// Upper bound for the fields of a query or form. Each takes memory, however short it is.
const FIELDS_MAX: usize = 64;
/// Time limit for a whole body.
const BODY_WITHIN: Duration = Duration::from_secs(30);

pub(crate) fn fields(encoded: &[u8]) -> Result<Query, Fault> {
    if encoded
        .split(|byte| *byte == b'&')
        .nth(FIELDS_MAX)
        .is_some()
    {
        let text = format!("The request has more than {FIELDS_MAX} fields.");
        return Err(Fault::new(StatusCode::BAD_REQUEST, text));
    }
    Ok(Query::parse(encoded))
}

/// The form of an action, and its memory.
pub(crate) async fn form(
    link: &Link,
    body: Incoming,
) -> Result<(Query, Option<Reservation>), Fault> {
    let bytes_max = announced(&body, FORM_BYTES_MAX)?;
    let memory = link.reserve(Purpose::Other, COPIES * bytes_max).await?;
    Ok((read(link, body, bytes_max).await?, memory))
}

/// The form of a login or logout.
pub(crate) async fn small_form(link: &Link, body: Incoming) -> Result<Query, Fault> {
    let bytes_max = announced(&body, SMALL_FORM_BYTES_MAX)?;
    read(link, body, bytes_max).await
}

/// The size of a body; `bytes_max` if it comes in chunks.
fn announced(body: &Incoming, bytes_max: usize) -> Result<usize, Fault> {
    let bytes = body.size_hint().exact().unwrap_or(bytes_max as u64);
    let bytes = usize::try_from(bytes).ok().filter(|it| *it <= bytes_max);
    bytes.ok_or_else(|| too_large(bytes_max))
}

async fn read(link: &Link, mut body: Incoming, bytes_max: usize) -> Result<Query, Fault> {
    let broken = || Fault::new(StatusCode::BAD_REQUEST, "The form did not arrive whole.");
    let (mut encoded, until) = (Vec::new(), Instant::now() + BODY_WITHIN);
    loop {
        let frame = timeout_at(until, body.frame()).await;
        let Some(frame) = frame.map_err(|_| broken())? else {
            return fields(&encoded);
        };
        let data = frame.map_err(|_| broken())?.into_data().unwrap_or_default();
        if encoded.len() + data.len() > bytes_max {
            return Err(too_large(bytes_max));
        }
        encoded.extend_from_slice(&data);
        link.consumed_all();
    }
}

fn too_large(bytes_max: usize) -> Fault {
    let text = format!("The form has more than {bytes_max} bytes.");
    Fault::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}
