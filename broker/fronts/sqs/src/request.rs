//! Reads the body of a request within the memory budget.
//!
//! A signature covers the body, so the first request of a connection has to be read before its
//! client is known. Its bytes count as they arrive, in the share for unauthenticated clients. If
//! others fill that share, only the hash of the body is kept: the signature still logs the
//! connection in, and the client is told to repeat the request. Later requests wait for the memory
//! of their announced size.

use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::http::request;
use millrace_front::{Link, Purpose, Reservation};
use millrace_types::ErrorCode;
use sha2::{Digest as _, Sha256};
use tokio::time::{sleep, timeout};

use crate::coder::TARGET;
use crate::fault::{Fault, Shape};
use crate::signature::Payload;

/// Upper bound for the size of a request. A message of 1 MiB can have six times as many bytes in
/// JSON.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Time limit for the body of a request.
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// Time for which a first request waits for memory, before its body is dropped.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// Interval at which a slower one checks whether it waits for memory.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A larger request counts as a publish, since the head of a form does not name its action.
const OTHER_BYTES_MAX: usize = 16 << 10;

/// The body of a request, with its memory.
#[derive(Debug)]
pub(crate) struct Body {
    /// Empty if the body was dropped.
    pub(crate) bytes: Bytes,
    /// The SHA-256 of a body for which there was no memory.
    dropped: Option<[u8; 32]>,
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
        let mut read = Self {
            bytes: Bytes::new(),
            dropped: None,
            purpose,
            memory,
        };
        let Ok(collected) = timeout(BODY_WITHIN, read.collect(link, body)).await else {
            let text = format!("The request did not arrive within {BODY_WITHIN:?}.");
            return Err(Fault::new(Shape::RequestTimeout, text));
        };
        collected.map(|()| read)
    }

    /// What the signature covers.
    pub(crate) fn payload(&self) -> Payload<'_> {
        self.dropped
            .map_or(Payload::Bytes(&self.bytes), Payload::Hash)
    }

    /// Moves the body to the memory of known clients, once its client is one.
    ///
    /// # Errors
    /// `RequestThrottled`, also if the body was not kept.
    pub(crate) async fn count(&mut self, link: &Link) -> Result<(), Fault> {
        if self.dropped.is_some() {
            let text = "The request was not applied: connections without a login have taken their \
                        memory. This connection has logged in now; send the request again.";
            return Err(Fault::new(Shape::RequestThrottled, text));
        }
        if self.memory.is_none() {
            self.memory = link.reserve(self.purpose, self.bytes.len()).await?;
        }
        link.consumed_all();
        Ok(())
    }

    async fn collect(&mut self, link: &Link, mut body: Incoming) -> Result<(), Fault> {
        let memory = self.memory.as_ref();
        let reserved = memory.and_then(|it| usize::try_from(it.bytes()).ok());
        let mut bytes = BytesMut::with_capacity(reserved.unwrap_or(0));
        let mut starved = pin!(starved(link));
        loop {
            let data = tokio::select! {
                biased;
                data = next(&mut body, bytes.len()) => data?,
                () = &mut starved, if memory.is_none() => {
                    self.dropped = Some(hash_only(link, bytes, body).await?);
                    return Ok(());
                }
            };
            let Some(data) = data else {
                self.bytes = bytes.freeze();
                return Ok(());
            };
            if let Some(memory) = memory {
                Link::grow(Some(link), memory, (bytes.len() + data.len()) as u64).await?;
                link.consumed_all();
            }
            bytes.extend_from_slice(&data);
        }
    }
}

/// Resolves when a first request has had its time, and its connection waits for memory.
async fn starved(link: &Link) {
    sleep(FIRST_WAIT_MAX).await;
    while !link.waits_for_unauthenticated_memory() {
        sleep(LOOK_EVERY).await;
    }
}

/// Reads the rest of a body without keeping anything, and returns the SHA-256 of all of it.
async fn hash_only(link: &Link, start: BytesMut, mut body: Incoming) -> Result<[u8; 32], Fault> {
    let mut length = start.len();
    let mut hash = Sha256::new_with_prefix(start);
    link.consumed_all();
    while let Some(data) = next(&mut body, length).await? {
        length += data.len();
        hash.update(data);
        link.consumed_all();
    }
    Ok(hash.finalize().into())
}

/// The bytes that follow the first `before` of a body; `None` at its end. Cancel-safe.
async fn next(body: &mut Incoming, before: usize) -> Result<Option<Bytes>, Fault> {
    while let Some(frame) = body.frame().await {
        let broken = |_| Fault::new(Shape::InvalidParameterValue, "The request is incomplete.");
        let Ok(data) = frame.map_err(broken)?.into_data() else {
            continue;
        };
        if before + data.len() > REQUEST_BYTES_MAX {
            return Err(too_long());
        }
        return Ok(Some(data));
    }
    Ok(None)
}

fn too_long() -> Fault {
    let text = format!("A request must have at most {REQUEST_BYTES_MAX} bytes.");
    Fault::new(Shape::InvalidParameterValue, text).because(ErrorCode::MessageTooLarge)
}
