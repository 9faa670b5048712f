//! Compares the balances of all shards with what the clients have seen, after every fault of a run
//! and a restart of each node. The engine checks by itself that each entry adds up.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, PoisonError};

use millrace_node::balance::{Balance, Fate, Intake};
use millrace_node::{Reach, ReachCounts};

use super::{EndOfRun, World};
use crate::declared;
use crate::event::Answer;
use crate::facts::{Facts, Lease};
use crate::plan::End;

const ANSWER_MS: u64 = 1_000;

impl World<'_> {
    /// Lets each node return a message. No node dies from now on, so each of these has to count.
    pub(super) fn return_messages(&self) {
        for client in self.clients() {
            let counts = ReachCounts::one(Reach::Returned);
            (client.broker).note_reach(&declared::by_client(0), Intake::Confirmed, &counts);
            self.state.watch.with(|state| state.facts.returned += 1);
        }
    }

    pub(super) fn check_balance(&mut self) -> Result<(), EndOfRun> {
        let Some(balance) = self.read_balance()? else {
            return Ok(());
        };
        let judged = self.state.watch.with(|state| {
            match state.facts.damage.may_lose() || state.facts.damage.has_any_said() {
                true => Ok(()),
                false => judge(&state.facts, &balance),
            }
        });
        judged.map_err(|what| self.violated("balance", format!("{what}: {balance:?}")))
    }

    /// The sum over all namespaces; `None` unless exactly one leader has answered for each shard.
    fn read_balance(&mut self) -> Result<Option<Balance>, EndOfRun> {
        let (found, mut shards) = (Arc::new(Mutex::new(Vec::new())), 0);
        for client in self.clients() {
            let (broker, found) = (client.broker.clone(), Arc::clone(&found));
            let view = broker.catalogue().borrow().clone();
            shards = shards.max(view.topology().map_or(0, |it| it.data_shards() as usize));
            client.run(async move {
                let part = broker.balances(&broker.led_shards()).await;
                (found.lock().unwrap_or_else(PoisonError::into_inner)).push(part);
            });
        }
        self.wait(ANSWER_MS)?;
        let parts = std::mem::take(&mut *found.lock().unwrap_or_else(PoisonError::into_inner));
        let answered = Vec::from_iter(parts.iter().flat_map(|it| &it.shards));
        let is_whole = answered.len() == shards && BTreeSet::from_iter(answered).len() == shards;
        let mut sum = Balance::default();
        for part in parts.iter().flat_map(|it| it.namespaces.values()) {
            sum.add(part);
        }
        Ok(is_whole.then_some(sum))
    }
}

fn judge(facts: &Facts, balance: &Balance) -> Result<(), String> {
    let within = |what: &str, counted: u64, seen: RangeInclusive<u64>| match seen.contains(&counted)
    {
        true => Ok(()),
        false => Err(format!(
            "{counted} messages are {what}, and clients have seen {seen:?}"
        )),
    };
    within("unaccounted", balance.unaccounted().unsigned_abs(), 0..=0)?;
    let returned = balance.left_by(Fate::Returned);
    within("returned", returned, facts.returned..=facts.returned)?;
    // A node that dies loses its last counts, but no report counts twice.
    let unrouted = balance.left_by(Fate::Unroutable) + balance.left_by(Fate::NoListener);
    within("without a route", unrouted, 0..=facts.unrouted)?;

    let sent = |counts: fn(&Answer<Range<u64>>) -> bool| -> u64 {
        let batches = facts.batches.iter().filter(|it| counts(&it.answer));
        batches.map(|it| it.messages.end - it.messages.start).sum()
    };
    let certain = sent(|it| matches!(it, Answer::Done(_)));
    let possible = sent(|it| !matches!(it, Answer::Refused(_))) + facts.sent_besides;
    let entered = balance.entered_by(Intake::Confirmed) + balance.entered_by(Intake::Opening);
    within(
        "confirmed",
        entered - returned - unrouted,
        certain..=possible,
    )?;

    let accepted = |counts: fn(&Lease) -> bool| {
        let leases = facts.leases.iter().filter(|it| counts(it));
        BTreeSet::from_iter(leases.map(|it| (it.log, it.offset))).len() as u64
    };
    let certain = accepted(|it| it.done == Some(End::Accept) && it.ran_until_done);
    let possible = accepted(|it| it.asked.contains(&End::Accept));
    within(
        "acknowledged",
        balance.left_by(Fate::Acknowledged),
        certain..=possible,
    )
}
