//! Holds back the source's trims until the end of a round. A consumer that trims its input, as
//! Kafka Streams does, acknowledges it that way, so its results have to arrive first.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::mirror::{MirrorAppend, MirrorChange, SourceMark};
use millrace_engine::outcome::Outcome;
use millrace_types::Offset;

use super::book::LogPair;
use super::driver::LinkDriver;
use super::following::PROPOSALS_MAX;

/// Shards trim about once a second, but a bound queue can hold them up for any time.
const TRIM_WITHIN: Duration = Duration::from_secs(2);
/// A topic with a retention waits this long for a round, because its copy has no other bound.
const HELD_MAX: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl LinkDriver {
    /// Lowers the source's first offset in an append to the one that rounds have allowed.
    pub(super) fn hold_trim(&self, pair: &LogPair, append: &mut MirrorAppend) {
        if append.source.first == Offset::default() || self.source.is_kafka() {
            return;
        }
        let (view, now) = (self.mirrors.view(), self.mirrors.host.now());
        let has_retention = view
            .lookup(&pair.address)
            .is_some_and(|it| it.has_retention);
        self.note(pair, |copy| {
            let oldest = copy.oldest_trim.take_if(|it| now >= it.1 + HELD_MAX);
            if let Some((first, _)) = oldest.filter(|_| has_retention) {
                copy.first_allowed = copy.first_allowed.max(first);
            }
            if append.source.first > copy.first_allowed {
                let oldest = copy.oldest_trim.filter(|it| it.0 > copy.first_allowed);
                copy.oldest_trim = oldest.or(Some((append.source.first.min(append.from), now)));
                copy.held_trim = Some(append.source.clone());
                // Beyond the copy's end, the shard counts missed messages by it, and does not trim.
                if append.source.first <= append.from {
                    append.source.first = copy.first_allowed;
                }
            }
        });
    }

    pub(super) fn held_trims(&self) -> Vec<(LogPair, SourceMark)> {
        let (book, mut held) = (self.book.borrow(), Vec::new());
        for copy in book.logs.values() {
            if let Some(mark) = &copy.held_trim {
                held.push((copy.pair.clone(), mark.clone()));
            }
        }
        held
    }

    /// Applies what `held_trims` has returned before a pass that has now ended.
    pub(super) async fn apply_trims(&self, held: Vec<(LogPair, SourceMark)>) {
        for some in held.chunks(PROPOSALS_MAX) {
            let mut applying = Vec::new();
            for (pair, mark) in some {
                applying.push(self.apply_trim(pair, mark));
            }
            join_all(applying).await;
        }
    }

    /// Follows the last round. A promotion forgets the trims that the shards have not carried out.
    pub(super) async fn finish_trims(&self) {
        self.apply_trims(self.held_trims()).await;
        let (mut pairs, host) = (self.book.borrow().pairs(), &self.mirrors.host);
        let allowed = |pair: &LogPair| {
            let book = self.book.borrow();
            book.logs.get(&pair.here.1).map(|it| it.first_allowed)
        };
        pairs.retain(|it| allowed(it) > Some(Offset::default()));
        let until = host.now() + TRIM_WITHIN;
        loop {
            let facts = self.mirrors.own_facts(&pairs).await;
            pairs.retain(|pair| {
                let own = facts.get(&pair.here.1);
                own.is_none_or(|it| it.messages > 0 && Some(it.mark.first) < allowed(pair))
            });
            if pairs.is_empty() || host.now() >= until {
                return;
            }
            host.sleep(LOOK_EVERY).await;
        }
    }

    /// If this fails, the log's next append or the next round brings the trim.
    async fn apply_trim(&self, pair: &LogPair, mark: &SourceMark) {
        let mut append = MirrorAppend {
            log: pair.here.1,
            epoch: self.source.link.epoch,
            source: mark.clone(),
            ..MirrorAppend::default()
        };
        self.note(pair, |copy| {
            append.source.first = mark.first.min(copy.end);
            copy.first_allowed = copy.first_allowed.max(append.source.first);
            (append.from, append.to) = (copy.end, copy.end);
        });
        let first = append.source.first;
        let change = MirrorChange::Append(append);
        let outcome = self.change(pair.here.0, change, Bytes::new()).await;
        if matches!(outcome, Ok(Outcome::Done)) {
            self.note(pair, |copy| {
                copy.held_trim = copy.held_trim.take().filter(|it| it.first > first);
            });
        }
    }
}
