//! A backup is one moment. Each operation takes effect between its request and its answer, so what
//! the backup has puts its moment after a request, and what it lacks puts it before an answer. The
//! two must not contradict each other, whichever shards they come from. Besides, no message is lost
//! or invented on its way from one log to another.

use std::collections::BTreeSet;

use super::restored::{RestoredLog, RestoredLogs};
use crate::event::Answer;
use crate::facts::{Batch, Facts, Lease, last_death};
use crate::message;
use crate::plan::End;

/// What is known about the moment, in numbers of events, each with its evidence.
struct Bounds {
    /// The moment follows this many events.
    after: (u64, String),
    /// The moment precedes the event with this number, counted from 1.
    before: (u64, String),
}

impl Bounds {
    fn after(&mut self, events: u64, evidence: impl FnOnce() -> String) {
        if events > self.after.0 {
            self.after = (events, evidence());
        }
    }

    fn before(&mut self, event: u64, evidence: impl FnOnce() -> String) {
        if event < self.before.0 {
            self.before = (event, evidence());
        }
    }
}

/// Checks a backup that was ordered after `ordered` events.
///
/// # Errors
/// The text describes the violation.
pub(super) fn check(facts: &Facts, logs: &RestoredLogs, ordered: u64) -> Result<(), String> {
    if !facts.devices.fleet.devices.is_empty() {
        // The messages of devices have no batches and no numbers.
        return Ok(());
    }
    let mut bounds = Bounds {
        after: (ordered, "it was ordered".into()),
        before: (u64::MAX, String::new()),
    };
    let letters = contents(facts, logs, &mut bounds)?;
    // After a loss of data, offsets may have been given twice. What was sent since counts again.
    let since = match facts.beginning {
        _ if !facts.damage.may_lose() => 0,
        Some(beginning) if beginning.events <= ordered => beginning.events,
        Some(_) | None => return Ok(()),
    };
    let is_certain = |it: &&Batch| it.first_asked >= since && !facts.may_be_missed(it.log);
    for batch in facts.batches.iter().filter(is_certain) {
        published(facts, batch, logs.get(&batch.log), &letters, &mut bounds)?;
    }
    for lease in facts.leases.iter().filter(|_| since == 0) {
        if let Some(log) = logs.get(&lease.log) {
            accepted(facts, lease, log, &mut bounds);
        }
    }
    let Bounds { after, before } = bounds;
    match before.0 <= after.0 {
        true => Err(format!(
            "{}, though that was confirmed before {}",
            before.1, after.1
        )),
        false => Ok(()),
    }
}

/// Checks that no death of a message has left two letters, once the restored queues have gone on.
///
/// # Errors
/// The text describes the violation.
pub(super) fn check_letters(facts: &Facts, logs: &RestoredLogs) -> Result<(), String> {
    // In a queue that was deleted and declared again, a message can die again at the same offset.
    if facts.damage.may_lose() || facts.logs.values().any(|log| log.condemned) {
        return Ok(());
    }
    for (id, log) in logs {
        let mut deaths = BTreeSet::new();
        for found in log.bodies.values().filter_map(|it| message::read(it).ok()) {
            let (number, is_sent_back) = (found.number, found.death.is_none());
            if let Some(death) = last_death(&found)
                && !deaths.insert((number, is_sent_back, death))
            {
                return Err(format!(
                    "message {number} died once, and came to log {id} twice"
                ));
            }
        }
    }
    Ok(())
}

/// Checks that each message was published, and that a copy has its original. Returns the numbers of
/// the messages that have died.
fn contents(
    facts: &Facts,
    logs: &RestoredLogs,
    bounds: &mut Bounds,
) -> Result<BTreeSet<u64>, String> {
    let mut letters = BTreeSet::new();
    for (id, log) in logs.iter().filter(|(id, _)| facts.logs.contains_key(id)) {
        for (offset, body) in &log.bodies {
            let place = || format!("offset {offset} of log {id}");
            let found = message::read(body).map_err(|why| format!("{}: {why}", place()))?;
            let number = found.number;
            let sent = facts.messages.get(&number);
            let Some((_, batch)) = sent.filter(|(sent, _)| sent.bytes == found.bytes) else {
                return Err(format!("nobody has published the message at {}", place()));
            };
            let batch = &facts.batches[*batch];
            bounds.after(batch.first_asked, || {
                format!("message {number} was sent, which it has at {}", place())
            });
            letters.extend((found.deaths > 0).then_some(number));
            if let (Answer::Done(offsets), Some(home)) = (&batch.answer, logs.get(&batch.log))
                && offsets.start >= home.end
                && !offsets.is_empty()
                && !facts.damage.may_lose()
                && !facts.may_be_missed(batch.log)
            {
                let home = batch.log;
                return Err(format!(
                    "message {number} is at {}, and not yet in log {home}",
                    place()
                ));
            }
        }
    }
    Ok(letters)
}

/// The backup has an acknowledged batch or lacks it. If it has it, each message is at its offset,
/// is a dead letter, or may have been removed.
fn published(
    facts: &Facts,
    batch: &Batch,
    log: Option<&RestoredLog>,
    letters: &BTreeSet<u64>,
    bounds: &mut Bounds,
) -> Result<(), String> {
    let (Answer::Done(offsets), id) = (&batch.answer, batch.log) else {
        return Ok(());
    };
    if offsets.is_empty() {
        return Ok(());
    }
    let Some(log) = log.filter(|log| log.end >= offsets.end) else {
        bounds.before(batch.answered, || {
            format!("it lacks {offsets:?} of log {id}")
        });
        return Ok(());
    };
    bounds.after(batch.first_asked, || {
        format!("{offsets:?} of log {id} were sent, which it has")
    });
    for (offset, number) in offsets.clone().zip(batch.messages.clone()) {
        let is_kept = match log.bodies.get(&offset) {
            Some(body) => message::read(body).is_ok_and(|found| found.number == number),
            // The count of a partition was checked against its bodies.
            None if !log.is_queue => true,
            None => letters.contains(&number) || facts.may_have_ended(id, offset, number),
        };
        if !is_kept {
            return Err(format!(
                "message {number} is missing at offset {offset} of log {id}"
            ));
        }
    }
    Ok(())
}

/// The backup has a confirmed acceptance or lacks it.
fn accepted(facts: &Facts, lease: &Lease, log: &RestoredLog, bounds: &mut Bounds) {
    let (id, offset) = (lease.log, lease.offset);
    let Some(seen) = facts.seen.get(&(id, offset)) else {
        return;
    };
    if lease.done != Some(End::Accept) || facts.may_be_missed(id) {
        return;
    }
    if offset >= log.end || log.bodies.contains_key(&offset) {
        bounds.before(lease.done_at, || {
            format!("it lacks the acceptance of offset {offset} of log {id}")
        });
    } else if lease.ran_until_done
        && lease.asked == [End::Accept]
        && !facts.may_have_vanished(id, Some(offset), seen.number)
    {
        bounds.after(lease.done_asked, || {
            format!("the acceptance of offset {offset} of log {id} was sent, which it has")
        });
    }
}
