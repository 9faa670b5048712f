//! Messages whose payload follows from their number, so that damaged and mixed-up ones are noticed.
//! Used by tests that publish, cause a fault, and then count.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{
    Client, Error, Message, Position, Publisher, PublisherOptions, ReadOptions, ReceiveOptions,
    Settle, Settlement,
};

/// Time limit for everything that must happen.
const SOON: Duration = Duration::from_secs(60);
/// Number of messages in each call.
const PAGE: u32 = 100;

/// The payload for a number.
#[must_use]
pub fn body(number: u64, bytes: usize) -> Vec<u8> {
    let mut body = format!("{number} ").into_bytes();
    let letters = (0_u64..).map(|n| b'a' + (number.wrapping_mul(31).wrapping_add(n) % 26) as u8);
    body.extend(letters.take(bytes.saturating_sub(body.len())));
    body
}

/// The number in a payload; `None` if the payload is damaged.
#[must_use]
pub fn number(found: &[u8]) -> Option<u64> {
    let digits = found.split(|byte| *byte == b' ').next()?;
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (body(number, found.len()) == found).then_some(number)
}

/// Publishes numbered messages and records their outcomes.
pub struct Book {
    publisher: Publisher,
    address: String,
    bytes: usize,
    next: u64,
    /// Offsets of the acknowledged messages, by number.
    pub acknowledged: BTreeMap<u64, u64>,
    /// Numbers of the messages with an unknown outcome.
    pub unknown: Vec<u64>,
    /// Errors of the refused messages, by number.
    refused: BTreeMap<u64, Error>,
}

impl Book {
    /// Creates a publisher for a queue, or for a topic with one partition. Each payload has `bytes`
    /// bytes.
    #[must_use]
    pub fn new(client: &Client, address: &str, bytes: usize) -> Self {
        let options = PublisherOptions {
            give_up_after: Some(Duration::ZERO),
            ..PublisherOptions::default()
        };
        Self {
            publisher: client.publisher(address, options),
            address: address.to_owned(),
            bytes,
            next: 0,
            acknowledged: BTreeMap::new(),
            unknown: Vec::new(),
            refused: BTreeMap::new(),
        }
    }

    /// Publishes the next message.
    ///
    /// # Errors
    /// The error of the broker.
    pub async fn publish(&mut self) -> Result<(), Error> {
        let number = self.next;
        self.next += 1;
        let message = Message {
            payload: body(number, self.bytes).into(),
            ..Message::default()
        };
        match self.publisher.publish(message).await {
            Ok(ack) => {
                // The message is synced, so it has an offset.
                self.acknowledged
                    .insert(number, ack.offset.unwrap_or_default());
                Ok(())
            }
            Err(error) => {
                if error.applied == millrace_client::Applied::Unknown {
                    self.unknown.push(number);
                } else {
                    self.refused.insert(number, error.clone());
                }
                Err(error)
            }
        }
    }

    /// Publishes until the broker refuses a message with `reason`. Waits after temporary refusals.
    ///
    /// # Errors
    /// When the broker refuses for another reason, or accepts more than `most` messages.
    pub async fn publish_until(&mut self, reason: &str, most: usize) -> Result<Error> {
        for _ in 0..most {
            match self.publish().await {
                Err(error) if error.reason == reason => return Ok(error),
                Err(error) if error.is_retryable() => tokio::task::yield_now().await,
                Err(error) => bail!("wanted {reason}: {error:?}"),
                Ok(()) => {}
            }
        }
        bail!("{most} messages, and no {reason}")
    }

    /// Publishes a message as soon as the broker accepts one again.
    ///
    /// # Errors
    /// When it does not accept one in time.
    pub async fn publish_when_possible(&mut self) -> Result<()> {
        let mut last = None;
        let waited = crate::wait::until("a publish to be taken", SOON, async || {
            last = self.publish().await.err();
            Ok(last.is_none().then_some(()))
        })
        .await;
        waited.with_context(|| format!("the last refusal: {last:?}"))
    }

    /// Receives and accepts all messages in the queue. Checks that every acknowledged message
    /// arrives once and undamaged, and that no unknown message arrives.
    ///
    /// # Errors
    /// When the check or a call fails.
    pub async fn take_all(&mut self, client: &Client) -> Result<()> {
        while !self.acknowledged.is_empty() {
            let taken = crate::wait::until("messages to be taken", SOON, async || {
                match self.take_some(client, SOON).await? {
                    Ok(taken) => Ok(Some(taken)),
                    // There is a new leader.
                    Err(error) if error.is_retryable() => Ok(None),
                    Err(error) => Err(error.into()),
                }
            });
            let taken = taken.await?;
            ensure!(taken > 0, "lost: {:?}", self.acknowledged.keys());
        }
        Ok(())
    }

    /// Receives and accepts some messages of the queue and removes them from the record. Returns
    /// their number.
    ///
    /// # Errors
    /// When a message is damaged, repeated or unknown, or the broker refuses the call.
    pub async fn take_some(
        &mut self,
        client: &Client,
        wait: Duration,
    ) -> Result<Result<usize, Error>> {
        let options = ReceiveOptions {
            messages_max: PAGE,
            wait,
            ..ReceiveOptions::default()
        };
        let received = match client.receive(&self.address, options).await {
            Ok(received) => received,
            Err(error) => return Ok(Err(error)),
        };
        let mut settlements = Vec::new();
        for one in received {
            let number = number(&one.message.payload).context("a damaged message")?;
            match self.acknowledged.remove(&number) {
                Some(offset) => ensure!(offset == one.offset, "{number} moved"),
                None if self.unknown.contains(&number) => {}
                None => bail!(
                    "{number} came as hand-out {}: accepted before, or refused: {:?}",
                    one.acquired,
                    self.refused.get(&number)
                ),
            }
            let (tag, settle) = (one.tag, Settle::Accept);
            settlements.push(Settlement { tag, settle });
        }
        let taken = settlements.len();
        crate::wait::until("messages to be settled", SOON, async || {
            let answers = match client.settle(&self.address, &settlements).await {
                Ok(answers) => answers,
                Err(error) if error.is_retryable() => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            // If there is a new leader, the settlement has to be sent again.
            let mut answers = answers.into_iter();
            let mut wrong = None;
            settlements.retain(|_| match answers.next() {
                Some(Err(error)) if error.is_retryable() => true,
                Some(Err(error)) => {
                    wrong = Some(error);
                    false
                }
                _ => false,
            });
            match wrong {
                Some(error) => Err(error.into()),
                None => Ok(settlements.is_empty().then_some(())),
            }
        })
        .await?;
        Ok(Ok(taken))
    }

    /// Reads partition 0 of the topic from the start, and checks that every acknowledged message is
    /// there.
    ///
    /// # Errors
    /// When the check or a call fails.
    pub async fn read_all(&self, client: &Client) -> Result<Result<(), Error>> {
        let (mut from, mut found) = (0, BTreeMap::new());
        loop {
            let options = ReadOptions {
                partition: 0,
                from: Position::Offset(from),
                messages_max: PAGE,
                bytes_max: 0,
            };
            let answer = match client.reader(self.address.clone()).read(options).await {
                Ok(answer) => answer,
                Err(error) => return Ok(Err(error)),
            };
            for one in &answer.messages {
                let number = number(&one.message.payload).context("a damaged message")?;
                found.insert(number, one.offset);
            }
            if answer.next >= answer.available.end {
                break;
            }
            from = answer.next;
        }
        for (number, offset) in &self.acknowledged {
            ensure!(found.get(number) == Some(offset), "lost: {number}");
        }
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_tells_its_number_and_a_damaged_one_does_not() {
        let mut whole = body(42, 1000);
        assert_eq!((whole.len(), number(&whole)), (1000, Some(42)));
        whole[500] ^= 1;
        assert_eq!(number(&whole), None);
    }
}
