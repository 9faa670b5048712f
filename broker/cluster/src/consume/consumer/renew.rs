//! Lets a consumer outlast the credential with which it was opened.

use millrace_access::Verb;
use millrace_types::Refusal;

use super::{Consumer, SessionLink};
use crate::base::caller::Caller;

impl Consumer {
    /// Continues with a new credential, which must be of the same user.
    ///
    /// # Errors
    /// If the caller may not consume the queue. The old credential counts then.
    #[crate::boxed]
    pub async fn renew(&mut self, caller: &Caller) -> Result<(), Refusal> {
        let (cluster, queue) = (&self.cluster, &self.queue);
        let caller = cluster.admit(caller, Verb::Consume, queue).await?;
        self.lapse = cluster.lapse(&caller, Some((&[Verb::Consume], queue.clone())));
        if let SessionLink::Following(following) = &mut self.way {
            following.caller = caller.into_owned();
        }
        Ok(())
    }
}
