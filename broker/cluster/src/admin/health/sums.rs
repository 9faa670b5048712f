//! Adds up the parts that shards and nodes have of a topic, an exchange or a namespace. A sum
//! begins with its first part. A figure that one part does not know is not known of the sum.

use std::cmp::Reverse;

use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;

const EVENTS_MAX: usize = 16;

/// Adds the totals of other objects.
pub(crate) fn add_totals(sum: &mut v1::Totals, part: &v1::Totals) {
    sum.rates = add_rates(sum.rates, part.rates);
    add_history(&mut sum.history, part.history.as_ref());
    sum.ready = sum.ready.saturating_add(part.ready);
    sum.in_flight = sum.in_flight.saturating_add(part.in_flight);
    sum.delayed = sum.delayed.saturating_add(part.delayed);
    sum.dead_letters = sum.dead_letters.saturating_add(part.dead_letters);
    sum.lag = sum.lag.saturating_add(part.lag);
}

/// Adds another part of the same topic or exchange. The sum has the worse verdict.
pub fn add_activity(sum: &mut v1::Activity, part: &v1::Activity) {
    if activity_rank(part) < activity_rank(sum) {
        sum.verdict.clone_from(&part.verdict);
    }
    if sum.drop_policy.is_empty() {
        sum.drop_policy.clone_from(&part.drop_policy);
    }
    for loss in &part.losses {
        match sum.losses.iter_mut().find(|it| it.cause == loss.cause) {
            Some(known) => known.messages = known.messages.saturating_add(loss.messages),
            None => sum.losses.push(loss.clone()),
        }
    }
    if let Some(verdict) = sum
        .verdict
        .as_mut()
        .filter(|it| it.kind() == Kind::Dropping)
    {
        verdict.evidence = super::losses::sentence(&sum.losses);
    }
    sum.rates = add_rates(sum.rates, part.rates);
    let counters = sum.counters.zip(part.counters);
    sum.counters = counters.map(|(sum, part)| v1::Counters {
        since: [sum.since, part.since]
            .into_iter()
            .flatten()
            .max_by_key(|it| (it.seconds, it.nanos)),
        received: sum.received.saturating_add(part.received),
        unroutable: sum.unroutable.saturating_add(part.unroutable),
        ..sum
    });
    add_history(&mut sum.history, part.history.as_ref());
}

/// Sorts the worst verdict first, and then the busiest object.
pub(crate) fn activity_rank(activity: &v1::Activity) -> impl Ord + use<> {
    let kind = activity.verdict.as_ref().map(v1::Verdict::kind);
    rank(kind.unwrap_or(Kind::Unspecified), activity.rates)
}

/// An unknown verdict comes just before the good ones.
pub(super) fn rank(kind: Kind, rates: Option<v1::Rates>) -> (usize, Reverse<u64>) {
    let place = |kind| 2 * Kind::ALL.iter().take_while(|it| **it != kind).count();
    let place = match kind {
        Kind::Unspecified => place(Kind::KeepsUp) - 1,
        kind => place(kind),
    };
    let busy = rates.map_or(0.0, |it| it.received + it.done + it.failed);
    // The bits of numbers that are not negative have the order of these numbers.
    (place, Reverse(busy.to_bits()))
}

pub(super) fn add_rates(sum: Option<v1::Rates>, part: Option<v1::Rates>) -> Option<v1::Rates> {
    sum.zip(part).map(|(sum, part)| v1::Rates {
        received: sum.received + part.received,
        delivered: sum.delivered + part.delivered,
        done: sum.done + part.done,
        failed: sum.failed + part.failed,
        dead: sum.dead + part.dead,
        unroutable: sum.unroutable + part.unroutable,
    })
}

/// Keeps the minutes that both have. A part without a history was idle.
fn add_history(sum: &mut Option<v1::History>, part: Option<&v1::History>) {
    let Some(part) = part else {
        return;
    };
    let Some(sum) = sum else {
        *sum = Some(part.clone());
        return;
    };
    let minute = |it: &v1::History| it.start.map_or(0, |start| start.seconds / 60);
    let ahead = |a, b| usize::try_from(minute(a) - minute(b)).unwrap_or(0);
    let (own_skipped, skipped) = (ahead(part, sum), ahead(sum, part));
    for (sum, part) in [
        (&mut sum.received, &part.received),
        (&mut sum.done, &part.done),
        (&mut sum.failed, &part.failed),
        (&mut sum.dead, &part.dead),
        (&mut sum.backlog, &part.backlog),
        (&mut sum.consumers, &part.consumers),
    ] {
        let both = sum.iter().skip(own_skipped).zip(part.iter().skip(skipped));
        *sum = both.map(|(sum, part)| sum + part).collect();
    }
    if own_skipped > 0 {
        sum.start = part.start;
    }
    let second = |event: &v1::history::Event| event.at.map_or(0, |at| at.seconds);
    let start = sum.start.map_or(0, |start| start.seconds);
    let events = &mut sum.events;
    events.extend_from_slice(&part.events);
    events.retain(|event| second(event) >= start);
    events.sort_by_key(second);
    events.dedup_by(|a, b| a.text == b.text && second(a) / 60 == second(b) / 60);
    events.drain(..events.len().saturating_sub(EVENTS_MAX));
}
