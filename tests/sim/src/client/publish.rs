//! Publishes batches.

use std::ops::Range;
use std::time::Duration;

use millrace_engine::command::{Dedup, DedupId};
use millrace_node::{Acknowledge, Batch, Taken};
use millrace_storage::records::push_record;
use millrace_types::{DedupKey, LogId};

use super::again::Sent;
use super::{Client, answer};
use crate::event::{Answer, Event};
use crate::facts;
use crate::message::{self, Asked};
use crate::plan::Asking;
use crate::random::{Random, mix};
use crate::watch::WatchState;

/// Time after which a batch without an answer is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Age at which a batch is not sent again: a queue on a machine with a slow clock may have
/// forgotten its id.
const RETRY_MS_MAX: u64 = 40_000;
/// Makes what a message asks for independent of its content.
const ASKED_SALT: u64 = 77;
/// Delay of a reminder: longer than a node may take to free the space of its neighbours.
const REMINDER_MS: u64 = 120_000;
/// A time to live that no run reaches.
const FOR_EVER_MS: u64 = 1 << 40;

impl Client {
    /// Publishes batches one after the other, without waiting for their answers.
    pub(crate) fn publish(&self, to: usize, partition: u32, counts: &[u32]) {
        let address = self.address(to);
        let Some(log) = self.log(&address, partition) else {
            return;
        };
        self.note_logs();
        let batches = counts.iter().map(|count| self.batch(log, *count));
        let batches: Vec<usize> = batches.collect();
        for batch in &batches {
            self.number_batch(to, *batch);
            self.tell(&Event::Publishing { batch: *batch });
        }
        self.send(to, partition, batches, 0);
    }

    /// Sends batches that have no request in progress.
    fn send(&self, to: usize, partition: u32, batches: Vec<usize>, tries: u32) {
        let address = self.address(to);
        let Some(log) = self.log(&address, partition) else {
            for batch in batches {
                // For a batch that was sent before, the outcome stays unknown.
                if self.attempts(batch) == 0 {
                    let answer = Answer::Refused("not declared here".into());
                    self.tell(&Event::Published { batch, answer });
                }
            }
            return;
        };
        self.note_logs();
        let sent = batches
            .iter()
            .map(|batch| self.numbered(*batch, self.records(*batch, log, partition)));
        let node = self.place.node;
        for batch in &batches {
            let has_id = |state: &mut WatchState| state.facts.batches[*batch].has_id;
            if self.state.watch.with(has_id) {
                let sent = Sent {
                    to,
                    partition,
                    node,
                };
                self.state.sent(*batch, sent);
            }
        }
        // `publish` is called here and not in the future, so that the batches have a fixed order.
        let acknowledge = self.acknowledge(to);
        let sent = sent.collect();
        let sent = self.broker.publish_as(&address, sent, acknowledge);
        let client = self.clone();
        self.run(async move {
            let results = sent.await;
            for (batch, result) in batches.into_iter().zip(results) {
                let offsets = |done: millrace_node::Acknowledged| {
                    let offsets = done.offsets().cloned().unwrap_or_default();
                    offsets.start.get()..offsets.end.get()
                };
                client.state.answered(batch);
                if let Ok(done) = &result
                    && done.taken == Taken::Replicated
                {
                    client.attempted(batch, true);
                    client.tell(&Event::Received { batch });
                    continue;
                }
                if let Err(refusal) = &result
                    && client.elsewhere(refusal, tries, move |client| {
                        client.send(to, partition, vec![batch], tries + 1);
                    })
                {
                    client.attempted(batch, false);
                    continue;
                }
                client.attempted(batch, true);
                client.decided(batch, (to, partition), answer(result.map(offsets)));
            }
        });
    }

    /// The guarantee that publishes to an object ask for. With several nodes, some objects do not
    /// wait for disks.
    fn acknowledge(&self, to: usize) -> Acknowledge {
        match !self.place.alone && to % 2 == 1 {
            true => Acknowledge::Replicated,
            false => Acknowledge::Synced,
        }
    }

    /// Notes an attempt to send a batch. `counts` is false if it was certainly not stored.
    fn attempted(&self, batch: usize, counts: bool) {
        self.state.watch.with(|state| {
            state.facts.batches[batch].attempts += u32::from(counts);
        });
    }

    /// Number of attempts after which a batch may be stored.
    fn attempts(&self, batch: usize) -> u32 {
        let watch = &self.state.watch;
        watch.with(|state| state.facts.batches[batch].attempts)
    }

    /// Reports the outcome of a batch. If it is unknown, sends the batch again.
    fn decided(&self, batch: usize, (to, partition): (usize, u32), answer: Answer<Range<u64>>) {
        self.note_ordered(batch, &answer);
        let (has_id, attempts) = self.state.watch.with(|state| {
            let batch = &state.facts.batches[batch];
            (batch.has_id, batch.attempts)
        });
        match answer {
            Answer::Unknown if has_id => {
                let at = self.host.clock().time().now() + RETRY_AFTER;
                let node = self.place.node;
                let sent = Sent {
                    to,
                    partition,
                    node,
                };
                let again = move |client: &Self| client.send_again(sent, batch);
                self.state.again(at, None, Box::new(again));
            }
            // An earlier attempt may have been stored.
            Answer::Refused(_) if attempts > 1 => {}
            answer => self.tell(&Event::Published { batch, answer }),
        }
    }

    /// Sends a batch without an answer again, if the broker can still recognise its id.
    pub(super) fn send_again(&self, sent: Sent, batch: usize) {
        let here = self.log(&self.address(sent.to), sent.partition);
        let (log, young) = self.state.watch.with(|state| {
            let batch = &mut state.facts.batches[batch];
            batch.attempts = batch.attempts.max(1);
            let young = state.facts.now_ms < batch.sent_ms + RETRY_MS_MAX;
            (batch.log, young)
        });
        if here == Some(log) && young {
            self.send(sent.to, sent.partition, vec![batch], 0);
        }
    }

    /// Encodes a batch, and records its messages.
    fn records(&self, batch: usize, log: LogId, partition: u32) -> Batch {
        let (node, order) = (self.place.node, self.state.order());
        self.state.watch.with(|state| {
            let facts = &mut state.facts;
            let (asked, now_ms) = (facts.events, facts.now_ms);
            let sent = &mut facts.batches[batch];
            (sent.log, sent.node, sent.order, sent.asked) = (log, node, order, asked);
            let mut records = Vec::new();
            for number in sent.messages.clone() {
                if let Some((message, _)) = facts.messages.get(&number) {
                    push_record(&mut records, &message.bytes);
                }
            }
            Batch {
                partition: Some(partition),
                count: u32::try_from(sent.messages.end - sent.messages.start).unwrap_or(u32::MAX),
                records: records.into(),
                dedup: sent.has_id.then(|| {
                    let mut key = [0; 16];
                    key[..8].copy_from_slice(&(batch as u64).to_le_bytes());
                    let id = DedupId::Message(DedupKey::new(key));
                    // A lower bound, because clocks differ.
                    let age_ms = now_ms - sent.sent_ms;
                    Dedup { id, age_ms }
                }),
                pipeline: None,
                produced: None,
                is_packed: false,
            }
        })
    }

    /// Creates messages and records them.
    fn batch(&self, log: LogId, count: u32) -> usize {
        let bytes_max = self.state.message_bytes_max;
        let first = {
            let mut numbers = self.state.numbers();
            let first = numbers.message;
            numbers.message += u64::from(count);
            first
        };
        let messages = first..first + u64::from(count);
        let asking = self.state.asking;
        self.state.watch.with(|state| {
            let facts = &mut state.facts;
            let place = facts.batches.len();
            for number in messages.clone() {
                let (mut asked, mut bytes_max) = (asked(asking, number, facts.wall_ms), bytes_max);
                if self.state.has_reminders && number.is_multiple_of(2) {
                    (asked.due_wall, bytes_max) = (Some(facts.wall_ms + REMINDER_MS), 0);
                }
                let message = message::make(number, bytes_max, asked);
                facts.messages.insert(number, (message, place));
            }
            facts.batches.push(facts::Batch {
                log,
                messages,
                node: self.place.node,
                has_id: facts.is_cluster && mix(first).is_multiple_of(2),
                attempts: 0,
                order: 0,
                asked: facts.events,
                first_asked: facts.events,
                answered: 0,
                sent_ms: facts.now_ms,
                sent_wall: facts.wall_ms,
                answered_ms: 0,
                answer: Answer::Unknown,
            });
            place
        })
    }
}

/// What a message asks of its queue, if some messages do. `wall` is the time of day.
fn asked(asking: Asking, number: u64, wall: u64) -> Asked {
    let mut random = Random::new(mix(number ^ ASKED_SALT));
    let mut asked = Asked::default();
    if asking.priorities && random.percent(40) {
        asked.priority = Some(*random.pick(&[1, 5, 9]));
    }
    if asking.times && random.percent(20) {
        asked.ttl_ms = Some(*random.pick(&[300, 4_000, 30_000, FOR_EVER_MS]));
    }
    if asking.times && random.percent(20) {
        asked.due_wall = Some(wall + *random.pick(&[200, 3_000, 20_000]));
    }
    asked.is_tombstone = asking.tombstones && random.percent(30);
    asked
}
