//! Transactions: publishes and acks wait for the commit. It applies all or none of them, and
//! sends direct replies afterwards.
//!
//! Below feature level 5, above the limits of a commit, or if the queue of an ack is gone, it
//! stores the messages first and settles then. A crash in between gives duplicates and no loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use millrace_cluster::{COMMIT_COPIES_MAX, Commit};
use millrace_types::{Address, Applied, ErrorCode, Refusal, TRANSACTIONS_LEVEL};
use tokio::time::{Instant, sleep};

use super::holder::{Unacked, settlement};
use super::outgoing::{Outgoing, Target};
use super::publishes::{PublishMode, RETRY_AFTER};
use super::{Channel, Incoming};
use crate::client::{Client, general_fault, random_name, served_elsewhere};
use crate::fault::{Code, Fault};
use crate::wire::{MethodId, Reply, Verdict};

/// What a channel has gathered since its last commit. The memory budget bounds the publishes.
#[derive(Debug)]
pub(super) struct Transaction {
    client: Arc<Client>,
    /// Keeps the channel's messages without a key in one partition.
    sender: String,
    publishes: Vec<Outgoing>,
    settlements: Vec<(BTreeMap<u64, Unacked>, Verdict)>,
}

impl Transaction {
    pub(super) async fn publish(
        &mut self,
        mut incoming: Incoming,
        reply_to: Option<&str>,
    ) -> Result<(), Fault> {
        // Slices would keep whole buffers of the socket for as long as the client likes.
        let content = &mut incoming.content;
        content.properties = Bytes::copy_from_slice(&content.properties);
        content.body = Bytes::copy_from_slice(&content.body);
        let (client, _place) = (&self.client, incoming.place.take());
        let mut outgoing = Outgoing::new(client, incoming, reply_to)?;
        let found = outgoing.target.find_streams(client).await;
        found.map_err(|refusal| general_fault(&refusal))?;
        if let Target::Exchange(exchange, _) = &outgoing.target {
            let found = client.cluster.exchange(&client.caller(), exchange).await;
            found.map_err(|refusal| client.refused(exchange, &refusal))?;
        }
        client.uncommitted.fetch_add(1, Ordering::Relaxed);
        self.publishes.push(outgoing);
        Ok(())
    }

    pub(super) fn settle(&mut self, taken: BTreeMap<u64, Unacked>, verdict: Verdict) {
        if !taken.is_empty() {
            self.settlements.push((taken, verdict));
        }
    }

    /// Commits atomically, and returns the number of destinations of each publish; `None` if the
    /// transaction has to be applied in two steps. The client is blocked while resources are short.
    async fn commit(&self, publishes: &[Outgoing]) -> Result<Option<Vec<u32>>, Fault> {
        let (client, mut block) = (&self.client, None);
        if publishes.is_empty() && self.settlements.is_empty() {
            return Ok(Some(Vec::new()));
        }
        if !client.cluster.has_level(TRANSACTIONS_LEVEL).await {
            return Ok(None);
        }
        while let Some((commit, counts)) = self.request(publishes) {
            let refusal = match client.cluster.commit(&client.caller(), commit).await {
                Ok(committed) => {
                    let mut routes = committed.routes.into_iter();
                    let sum = |count| routes.by_ref().take(count).sum::<u32>();
                    return Ok(Some(counts.into_iter().map(sum).collect()));
                }
                Err(refusal) if refusal.applied != Applied::No => {
                    let text = format!("the outcome of the commit is unknown: {}", refusal.message);
                    return Err(Fault::new(Code::ConnectionForced, text).because(refusal.code));
                }
                Err(refusal) => refusal,
            };
            match remedy(&refusal) {
                Some(CommitRemedy::Split) => break,
                Some(CommitRemedy::Wait) => {
                    block.get_or_insert_with(|| client.block(&refusal.message));
                    sleep(RETRY_AFTER).await;
                }
                None => {
                    let fault = served_elsewhere(&refusal);
                    return Err(fault.unwrap_or_else(|| refused(client, &refusal)));
                }
            }
        }
        Ok(None)
    }

    /// The commit, and its number of messages for each publish; `None` if they are too many.
    fn request(&self, publishes: &[Outgoing]) -> Option<(Commit, Vec<usize>)> {
        let (mut commit, mut counts) = (Commit::default(), Vec::new());
        commit.sender.clone_from(&self.sender);
        for outgoing in publishes {
            let mut messages = outgoing.commit_messages();
            counts.push(messages.len());
            commit.publishes.append(&mut messages);
            if commit.publishes.len() > COMMIT_COPIES_MAX {
                return None;
            }
        }
        for (taken, verdict) in &self.settlements {
            // The deliveries of streams have no leases.
            let tags = taken
                .values()
                .filter(|it| !it.lease.is_empty())
                .map(|it| settlement(it.lease.clone(), *verdict));
            commit.settlements.extend(tags);
        }
        Some((commit, counts))
    }

    fn take_publishes(&mut self) -> Vec<Outgoing> {
        let uncommitted = &self.client.uncommitted;
        uncommitted.fetch_sub(self.publishes.len(), Ordering::Relaxed);
        std::mem::take(&mut self.publishes)
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.take_publishes();
    }
}

impl Channel {
    pub(super) fn select_transactions(&mut self) -> Result<(), Fault> {
        self.publishes.select(PublishMode::Transactions)?;
        let sender = random_name("")?;
        self.transaction.get_or_insert_with(|| Transaction {
            client: Arc::clone(&self.client),
            sender,
            publishes: Vec::new(),
            settlements: Vec::new(),
        });
        self.reply(Reply::SelectTransactionsOk);
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<(), Fault> {
        let transaction = self.transaction.as_mut().ok_or_else(not_transactional)?;
        let (publishes, since) = (transaction.take_publishes(), Instant::now());
        // After a failure the acks stay in the transaction, and the end of the channel undoes them.
        let routes = Box::pin(transaction.commit(&publishes)).await?;
        if routes.is_some() {
            for (taken, _) in transaction.settlements.drain(..) {
                self.holders.forget(taken);
            }
        } else {
            self.client.cluster.count_split_commit();
        }
        for (at, mut outgoing) in publishes.into_iter().enumerate() {
            outgoing.since = since;
            match &routes {
                Some(routes) if !matches!(outgoing.target, Target::Inbox(_)) => {
                    self.client.link.count_published(1, since);
                    if routes[at] == 0 && outgoing.incoming.publish.mandatory {
                        self.publishes.give_back(&outgoing);
                    }
                }
                _ => self.publishes.push(outgoing),
            }
        }
        self.publishes.finished().await?;
        for (taken, verdict) in std::mem::take(&mut transaction.settlements) {
            self.holders.settle(taken, verdict);
        }
        self.catch_up().await?;
        self.reply(Reply::CommitOk);
        Ok(())
    }

    /// Drops what is not committed, at the end of the channel.
    pub(super) fn discard_transaction(&mut self) {
        if let Some(mut transaction) = self.transaction.take() {
            for (taken, _) in transaction.settlements.drain(..) {
                self.holders.put_back(taken);
            }
        }
    }

    pub(super) fn rollback(&mut self) -> Result<(), Fault> {
        let transaction = self.transaction.as_mut().ok_or_else(not_transactional)?;
        transaction.take_publishes();
        for (taken, _) in transaction.settlements.drain(..) {
            self.holders.put_back(taken);
        }
        self.reply(Reply::RollbackOk);
        Ok(())
    }
}

/// How a transaction can still succeed after its atomic commit was refused.
#[derive(Debug, PartialEq, Eq)]
enum CommitRemedy {
    Split,
    Wait,
}

fn remedy(refusal: &Refusal) -> Option<CommitRemedy> {
    use ErrorCode::{DiskFull, Overloaded, Paused, QueueFull, QuotaExceeded};
    let detail = |key: &str| refusal.metadata.get(key).map(String::as_str);
    match (refusal.code, detail("outbox")) {
        (ErrorCode::LimitReached, _) | (QueueFull, Some("shared")) => Some(CommitRemedy::Split),
        (ErrorCode::StaleDelivery, _) => detail("queue").map(|_| CommitRemedy::Split),
        // A publish would overtake the messages in the target's own lane.
        (QueueFull, Some(_)) | (DiskFull | Overloaded | QuotaExceeded | Paused, _) => {
            Some(CommitRemedy::Wait)
        }
        _ => None,
    }
}

/// RabbitMQ refuses a message at its publish, and only a full queue at the commit.
fn refused(client: &Client, refusal: &Refusal) -> Fault {
    if matches!(
        refusal.code,
        ErrorCode::QueueFull | ErrorCode::StaleDelivery
    ) {
        let text = format!("nothing was committed: {}", refusal.message);
        return Fault::precondition(text).because(refusal.code);
    }
    let detail = |key: &str| refusal.metadata.get(key);
    let fault = match detail("address").and_then(|it| it.parse::<Address>().ok()) {
        Some(address) => client.refused(&address, refusal),
        None => general_fault(refusal),
    };
    match detail("part").is_some_and(|it| it.starts_with("publishes")) {
        true => fault.of(MethodId::PUBLISH),
        false => fault,
    }
}

fn not_transactional() -> Fault {
    Fault::precondition("channel is not transactional")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_outbox_fails_no_transaction_whose_queues_have_room() {
        let full = || Refusal::new(ErrorCode::QueueFull, "");
        let of_outbox = |part: &str| remedy(&full().with("outbox", part));
        assert_eq!(remedy(&full()), None);
        assert_eq!(of_outbox("shared"), Some(CommitRemedy::Split));
        assert_eq!(of_outbox("own"), Some(CommitRemedy::Wait));
    }
}
