//! Large batches that are stored first and paid afterwards, for clients that give up on a late
//! response. Paid in advance, such a batch would never be acknowledged, and each retry be stored.
//!
//! A namespace owes for one batch at a time on each node, whichever connection has sent it. The
//! debt is paid in parts, so smaller batches get their turns meanwhile.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, Weak};

use millrace_types::{Address, ErrorCode, Refusal};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::patience;
use crate::auth::AuthLayer;
use crate::base::amount::Amount;
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::base::tasks::Kind;

/// The pause that a client is asked to make when its batch has waited in vain.
const RETRY_AFTER_MS: u64 = 1_000;

/// One permit for each namespace that owes for a batch. Further large batches wait for it in order.
#[derive(Default)]
pub(super) struct Debts(Mutex<HashMap<String, Weak<Semaphore>>>);

impl Debts {
    fn of(&self, namespace: &str) -> Arc<Semaphore> {
        let mut all = lock(&self.0);
        all.retain(|_, permits| permits.strong_count() > 0);
        let known = all.get(namespace).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let permits = Arc::new(Semaphore::new(1));
            all.insert(namespace.to_owned(), Arc::downgrade(&permits));
            permits
        })
    }
}

impl AuthLayer {
    /// Like `charge`, but only the first part of a large batch is paid before this returns.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`, also if an earlier large batch is still unpaid at `until`.
    pub(super) async fn charge_afterwards(
        &self,
        caller: &Caller,
        address: &Address,
        whole: Amount,
        until: Instant,
    ) -> Result<(), Refusal> {
        let (quotas, namespace) = (self.quotas(), address.namespace());
        let messages = quotas.part(namespace, whole.messages);
        if messages == whole.messages {
            return quotas.charge(namespace, whole, patience(caller)).await;
        }
        let permit = quotas.0.debts.of(namespace).acquire_owned();
        let Ok(Ok(permit)) = timeout_at(until, permit).await else {
            return Err(still_owing(namespace));
        };
        let first = Amount { messages, ..whole };
        quotas.charge(namespace, first, patience(caller)).await?;
        let (quotas, namespace) = (quotas.clone(), namespace.to_owned());
        let (unpaid, stop) = (whole.messages - messages, self.tasks().stop().clone());
        let paying = async move {
            tokio::select! {
                biased;
                () = stop.draining() => {}
                _paid = quotas.pay(&namespace, unpaid) => {}
            }
            drop(permit);
            Ok::<(), Infallible>(())
        };
        self.tasks().spawn(Kind::Stream, "quota debt", paying);
        Ok(())
    }
}

fn still_owing(namespace: &str) -> Refusal {
    let text = format!(
        "namespace {namespace} has used its quota of messages a second for an earlier large batch: \
         publish slower, or raise the quota"
    );
    Refusal::new(ErrorCode::QuotaExceeded, text)
        .with("namespace", namespace)
        .with("what", "messages_per_second")
        .retry_after_millis(RETRY_AFTER_MS)
}
