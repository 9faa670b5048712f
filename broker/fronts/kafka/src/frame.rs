//! The headers of requests and responses.

use std::io;

use bytes::{BufMut as _, Bytes};
use kafka_protocol::messages::{ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Encodable, HeaderVersion, Message, StrBytes};
use tracing::error;

use crate::reader::{Encoding, Malformed, Reader};

/// The first version of the request header that has tagged fields. Requests with it are flexible.
const FLEXIBLE_HEADER: i16 = 2;

/// A request behind its key and version.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) correlation_id: i32,
    pub(crate) client_id: StrBytes,
    pub(crate) body: Reader,
}

impl Request {
    pub(crate) fn parse(key: ApiKey, version: i16, bytes: Bytes) -> Result<Self, Malformed> {
        // The client id has a fixed length in all versions.
        let mut header = Reader::new(bytes, Encoding::Fixed);
        let correlation_id = header.i32()?;
        let client_id = header.nullable_string()?.unwrap_or_default();
        let mut body = match key.request_header_version(version) >= FLEXIBLE_HEADER {
            true => header.encoded_as(Encoding::Flexible),
            false => header,
        };
        body.tags()?;
        Ok(Self {
            correlation_id,
            client_id,
            body,
        })
    }
}

/// Encodes a response with its length and header. A version that the library has dropped gets the
/// layout of its oldest one; `old_versions` has those that differ from it.
pub(crate) fn encode<R>(correlation_id: i32, version: i16, response: &R) -> io::Result<Bytes>
where
    R: Encodable + HeaderVersion + Message,
{
    let version = version.max(R::VERSIONS.min);
    let header = ResponseHeader::default().with_correlation_id(correlation_id);
    let header_version = R::header_version(version);
    let encoded = response.compute_size(version).and_then(|body_bytes| {
        let length = header.compute_size(header_version)? + body_bytes;
        let mut out = Vec::with_capacity(size_of::<i32>() + length);
        out.put_i32(i32::try_from(length)?);
        header.encode(&mut out, header_version)?;
        response.encode(&mut out, version)?;
        Ok(out.into())
    });
    encoded.map_err(|error| {
        let response = std::any::type_name::<R>();
        error!(response, version, %error, "a response cannot be encoded");
        io::Error::other(error.to_string())
    })
}
