//! Lets a consumer that is refused because of exclusive use wait until the holder's fate is known.
//! Clients take that refusal as final, and the holder may be their own connection to a lost node.

use std::time::{Duration, Instant};

use millrace_types::{Address, ErrorCode, Refusal};

use super::Broker;
use crate::model::requests::OpenConsumer;
use crate::shards::consumer::{Consumer, ConsumerEvents};

const CLAIM_AGAIN_AFTER: Duration = Duration::from_millis(250);

impl Broker {
    /// As `open_consumer_as`, but `IN_USE` comes only when a consumer of the queue is known to be
    /// connected. Until then, its session may still expire.
    ///
    /// # Errors
    /// As `open_consumer_as`.
    #[crate::boxed]
    pub async fn claim_consumer<'a>(
        &self,
        open: &OpenConsumer,
        user: Option<&'a str>,
    ) -> Result<(Consumer, ConsumerEvents), Refusal> {
        let (host, since) = (&self.core.host, self.core.host.now());
        // A silent session is detached after its time to live, and closed after as long again.
        let until = since + 2 * self.core.options.session_ttl;
        let is_in_doubt = || host.now() < until && !self.has_live_consumer(&open.address, since);
        loop {
            match self.open_consumer_as(open.clone(), user).await {
                Err(refusal) if refusal.code == ErrorCode::InUse && is_in_doubt() => {}
                opened => return opened,
            }
            host.sleep(CLAIM_AGAIN_AFTER).await;
        }
    }

    fn has_live_consumer(&self, queue: &Address, since: Instant) -> bool {
        let view = self.core.view();
        let answers = |node| node == self.node_id() || self.core.wall_clock.has_heard(node, since);
        // An idle client is heard only every few seconds, its node more often.
        let all_answer = view.roster().nodes().all(|(node, _)| answers(node));
        let connections = self.core.figures.attendance.connections(queue);
        connections
            .iter()
            .any(|it| all_answer || it.is_present(since))
    }
}
