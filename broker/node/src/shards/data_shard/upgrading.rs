//! Switches a shard to the rules of feature level 4, and opens its balance at level 6, as soon as
//! the cluster has that level.

use std::time::Instant;

use millrace_engine::Semantics;
use millrace_engine::balance::BalanceChange;
use millrace_engine::command::Command;
use millrace_types::{BALANCE_LEVEL, RULES_LEVEL};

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
        (self.semantics() == Semantics::Legacy && self.core.has_level(RULES_LEVEL))
            || (!self.has_balance() && self.core.has_level(BALANCE_LEVEL))
    }

    /// Proposes the switches that are due, so that they come before the command `next`.
    pub(super) fn upgrade(&mut self, next: Option<&Command>, now: Instant) {
        // `Lead` is the first command of each leader.
        let is_current = self.semantics() == Semantics::Current;
        if (is_current && self.has_balance()) || matches!(next, Some(Command::Lead)) {
            return;
        }
        // A configuration can show the new level before this node's view of the catalogue does.
        let needs = next.filter(|next| is_configuration(next));
        let shown = needs.and_then(Command::needs).map_or(0, |it| it.level);
        if !is_current && (shown >= RULES_LEVEL || self.core.has_level(RULES_LEVEL)) {
            self.work.upgrading = true;
            let semantics = Semantics::Current;
            self.put_on_its_way(
                Proposal::silent(self.id, Command::Upgrade { semantics }),
                now,
            );
        }
        if !self.has_balance() && (shown >= BALANCE_LEVEL || self.core.has_level(BALANCE_LEVEL)) {
            self.work.opening_balance = true;
            let targets = self.state.shard.outbox().lane_targets().map(|it| it.log);
            let view = self.core.view();
            let owners = view.topology().map(|it| it.owners_of(&targets.collect()));
            let open = BalanceChange::Open(owners.unwrap_or_default());
            self.put_on_its_way(Proposal::silent(self.id, open.into()), now);
        }
    }

    /// True if the next command of this leader will count in the balance.
    const fn has_balance(&self) -> bool {
        self.work.opening_balance || self.state.shard.balances().is_open()
    }
}
