//! Typed calls (RPCs) between nodes over `Network::call`. A request has a version, the call's
//! position and fields in postcard, and the records that belong to it, if any. To add a call,
//! declare it with `rpc!` at the next position, and enter it in `api::dispatch`.
//!
//! Promises: a call that a node cannot decode, because it is damaged or from a later version, has
//! no effect and gets an empty answer. A node that gets no answer knows whether its call was sent;
//! if it was, it may have been carried out. Every call can be repeated.

pub(crate) mod current;
pub(crate) mod first_attempts;
pub(crate) mod informing;
pub(crate) mod leasing;
pub(crate) mod log_facts;
pub(crate) mod proposing;
pub(crate) mod reading;
pub(crate) mod sending;
pub(crate) mod steering;

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_types::{NodeId, Refusal, ShardId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::core::Core;
use crate::base::refusals::not_leader;
use crate::view::leaders::Led;

/// Version of requests and answers. A new call takes the next position, and needs no new version.
pub(crate) const VERSION: u8 = 1;

/// A request that one node makes of another. Its fields keep their order.
pub(crate) trait Call: Serialize + DeserializeOwned {
    /// The number that identifies the call on the wire. It never changes.
    const POSITION: u32;
    type Answer: Serialize + DeserializeOwned;
    /// The core or the service that answers.
    type Handler;

    fn core(handler: &Self::Handler) -> &Core;

    /// The feature level below which the call is not sent to the leader of a shard.
    fn needs(&self) -> Option<Needs>;

    fn answer(
        self,
        handler: &Self::Handler,
        request: Request,
    ) -> impl Future<Output = Result<Self::Answer, Refusal>> + Send;

    fn encode_answer(answer: Result<Self::Answer, Refusal>) -> Bytes {
        encode_answer(&answer)
    }

    /// `None` if the call or its answer was not understood.
    fn decode_answer(answer: &Bytes) -> Option<Result<Self::Answer, Refusal>> {
        Some(decode_answer(answer)?.0)
    }
}

/// What a handler gets besides the fields of its call.
pub(crate) struct Request {
    pub(crate) from: NodeId,
    /// The records that follow the call.
    pub(crate) body: Bytes,
}

/// Declares calls: `position: Name { fields } -> Answer => |handler: Type, request| result;`.
/// After the answer's type, `needs` may give the feature level, and `codec` two functions that
/// encode and decode the answer. The fields are in scope in `needs` and in the result.
macro_rules! rpc {
    ($(
        $(#[$doc:meta])*
        $position:literal: $name:ident { $($field:ident: $type:ty),* } -> $answer:ty
        $(, needs $needs:expr)? $(, codec($encode:expr, $decode:expr))?
        => |$handler:ident: $handler_type:ty $(, $request:ident)?| $result:expr;
    )+) => {$(
        $(#[$doc])*
        #[derive(serde::Serialize, serde::Deserialize)]
        pub(crate) struct $name { $(pub(crate) $field: $type),* }

        impl $crate::shards::calls::Call for $name {
            const POSITION: u32 = $position;
            type Answer = $answer;
            type Handler = $handler_type;

            fn core(handler: &Self::Handler) -> &$crate::shards::core::Core {
                handler
            }

            #[allow(unused_variables, reason = "few levels depend on a field")]
            fn needs(&self) -> Option<millrace_engine::Needs> {
                let Self { $($field),* } = self;
                None$(.or($needs))?
            }

            async fn answer(
                self,
                $handler: &Self::Handler,
                _request: $crate::shards::calls::Request,
            ) -> Result<$answer, millrace_types::Refusal> {
                let Self { $($field),* } = self;
                $(let $request = _request;)?
                $result
            }

            $(fn encode_answer(answer: Result<$answer, Refusal>) -> Bytes {
                $encode(answer)
            }

            fn decode_answer(answer: &Bytes) -> Option<Result<$answer, Refusal>> {
                $decode(answer)
            })?
        }
    )+};
}
pub(crate) use rpc;

/// Makes a call at the leader of a shard, which may be this node.
///
/// # Errors
/// The refusal of the leader; `NOT_LEADER` if none is known or it cannot be reached.
pub(crate) async fn at_leader<C: Call>(
    call: C,
    handler: &C::Handler,
    shard: ShardId,
) -> Result<C::Answer, Refusal> {
    let core = C::core(handler);
    match core.led(shard) {
        Led::Here => {
            let (from, body) = (core.id(), Bytes::new());
            call.answer(handler, Request { from, body }).await
        }
        Led::There(node) => core.call(node, shard, &call, &[]).await,
        Led::Nobody => Err(not_leader(shard, None)),
    }
}

/// Encodes a call, and the records that belong to it.
pub(crate) fn encode<C: Call>(call: &C, body: &[u8]) -> Bytes {
    let mut bytes = with_version(&(C::POSITION, call));
    bytes.extend_from_slice(body);
    bytes.into()
}

/// Decodes the position of a request's call, and returns the bytes behind it.
pub(crate) fn position(request: &Bytes) -> Option<(u32, Bytes)> {
    let ((version, position), rest) = take::<(u8, u32)>(request)?;
    (version == VERSION).then_some((position, rest))
}

/// Decodes a value, and returns the bytes behind it.
pub(crate) fn take<T: DeserializeOwned>(bytes: &Bytes) -> Option<(T, Bytes)> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    Some((value, bytes.slice(bytes.len() - rest.len()..)))
}

pub(crate) fn encode_answer<T: Serialize>(answer: &Result<T, Refusal>) -> Bytes {
    with_version(answer).into()
}

/// Decodes an answer, and returns the bytes behind it; `None` if the call or the answer was not
/// understood.
pub(crate) fn decode_answer<T: DeserializeOwned>(
    answer: &[u8],
) -> Option<(Result<T, Refusal>, &[u8])> {
    let (&version, rest) = answer.split_first()?;
    if version != VERSION {
        return None;
    }
    postcard::take_from_bytes(rest).ok()
}

fn with_version<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, Vec::from([VERSION]))
        .expect("a vector grows and every collection knows its length")
}
