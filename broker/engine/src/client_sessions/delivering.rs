//! Matches messages against the stored subscriptions, and puts them into inboxes, each only once.

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Elapsed, LiveSource, Offset, Qos, Refusal, Wall};

use super::inbox::InboxReference;
use super::index::{ClientUsage, Subscriber};
use super::limits::{CLIENT_WORK_MAX, NAMESPACE_REFERENCES_MAX, OFFERS_MAX, REFERENCES_ASSURED};
use super::stored::{DeliveredUpTo, forgettable};
use super::{ClientOutcome, ClientTable, Offer, Work};
use crate::balance::Intake;
use crate::refusal::invalid;

impl ClientTable {
    /// True for each message that an inbox wants. Like `ClientCommand::Deliver`, it stops early if
    /// the messages match many subscriptions, but not before the second one.
    #[must_use]
    pub fn hits(&self, exchange: &Address, offers: &[Offer]) -> Vec<bool> {
        let (mut hits, mut left, mut found) = (Vec::new(), CLIENT_WORK_MAX, Vec::new());
        for offer in offers {
            self.subscribers(exchange, offer, &mut found);
            hits.push(is_hit(&found));
            left = left.saturating_sub(found.len());
            if left == 0 {
                break;
            }
        }
        hits
    }

    /// Applies `ClientCommand::Deliver`.
    pub(super) fn deliver(
        &mut self,
        source: LiveSource,
        exchange: &Address,
        offers: &[Offer],
        work: &mut Work<'_>,
    ) -> Result<ClientOutcome, Refusal> {
        if offers.len() > OFFERS_MAX {
            return Err(invalid("too many messages are offered to inboxes at once"));
        }
        let Some(&key) = self.index.addresses.get(exchange) else {
            return Ok(ClientOutcome::Hits(alloc::vec![false; offers.len()]));
        };
        let mut passed = self.passed(exchange, source);
        let first = (work.held).append(offers.iter().map(|it| it.bytes), work.changes);
        let (mut hits, mut left, mut found) = (Vec::new(), CLIENT_WORK_MAX, Vec::new());
        for offer in offers {
            self.subscribers(exchange, offer, &mut found);
            if passed < Some(offer.number) {
                passed = Some(offer.number);
                let body = first.plus(hits.len() as u64);
                self.fan_out(exchange, offer, body, &mut found, work);
            }
            hits.push(is_hit(&found));
            left = left.saturating_sub(found.len());
            if left == 0 {
                break;
            }
        }
        let end = first.plus(offers.len() as u64);
        work.held.drop_unheld(first..end, work.changes);
        if let Some(number) = passed {
            self.pass(key, source, number, work.stamp.elapsed);
        }
        Ok(ClientOutcome::Hits(hits))
    }

    /// Replaces `found` by the subscriptions that match a message with QoS 1 or 2.
    fn subscribers(&self, exchange: &Address, offer: &Offer, found: &mut Vec<Subscriber>) {
        found.clear();
        let index = self.index.exchange(exchange);
        let Some(index) = index.filter(|_| offer.qos > Qos::AtMostOnce) else {
            return;
        };
        (index.filters).visit(&offer.subject, |subscriber| found.push(*subscriber));
        if found.iter().any(|subscriber| subscriber.no_local)
            && let Some(sender) = offer.sender.as_deref()
            && let Some(&sender) = index.clients.get(sender)
        {
            found.retain(|it| !(it.no_local && it.session == sender));
        }
    }

    /// Gives each session the message once, however many of its subscriptions match.
    fn fan_out(
        &mut self,
        exchange: &Address,
        offer: &Offer,
        body: Offset,
        found: &mut [Subscriber],
        work: &mut Work<'_>,
    ) {
        let (namespace, limit) = (exchange.namespace(), NAMESPACE_REFERENCES_MAX);
        let is_crowded = self.index.is_at(namespace, limit, ClientUsage::references);
        found.sort_unstable();
        let mut copies = 0;
        for own in found.chunk_by(|a, b| a.session == b.session) {
            let Some(best) = own.iter().max_by_key(|it| it.qos).filter(|_| is_hit(own)) else {
                continue;
            };
            let mut ids: Vec<u32> = own.iter().filter_map(|it| it.id).collect();
            ids.dedup();
            let message = InboxReference {
                body,
                bytes: offer.bytes,
                qos: offer.qos.min(best.qos),
                retain: offer.retain && own.iter().any(|it| it.retain_as_published),
                expires: (offer.expires).map_or(Wall::default(), |at| at.max(Wall::from_millis(1))),
                subscription_ids: (!ids.is_empty()).then(|| Arc::new(ids)),
            };
            let limits = self.limits_of(best.session);
            self.edit(best.session, |session| {
                let mut capacity = session.capacity(limits, work);
                if is_crowded {
                    capacity.messages = capacity.messages.min(REFERENCES_ASSURED);
                }
                session.inbox.push(message, capacity, work);
                session.fill_window(work);
                copies += 1;
            });
        }
        work.changes.enter(namespace, Intake::Copied, copies);
    }

    /// Records the last message of a source. Outboxes are never forgotten: a shard that has lacked
    /// a leader for long may still repeat a message.
    fn pass(&mut self, exchange: u64, source: LiveSource, number: u64, at: Elapsed) {
        let Some(exchange) = self.stored.exchanges.get_mut(&exchange) else {
            return;
        };
        let passed = &mut Arc::make_mut(exchange).passed;
        if !passed.contains_key(&source) {
            let all = passed.iter().map(|(source, it)| (it.at, *source));
            // Many queues must not displace the nodes.
            let alike = all.filter(|(_, other)| match source {
                LiveSource::DeadLetters(_) => matches!(other, LiveSource::DeadLetters(_)),
                _ => matches!(other, LiveSource::Node { .. }),
            });
            for idle in forgettable(alike.collect(), at) {
                passed.remove(&idle);
            }
        }
        passed.insert(source, DeliveredUpTo { number, at });
    }
}

/// True if one of the subscriptions gets the message through its inbox.
fn is_hit(subscribers: &[Subscriber]) -> bool {
    subscribers.iter().any(|it| it.qos > Qos::AtMostOnce)
}
