//! The task of a consumer of direct replies, which come from a reply inbox on this node.

use millrace_cluster::{AnswerEvent, AnswerStream, Caller};
use tokio::sync::watch;

use super::holder::{Delivery, Notice, Order, Post};
use crate::client::general_fault;
use crate::fault::Fault;
use crate::outbox::Traffic;
use crate::wire::Reply;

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
    loop {
        let next = async {
            client.outbox.roomy(Traffic::Deliveries).await;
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
            event = next => match event {
                AnswerEvent::Answer(message) => {
                    let delivery = Delivery {
                        message: outlet.decode(message, None)?,
                        count: 1,
                        lease: None,
                    };
                    outlet.write(&[delivery], |it| Reply::Deliver(tag, it));
                }
                AnswerEvent::Drain => {}
                AnswerEvent::Ended(refusal) => return Err(general_fault(&refusal)),
            },
        }
    }
}
