//! A link on which the client publishes, from the arrival of each message to its outcome.
//!
//! While a disk is full, the link sends its oldest message again and gives no credit. If the client
//! wants no outcomes, so does a quota, and refusals other than a full queue close the link. A
//! message that only some subscribers of a JMS topic have got waits for the others in the same way.

mod target;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::{Accepted, Released, Target, TerminusExpiryPolicy};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use millrace_cluster::{CopyCount, Shortfall};
use millrace_proto::v1;
use millrace_types::{Address, Applied, ErrorCode};
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::address::{Node, NodeKind};
use super::link::is_fatal;
use super::receiving::{Arrived, ReceivingEnd};
use super::session::Parting;
use super::transaction::{Enlistment, StagedSend};
use crate::client::{general_fault, is_missing, served_elsewhere};
use crate::fault::{Code, Fault};
use target::LinkTarget;

/// A link gets credit for about this many bytes, judged by its latest messages.
const WINDOW_BYTES: usize = 8 << 20;
const WINDOW_MIN: u32 = 2;
const WINDOW_MAX: u32 = 2048;
/// The assumed size of messages before the first one.
const FIRST_MESSAGE_BYTES: usize = 64 << 10;
/// Pause before a blocked message is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

struct Publisher<'a> {
    link: &'a mut ReceivingEnd,
    target: Arc<LinkTarget>,
    last_number: u64,
    /// By number, so that a message that is sent again keeps its place.
    waiting: BTreeMap<u64, Publication>,
    admitting: Option<BoxFuture<'static, (Publication, Admission)>>,
    undecided: FuturesUnordered<BoxFuture<'static, (Publication, Node, CopyCount)>>,
    /// Number of messages that wait to be sent again. With any, only one message is under way.
    blocked: usize,
    /// The wait before the next attempt.
    pause: Option<Duration>,
    /// Delivery ids of stored messages that the client has not been told of.
    accepted: Vec<u32>,
    /// The size of the largest recent message.
    message_bytes: usize,
    /// Set once the link takes no further messages.
    ending: Option<Result<Parting, Fault>>,
}

struct Publication {
    arrived: Box<Arrived>,
    number: u64,
    since: Instant,
    /// The result of earlier attempts.
    short: Option<Box<Shortfall>>,
}

enum Admission {
    Sent(Node, BoxFuture<'static, CopyCount>),
    /// Kept for its transaction.
    Staged(Enlistment, Box<Result<(Node, v1::Message), Fault>>),
    Refused(Fault),
}

pub(super) async fn serve(link: &mut ReceivingEnd, mut target: Target) -> Result<Parting, Fault> {
    let (container, kind) = (
        Arc::clone(&link.end.container),
        NodeKind::of(&target.capabilities),
    );
    let (client, mut temporary) = (&container.client, None::<Address>);
    if target.dynamic && kind == NodeKind::Topic {
        target.address = Some(container.temporary_topic()?);
    } else if target.dynamic {
        let queue = client.pacer.run(|| container.temporary_queue()).await?;
        (target.address, temporary) = (Some(queue.name().to_owned()), Some(queue));
    }
    if target.dynamic {
        target.expiry_policy = TerminusExpiryPolicy::LinkDetach;
    }
    let address = target.address.as_deref().filter(|it| !it.is_empty());
    let node = address
        .map(|it| Node::parse(&client.terms.namespace, it, kind))
        .transpose()?;
    // A JMS listener opens a producer for each reply. If that failed because the requester is gone,
    // the listener would roll back and handle the request again.
    let may_be_gone = kind != NodeKind::Unknown && node.as_ref().is_some_and(Node::is_temporary);
    let opened = LinkTarget::new(Arc::clone(&container), node);
    match client.pacer.run(|| opened.check()).await {
        Err(fault) if may_be_gone && fault.code == Code::NotFound => {}
        checked => checked?,
    }
    link.end.accept_target(target.into());
    let mut publisher = Publisher {
        link,
        target: Arc::new(opened),
        last_number: 0,
        waiting: BTreeMap::new(),
        admitting: None,
        undecided: FuturesUnordered::new(),
        blocked: 0,
        pause: None,
        accepted: Vec::new(),
        message_bytes: FIRST_MESSAGE_BYTES,
        ending: None,
    };
    // A client that has sent everything behind its `attach` still expects credit.
    publisher.grant(0);
    let result = poll_fn(|context| publisher.poll(context)).await;
    match temporary {
        Some(queue) => Box::pin(container.end_temporary(&queue, result)).await,
        None => result,
    }
}

impl Publisher<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Parting, Fault>> {
        loop {
            match self.step(context) {
                Ok(true) => {}
                Ok(false) => break,
                Err(fault) => self.fail(fault),
            }
        }
        self.tell_accepted();
        let unfinished =
            self.waiting.len() + usize::from(self.admitting.is_some()) + self.undecided.len();
        if self.ending.is_none() && self.blocked == 0 {
            self.grant(unfinished);
        }
        self.ending
            .take_if(|_| unfinished == 0)
            .map_or(Poll::Pending, Poll::Ready)
    }

    fn grant(&mut self, unfinished: usize) {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let window = count(WINDOW_BYTES / self.message_bytes.max(1));
        self.link
            .grant(window.clamp(WINDOW_MIN, WINDOW_MAX), count(unfinished));
    }

    fn tell_accepted(&mut self) {
        self.accepted.sort_unstable();
        for run in self.accepted.chunk_by(|a, b| b - a == 1) {
            let range = [run[0], run[run.len() - 1]];
            self.link
                .end
                .session
                .send_outcome(Role::Receiver, range, Accepted {}.into());
        }
        self.accepted = Vec::new();
    }

    /// Sends nothing more. Messages that are under way still get their outcomes.
    fn fail(&mut self, fault: Fault) {
        // The client would not look at the `detach` of a session or connection that it has ended.
        let is_left = matches!(
            self.ending,
            Some(Ok(Parting::SessionEnded
                | Parting::ConnectionClosed
                | Parting::ConnectionFailed))
        );
        if is_left || is_fatal(&fault) {
            self.link.end.client().fail(fault.clone());
        }
        self.waiting.clear();
        self.admitting = None;
        if !matches!(self.ending, Some(Err(_))) {
            self.ending = Some(Err(fault));
        }
    }

    /// Returns false if there is nothing to do now.
    fn step(&mut self, context: &mut Context<'_>) -> Result<bool, Fault> {
        if let Poll::Ready(Some((one, node, copies))) = self.undecided.poll_next_unpin(context) {
            return self.decide(one, &node, copies).map(|()| true);
        }
        // A commit takes another way to the queue, and would overtake messages that are under way.
        let first = self.waiting.values().next();
        let goes_alone =
            self.blocked > 0 || first.is_some_and(|it| it.arrived.enlistment.is_some());
        if self.admitting.is_none() && (!goes_alone || self.undecided.is_empty()) {
            let next = self.waiting.pop_first();
            self.admitting = next.map(|(_, it)| {
                it.admit(Arc::clone(&self.target), self.pause.take())
                    .boxed()
            });
        }
        if let Some(admitting) = &mut self.admitting
            && let Poll::Ready((one, admission)) = admitting.poll_unpin(context)
        {
            self.admitting = None;
            return self.admitted(one, admission).map(|()| true);
        }
        if self.ending.is_some() {
            return Ok(false);
        }
        let Poll::Ready(item) = self.link.inbox.poll_recv(context) else {
            return Ok(false);
        };
        match self.link.hear(item) {
            Ok(None) => {}
            Ok(Some(arrived)) => {
                let bytes = arrived.content.as_ref().map_or(0, |it| it.len());
                self.message_bytes = bytes.max(self.message_bytes - self.message_bytes / 8);
                self.last_number += 1;
                let (number, since) = (self.last_number, Instant::now());
                self.waiting.insert(
                    number,
                    Publication {
                        arrived,
                        number,
                        since,
                        short: None,
                    },
                );
            }
            Err(parting) => self.ending = Some(Ok(parting)),
        }
        Ok(true)
    }

    fn admitted(&mut self, one: Publication, admission: Admission) -> Result<(), Fault> {
        match admission {
            Admission::Sent(node, copies) => self
                .undecided
                .push(copies.map(|it| (one, node, it)).boxed()),
            Admission::Refused(fault) => {
                self.blocked -= usize::from(one.short.is_some());
                self.link.reject(&one.arrived, fault)?;
            }
            Admission::Staged(enlistment, converted) => {
                self.tell_accepted();
                let refusal = (*converted).as_ref().err().cloned();
                self.link
                    .settle_staged(&one.arrived, enlistment.id.clone(), refusal)?;
                // The properties are kept as they came, and once more as native fields.
                let copied = (*converted)
                    .as_ref()
                    .map_or(0, |(_, it)| it.encoded_len() - it.payload.len());
                let memory = one.arrived.memory.map(|it| {
                    let bytes = it.bytes() + copied as u64;
                    it.fit(bytes)
                });
                enlistment.fill((*converted).map(|(node, message)| StagedSend {
                    node,
                    message,
                    _memory: memory,
                }));
            }
        }
        Ok(())
    }

    fn decide(
        &mut self,
        mut one: Publication,
        node: &Node,
        copies: CopyCount,
    ) -> Result<(), Fault> {
        let (id, earlier) = (one.arrived.id, one.short.take());
        self.blocked -= usize::from(earlier.is_some());
        let copies = Shortfall::sum(Ok(earlier.as_ref().map_or(0, |it| it.taken)), copies);
        if let (Ok(0), Node::Misnamed(.., fault)) = (&copies, node) {
            return self.link.reject(&one.arrived, Fault::clone(fault));
        }
        match copies {
            // Qpid JMS throws an exception for `released`.
            Ok(0) if matches!(node, Node::Exchange(..) | Node::Queue(_)) => {
                self.link.settle(id, Released {}.into());
            }
            Ok(_) => {
                self.link.end.client().link.count_published(1, one.since);
                self.accepted.extend(id);
            }
            // The requester is gone. After an error, a JMS listener would handle its request again.
            Err(short) if node.is_temporary() && is_missing(&short.refusal) => {
                let client = self.link.end.client();
                client.link.count_refusals(short.refusal.code, 1);
                self.accepted.extend(id);
            }
            Err(short) if self.ending.is_none() && is_repeated(node, id, &short) => {
                one.short = Some(
                    earlier
                        .filter(|_| short.missing.is_empty())
                        .unwrap_or(short),
                );
                self.blocked += 1;
                self.pause = Some(RETRY_AFTER);
                self.waiting.insert(one.number, one);
            }
            Err(short) => self.refuse(&one.arrived, node, &short)?,
        }
        Ok(())
    }

    fn refuse(&self, message: &Arrived, node: &Node, short: &Shortfall) -> Result<(), Fault> {
        let (client, mut refusal) = (self.link.end.client(), short.refusal.clone());
        let (id, code, why) = (message.id, refusal.code, &short.refusal.message);
        let is_dropped = match code {
            // A reply is lost with its client, and must not end the link of the worker.
            _ if matches!(node, Node::Inbox(_)) && code.is_retryable() => true,
            _ if refusal.applied != Applied::No => {
                let text = format!("it is unknown whether a message is stored: {why}");
                return Err(Fault::new(Code::ConnectionForced, text).because(code));
            }
            ErrorCode::QueueFull => id.is_none(),
            ErrorCode::MessageTooLarge => id.is_none() && short.taken > 0,
            _ => false,
        };
        if is_dropped {
            client.link.count_refusals(code, 1);
            self.link.settle(id, Released {}.into());
            return Ok(());
        }
        if let Some(fault) = served_elsewhere(&refusal) {
            return Err(fault);
        }
        if short.taken > 0 {
            refusal.message = format!("{why}; {} other targets have the message", short.taken);
        }
        let fault = match node.address() {
            Some(address) => client.refused(address, &refusal),
            None => general_fault(&refusal),
        };
        self.link.reject(message, fault)
    }
}

impl Publication {
    async fn admit(
        mut self,
        target: Arc<LinkTarget>,
        pause: Option<Duration>,
    ) -> (Self, Admission) {
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        let is_staged = self.arrived.enlistment.is_some();
        let converted = target
            .convert(self.arrived.content.clone(), is_staged)
            .await;
        let admission = match (self.arrived.enlistment.take(), converted) {
            (Some(enlistment), converted) => Admission::Staged(enlistment, Box::new(converted)),
            (None, Err(fault)) => Admission::Refused(fault),
            (None, Ok((node, message))) => {
                let missing = self.short.as_ref().map_or(&[][..], |it| &it.missing);
                let copies = target.send(&node, message, missing).await;
                Admission::Sent(node, copies)
            }
        };
        (self, admission)
    }
}

/// True if the link waits until the targets that lack a message have stored it.
fn is_repeated(node: &Node, id: Option<u32>, short: &Shortfall) -> bool {
    // JMS has no partial success: its sender would repeat the message to the other subscribers.
    let is_half_sent = node.is_topic() && short.taken > 0;
    short.refusal.applied == Applied::No
        && !matches!(node, Node::Inbox(_))
        && match short.refusal.code {
            ErrorCode::DiskFull | ErrorCode::Overloaded => true,
            ErrorCode::QuotaExceeded | ErrorCode::Paused => id.is_none() || is_half_sent,
            ErrorCode::QueueFull => id.is_some() && is_half_sent,
            ErrorCode::Orphaned => is_half_sent,
            _ => false,
        }
}
