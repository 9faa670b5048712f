//! Transactions: publishes and acks wait for the commit. It stores the messages first, so a crash
//! in its middle gives duplicates and no loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::holder::Unacked;
use super::outgoing::{Outgoing, Target};
use super::publishes::PublishMode;
use super::{Channel, Incoming};
use crate::client::Client;
use crate::fault::Fault;
use crate::wire::{Reply, Verdict};

/// What a channel has gathered since its last commit. The memory budget bounds the publishes.
#[derive(Debug)]
pub(super) struct Transaction {
    client: Arc<Client>,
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
        let outgoing = Outgoing::new(client, incoming, reply_to)?;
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
        self.transaction.get_or_insert_with(|| Transaction {
            client: Arc::clone(&self.client),
            publishes: Vec::new(),
            settlements: Vec::new(),
        });
        self.reply(Reply::SelectTransactionsOk);
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<(), Fault> {
        let transaction = self.transaction.as_mut().ok_or_else(not_transactional)?;
        for mut outgoing in transaction.take_publishes() {
            outgoing.since = tokio::time::Instant::now();
            self.publishes.push(outgoing);
        }
        // After a failure the acks stay in the transaction, so that their messages count as failed.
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

fn not_transactional() -> Fault {
    Fault::precondition("channel is not transactional")
}
