//! Reads the last values of an exchange for a client, within its rights, and says where it can
//! store none.

use std::sync::Arc;

use millrace_access::Mode;
use millrace_node::LiveMessage;
use millrace_types::{Address, ErrorCode, Refusal, SubjectFilter};

use crate::auth::authorize::subjects::SubjectRights;
use crate::base::caller::Caller;
use crate::base::topology::exchanges::builtin_exchange;
use crate::publish::PublishLayer;

/// A read of last values, in the order of their subjects. It finds every value that was confirmed
/// before its first page, or a newer one in its place.
#[derive(Debug)]
pub struct LastValues {
    values: millrace_node::LastValues,
    rights: SubjectRights,
    /// A page that is being checked, and the number of its first values that have passed.
    unchecked: (Vec<Arc<LiveMessage>>, usize),
}

impl PublishLayer {
    /// Begins to read the last values that match a filter. A subscriber calls this after it has
    /// subscribed, and delivers these values before live messages.
    ///
    /// # Errors
    /// As [`SubjectRights::check_filter`].
    #[crate::boxed]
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

    /// Like `last_values`, for a subscriber. It waits while a restored cluster is held.
    ///
    /// # Errors
    /// As `last_values`.
    #[crate::boxed]
    pub async fn last_values_to_deliver(
        &self,
        caller: &Caller,
        exchange: &Address,
        filter: SubjectFilter,
    ) -> Result<LastValues, Refusal> {
        self.broker().hold_ended().await;
        self.last_values(caller, exchange, filter).await
    }

    /// The refusal of a caller's last values in an exchange, if there is one. Every namespace has
    /// the built-in exchanges, and its admin can grant every right to them. Without a listener for
    /// MQTT, only a quota for clients shows that the cluster admits the namespace.
    pub(crate) async fn bar_last_values(
        &self,
        caller: &Caller,
        exchange: &Address,
    ) -> Option<Refusal> {
        let (access, namespace) = (self.access(), exchange.namespace());
        if access.serves_mqtt()
            || access.mode() != Mode::Enforce
            || self.quota(namespace).is_ok()
            || builtin_exchange(exchange).is_none()
        {
            return None;
        }
        match self.identity(caller).await {
            Ok(principal) if principal.home.is_some() || principal.namespace().is_none() => None,
            Ok(_) => {
                let text = format!(
                    "a ServiceAccount cannot store retained messages in the built-in exchange \
                     {exchange}: declare an exchange, or give the cluster a listener for MQTT"
                );
                Some(Refusal::new(ErrorCode::NotAllowed, text).with("namespace", namespace))
            }
            Err(refusal) => Some(refusal),
        }
    }
}

impl LastValues {
    /// Leaves out the subjects up to this one. Only before the first page.
    #[must_use]
    pub fn after(self, subject: &str) -> Self {
        let values = self.values.after(subject);
        Self { values, ..self }
    }

    /// Lets `next_page` go on without the shards that have no leader.
    #[must_use]
    pub fn passing_silent_shards(self) -> Self {
        let values = self.values.passing_silent_shards();
        Self { values, ..self }
    }

    /// True if a shard is passed over, so that values with earlier subjects may still come.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.values.has_missed()
    }

    /// Waits until `next_page` can go on with such a shard. Cancel-safe.
    #[crate::boxed]
    pub async fn await_missed(&mut self) {
        self.values.await_missed().await;
    }

    /// The next values, at least one; `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// As [`SubjectRights::may_receive`]; a retryable refusal if a shard has no leader.
    #[crate::boxed]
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
