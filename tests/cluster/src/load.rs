//! Publishers and consumers that record all messages in a ledger while brokers are killed and
//! restarted.
//!
//! The number of a message determines how consumers settle it: most are accepted, and some are
//! rejected, fail until they die, fail once, or are released once.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_client::{
    Client, ConsumerOptions, Delivery, Message, PublisherOptions, Settle, Settling, text_header,
    timestamp,
};
use millrace_test_kit::ledger::{Copies, Ending, Id, Ledger, Place, Plan, Seen};
use tokio::sync::{Semaphore, watch};

use crate::patterns;

/// A message number has the publisher's number above this many bits, and its own number below.
const PUBLISHER_BITS: u32 = 40;
/// Number of different keys of a publisher: enough for all partitions to get some.
const KEYS: u64 = 8;
/// Upper bound for messages in a consumer's buffer. It is small, so that other messages are still
/// at the broker when it is killed.
const PREFETCH: u32 = 64;
/// Upper bound for the messages of a publisher without an outcome.
const PENDING_MAX: usize = 500;

/// The ledger, shared by all publishers and consumers.
#[derive(Clone, Debug)]
pub struct Books(Arc<Mutex<Ledger>>);

impl Books {
    /// Shares a ledger.
    #[must_use]
    pub fn new(ledger: Ledger) -> Self {
        Self(Arc::new(Mutex::new(ledger)))
    }

    /// Locks the ledger. If another task panicked, the run fails anyway.
    pub fn open(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A publisher and the form of its messages.
#[derive(Clone, Debug)]
pub struct Source {
    /// Number of the publisher, which is part of its messages' numbers.
    pub number: u64,
    /// Address of the queue or topic.
    pub address: Place,
    /// Whether messages with an unknown outcome are sent again.
    pub copies: Copies,
}

impl Source {
    /// Creates the n-th message. Also returns its number, and all queues and topics that must
    /// receive it.
    #[must_use]
    pub fn message(&self, n: u64) -> (Id, Message, Vec<Place>) {
        let id = self.number << PUBLISHER_BITS | n;
        let mut message = Message {
            payload: payload(id).into_bytes().into(),
            key: format!("{}-{}", self.number, n % KEYS),
            ..Message::default()
        };
        patterns::mark(&self.address, n, &mut message);
        let mut places = vec![self.address.clone()];
        if self.address.starts_with("topic/") {
            let region = if n.is_multiple_of(3) { "eu" } else { "us" };
            let verb = if n.is_multiple_of(2) {
                "created"
            } else {
                "shipped"
            };
            message.subject = format!("orders.{region}.{verb}");
            message.headers.push(text_header("region", region));
            if n.is_multiple_of(5) {
                message.headers.push(text_header("gold", ""));
            }
            if verb == "created" {
                places.push("queue/default/created".to_owned());
            }
            if region == "eu" && n.is_multiple_of(5) {
                places.push("queue/default/europe".to_owned());
            }
        }
        (id, message, places)
    }
}

/// The payload: the number, and text that follows from it, so that damage and mixed-up payloads are
/// noticed. Some payloads are large.
fn payload(id: Id) -> String {
    let length = if id.is_multiple_of(97) {
        20_000
    } else {
        id % 200
    };
    let filler: String = (0..length)
        .map(|n| char::from(b'a' + ((id ^ n) % 26) as u8))
        .collect();
    format!("{id} {filler}")
}

/// The number in a payload; `None` if the payload is not one of ours or is damaged.
#[must_use]
pub fn id_of(payload: &[u8]) -> Option<Id> {
    let text = std::str::from_utf8(payload).ok()?;
    let id = text.split(' ').next()?.parse().ok()?;
    (self::payload(id) == text).then_some(id)
}

/// Publishes one message for each permit in `budget` until it is closed, and then waits for the
/// missing outcomes.
///
/// # Errors
/// When a message is too large, which cannot happen.
pub async fn publish(
    client: Client,
    source: Source,
    books: Books,
    budget: Arc<Semaphore>,
) -> Result<()> {
    let options = PublisherOptions {
        // With dedup, there is one copy even if brokers are killed, because they recognise a
        // repeated message.
        dedup: source.copies == Copies::One,
        retry_unknown: true,
        give_up_after: None,
        ..PublisherOptions::default()
    };
    let publisher = client.publisher(source.address.clone(), options);
    let mut pending = FuturesUnordered::new();
    let (mut n, mut is_open) = (0, true);
    while is_open || !pending.is_empty() {
        tokio::select! {
            biased;
            Some((id, outcome)) = pending.next(), if !pending.is_empty() => {
                books.open().published(id, &outcome);
            }
            permit = budget.acquire(), if is_open && pending.len() < PENDING_MAX => match permit {
                Ok(permit) => {
                    permit.forget();
                    let (id, message, places) = source.message(n);
                    n += 1;
                    let plan = Plan {
                        places,
                        copies: source.copies,
                        lane: message.key.clone(),
                    };
                    books.open().sending(id, plan);
                    let sent = publisher.send(&message).await?;
                    pending.push(async move { (id, sent.await) });
                }
                Err(_) => is_open = false,
            },
        }
    }
    Ok(())
}

/// Consumes a queue until `stop` changes, and then settles the remaining messages.
///
/// # Errors
/// When the consumer ended by itself.
pub async fn consume(
    client: Client,
    queue: Place,
    books: Books,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let options = ConsumerOptions {
        name: "crash run".to_owned(),
        prefetch_messages: PREFETCH,
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer(queue.clone(), options);
    let mut settling = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((seen, ending, outcome)) = settling.next(), if !settling.is_empty() => {
                books.open().settled(&queue, &seen, ending, &outcome);
            }
            delivery = consumer.next() => match delivery {
                Some(delivery) => {
                    let delivery = delivery?;
                    let seen = seen(&delivery);
                    books.open().seen(&queue, seen.clone());
                    if let Some(due) = delivery.message.deliver_at {
                        let early = timestamp(Some(due)).duration_since(SystemTime::now());
                        books.open().seen_delayed(&queue, &seen, early.unwrap_or_default());
                    }
                    let (ending, settled) = settle(&queue, &delivery, &seen);
                    settling.push(async move { (seen, ending, settled.await) });
                }
                None => return Ok(()),
            },
            stopped = stop.wait_for(|stop| *stop), if settling.is_empty() => {
                stopped?;
                break;
            }
        }
    }
    consumer.close().await;
    Ok(())
}

fn seen(delivery: &Delivery) -> Seen {
    let message = &delivery.message;
    // A dead letter that was sent back has its death among the earlier ones.
    let death = message.death.as_ref().or(message.earlier_deaths.first());
    Seen {
        at: (0, delivery.offset),
        id: id_of(&delivery.message.payload),
        attempts: delivery.attempts,
        acquired: delivery.acquired,
        death: death.map(|death| (death.queue.clone(), death.offset)),
    }
}

fn settle(queue: &str, delivery: &Delivery, seen: &Seen) -> (Ending, Settling) {
    let ending = if seen.death.is_some() || queue.ends_with("/dead") {
        Ending::Accept
    } else {
        ending(seen.id.unwrap_or_default(), seen.attempts, seen.acquired)
    };
    let note = || format!("the {:?} way", ending);
    let settle = match ending {
        Ending::Accept => Settle::Accept,
        Ending::Release => Settle::Release {
            delay: std::time::Duration::ZERO,
        },
        Ending::Retry => Settle::Retry {
            delay: None,
            note: note(),
        },
        Ending::Reject => Settle::Reject { note: note() },
    };
    (ending, delivery.settle(settle))
}

/// Decides how a message is settled.
fn ending(id: Id, attempts: u32, acquired: u32) -> Ending {
    match id % 16 {
        0 => Ending::Reject,
        1 => Ending::Retry,
        2 if attempts == 0 => Ending::Retry,
        3 if acquired == 1 => Ending::Release,
        _ => Ending::Accept,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_tells_its_number_and_a_damaged_one_does_not() {
        let whole = payload(97);
        assert_eq!(id_of(whole.as_bytes()), Some(97));
        let damaged = whole.replace('q', "r");
        assert_eq!(id_of(damaged.as_bytes()), None);
        assert_eq!(id_of(b"not ours"), None);
    }
}
