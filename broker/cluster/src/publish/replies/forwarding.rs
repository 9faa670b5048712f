//! Addresses for answers that other nodes have. Publishes and streams are forwarded there once.

use std::fmt;
use std::time::Duration;

use millrace_node::Peer;
use millrace_proto::encoded::answers_client::AnswersClient;
use millrace_proto::encoded::answers_reply::Reply;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_proto::{encoded, v1};
use millrace_types::{BATCH_BYTES_MAX, ErrorCode, NodeId, Refusal};
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use super::{AnswerAddress, AnswerEvent, AnswerSource, AnswerStream, Ownership, expired, gone};
use crate::base::caller::Caller;
use crate::base::failed::{connect_error, refusal_in};
use crate::base::wire;
use crate::forward::pool::Line;
use crate::publish::{Entries, PublishLayer, Published, unanswered};

/// Time limit for the node that has the address. It only looks into its memory, but it may be busy,
/// and a publish can have thousands of answers.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Upper bound for the size of a frame. The largest message fits, with its framing.
const FRAME_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX as usize;
/// Approximate time until another connection to the node exists.
const RETRY_AFTER_MS: u64 = 100;

/// A stream of answers from the node that has the address.
pub(super) struct RemoteAnswers {
    node: NodeId,
    replies: Streaming<encoded::AnswersReply>,
    /// Counts the stream as a call to the node.
    _line: Line,
}

impl PublishLayer {
    /// Publishes answers at the node that has their address.
    pub(super) async fn answer_elsewhere(
        &self,
        caller: &Caller,
        address: AnswerAddress,
        entries: &Entries,
    ) -> Vec<Published> {
        let refused = |refusal: Refusal| vec![Err(refusal); entries.len()];
        let line = match self.line_to(caller, address.node) {
            Ok(Some(line)) => line,
            Ok(None) => return refused(gone(address)),
            Err(refusal) => return refused(refusal),
        };
        let request = v1::PublishRequest {
            address: address.to_string(),
            messages: entries.messages().to_vec(),
            batches: entries.batches().to_vec(),
            ..v1::PublishRequest::default()
        };
        let mut publisher = PublisherClient::new(line.channel.clone());
        let publishing = publisher.publish(line.request(caller, request));
        match timeout(ANSWER_WITHIN, publishing).await {
            Ok(Ok(answer)) => {
                let results = answer.into_inner().results.into_iter();
                let mut results: Vec<Published> = results.map(wire::published).collect();
                results.resize_with(entries.len(), || Err(unanswered()));
                results
            }
            Ok(Err(status)) => refused(refusal(address, &status)),
            Err(_) => refused(gone(address).unknown()),
        }
    }

    /// Resumes an address at the node that has it.
    pub(super) async fn answers_elsewhere(
        &self,
        caller: &Caller,
        owned: Ownership,
    ) -> Result<AnswerStream, Refusal> {
        let node = owned.address.node;
        let line = self.line_to(caller, node)?.ok_or_else(expired)?;
        let session = owned.encode();
        let request = line.request(caller, v1::OpenAnswersRequest { session });
        let client = AnswersClient::new(line.channel.clone());
        let mut client = client.max_decoding_message_size(FRAME_BYTES_MAX);
        let opening = async {
            let mut replies = client.open(request).await?.into_inner();
            let first = replies.message().await?;
            Ok::<_, Status>((replies, first.and_then(|reply| reply.reply)))
        };
        let replies = match timeout(ANSWER_WITHIN, opening).await {
            Ok(Ok((replies, Some(Reply::Opened(_))))) => replies,
            Ok(Err(status)) => {
                let refusal = refusal_in(&status);
                // A node that stops has no addresses in a moment.
                let refusal = refusal.filter(|refusal| refusal.code != ErrorCode::Draining);
                return Err(refusal.unwrap_or_else(expired));
            }
            Ok(Ok(_)) | Err(_) => return Err(expired()),
        };
        let remote = RemoteAnswers {
            node,
            replies,
            _line: line,
        };
        let source = AnswerSource::There(Box::new(remote));
        Ok(self.answers_from(caller, owned, source))
    }

    /// A connection to a node. `None` if the cluster has no such node, or the call was forwarded
    /// before.
    fn line_to(&self, caller: &Caller, node: NodeId) -> Result<Option<Line>, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let known = view.roster().node(node);
        let Some(known) = known.filter(|_| !caller.is_passed_on()) else {
            return Ok(None);
        };
        let peer = Peer {
            node,
            client: known.facts.client_address.as_str().into(),
        };
        self.pool().line(&peer, view.roster()).map(Some)
    }
}

/// Converts the failure of a forwarded publish. A node that cannot be reached has lost its
/// addresses, or its clients will look for others.
fn refusal(address: AnswerAddress, status: &Status) -> Refusal {
    match refusal_in(status) {
        // Another node has the network address now.
        Some(refusal) if refusal.code == ErrorCode::NotLeader => gone(address),
        Some(refusal) => refusal,
        // The node checks the token first. This happens while the token is being replaced.
        None if status.code() == Code::Unauthenticated => {
            let text = format!("node {} has another token", address.node);
            Refusal::new(ErrorCode::NotLeader, text).retry_after_millis(RETRY_AFTER_MS)
        }
        None if connect_error(status).is_some() => gone(address),
        None => gone(address).unknown(),
    }
}

impl RemoteAnswers {
    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> AnswerEvent {
        loop {
            let reply = match self.replies.message().await {
                Ok(Some(reply)) => reply.reply,
                Ok(None) => return AnswerEvent::Ended(self.lost()),
                Err(status) => {
                    let refusal = refusal_in(&status);
                    return AnswerEvent::Ended(refusal.unwrap_or_else(|| self.lost()));
                }
            };
            match reply {
                Some(Reply::Answer(answer)) => {
                    return AnswerEvent::Answer(answer.message.unwrap_or_default());
                }
                Some(Reply::Drain(_)) => return AnswerEvent::Drain,
                // Repeated, or of a later version: neither needs an action.
                Some(Reply::Opened(_)) | None => {}
            }
        }
    }

    fn lost(&self) -> Refusal {
        let text = format!(
            "the connection to node {}, which has the address, was lost",
            self.node
        );
        Refusal::new(ErrorCode::NotLeader, text).retry_after_millis(RETRY_AFTER_MS)
    }
}

impl fmt::Debug for RemoteAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteAnswers")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
