//! Reads the body of a request within the memory budget.
//!
//! A signature covers the body, so the first request of a connection has to be read before its
//! client is known. Its bytes count as they arrive, in the share for unauthenticated clients. Later
//! requests wait for the memory of their announced size.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::http::request;
use millrace_front::{Link, Purpose, Reservation};
use millrace_types::ErrorCode;
use tokio::time::timeout;

use crate::coder::TARGET;
use crate::fault::{Fault, Shape};

/// Upper bound for the size of a request. A message of 1 MiB can have six times as many bytes in
/// JSON.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Time limit for the body of a request.
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// A larger request counts as a publish, since the head of a form does not name its action.
const OTHER_BYTES_MAX: usize = 16 << 10;

/// The body of a request, with its memory.
#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    purpose: Purpose,
    /// `None` while the bytes count as those of an unauthenticated client.
    memory: Option<Reservation>,
}

impl Body {
    /// Reads a body to its end.
    ///
    /// # Errors
    /// `InvalidParameterValue` if it is too long, `RequestThrottled`, `RequestTimeout`.
    pub(crate) async fn read(
        link: &Link,
        head: &request::Parts,
        body: Incoming,
    ) -> Result<Self, Fault> {
        let announced = body.size_hint().exact().map(usize::try_from);
        let announced = announced.map(|bytes| bytes.unwrap_or(usize::MAX));
        let bytes = announced.unwrap_or(REQUEST_BYTES_MAX);
        if bytes > REQUEST_BYTES_MAX {
            return Err(too_long());
        }
        let target = head.headers.get(TARGET).map(|it| it.as_bytes());
        let is_send = target.is_some_and(|it| it.starts_with(b"AmazonSQS.Send"));
        let purpose = match is_send || bytes > OTHER_BYTES_MAX {
            true => Purpose::Publish,
            false => Purpose::Other,
        };
        let memory = match link.is_unauthenticated() {
            true => None,
            false => link.reserve(purpose, announced.unwrap_or(0)).await?,
        };
        let Ok(bytes) = timeout(BODY_WITHIN, collect(link, body, memory.as_ref())).await else {
            let text = format!("The request did not arrive within {BODY_WITHIN:?}.");
            return Err(Fault::new(Shape::RequestTimeout, text));
        };
        Ok(Self {
            bytes: bytes?,
            purpose,
            memory,
        })
    }

    /// Moves the body to the memory of known clients, once its client is one.
    ///
    /// # Errors
    /// `RequestThrottled`.
    pub(crate) async fn count(&mut self, link: &Link) -> Result<(), Fault> {
        if self.memory.is_none() {
            self.memory = link.reserve(self.purpose, self.bytes.len()).await?;
        }
        link.consumed_all();
        Ok(())
    }
}

async fn collect(
    link: &Link,
    mut body: Incoming,
    memory: Option<&Reservation>,
) -> Result<Bytes, Fault> {
    let reserved = memory.and_then(|it| usize::try_from(it.bytes()).ok());
    let mut bytes = BytesMut::with_capacity(reserved.unwrap_or(0));
    while let Some(frame) = body.frame().await {
        let broken = |_| Fault::new(Shape::InvalidParameterValue, "The request is incomplete.");
        let Ok(data) = frame.map_err(broken)?.into_data() else {
            continue;
        };
        let length = bytes.len() + data.len();
        if length > REQUEST_BYTES_MAX {
            return Err(too_long());
        }
        if let Some(memory) = memory {
            Link::grow(Some(link), memory, length as u64).await?;
            link.consumed_all();
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}

fn too_long() -> Fault {
    let text = format!("A request must have at most {REQUEST_BYTES_MAX} bytes.");
    Fault::new(Shape::InvalidParameterValue, text).because(ErrorCode::MessageTooLarge)
}
