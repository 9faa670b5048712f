//! Settles leases in single calls. A tag is no credential: its holder needs the right to consume
//! the queue that the tag names.

use millrace_access::Verb;
use millrace_node::{SettleTag, TagGroup};
use millrace_types::{Address, Applied, ErrorCode, Refusal};

use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;
use crate::consume::receive::check_settle;

/// The result for each tag, in order.
type TagResults = Vec<Result<(), Refusal>>;

impl ConsumeLayer {
    /// Settles leases, whichever nodes lead their queues. Returns one result for each tag, in
    /// order. With an address, tags of other queues are refused as `INVALID_TAG`. Without one, tags
    /// of queues that the caller may not consume are refused as `FORBIDDEN`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there are too many tags; the refusal if the caller is not known, or
    /// may not consume the queue with this address.
    #[crate::boxed]
    pub async fn settle<'a>(
        &self,
        caller: &Caller,
        address: Option<&'a Address>,
        tags: Vec<SettleTag>,
    ) -> Result<TagResults, Refusal> {
        match address {
            Some(address) => self.admit(caller, Verb::Consume, address).await?,
            None => self.admit_known(caller).await?,
        };
        check_settle(tags.len())?;
        if address.is_some() || caller.was_decided(self.access().mode()) {
            return Ok(self.settle_admitted(caller, address, tags).await);
        }
        let mut results = vec![Ok(()); tags.len()];
        for TagGroup { queue, positions } in self.broker().group_tags(&tags).await {
            let admitted = match queue {
                Ok(queue) => self.admit_tags(caller, &queue).await,
                Err(refusal) => Err(refusal),
            };
            if admitted.is_err() {
                for position in positions {
                    results[position] = admitted.clone();
                }
            }
        }
        let allowed = tags.into_iter().zip(&results).filter(|(_, it)| it.is_ok());
        let allowed = allowed.map(|(tag, _)| tag).collect();
        let settled = self.settle_admitted(caller, None, allowed).await;
        let places = results.iter_mut().filter(|result| result.is_ok());
        places.zip(settled).for_each(|(place, one)| *place = one);
        Ok(results)
    }

    /// Checks the right to the queue of some tags. The refusal does not name a queue that is hidden
    /// from the caller.
    pub(super) async fn admit_tags(&self, caller: &Caller, queue: &Address) -> Result<(), Refusal> {
        match self.admit(caller, Verb::Consume, queue).await {
            Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => {
                let text = "the caller has no permission to the queue of this delivery";
                Err(Refusal::new(ErrorCode::Forbidden, text).with("verb", "consume"))
            }
            admitted => admitted.map(drop),
        }
    }

    /// Settles tags, and repeats those without a leader as the caller's `RetryPolicy` says.
    async fn settle_admitted(
        &self,
        caller: &Caller,
        address: Option<&Address>,
        tags: Vec<SettleTag>,
    ) -> TagResults {
        if caller.retry_policy().is_none() {
            return self.broker().settle(address, tags).await;
        }
        let mut retry = self.retries_of(caller);
        let mut results = self.broker().settle(address, tags.clone()).await;
        loop {
            let refused = results.iter().enumerate();
            let refused = refused.filter_map(|(at, it)| Some((at, it.as_ref().err()?)));
            let open: Vec<(usize, Refusal)> = refused
                .filter(|(_, refusal)| retry.policy.covers(refusal))
                .map(|(at, refusal)| (at, refusal.clone()))
                .collect();
            if open.is_empty() || !retry.pause().await {
                return results;
            }
            let again = open.iter().map(|(at, _)| tags[*at].clone()).collect();
            let later = self.broker().settle(address, again).await;
            for ((at, before), later) in open.into_iter().zip(later) {
                // An earlier attempt may be the reason for which this one is refused.
                results[at] = later.map_err(|refusal| match before.applied {
                    Applied::Unknown => refusal.unknown(),
                    Applied::No | Applied::Yes => refusal,
                });
            }
        }
    }
}
