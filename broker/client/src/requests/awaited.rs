//! The requests that wait for their answers, by their correlation ids. Each belongs to the address
//! at which its answer arrives, and fails when that address is lost.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use millrace_proto::v1::Message;
use tokio::sync::{Notify, oneshot};

use super::lock;
use crate::error::{Applied, Error};

/// The requests of one client without an answer.
#[derive(Debug)]
pub(super) struct Awaited {
    /// Random beginning of all correlation ids, so that those of two clients differ.
    prefix: u64,
    asked: Mutex<Asked>,
    /// Notified when a request has ended.
    ended: Notify,
    /// Notified when a request has begun.
    begun: Notify,
}

#[derive(Debug, Default)]
struct Asked {
    /// Numbers of the addresses at which answers can arrive.
    open: BTreeSet<u64>,
    /// The last correlation id.
    last: u64,
    requests: HashMap<String, Asking>,
}

#[derive(Debug)]
struct Asking {
    /// Number of the address in the request.
    address: u64,
    answer: oneshot::Sender<Result<Message, Error>>,
}

/// A request that waits for its answer. Dropping it means that nobody waits any more.
#[derive(Debug)]
pub(super) struct Expected {
    id: String,
    answer: oneshot::Receiver<Result<Message, Error>>,
    awaited: Arc<Awaited>,
}

impl Awaited {
    pub(super) fn new() -> Self {
        Self {
            // Without a random number, ids are only harder to tell apart for people.
            prefix: getrandom::u64().unwrap_or(0),
            asked: Mutex::default(),
            ended: Notify::new(),
            begun: Notify::new(),
        }
    }

    /// Answers can arrive at the address with this number.
    pub(super) fn opened(&self, address: u64) {
        lock(&self.asked).open.insert(address);
    }

    /// Registers a request. `None` if the address is lost.
    pub(super) fn expect(self: &Arc<Self>, address: u64) -> Option<Expected> {
        let mut asked = lock(&self.asked);
        if !asked.open.contains(&address) {
            return None;
        }
        asked.last += 1;
        let id = format!("{:016x}-{}", self.prefix, asked.last);
        let (sender, answer) = oneshot::channel();
        let asking = Asking {
            address,
            answer: sender,
        };
        asked.requests.insert(id.clone(), asking);
        self.begun.notify_waiters();
        Some(Expected {
            id,
            answer,
            awaited: Arc::clone(self),
        })
    }

    /// Gives an answer to its request. One that nobody waits for is ignored.
    pub(super) fn answered(&self, answer: Message) {
        let asking = lock(&self.asked).requests.remove(&answer.correlation_id);
        if let Some(asking) = asking {
            // Sending fails if the request has just been dropped.
            drop(asking.answer.send(Ok(answer)));
            self.ended.notify_waiters();
        }
    }

    /// No more answers arrive at this address. Its requests fail.
    pub(super) fn lost(&self, address: u64, error: &Error) {
        let mut asked = lock(&self.asked);
        asked.open.remove(&address);
        let lost = asked.requests.extract_if(|_, one| one.address == address);
        for (_, asking) in lost {
            drop(asking.answer.send(Err(error.clone())));
        }
        self.ended.notify_waiters();
    }

    /// Waits until a request waits for its answer.
    pub(super) async fn any(&self) {
        loop {
            let begun = self.begun.notified();
            if !lock(&self.asked).requests.is_empty() {
                return;
            }
            begun.await;
        }
    }

    /// Waits until no request waits for an answer at this address. No new one may begin.
    pub(super) async fn none_at(&self, address: u64) {
        loop {
            let ended = self.ended.notified();
            let is_awaited = {
                let asked = lock(&self.asked);
                asked.requests.values().any(|it| it.address == address)
            };
            if !is_awaited {
                return;
            }
            ended.await;
        }
    }

    /// Takes no new requests for this address. Those that wait can still be answered.
    pub(super) fn leaving(&self, address: u64) {
        lock(&self.asked).open.remove(&address);
    }
}

impl Expected {
    /// The correlation id of the request.
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Waits for the answer. Cancel-safe.
    pub(super) async fn answer(&mut self) -> Result<Message, Error> {
        let answer = (&mut self.answer).await;
        answer.unwrap_or_else(|_| Err(Error::closed(Applied::Unknown)))
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        if lock(&self.awaited.asked)
            .requests
            .remove(&self.id)
            .is_some()
        {
            self.awaited.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(id: &str) -> Message {
        Message {
            correlation_id: id.to_owned(),
            ..Message::default()
        }
    }

    #[tokio::test]
    async fn each_request_gets_its_own_answer_and_no_other() {
        let awaited = Arc::new(Awaited::new());
        awaited.opened(1);
        let mut first = awaited.expect(1).unwrap();
        let mut second = awaited.expect(1).unwrap();
        awaited.answered(answer("of somebody else"));
        awaited.answered(answer(second.id()));
        awaited.answered(answer(first.id()));
        assert_eq!(first.answer().await.unwrap(), answer(first.id()));
        assert_eq!(second.answer().await.unwrap(), answer(second.id()));
        awaited.none_at(1).await;
    }

    #[tokio::test]
    async fn the_loss_of_an_address_fails_its_requests_only() {
        let awaited = Arc::new(Awaited::new());
        awaited.opened(1);
        awaited.opened(2);
        let mut lost = awaited.expect(1).unwrap();
        let mut kept = awaited.expect(2).unwrap();
        awaited.lost(1, &Error::connection_lost());
        assert!(lost.answer().await.is_err());
        assert!(awaited.expect(1).is_none());
        awaited.answered(answer(kept.id()));
        assert!(kept.answer().await.is_ok());
    }

    #[tokio::test]
    async fn a_request_that_was_dropped_is_forgotten() {
        let awaited = Arc::new(Awaited::new());
        awaited.opened(1);
        drop(awaited.expect(1));
        awaited.none_at(1).await;
        assert!(lock(&awaited.asked).requests.is_empty());
    }
}
