//! Switches a shard to long transactions, and shows readers the messages of a finished transaction,
//! on followers too.

use std::time::Instant;

use millrace_engine::command::Command;
use millrace_engine::outcome::Effect;
use millrace_engine::transaction::TransactionChange;
use millrace_types::LONG_TRANSACTIONS_LEVEL;

use super::DataShard;
use crate::shards::worker::input::Proposal;

impl DataShard {
    /// Proposes the switch before the first command whose rules it changes. Until it is applied,
    /// each such command repeats it.
    pub(super) fn upgrade_transactions(&mut self, next: &Command, now: Instant) {
        let shard = &self.state.shard;
        let is_concerned = match next {
            Command::Group { .. } => shard.participations().tickets().next().is_some(),
            _ => next.is_transactional(),
        };
        if is_concerned
            && !shard.transactions().is_upgraded()
            && self.core.has_level(LONG_TRANSACTIONS_LEVEL)
        {
            let upgrade = TransactionChange::Upgrade.into();
            self.put_on_its_way(Proposal::silent(self.id, upgrade), now);
        }
    }

    /// Publishes the last stable offsets that a command has moved. This comes before the reply, so
    /// that a producer can read what it has committed.
    pub(super) fn note_finished(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Appended { log, .. } = effect
                && self.publish_extent(*log)
                && !self.log.leads()
            {
                self.work.waking.add(*log);
            }
        }
    }
}
