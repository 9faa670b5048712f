//! The messages of a shared stream. Field numbers never change once they are released.

use bytes::Bytes;
use prost::Message;
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::{Code, Status};

/// Pieces of several substreams, in the order in which they were written.
#[derive(Clone, PartialEq, Message)]
pub struct Parcel {
    #[prost(message, repeated, tag = "1")]
    pub(super) pieces: Vec<ParcelPiece>,
}

/// What one end of a substream tells the other. The fields count in their order.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ParcelPiece {
    /// The caller chooses the number.
    #[prost(uint64, tag = "1")]
    pub(super) substream: u64,
    #[prost(message, optional, boxed, tag = "2")]
    pub(super) open: Option<Box<SubstreamOpen>>,
    /// Decoding copies it, so that a message which waits does not keep its whole parcel in memory.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub(super) message: Option<Vec<u8>>,
    /// The cost of the messages that the reader has taken since its last report.
    #[prost(uint64, tag = "4")]
    pub(super) credit: u64,
    /// No message follows. The callee's end is also that of the substream.
    #[prost(message, optional, boxed, tag = "5")]
    pub(super) end: Option<Box<SubstreamEnd>>,
    /// The caller has given the substream up.
    #[prost(bool, tag = "6")]
    pub(super) is_reset: bool,
}

/// The head of a gRPC call.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SubstreamOpen {
    #[prost(string, tag = "1")]
    pub(super) method: String,
    #[prost(message, repeated, tag = "2")]
    headers: Vec<SubstreamHeader>,
}

#[derive(Clone, PartialEq, Message)]
struct SubstreamHeader {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// A gRPC status; all fields are empty for `OK`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct SubstreamEnd {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    text: String,
    #[prost(bytes = "vec", tag = "3")]
    details: Vec<u8>,
}

impl ParcelPiece {
    pub(super) const fn is_empty(&self) -> bool {
        self.open.is_none()
            && self.message.is_none()
            && self.credit == 0
            && self.end.is_none()
            && !self.is_reset
    }
}

impl SubstreamOpen {
    pub(super) fn new(method: &str, headers: &HeaderMap) -> Self {
        let headers = headers.iter().map(|(name, value)| SubstreamHeader {
            name: name.as_str().to_owned(),
            value: value.as_bytes().to_vec(),
        });
        Self {
            method: method.to_owned(),
            headers: headers.collect(),
        }
    }

    /// `None` if a header is malformed, or they are too many.
    pub(super) fn headers(&self) -> Option<HeaderMap> {
        let mut headers = HeaderMap::new();
        for header in &self.headers {
            let name = HeaderName::from_bytes(header.name.as_bytes()).ok()?;
            let value = HeaderValue::from_bytes(&header.value).ok()?;
            headers.try_append(name, value).ok()?;
        }
        Some(headers)
    }
}

impl SubstreamEnd {
    pub(super) fn of(status: &Status) -> Self {
        Self {
            code: status.code().into(),
            text: status.message().to_owned(),
            details: status.details().to_vec(),
        }
    }

    pub(super) fn into_result(self) -> Result<(), Status> {
        let details = Bytes::from(self.details);
        match Code::from_i32(self.code) {
            Code::Ok => Ok(()),
            code => Err(Status::with_details(code, self.text, details)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parcel_keeps_its_encoding() {
        let mut headers = HeaderMap::new();
        headers.insert("h", HeaderValue::from_static("v"));
        let end = Status::with_details(Code::Aborted, "t", Bytes::from_static(b"d"));
        let pieces = vec![ParcelPiece {
            substream: 7,
            open: Some(Box::new(SubstreamOpen::new("m", &headers))),
            message: Some(Vec::new()),
            credit: 9,
            end: Some(Box::new(SubstreamEnd::of(&end))),
            is_reset: true,
        }];
        assert_eq!(
            Parcel { pieces }.encode_to_vec(),
            b"\x0a\x1f\x08\x07\x12\x0b\x0a\x01m\x12\x06\x0a\x01h\x12\x01v\x1a\x00\x20\x09\
              \x2a\x08\x08\x0a\x12\x01t\x1a\x01d\x30\x01"
        );
    }
}
