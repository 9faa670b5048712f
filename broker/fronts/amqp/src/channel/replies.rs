//! The task of a consumer of direct replies, which come from a reply inbox on this node.
//! Replies that the client does not read yet wait here, as far as its share of memory allows.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_cluster::{AnswerEvent, AnswerStream, Caller};
use millrace_front::Portion;
use tokio::sync::watch;

use super::holder::{Delivery, Notice, Order, Post};
use crate::client::general_fault;
use crate::fault::Fault;
use crate::outbox::Traffic;
use crate::wire::Reply;

/// Memory that a waiting reply takes beside its bytes.
const OVERHEAD_BYTES: usize = 256;

pub(super) async fn forward(
    mut post: Post,
    tag: String,
    inbox: AnswerStream,
    callers: watch::Receiver<Caller>,
) {
    if let Err(fault) = serve(&mut post, &tag, inbox, callers).await {
        post.outlet.notify(Notice::Failed(fault));
    }
}

async fn serve(
    post: &mut Post,
    tag: &str,
    mut inbox: AnswerStream,
    mut callers: watch::Receiver<Caller>,
) -> Result<(), Fault> {
    let (outlet, client) = (&post.outlet, &post.outlet.client);
    let mut waiting: VecDeque<(Bytes, Option<Portion>)> = VecDeque::new();
    let mut end: Option<Fault> = None;
    loop {
        if let Some(fault) = end.take_if(|_| waiting.is_empty()) {
            return Err(fault);
        }
        let next = async {
            client.outbox.affordable().await;
            inbox.next().await
        };
        tokio::select! {
            biased;
            order = post.orders.recv() => if let None | Some(Order::Cancel(_)) = order {
                return Ok(());
            },
            Ok(()) = callers.changed() => {
                let resumed = client.cluster.answers(&client.caller(), inbox.session()).await;
                inbox = resumed.map_err(|refusal| general_fault(&refusal))?;
            }
            () = client.outbox.short(Traffic::Deliveries), if !waiting.is_empty() => {
                if let Some((message, _memory)) = waiting.pop_front() {
                    let delivery = Delivery {
                        message: outlet.decode(message, None)?,
                        count: 1,
                        lease: None,
                    };
                    outlet.write(&[delivery], |it| Reply::Deliver(tag, it));
                }
                if waiting.is_empty() {
                    waiting.shrink_to(4);
                    end = end.or_else(|| inbox.has_lost_replies().then(lost));
                }
            }
            event = next, if end.is_none() => match event {
                AnswerEvent::Answer(message) => {
                    let memory = client.outbox.charge(message.len() + OVERHEAD_BYTES);
                    waiting.push_back((message, memory));
                }
                AnswerEvent::Drain => {}
                AnswerEvent::Ended(refusal) => end = Some(general_fault(&refusal)),
            },
        }
    }
}

/// Without this, the client would wait for the missing replies for ever.
fn lost() -> Fault {
    Fault::precondition("direct replies were dropped, because the client did not read them")
}
