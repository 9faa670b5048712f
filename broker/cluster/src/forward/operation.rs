//! The private call between nodes. An operation is written once, as a request, a reply and a
//! function, and this module runs it at the leader of a shard or at a named node. Operations from
//! before feature level 4 are forwarded through the public API instead (`remote`).
//!
//! The call goes to the peer port, with the caller and the rest of its time in its headers. The
//! first node checks the caller's rights; an operation that it forwards is trusted.
//!
//! To add an operation, implement [`Operation`] and add the type to `Cluster::serve_operation`.

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_node::{ANSWER_WAIT_MAX, Broker, Peer, Route, check_level};
use millrace_types::{BATCH_BYTES_MAX, ErrorCode, NodeId, OPERATIONS_LEVEL, Refusal, ShardId};
use prost::Message;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::base::argument::{invalid, over};
use crate::base::caller::Caller;
use crate::base::failed::{connect_error, refusal_in};
use crate::forward::ForwardLayer;
use crate::forward::leader::AtLeader;
use crate::forward::remote::{Remote, not_applied};

/// The gRPC method of all operations. Its request is an [`OperationCall`], and its response a
/// `google.protobuf.BytesValue` with the encoded reply.
pub const OPERATION_PATH: &str = "/millrace.peer.v1.Operations/Call";
/// Upper bound for an encoded call or reply. The largest batch fits, with its framing.
pub const OPERATION_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX as usize;
/// Approximate time until a node that was not reached is back.
const RETRY_AFTER_MS: u64 = 1_000;

/// A function that one node runs for another. Request and reply are Protobuf messages, whose field
/// numbers never change once they are released.
pub(crate) trait Operation {
    /// Identifies the operation between nodes of all versions.
    const NAME: &'static str;
    /// True if the operation changes nothing, so that a call without a reply can be repeated.
    const IS_READ_ONLY: bool;
    /// The handle of the operation's folder.
    type Layer: AsRef<ForwardLayer> + Sync;
    type Request: Message + Default + Clone;
    type Reply: Message + Default;

    /// Executes the operation on this node.
    fn run(
        cluster: &Self::Layer,
        caller: &Caller,
        request: Self::Request,
    ) -> impl Future<Output = Result<Self::Reply, Refusal>> + Send;
}

/// The node that executes an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The call follows the leader when that changes, and waits for one as other calls do.
    LeaderOf(ShardId),
    /// The call is made once.
    Node(NodeId),
}

/// An operation on its way to another node.
#[derive(Clone, PartialEq, Message)]
pub struct OperationCall {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    request: Bytes,
    /// The shard whose leader has to execute the operation; unset for the node that gets the call.
    #[prost(uint32, optional, tag = "3")]
    shard: Option<u32>,
}

/// Executes an operation, on this node without encoding it.
///
/// # Errors
/// The operation's refusal; `NOT_LEADER` as for other calls at a leader; `NO_SUCH_NODE`, or
/// `SHARD_UNAVAILABLE` if a named node does not answer; `INVALID_ARGUMENT` if the place is
/// another node and the cluster's feature level is too low.
pub(crate) async fn operate<O: Operation>(
    layer: &O::Layer,
    caller: &Caller,
    place: Place,
    request: O::Request,
) -> Result<O::Reply, Refusal> {
    match place {
        Place::LeaderOf(shard) => {
            let call = Operating::<O> {
                layer,
                caller,
                shard,
                request,
            };
            layer.as_ref().at_leader(caller, shard, call).await
        }
        Place::Node(node) if node == layer.as_ref().broker().node_id() => {
            O::run(layer, caller, request).await
        }
        Place::Node(node) => {
            let call = layer.as_ref().encode::<O>(&request, None)?;
            decode::<O>(layer.as_ref().call_node(caller, node, call).await)
        }
    }
}

/// Executes the call of another node, and encodes the reply.
pub(crate) async fn serve<O: Operation>(
    layer: &O::Layer,
    caller: &Caller,
    call: OperationCall,
) -> Result<Bytes, Refusal> {
    let request = O::Request::decode(call.request);
    let request = request.map_err(|error| invalid("request", error.to_string()))?;
    let place = match call.shard {
        Some(shard) => Place::LeaderOf(ShardId::new(shard)),
        None => Place::Node(layer.as_ref().broker().node_id()),
    };
    let reply = operate::<O>(layer, caller, place, request).await?;
    Ok(reply.encode_to_vec().into())
}

impl ForwardLayer {
    /// True if all nodes take operations.
    pub(crate) fn has_operations(&self) -> bool {
        self.broker().feature_level() >= OPERATIONS_LEVEL
    }

    /// The nodes that take operations from this one, which comes first.
    pub(crate) fn operating_nodes(&self) -> Vec<NodeId> {
        let own = self.broker().node_id();
        let mut nodes = vec![own];
        if self.has_operations() {
            let view = self.broker().catalogue().borrow().clone();
            let all = view.roster().nodes().map(|(node, _)| node);
            nodes.extend(all.filter(|node| *node != own));
        }
        nodes
    }

    fn encode<O: Operation>(
        &self,
        request: &O::Request,
        shard: Option<ShardId>,
    ) -> Result<OperationCall, Refusal> {
        let (level, field) = (OPERATIONS_LEVEL, O::NAME);
        check_level(self.broker().feature_level(), Needs { level, field })?;
        let call = OperationCall {
            name: O::NAME.to_owned(),
            request: request.encode_to_vec().into(),
            shard: shard.map(ShardId::get),
        };
        match call.encoded_len() {
            bytes if bytes > OPERATION_BYTES_MAX => Err(over(O::NAME, OPERATION_BYTES_MAX, bytes)),
            _ => Ok(call),
        }
    }

    async fn call_node(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OperationCall,
    ) -> Result<Bytes, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        if view.roster().node(node).is_none() {
            let text = format!("the cluster has no node {node}");
            return Err(Refusal::new(ErrorCode::NoSuchNode, text).with("node", node.to_string()));
        }
        // Operations never use the client port.
        let client = Default::default();
        let line = self.pool().line(&Peer { node, client }, view.roster())?;
        let silent = |why: &str| {
            let text = format!("node {node} does not answer: {why}");
            Refusal::new(ErrorCode::ShardUnavailable, text)
                .with("node", node.to_string())
                .retry_after_millis(RETRY_AFTER_MS)
        };
        let sent = send(line.channel.clone(), line.request(caller, call));
        match timeout(caller.left().unwrap_or(ANSWER_WAIT_MAX), sent).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(match (refusal_in(&status), connect_error(&status)) {
                (Some(refusal), _) => refusal,
                (None, Some(cause)) => silent(&cause),
                (None, None) => silent(status.message()).unknown(),
            }),
            Err(_) => Err(silent("the time is over").unknown()),
        }
    }
}

/// An operation for the leader of a shard.
struct Operating<'a, O: Operation> {
    layer: &'a O::Layer,
    caller: &'a Caller,
    shard: ShardId,
    request: O::Request,
}

impl<O: Operation> AtLeader for Operating<'_, O> {
    type Answer = O::Reply;

    async fn here(&mut self, broker: &Broker) -> Result<O::Reply, Refusal> {
        if broker.route_of_shard(self.shard) != Route::Here {
            return Err(broker.not_leader(self.shard));
        }
        O::run(self.layer, self.caller, self.request.clone()).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<O::Reply, Refusal> {
        let cluster = self.layer.as_ref();
        let call = cluster.encode::<O>(&self.request, Some(self.shard))?;
        let sent = send(remote.channel(), remote.request(caller, call));
        decode::<O>(remote.ask(sent).await)
    }
}

async fn send(channel: Channel, call: Request<OperationCall>) -> Result<Response<Bytes>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(OPERATION_BYTES_MAX);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static(OPERATION_PATH);
    grpc.unary(call, path, ProstCodec::default()).await
}

fn decode<O: Operation>(reply: Result<Bytes, Refusal>) -> Result<O::Reply, Refusal> {
    let reply = reply.and_then(|reply| {
        O::Reply::decode(reply).map_err(|error| {
            let text = format!("the reply to {} cannot be read: {error}", O::NAME);
            Refusal::new(ErrorCode::Internal, text).unknown()
        })
    });
    reply.map_err(|refusal| match O::IS_READ_ONLY {
        true => not_applied(refusal),
        false => refusal,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_keeps_its_encoding() {
        let call = OperationCall {
            name: "a".to_owned(),
            request: Bytes::from_static(b"b"),
            shard: Some(0),
        };
        assert_eq!(call.encode_to_vec(), b"\x0a\x01a\x12\x01b\x18\x00");
    }
}
