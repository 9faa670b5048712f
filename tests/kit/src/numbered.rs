//! Messages whose payload follows from their number, so that damaged and mixed-up ones are noticed.
//! Used by tests that publish, cause a fault, and then count.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{
    Client, Error, Message, Publisher, PublisherOptions, ReceiveOptions, Received, Settle,
    Settlement,
};

use crate::ledger::{Ending, Ledger, Outcome, Plan, Seen};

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

/// A delivery of a numbered message, as the ledger takes it.
#[must_use]
pub fn seen(received: &Received) -> Seen {
    Seen {
        at: (0, received.offset),
        id: number(&received.message.payload),
        attempts: received.attempts,
        acquired: received.acquired,
        death: None,
    }
}

/// Publishes numbered messages to a queue one by one, takes them, and records both in a ledger.
pub struct Book {
    publisher: Publisher,
    address: String,
    bytes: usize,
    next: u64,
    ledger: Ledger,
}

impl Book {
    /// Creates a publisher for a queue. Each payload has `bytes` bytes.
    #[must_use]
    pub fn new(client: &Client, address: &str, bytes: usize) -> Self {
        Self {
            publisher: publisher(client, address),
            address: address.to_owned(),
            bytes,
            next: 0,
            ledger: Ledger::default(),
        }
    }

    /// Publishes further messages through another client.
    pub fn reconnect(&mut self, client: &Client) {
        self.publisher = publisher(client, &self.address);
    }

    /// The record of everything that was published and taken.
    #[must_use]
    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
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
        self.ledger.sending(number, Plan::once(&self.address));
        let outcome = self.publisher.publish(message).await;
        self.ledger.published(number, &outcome);
        // The message is synced, so it has an offset.
        let offset = outcome?.offset.unwrap_or_default();
        self.ledger.expect_at(number, (0, offset));
        Ok(())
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
        while !self.ledger.missing(&self.address).is_empty() {
            let taken = crate::wait::until("messages to be taken", SOON, async || {
                match self.take_some(client, SOON).await? {
                    Ok(taken) => Ok(Some(taken)),
                    // There is a new leader.
                    Err(error) if error.is_retryable() => Ok(None),
                    Err(error) => Err(error.into()),
                }
            });
            if taken.await? == 0 {
                break;
            }
        }
        let verdict = self.ledger.verdict().good()?;
        ensure!(verdict.redelivered == 0, "{}", verdict.details());
        Ok(())
    }

    /// Receives and accepts some messages of the queue. Returns their number. They are judged by
    /// the next [`Self::take_all`].
    ///
    /// # Errors
    /// When the broker refuses a settlement. The inner error is that of the call that receives.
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
        let taken: Vec<Seen> = received.iter().map(seen).collect();
        let mut settlements = Vec::new();
        for (one, seen) in received.into_iter().zip(&taken) {
            self.ledger.seen(&self.address, seen.clone());
            let (tag, settle) = (one.tag, Settle::Accept);
            settlements.push(Settlement { tag, settle });
        }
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
        for seen in &taken {
            let (ending, outcome) = (Ending::Accept, Outcome::Acknowledged);
            self.ledger.settled_as(&self.address, seen, ending, outcome);
        }
        Ok(Ok(taken.len()))
    }
}

/// A publisher that reports every error at once.
fn publisher(client: &Client, address: &str) -> Publisher {
    let options = PublisherOptions {
        give_up_after: Some(Duration::ZERO),
        ..PublisherOptions::default()
    };
    client.publisher(address, options)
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
