//! The pair of links to `/management`: one executes requests in order, and the other sends replies.

use std::collections::VecDeque;

use bytes::Bytes;
use fe2o3_amqp_types::messaging::{Accepted, TargetArchetype};
use tokio::sync::oneshot;

use super::management;
use super::message::Inbound;
use super::receiving::ReceivingEnd;
use super::sending::SendingEnd;
use super::session::{Parting, ToSender};
use crate::fault::Fault;

pub(super) async fn execute(
    link: &mut ReceivingEnd,
    target: TargetArchetype,
) -> Result<Parting, Fault> {
    link.end.accept_target(target);
    loop {
        let arrived = match link.next_request().await {
            Ok(arrived) => *arrived,
            Err(parting) => return Ok(parting),
        };
        if arrived.enlistment.is_some() {
            return Err(Fault::not_supported(
                "a request to /management in a transaction",
            ));
        }
        let unpaired = "a link to /management needs a receiver of the same name in its session";
        let reply_link = arrived
            .reply_link
            .ok_or_else(|| Fault::precondition(unpaired))?;
        let request = Inbound::parse(arrived.content?)?;
        if let Some(password) = management::new_token(&request) {
            let (accept, accepted) = oneshot::channel();
            link.end.container.renewals.send((password, accept));
            if accepted.await.is_err() {
                return Ok(Parting::ConnectionClosed);
            }
        }
        let client = link.end.client();
        let reply = client
            .pacer
            .run(|| management::respond(client, &request))
            .await;
        link.settle(arrived.id, Accepted {}.into());
        let memory = arrived.memory.map(|it| {
            let bytes = it.bytes() + reply.len() as u64;
            it.fit(bytes)
        });
        reply_link.send(ToSender::Reply(reply, memory));
    }
}

pub(super) async fn reply(link: &mut SendingEnd) -> Result<Parting, Fault> {
    let mut waiting = VecDeque::new();
    loop {
        let needs_window = link.needs_window();
        tokio::select! {
            biased;
            Some(item) = link.inbox.recv() => match item {
                ToSender::Flow(flow) => link.hear(&flow),
                ToSender::Reply(reply, memory) => waiting.push_back((reply, memory)),
                ToSender::Part(parting) => return Ok(parting),
                ToSender::Settle(..) | ToSender::Enlisted(_) | ToSender::Committed(_) => {}
            },
            () = link.end.session.window_open(), if needs_window => {}
        }
        link.flush();
        while link.is_flushed()
            && let Some((reply, _memory)) = waiting.pop_front()
        {
            link.push([reply, Bytes::new(), Bytes::new()], None, None)?;
            link.flush();
        }
        if link.is_flushed() {
            link.end_drain();
        }
    }
}
