//! The task of a consumer of a stream. Its deliveries have empty leases: an ack or nack only makes
//! room for the next message, and the client has to remember its own offset.

use bytes::Bytes;
use millrace_cluster::{
    ANSWER_BYTES_MAX, Caller, MESSAGES_MAX, PartitionRecords, Position, Subscribe, Subscription,
};
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::holder::{Delivery, HolderId, Notice, Order, Outlet, Post};
use crate::arguments::stream::{OFFSET, StreamArguments, StreamStart};
use crate::client::{Client, is_missing};
use crate::fault::{Code, Fault};
use crate::outbox::Traffic;
use crate::wire::{Consume, Properties, Reply, Value};

/// With a filter, a read takes this many messages even if the client has room for fewer.
const FILTERED_MIN: u32 = 64;

pub(super) struct StreamConsumer {
    topic: Address,
    tag: String,
    pub(super) arguments: StreamArguments,
    subscription: Subscription,
    callers: watch::Receiver<Caller>,
    prefetch: watch::Sender<Prefetch>,
    has_partitions: bool,
}

#[derive(Clone, Copy, Debug)]
struct Prefetch {
    limit: u32,
    unacked: u32,
}

impl Prefetch {
    const fn credit(self) -> u32 {
        self.limit.saturating_sub(self.unacked)
    }
}

impl StreamConsumer {
    pub(super) async fn open(
        client: &Client,
        topic: Address,
        consume: &Consume,
        prefetch: u16,
    ) -> Result<Self, Fault> {
        let (callers, object) = (client.callers.subscribe(), client.describe(&topic));
        let arguments = StreamArguments::parse(&consume.arguments, &object)?;
        let wanted = Subscribe {
            address: topic.clone(),
            partitions: Vec::new(),
            from: match arguments.start {
                StreamStart::First => Position::Earliest,
                StreamStart::Since(time) => Position::Time(time),
                StreamStart::Last | StreamStart::Next | StreamStart::At(_) => Position::Latest,
            },
        };
        let opened = client.cluster.subscribe(&client.caller(), wanted).await;
        let (mut subscription, ends) = opened.map_err(|it| match is_missing(&it) {
            true => {
                let (name, host) = (&consume.queue, &client.terms.virtual_host);
                Fault::new(
                    Code::NotFound,
                    format!("no queue '{name}' in vhost '{host}'"),
                )
            }
            false => client.refused(&topic, &it),
        })?;
        if consume.no_ack {
            let text = format!("automatic acknowledgement not supported by stream {object}");
            return Err(Fault::new(Code::NotImplemented, text));
        }
        if prefetch == 0 {
            let text = format!("consumer prefetch count is not set for stream {object}");
            return Err(Fault::precondition(text));
        }
        let has_partitions = ends.len() > 1;
        for (partition, end) in ends {
            let start = match arguments.start {
                StreamStart::At(offset) if has_partitions && offset.get() > 0 => {
                    let text = format!("{object} has several partitions: start at a time instead");
                    return Err(Fault::precondition(text));
                }
                StreamStart::At(offset) => offset.min(end),
                StreamStart::Last => {
                    let last = subscription.last(partition).await;
                    last.map_err(|it| client.refused(&topic, &it))?
                        .unwrap_or(end)
                }
                _ => end,
            };
            subscription.rewind(partition, start);
        }
        let (limit, unacked) = (prefetch.into(), 0);
        Ok(Self {
            topic,
            tag: consume.tag.clone(),
            arguments,
            subscription,
            callers,
            prefetch: watch::Sender::new(Prefetch { limit, unacked }),
            has_partitions,
        })
    }

    /// Orders are obeyed also while a read waits for a leader.
    pub(super) async fn run(mut self, post: Post) {
        let Post {
            id,
            outlet,
            mut orders,
        } = post;
        let prefetch = self.prefetch.clone();
        let obeying = async move {
            while let Some(order) = orders.recv().await {
                match order {
                    Order::Settle(_) | Order::Forget(_) => {
                        prefetch.send_modify(|it| it.unacked = it.unacked.saturating_sub(1));
                    }
                    Order::Window(limit) => prefetch.send_modify(|it| it.limit = limit),
                    Order::Flush(_) | Order::Hold(_) => {}
                    Order::Cancel(_) => break,
                }
            }
        };
        tokio::select! {
            biased;
            () = obeying => {}
            notice = self.feed(id, &outlet) => outlet.notify(notice),
        }
    }

    async fn feed(&mut self, id: HolderId, outlet: &Outlet) -> Notice {
        let client = &outlet.client;
        loop {
            let memory = Mutex::new(None);
            let read = match self.await_turn(client).await {
                Ok(count) => match client.outbox.reserve(ANSWER_BYTES_MAX, &memory) {
                    0 => Ok(None),
                    bytes => self.subscription.read(count, bytes).await,
                },
                Err(refusal) => Err(refusal),
            };
            drop(memory);
            let delivered = match read {
                Ok(read) => read.map_or(Ok(()), |it| self.deliver(id, outlet, it)),
                Err(it) if is_missing(&it) || it.code == ErrorCode::Orphaned => {
                    return Notice::QueueGone(id);
                }
                Err(refusal) => Err(client.refused(&self.topic, &refusal)),
            };
            if let Err(fault) = delivered {
                return Notice::Failed(fault);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Waits until there may be messages and the client has room. Returns how many to read.
    async fn await_turn(&mut self, client: &Client) -> Result<u32, Refusal> {
        let mut prefetch = self.prefetch.subscribe();
        loop {
            let credit = prefetch.borrow_and_update().credit();
            let is_due = credit > 0 && self.subscription.is_due();
            tokio::select! {
                biased;
                Ok(()) = self.callers.changed() => self.subscription.renew(&client.caller()).await?,
                more = self.subscription.more() => more?,
                () = client.outbox.roomy(Traffic::Deliveries), if is_due => {
                    let least = self.arguments.filter.as_ref().map_or(1, |_| FILTERED_MIN);
                    return Ok(credit.clamp(least, MESSAGES_MAX));
                }
                Ok(()) = prefetch.changed() => {}
            }
        }
    }

    fn deliver(
        &mut self,
        id: HolderId,
        outlet: &Outlet,
        read: PartitionRecords,
    ) -> Result<(), Fault> {
        let (mut prefetch, mut deliveries) = (*self.prefetch.borrow(), Vec::new());
        for record in read.records {
            if prefetch.credit() == 0 {
                self.subscription.rewind(read.partition, record.offset);
                break;
            }
            // An offset that was beyond the end when the consumer asked for it.
            if matches!(self.arguments.start, StreamStart::At(first) if record.offset < first) {
                continue;
            }
            let mut message = outlet.decode(record.message, None)?;
            let mut properties = Properties::decode(message.content.properties.clone())?;
            let headers = properties.headers.get_or_insert_default();
            if !self.arguments.selects(headers) {
                continue;
            }
            headers.set(OFFSET, Value::I64(record.offset.get().cast_signed()));
            if self.has_partitions || read.partition > 0 {
                headers.set("x-stream-partition", Value::I64(read.partition.into()));
            }
            message.content.properties = properties.encode();
            // What was published to the topic itself has come through the default exchange.
            if message.exchange == self.topic.name() && !message.is_namesake {
                message.exchange.clear();
            }
            prefetch.unacked += 1;
            deliveries.push(Delivery {
                message,
                count: 1,
                lease: Some((id, Bytes::new())),
            });
        }
        self.prefetch.send_replace(prefetch);
        outlet.write(&deliveries, |it| Reply::Deliver(&self.tag, it));
        Ok(())
    }
}
