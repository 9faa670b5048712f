//! Bounds the memory that the stored sessions of a namespace take in their home shard.
//!
//! Replicas may have different memory limits, so the leader decides before it proposes. It empties
//! a change that does not fit, which then does nothing, and words the refusal by the answer.
//! So a repeated batch gets the result of the attempt that was applied, whoever leads by then.

use std::collections::BTreeMap;

use millrace_engine::client_sessions::{
    ClientAnswer, ClientChange, ClientOutcome, ClientTable, SESSION_MEMORY_BYTES,
    subscription_memory_bytes,
};
use millrace_types::{ErrorCode, Refusal, ShardId};

use super::ClientSessions;

/// Lower bound of what a namespace may take in a shard while it is alone.
const SHARD_BYTES_MIN: u64 = 16 << 20;

/// What is needed to word the refusals of a batch.
pub(super) struct SessionAdmission {
    /// Number of the subscriptions that each change has asked for.
    asked: Vec<usize>,
    limit: u64,
}

impl ClientSessions {
    /// Returns the changes to propose.
    pub(super) async fn admit_changes(
        &self,
        shard: ShardId,
        mut changes: Vec<ClientChange>,
    ) -> Result<(Vec<ClientChange>, SessionAdmission), Refusal> {
        let homes = u64::from(self.home_shards_len().max(1));
        let limit = SHARD_BYTES_MIN.max(self.options.memory_bytes_max / homes);
        let asked = Vec::from_iter(changes.iter().map(|change| match change {
            ClientChange::Subscribe { subscriptions, .. } => subscriptions.len(),
            _ => 0,
        }));
        let lasts = |it: &ClientChange| it.connect().is_some_and(|it| it.expiry_ms > 0);
        if asked.iter().any(|it| *it > 0) || changes.iter().any(lasts) {
            let admitted = self.ask(shard, move |it| admit(it.clients(), changes, limit));
            changes = admitted.await?;
        }
        Ok((changes, SessionAdmission { asked, limit }))
    }
}

impl SessionAdmission {
    /// Replaces the answers to emptied changes. A client's own id was checked before its batch.
    pub(super) fn explain(&self, outcome: &mut ClientOutcome) {
        let ClientOutcome::Answers(answers) = outcome else {
            return;
        };
        let full = || {
            let text = format!(
                "the persistent sessions of this namespace have used up their part of the {} bytes \
                 that --memory-limit gives to a shard; nothing was stored",
                self.limit
            );
            Refusal::new(ErrorCode::LimitReached, text).with("limit", self.limit.to_string())
        };
        for (answer, asked) in answers.iter_mut().zip(&self.asked) {
            match answer {
                Ok(ClientAnswer::Subscribed(each)) => each.resize_with(*asked, || Err(full())),
                Err(it) if it.metadata.get("field").is_some_and(|it| it == "client_id") => {
                    *it = full();
                }
                _ => {}
            }
        }
    }
}

/// A namespace gets `limit`, less two thirds of what the others have. What exists may be repeated.
fn admit(table: &ClientTable, mut changes: Vec<ClientChange>, limit: u64) -> Vec<ClientChange> {
    let used = table
        .namespaces()
        .map(|(name, it)| (name.to_owned(), it.memory_bytes()));
    let mut used: BTreeMap<String, u64> = used.collect();
    let mut total: u64 = used.values().map(|bytes| limit.min(*bytes)).sum();
    let mut fits = |namespace: &str, more: u64| {
        let own = used.entry(namespace.to_owned()).or_default();
        let fits = *own + more + (total - limit.min(*own)) / 3 * 2 <= limit;
        if fits {
            *own += more;
            total += more;
        }
        fits
    };
    for change in &mut changes {
        match change {
            ClientChange::Connect(connect) | ClientChange::ConnectWithin(connect, _)
                if connect.expiry_ms > 0 =>
            {
                let is_new = table
                    .session(&connect.exchange, &connect.client_id)
                    .is_none();
                if is_new && !fits(connect.exchange.namespace(), SESSION_MEMORY_BYTES) {
                    connect.client_id.clear();
                }
            }
            ClientChange::Subscribe {
                epoch,
                subscriptions,
            } => {
                let Some(session) = table.connection(*epoch) else {
                    continue;
                };
                let namespace = table.namespace_of(session);
                let fitting = subscriptions.iter().take_while(|new| {
                    session.has_subscription(&new.filter)
                        || fits(namespace, subscription_memory_bytes(&new.filter))
                });
                let count = fitting.count();
                subscriptions.truncate(count);
            }
            _ => {}
        }
    }
    changes
}
