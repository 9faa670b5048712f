//! Reads the last values of an exchange for a client, within its rights.

use std::sync::Arc;

use millrace_node::LiveMessage;
use millrace_types::{Address, Refusal, SubjectFilter};

use crate::SubjectRights;
use crate::caller::Caller;
use crate::cluster::Cluster;

/// A read of last values, in the order of their subjects. It finds every value that was confirmed
/// before its first page, or a newer one in its place.
#[derive(Debug)]
pub struct LastValues {
    values: millrace_node::LastValues,
    rights: SubjectRights,
    /// A page that is being checked, and the number of its first values that have passed.
    unchecked: (Vec<Arc<LiveMessage>>, usize),
}

impl Cluster {
    /// Begins to read the last values that match a filter. A subscriber calls this after it has
    /// subscribed, and delivers these values before live messages.
    ///
    /// # Errors
    /// As [`SubjectRights::check_filter`].
    pub async fn last_values(
        &self,
        caller: &Caller,
        exchange: &Address,
        filter: SubjectFilter,
    ) -> Result<LastValues, Refusal> {
        let mut rights = self.subject_rights(caller, exchange);
        rights.check_filter(&filter).await?;
        self.find_live_exchange(caller, exchange).await?;
        Ok(LastValues {
            values: self.broker().last_values(exchange, filter),
            rights,
            unchecked: (Vec::new(), 0),
        })
    }
}

impl LastValues {
    /// Leaves out the subjects up to this one. Only before the first page.
    #[must_use]
    pub fn after(self, subject: &str) -> Self {
        let values = self.values.after(subject);
        Self { values, ..self }
    }

    /// The next values, at least one; `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// As [`SubjectRights::may_receive`]; a retryable refusal if a shard has no leader.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Arc<LiveMessage>>>, Refusal> {
        loop {
            let (page, passed) = &mut self.unchecked;
            while let Some(value) = page.get(*passed) {
                match self.rights.may_receive(&value.subject).await? {
                    true => *passed += 1,
                    false => drop(page.remove(*passed)),
                }
            }
            if !page.is_empty() {
                return Ok(Some(std::mem::take(&mut self.unchecked).0));
            }
            match Box::pin(self.values.next_page()).await? {
                Some(page) => self.unchecked = (page, 0),
                None => return Ok(None),
            }
        }
    }
}
