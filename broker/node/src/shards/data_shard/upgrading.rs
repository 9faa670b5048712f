//! Switches a shard to the rules of feature level 4 as soon as the cluster has that level.

use std::time::Instant;

use millrace_engine::Semantics;
use millrace_engine::command::Command;
use millrace_types::RULES_LEVEL;

use super::DataShard;
use super::proposing::is_configuration;
use crate::shards::worker::input::Proposal;

impl DataShard {
    /// The rules by which the next command of this leader will be applied.
    pub(crate) const fn semantics(&self) -> Semantics {
        match self.work.upgrading {
            true => Semantics::Current,
            false => self.state.shard.semantics(),
        }
    }

    pub(super) fn is_upgrade_due(&self) -> bool {
        self.semantics() == Semantics::Legacy && self.core.has_level(RULES_LEVEL)
    }

    /// Proposes the switch if it is due, so that it comes before the command `next`.
    pub(super) fn upgrade(&mut self, next: Option<&Command>, now: Instant) {
        // `Lead` is the first command of each leader.
        if self.semantics() == Semantics::Current || matches!(next, Some(Command::Lead)) {
            return;
        }
        // A configuration can show the new level before this node's view of the catalogue does.
        let needs = next.filter(|next| is_configuration(next));
        let needs = needs.and_then(Command::needs);
        if self.is_upgrade_due() || needs.is_some_and(|needs| needs.level >= RULES_LEVEL) {
            self.work.upgrading = true;
            let semantics = Semantics::Current;
            self.put_on_its_way(
                Proposal::silent(self.id, Command::Upgrade { semantics }),
                now,
            );
        }
    }
}
