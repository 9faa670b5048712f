//! One stream of `Live.Watch`: first the last values, then what is published.
//!
//! The watch begins before the last values are read, and its messages wait behind them. A publisher
//! stores before it routes, so no value is missed, and the newest one comes last.

use millrace_cluster::{Cluster, SubjectWatch, argument, draining};
use millrace_proto::v1;
use millrace_proto::v1::watch_reply::Reply;
use millrace_types::{Address, Refusal, SubjectFilter};
use prost::Message as _;

use super::REPLY_BYTES_MAX;
use crate::convert::live::{self, Source};
use crate::services::consumer::Client;
use crate::services::outbox::{Gone, Outbox};

/// Upper bound for the messages of one reply, so that making it is a short step.
const REPLY_MESSAGES_MAX: usize = 1000;

type WatchReplies = Outbox<v1::WatchReply>;

pub(super) struct WatchStream {
    cluster: Cluster,
    client: Client,
    exchange: Address,
    /// The filters whose last values come first; empty if the client wants none.
    stored: Vec<SubjectFilter>,
    watch: SubjectWatch,
}

/// Why a stream ends.
enum End {
    Gone,
    Refused(Refusal),
}

impl From<Gone> for End {
    fn from(Gone: Gone) -> Self {
        Self::Gone
    }
}

impl From<Refusal> for End {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl WatchStream {
    pub(super) async fn open(
        cluster: &Cluster,
        client: Client,
        request: &v1::WatchRequest,
    ) -> Result<Self, Refusal> {
        let exchange = argument::address(&request.exchange)?;
        let filters = live::filters(&request.patterns)?;
        let stored = request.last_values.then(|| filters.clone());
        let watch = cluster.watch_subjects(&client.caller, &exchange, filters);
        let watch = watch.await?;
        Ok(Self {
            cluster: cluster.clone(),
            client,
            exchange,
            stored: stored.unwrap_or_default(),
            watch,
        })
    }

    /// Serves the stream until the client leaves, the watch is refused, or the node drains.
    pub(super) async fn run(mut self, outbox: WatchReplies) {
        let stop = self.cluster.tasks().stop().clone();
        let end = tokio::select! {
            biased;
            () = stop.draining() => None,
            () = outbox.closed() => return,
            Err(end) = self.serve(&outbox) => Some(end),
        };
        // The watch must not hold up publishers while a slow client reads the last replies.
        drop(self);
        match end {
            Some(End::Gone) => {}
            Some(End::Refused(refusal)) => outbox.fail(refusal).await,
            None => {
                let reason = "the node is going down".to_owned();
                let drain = reply(Reply::Drain(v1::Drain { reason }));
                if !outbox.is_full() && outbox.send(drain).await.is_ok() && !outbox.is_full() {
                    outbox.fail(draining()).await;
                }
            }
        }
    }

    async fn serve(&mut self, outbox: &WatchReplies) -> Result<(), End> {
        outbox
            .send(reply(Reply::Opened(v1::WatchOpened {})))
            .await?;
        if !self.stored.is_empty() {
            self.send_last_values(outbox).await?;
            let sent = Reply::LastValuesSent(v1::LastValuesSent {});
            outbox.send(reply(sent)).await?;
        }
        loop {
            // Until the client has read earlier replies, messages wait in the watch's backlog.
            self.client.unread.roomy().await;
            let first = self.watch.next().await?.message;
            let mut bytes = first.size() as u64;
            let mut messages = vec![live::watched(&first, Source::Publish)?];
            let mut end = Ok(());
            while bytes < REPLY_BYTES_MAX && messages.len() < REPLY_MESSAGES_MAX {
                match self.watch.try_next() {
                    Ok(Some(next)) => {
                        bytes += next.message.size() as u64;
                        messages.push(live::watched(&next.message, Source::Publish)?);
                    }
                    other => {
                        end = other.map(drop);
                        break;
                    }
                }
            }
            send(&self.client, outbox, messages, self.watch.dropped()).await?;
            end?;
        }
    }

    async fn send_last_values(&mut self, outbox: &WatchReplies) -> Result<(), End> {
        let filters = std::mem::take(&mut self.stored);
        let (cluster, client) = (&self.cluster, &self.client);
        for (at, filter) in filters.iter().enumerate() {
            let earlier = &filters[..at];
            if earlier.iter().any(|it| it.covers(filter)) {
                continue;
            }
            let values = cluster.last_values(&client.caller, &self.exchange, filter.clone());
            let mut values = values.await?;
            while let Some(mut page) = values.next_page().await? {
                page.retain(|value| !earlier.iter().any(|it| it.matches(&value.subject)));
                let page = page.iter().map(|it| live::watched(it, Source::LastValues));
                let messages = page.collect::<Result<Vec<_>, _>>()?;
                if !messages.is_empty() {
                    send(client, outbox, messages, 0).await?;
                    client.unread.roomy().await;
                }
            }
        }
        Ok(())
    }
}

async fn send(
    client: &Client,
    outbox: &WatchReplies,
    messages: Vec<v1::WatchedMessage>,
    dropped: u64,
) -> Result<(), Gone> {
    client.count_delivered(messages.len());
    let reply = reply(Reply::Messages(v1::WatchedMessages { messages, dropped }));
    let portion = client.unread.enter(reply.encoded_len() as u64);
    outbox.send_large(reply, portion).await
}

const fn reply(reply: Reply) -> v1::WatchReply {
    v1::WatchReply { reply: Some(reply) }
}
