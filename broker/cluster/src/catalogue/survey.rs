//! Lists in two steps, for fronts that filter by name: first the addresses, which ask no shard, and
//! then the figures of those that are wanted.

use futures::future::try_join_all;
use millrace_access::Verb;
use millrace_node::{List, Summary};
use millrace_types::{Address, ErrorCode, Refusal};

use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

/// Number of objects for which the caller's right is checked at the same time.
const CHECKED_AT_ONCE: usize = 256;
/// Upper bound for the addresses of a survey.
const ADDRESSES_MAX: usize = 100_000;

impl CatalogueLayer {
    /// All addresses that `list` selects and the caller may browse, in order and without orphans.
    /// The catalogue is current, so a node that is cut off fails instead of leaving objects out.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` above 100 000; a retryable refusal if the catalogue cannot be read, or a
    /// right cannot be decided now.
    #[crate::boxed]
    pub async fn survey(&self, caller: &Caller, mut list: List) -> Result<Vec<Address>, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let current = || self.broker().current_catalogue();
        let view = self.awaiting_catalogue(caller, current).await?;
        let mut visible = Vec::new();
        list.objects_max = CHECKED_AT_ONCE;
        loop {
            let mut addresses = self.broker().addresses(&list, CHECKED_AT_ONCE)?;
            let is_last = addresses.len() < CHECKED_AT_ONCE;
            list.after = addresses.last().cloned();
            addresses.retain(|it| view.lookup(it).is_some_and(|object| !object.orphaned));
            let seen = try_join_all(
                addresses
                    .iter()
                    .map(|it| self.try_grant(caller, Verb::Browse, it)),
            )
            .await?;
            let checked = addresses.into_iter().zip(seen);
            visible.extend(checked.filter_map(|(address, is_seen)| is_seen.then_some(address)));
            if visible.len() > ADDRESSES_MAX {
                let text = format!("a list has at most {ADDRESSES_MAX} objects: name a namespace");
                return Err(Refusal::new(ErrorCode::InvalidArgument, text));
            }
            if is_last {
                return Ok(visible);
            }
            tokio::task::yield_now().await;
        }
    }

    /// The figures of those objects that exist.
    ///
    /// # Errors
    /// If the caller may not browse one of them.
    #[crate::boxed]
    pub async fn summaries(
        &self,
        caller: &Caller,
        addresses: &[Address],
    ) -> Result<Vec<Summary>, Refusal> {
        for address in addresses {
            self.admit_by(caller, &[Verb::Browse], address).await?;
        }
        let page = self.broker().page(addresses.to_vec(), addresses.len());
        Ok(page.await.items)
    }
}
