//! Answers to requests. A client opens an address, names it in its requests as `reply_to`, and gets
//! what others publish there. Nothing has to be declared for it.
//!
//! An address and its answers are in the memory of the node at which the client opened it. Any node
//! takes a publish to it and forwards it there. Promises: an answer that was acknowledged is given
//! to the client at most once, and is lost with the node or with the client's connection. A publish
//! to an address that is gone is refused with `NO_SUCH_QUEUE`, without a wait.

mod forwarding;
mod mailboxes;
mod patience;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_node::{Acknowledged, Taken, check_level};
use millrace_types::{ErrorCode, MESSAGE_BYTES_MAX, NodeId, Refusal};
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::auth::authorize::Lapse;
use crate::base::caller::Caller;
use crate::base::content::{self, Rules};
use crate::base::memory::MemoryAccount;
use crate::base::reply_address::AnswerAddress;
use crate::base::system::random;
use crate::base::tasks::{Kind, Stop, draining};
use crate::publish::{Entries, PublishLayer, Published};
use forwarding::RemoteAnswers;
use mailboxes::{MailboxKey, NextAnswer};

pub(crate) use mailboxes::Mailboxes;
pub use patience::is_requester_behind;

/// Feature level from which on every node forwards answers.
const ANSWERS_LEVEL: u32 = 3;
/// How long an address stays after the end of its stream, as long as the session of a consumer.
const SESSION_TTL: Duration = Duration::from_secs(30);
/// While a node drains, its clients get this time for the answers that they still wait for.
const DRAIN_WAIT: Duration = Duration::from_secs(5);
/// Acknowledgement of an answer: one node has it in memory.
const RECEIVED: Acknowledged = Acknowledged {
    partition: 0,
    taken: Taken::Received,
    replicas: 1,
    overflowed: Vec::new(),
};

/// The answers for one client.
#[derive(Debug)]
pub struct AnswerStream {
    address: String,
    session: Bytes,
    session_ttl: Duration,
    source: AnswerSource,
    stop: Stop,
    /// When the client was told that a node is draining.
    told: Option<Instant>,
    /// End of the client's credential.
    lapse: Lapse,
}

#[derive(Debug)]
enum AnswerSource {
    Here(LocalAnswers),
    There(Box<RemoteAnswers>),
}

/// What a client learns from its address.
#[derive(Debug)]
pub enum AnswerEvent {
    /// An answer: an encoded `millrace_proto::v1::Message`.
    Answer(Bytes),
    /// The node stops in a moment, and the address ends. New requests need another address.
    Drain,
    /// The stream has ended. The address can be resumed unless the refusal is `SESSION_EXPIRED`.
    Ended(Refusal),
}

/// Proves that a client has opened an address. Clients see it as opaque bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ownership {
    address: AnswerAddress,
    secret: u128,
}

impl Ownership {
    fn encode(self) -> Bytes {
        let Self { address, secret } = self;
        let (node, token) = (address.node.get(), address.token);
        let parts = [
            &node.to_be_bytes()[..],
            &token.to_be_bytes(),
            &secret.to_be_bytes(),
        ];
        parts.concat().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk()?;
        let (token, rest) = rest.split_first_chunk()?;
        let address = AnswerAddress {
            node: NodeId::new(u64::from_be_bytes(*node)),
            token: u128::from_be_bytes(*token),
        };
        let secret = u128::from_be_bytes(rest.try_into().ok()?);
        Some(Self { address, secret })
    }
}

impl PublishLayer {
    /// Opens an address for answers at this node. With the `session` of an earlier address, resumes
    /// that one, at whichever node it is.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `LIMIT_REACHED`; `SESSION_EXPIRED` if the address to resume is gone.
    #[crate::boxed]
    pub async fn answers(&self, caller: &Caller, session: &[u8]) -> Result<AnswerStream, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let (level, field) = (ANSWERS_LEVEL, "a reply inbox");
        check_level(self.broker().feature_level(), Needs { level, field })?;
        let here = self.broker().node_id();
        let (owned, key) = if session.is_empty() {
            let owned = Ownership {
                address: AnswerAddress {
                    node: here,
                    token: u128::from_le_bytes(random()?),
                },
                secret: u128::from_le_bytes(random()?),
            };
            let owner = caller.memory().map(MemoryAccount::tenant);
            let key = self
                .mailboxes()
                .open(owned.address.token, owned.secret, owner)?;
            (owned, key)
        } else {
            let owned = Ownership::decode(session).ok_or_else(expired)?;
            if owned.address.node != here {
                return self.answers_elsewhere(caller, owned).await;
            }
            let (token, secret) = (owned.address.token, owned.secret);
            let key = self.mailboxes().resume(token, secret);
            (owned, key.ok_or_else(expired)?)
        };
        let source = AnswerSource::Here(LocalAnswers {
            cluster: self.clone(),
            key,
            requester: caller.memory().cloned(),
            turn: None,
        });
        Ok(self.answers_from(caller, owned, source))
    }

    fn answers_from(
        &self,
        caller: &Caller,
        owned: Ownership,
        source: AnswerSource,
    ) -> AnswerStream {
        AnswerStream {
            address: owned.address.to_string(),
            session: owned.encode(),
            session_ttl: SESSION_TTL,
            source,
            stop: self.tasks().stop().clone(),
            told: None,
            lapse: self.lapse(caller, None),
        }
    }

    /// Publishes answers to a client, and returns one result for each entry. The address is the
    /// only right that a caller needs.
    #[crate::boxed]
    pub async fn answer(
        &self,
        caller: &Caller,
        address: AnswerAddress,
        entries: &Entries,
    ) -> Vec<Published> {
        if address.node != self.broker().node_id() {
            return self.answer_elsewhere(caller, address, entries).await;
        }
        let rules = Rules {
            message_bytes_max: MESSAGE_BYTES_MAX,
            feature_level: self.broker().feature_level(),
        };
        let put = |answers: Vec<Bytes>| {
            let put = self.mailboxes().put(address.token, answers);
            put.map_err(|refusal| match refusal {
                Some(refusal) => refusal.with("address", address.to_string()),
                None => gone(address),
            })
        };
        let messages = entries.messages().iter().enumerate().map(|(n, message)| {
            content::message(&format!("messages[{n}]"), message, rules)?;
            put(vec![message.encode_to_vec().into()])
        });
        let batches = entries.batches().iter().enumerate().map(|(n, batch)| {
            content::batch(&format!("batches[{n}]"), batch, rules)?;
            put(content::records(&batch.records))
        });
        let results = messages.chain(batches);
        results.map(|result| result.map(|()| RECEIVED)).collect()
    }
}

/// Refusal of a publish to an address that does not exist, or not any more.
fn gone(address: AnswerAddress) -> Refusal {
    let text = format!("{address} is gone: its client has left, or its broker has stopped");
    Refusal::new(ErrorCode::NoSuchQueue, text).with("address", address.to_string())
}

fn expired() -> Refusal {
    let text = "the reply inbox is gone; open a new one";
    Refusal::new(ErrorCode::SessionExpired, text).with("field", "session")
}

impl AnswerStream {
    /// The value for `reply_to` in requests.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Proves that the client owns the address, when it resumes it.
    #[must_use]
    pub const fn session(&self) -> &Bytes {
        &self.session
    }

    /// How long the address stays after this value is dropped.
    #[must_use]
    pub const fn session_ttl(&self) -> Duration {
        self.session_ttl
    }

    /// True if workers have given up replies because the client did not read, and it has got all
    /// others. Only the node of the address knows that.
    #[must_use]
    pub fn has_lost_replies(&self) -> bool {
        matches!(&self.source, AnswerSource::Here(it) if it.cluster.mailboxes().has_lost(&it.key))
    }

    /// Waits for the next event. Nothing follows after `Ended`. Cancel-safe.
    #[crate::boxed]
    pub async fn next(&mut self) -> AnswerEvent {
        let source = &mut self.source;
        let next = async {
            match source {
                AnswerSource::Here(answers) => answers.next().await,
                AnswerSource::There(answers) => answers.next().await,
            }
        };
        let event = tokio::select! {
            biased;
            () = self.stop.ended() => AnswerEvent::Ended(draining()),
            refusal = self.lapse.ended() => AnswerEvent::Ended(refusal),
            () = self.stop.draining(), if self.told.is_none() => AnswerEvent::Drain,
            event = next => event,
            () = has_waited(self.told) => AnswerEvent::Ended(draining()),
        };
        if matches!(event, AnswerEvent::Drain) {
            self.told.get_or_insert_with(Instant::now);
        }
        event
    }
}

/// Resolves [`DRAIN_WAIT`] after the client was told of a drain; never if it was not told.
async fn has_waited(told: Option<Instant>) {
    match told {
        Some(told) => sleep_until(told + DRAIN_WAIT).await,
        None => std::future::pending().await,
    }
}

/// The answers at an address of this node. When this is dropped, the address stays for
/// [`SESSION_TTL`].
struct LocalAnswers {
    cluster: PublishLayer,
    key: MailboxKey,
    requester: Option<MemoryAccount>,
    /// When the quota allows the next answer, if not at once.
    turn: Option<Instant>,
}

impl LocalAnswers {
    async fn next(&mut self) -> AnswerEvent {
        if let Some(turn) = self.turn {
            sleep_until(turn).await;
        }
        loop {
            let changed = self.key.changed.notified();
            match self.cluster.mailboxes().take(&self.key) {
                NextAnswer::Answer(answer) => {
                    let wait = self.cluster.charge_reply(self.requester.as_ref());
                    self.turn = (!wait.is_zero()).then(|| Instant::now() + wait);
                    return AnswerEvent::Answer(answer);
                }
                NextAnswer::Nothing => changed.await,
                NextAnswer::TakenOver => {
                    let text = "another connection gets the replies now";
                    let refusal = Refusal::new(ErrorCode::SessionExpired, text);
                    return AnswerEvent::Ended(refusal);
                }
            }
        }
    }
}

impl Drop for LocalAnswers {
    fn drop(&mut self) {
        let (cluster, key) = (self.cluster.clone(), self.key.clone());
        let stop = cluster.tasks().stop().clone();
        if stop.is_draining() || Handle::try_current().is_err() {
            cluster.mailboxes().remove(&key);
            return;
        }
        let tasks = self.cluster.tasks();
        tasks.spawn(Kind::Stream, "end of a reply inbox", async move {
            tokio::select! {
                () = stop.draining() => {}
                () = sleep(SESSION_TTL) => {}
            }
            cluster.mailboxes().remove(&key);
            Ok::<(), Refusal>(())
        });
    }
}

impl fmt::Debug for LocalAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalAnswers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_read_as_it_was_written() {
        let owned = Ownership {
            address: AnswerAddress {
                node: NodeId::new(3),
                token: 1 << 100,
            },
            secret: 9,
        };
        let bytes = owned.encode();
        assert!(Ownership::decode(&bytes) == Some(owned));
        for wrong in [&b""[..], b"x", &bytes[1..], &[&bytes[..], b"x"].concat()] {
            assert!(Ownership::decode(wrong).is_none());
        }
    }
}
