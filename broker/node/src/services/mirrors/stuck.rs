//! Decides when rounds go on without an object, so that it holds up no other. What it lacks then
//! counts as lag, and a forced promotion loses it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use millrace_engine::mirror::{MirrorFacts, ProgressPage};
use millrace_types::{Address, ErrorCode, Offset, Refusal};

use super::book::{LinkBook, LogCopy};
use super::flushing::waiting_text;
use super::wire::WaitingCounts;

/// How long all settlements and offsets wait for one object.
const STUCK_AFTER: Duration = Duration::from_secs(20);
/// By then, a copy's own passes have compacted all that its bindings do not hold on to.
pub(super) const COMPACTED_AFTER: Duration = Duration::from_secs(90);
/// A wait begins anew if it was not seen for this long, as while the source is silent.
const UNSEEN_MAX: Duration = Duration::from_secs(8);

/// The first and the last time that something was seen to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    since: Instant,
    seen: Instant,
}

impl Stall {
    fn seen(before: Option<Self>, now: Instant) -> Self {
        let before = before.filter(|it| it.is_stuck() || now < it.seen + UNSEEN_MAX);
        Self {
            since: before.map_or(now, |it| it.since),
            seen: now,
        }
    }

    fn is_stuck(self) -> bool {
        self.seen >= self.since + STUCK_AFTER
    }
}

pub(super) const fn is_lack_of_space(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::QuotaExceeded | ErrorCode::DiskFull)
}

/// True if waiting does not end a refusal to store. Only the source's acks free space here.
fn is_lasting(refusal: &Refusal) -> bool {
    is_lack_of_space(refusal.code) || refusal.code == ErrorCode::Orphaned
}

impl LogCopy {
    pub(super) fn note_refusal(&mut self, refusal: Refusal, now: Instant) {
        let is_invalid = refusal.code == ErrorCode::InvalidArgument;
        if is_invalid || is_lasting(&refusal) {
            // Among many refused logs, the attempts of one can be far apart.
            let since = self.refused.map_or(now, |it| it.1.since);
            self.refused = Some((refusal.code, Stall { since, seen: now }));
        }
        self.blocked = is_invalid.then_some(self.end);
        self.problem = Some(refusal.message);
    }

    /// A quota or disk that lets a batch through now and then does not end the wait.
    pub(super) fn note_stored(&mut self, now: Instant) {
        let is_behind = self.end < self.source.end;
        self.refused = self
            .refused
            .filter(|it| is_behind && now < it.1.seen + UNSEEN_MAX);
    }

    pub(super) fn note_transactions(&mut self, there: &MirrorFacts, now: Instant) {
        let first = there.stable_end;
        let before = self.open.filter(|it| it.0 == first).map(|it| it.1);
        self.open = (first < there.end).then(|| (first, Stall::seen(before, now)));
        self.refused = self.refused.filter(|_| self.end < first);
    }

    /// True if this cluster has long refused to store the log.
    pub(super) fn is_refused(&self) -> bool {
        self.refused.is_some_and(|it| it.1.is_stuck())
    }

    pub(super) fn is_refused_after(&self, time: Instant) -> bool {
        self.refused.is_some_and(|it| it.1.seen > time)
    }

    /// True if the log is refused for a quota or a full disk. An orphaned one takes no acks either.
    pub(super) fn lacks_space(&self) -> bool {
        self.is_refused() && self.refused.is_some_and(|it| is_lack_of_space(it.0))
    }

    /// True if the log is refused, but takes the acks of the messages that it has.
    pub(super) fn takes_only_acks(&self) -> bool {
        self.lacks_space() || (self.is_refused() && self.is_blocked())
    }

    /// True if a queue still lacks space after its topics were compacted up to its bindings.
    pub(super) fn outlasts_compaction(&self) -> bool {
        let is_long = |it: Stall| it.seen >= it.since + COMPACTED_AFTER;
        self.lacks_space() && self.refused.is_some_and(|it| is_long(it.1))
    }

    /// Cuts a page down to the messages that have arrived, since their acks free the space that the
    /// others need. False if nothing of the page applies.
    pub(super) fn keep_settlements(&self, page: &mut ProgressPage) -> bool {
        let end = page.offsets.end.min(self.end);
        page.offsets.end = end;
        page.alive.retain_mut(|it| {
            it.end = it.end.min(end);
            !it.is_empty()
        });
        page.failed.retain(|it| it.offset < end);
        self.life == Some(page.source.life) && page.offsets.start <= end
    }

    /// True if the source has trimmed all records that the copy has.
    pub(super) fn is_trimmed(&self) -> bool {
        self.first_allowed >= self.end
    }

    /// The first offset of a transaction that has long been open at the source.
    pub(super) fn long_transaction(&self) -> Option<Offset> {
        self.open.filter(|it| it.1.is_stuck()).map(|it| it.0)
    }
}

impl LinkBook {
    /// Notes the result of a flush.
    ///
    /// # Errors
    /// Says for which target the round still has to wait.
    pub(super) fn note_waiting(&mut self, late: WaitingCounts, now: Instant) -> Result<(), String> {
        let before = std::mem::take(&mut self.waiting);
        for (target, messages) in late {
            let stall = Stall::seen(before.get(&target).map(|it| it.1), now);
            self.waiting.insert(target, (messages, stall));
        }
        self.skips += u64::from(!self.waiting.is_empty());
        let awaited = self.waiting.iter().find(|(_, it)| !it.1.is_stuck());
        awaited.map_or(Ok(()), |(target, it)| Err(waiting_text(target, it.0)))
    }

    /// Notes an attempt to copy the delayed messages of an exchange.
    ///
    /// # Errors
    /// The attempt's, unless the round goes on without the exchange.
    pub(super) fn note_delayed(
        &mut self,
        exchange: &Address,
        copied: Result<(), Refusal>,
        now: Instant,
    ) -> Result<(), Refusal> {
        let before = self.refused_delays.remove(exchange).map(|it| it.1);
        match copied {
            Err(refusal) if is_lasting(&refusal) => {
                let (stall, why) = (Stall::seen(before, now), refusal.clone());
                self.refused_delays.insert(exchange.clone(), (why, stall));
                self.skips += 1;
                stall.is_stuck().then_some(()).ok_or(refusal)
            }
            copied => copied,
        }
    }

    /// Tells of an object whether it shares the disk or quota that keeps some object stuck.
    pub(super) fn space_is_short_for(&self) -> impl Fn(&Address) -> bool {
        let logs = self.logs.values().filter(|it| it.is_refused());
        let logs = logs.filter_map(|it| Some((&*it.pair.address, it.refused?.0)));
        let delays = self.refused_delays.iter().filter(|(_, it)| it.1.is_stuck());
        let exchanges = delays.map(|(exchange, it)| (exchange, &it.0));
        let exchanges = exchanges.chain(self.state.shortages());
        let (mut is_disk_full, mut namespaces) = (false, BTreeSet::new());
        for (address, code) in logs.chain(exchanges.map(|(it, why)| (it, why.code))) {
            is_disk_full |= code == ErrorCode::DiskFull;
            namespaces.extend((code == ErrorCode::QuotaExceeded).then(|| address.namespace()));
        }
        move |it| is_disk_full || namespaces.contains(it.namespace())
    }

    /// The targets at the source that take no messages.
    pub(super) fn stuck_targets(&self) -> impl Iterator<Item = (&Address, u64)> {
        let stuck = self.waiting.iter().filter(|(_, it)| it.1.is_stuck());
        stuck.map(|(target, it)| (target, it.0))
    }

    /// The objects that keep a planned promotion from ending, each with words for people.
    pub(super) fn stuck(&self) -> BTreeMap<Address, String> {
        let mut all = BTreeMap::new();
        for (target, messages) in self.stuck_targets() {
            all.insert(target.clone(), waiting_text(target, messages));
        }
        let logs = self.logs.values().filter(|it| it.is_refused());
        let logs = logs.map(|it| {
            (
                &*it.pair.address,
                it.problem.as_deref().unwrap_or("it lags"),
            )
        });
        let delays = self.refused_delays.iter().filter(|(_, it)| it.1.is_stuck());
        let delays = delays.map(|(exchange, it)| (exchange, it.0.message.as_str()));
        for (address, why) in logs.chain(delays) {
            all.insert(address.clone(), format!("{address} is left out: {why}"));
        }
        for (exchange, Refusal { message: why, .. }) in self.state.shortages() {
            let text = format!("{exchange} lacks messages of sessions, or retained ones: {why}");
            all.insert(exchange.clone(), text);
        }
        for (address, to) in &self.cautions.handed_over {
            let text = format!("the source hands {address} over to cluster {to}; link to that one");
            all.insert(address.clone(), text);
        }
        all
    }

    /// All objects without which rounds go on. A planned promotion aborts transactions.
    pub(super) fn left_out(&self) -> BTreeMap<Address, String> {
        let open = self
            .logs
            .values()
            .filter(|it| it.long_transaction().is_some());
        let mut all = BTreeMap::from_iter(open.map(|it| {
            let address = Address::clone(&it.pair.address);
            let text = format!("{address} waits for a transaction at the source");
            (address, text)
        }));
        all.extend(self.stuck());
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_left_out_after_it_was_seen_to_wait_without_a_gap() {
        let (mut book, start) = (LinkBook::default(), Instant::now());
        let late = WaitingCounts::from([("queue/shop/slow".parse().unwrap(), 3)]);
        let mut goes_on = |late: &WaitingCounts, seconds| {
            let now = start + Duration::from_secs(seconds);
            book.note_waiting(late.clone(), now).is_ok()
        };

        for seconds in [0, 5, 60, 65, 70, 75] {
            assert!(!goes_on(&late, seconds), "{seconds}");
        }
        assert!(goes_on(&late, 80) && goes_on(&late, 200));

        assert!(goes_on(&WaitingCounts::new(), 201));
        assert!(!goes_on(&late, 202));
    }
}
