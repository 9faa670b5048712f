//! Ends connections and sessions, and sends their wills. Where many end at once, each entry ends a
//! bounded number, and the next entry is due at once.

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::mutant;
use millrace_types::{Address, Elapsed, LiveSource, Wall};

use super::limits::{DRAIN_GRACE_MS, SESSION_WORK};
use super::session::Will;
use super::stored::HostLoss;
use super::{ClientHost, ClientTable, ConnectionEnd, Farewell, StoredClients, StoredSession, Work};
use crate::balance::Fate;
use crate::outbox::Outgoing;
use crate::shard::NUMBERS_PER_MS;

impl ClientTable {
    /// Sends the wills, ends the sessions and drops the messages that are due.
    pub(crate) fn expire(&mut self, mut work: Work<'_>) {
        self.end_doomed(&mut work);
        while !work.is_spent()
            && !work.is_on_hold
            && let Some(&(deadline, number)) = self.index.deadlines.first()
            && deadline <= work.stamp.elapsed
        {
            work.spend(SESSION_WORK);
            self.on_time(number, &mut work);
        }
        while !work.is_spent()
            && let Some(number) = self.stored.unreleased.first_key()
            && let Some(bodies) = self.stored.unreleased.remove(&number)
        {
            work.spend(1);
            bodies.iter().for_each(|body| work.release(*body));
        }
        self.finish(work);
    }

    /// After a restore from a backup, all connections are gone as after a drain, and nodes and
    /// clients have gone on with numbers that the shard does not know. Examines every session,
    /// which is acceptable because restores are rare.
    pub(crate) fn begin_anew(&mut self, at: Wall, farewell: Farewell, work: Work<'_>) {
        if self.stored == StoredClients::default() {
            return;
        }
        let hosts: Vec<ClientHost> = self.stored.hosts.keys().copied().collect();
        for host in hosts {
            self.doom(host, farewell);
        }
        self.stored.hosts.values_mut().for_each(|it| it.last = None);
        self.skip_epochs(at);
        for (_, exchange) in self.stored.exchanges.iter_mut() {
            let passed = &mut Arc::make_mut(exchange).passed;
            passed.retain(|source, _| matches!(source, LiveSource::Outbox(_)));
        }
        // A client may have released a packet id and use it for a new message. To take a message
        // twice is better than to lose one.
        let sessions = self.stored.sessions.values();
        let open = sessions.filter(|session| !session.packet_ids.is_empty());
        for number in open.map(|it| it.number).collect::<Vec<u64>>() {
            self.edit(number, |session| session.packet_ids.clear());
        }
        self.finish(work);
    }

    /// Continues above all epochs that lost entries may have given before `at`.
    pub(crate) fn skip_epochs(&mut self, at: Wall) {
        let later = at.as_millis().saturating_mul(NUMBERS_PER_MS);
        self.stored.epoch = self.stored.epoch.max(later.min(u64::MAX / 4));
    }

    /// Applies `ClientCommand::HostGone`; true if connections end.
    pub(super) fn host_gone(&mut self, host: ClientHost, batch: u64) -> bool {
        let last = self.stored.hosts.get(&host).and_then(|it| it.last.as_ref());
        last.is_none_or(|last| last.number <= batch) && self.doom(host, Farewell::WithWill)
    }

    /// Marks the present connections of a host for `end_doomed`; false if it has none.
    pub(super) fn doom(&mut self, host: ClientHost, farewell: Farewell) -> bool {
        let latest = self.index.hosts.get(&host).and_then(|it| it.last());
        let (Some(&upto), Some(stored)) = (latest, self.stored.hosts.get_mut(&host)) else {
            return false;
        };
        let farewell = match mutant!(WillLostWithNode) {
            true => Farewell::Normal,
            false => farewell,
        };
        if stored.gone.is_none_or(|gone| gone.upto < upto) {
            stored.gone = Some(HostLoss { upto, farewell });
        }
        true
    }

    /// Applies `ClientCommand::RemoveExchange`; true if sessions end.
    pub(super) fn remove_exchange(&mut self, address: &Address, revision: u64) -> bool {
        let Some(&key) = self.index.addresses.get(address) else {
            return false;
        };
        let exchange = self.stored.exchanges.get_mut(&key);
        let Some(exchange) = exchange.filter(|it| it.revision <= revision) else {
            return false;
        };
        Arc::make_mut(exchange).is_removed = true;
        self.index.addresses.remove(address);
        self.index.removed.insert(key);
        true
    }

    /// Ends some connections of hosts that are gone, and some sessions of removed exchanges.
    pub(super) fn end_doomed(&mut self, work: &mut Work<'_>) {
        let hosts = self.stored.hosts.iter();
        let hosts = hosts.filter_map(|(host, stored)| Some((*host, stored.gone?)));
        for (host, gone) in hosts.collect::<Vec<_>>() {
            while let Some(epoch) = self.index.hosts.get(&host).and_then(|it| it.first())
                && let Some(&number) = self.index.epochs.get(epoch).filter(|_| *epoch <= gone.upto)
            {
                if work.is_spent() {
                    return;
                }
                self.cut_off(number, ConnectionEnd::HostGone, gone.farewell, work);
            }
            self.stored.hosts.entry(host).or_default().gone = None;
        }
        while !work.is_spent()
            && let Some(key) = self.index.removed.first()
            && let Some(exchange) = self.index.exchanges.get(key)
            && let Some((_, &number)) = exchange.clients.first_key_value()
        {
            self.end_session(number, Fate::SessionEnded, work);
        }
    }

    /// Does for one session what `expire` may not have reached yet.
    pub(super) fn catch_up(&mut self, number: u64, work: &mut Work<'_>) {
        let link = self.get(number).and_then(|session| session.link());
        let gone = link.and_then(|link| {
            let gone = self.stored.hosts.get(&link.host)?.gone;
            gone.filter(|gone| link.epoch <= gone.upto)
        });
        match gone {
            Some(gone) => self.cut_off(number, ConnectionEnd::HostGone, gone.farewell, work),
            None => self.on_time(number, work),
        }
    }

    /// Ends a connection of which its node may know nothing.
    pub(super) fn cut_off(
        &mut self,
        number: u64,
        end: ConnectionEnd,
        farewell: Farewell,
        work: &mut Work<'_>,
    ) {
        work.spend(SESSION_WORK);
        self.edit(number, |session| {
            let ended = session.link().map(|it| (it.host.node, it.epoch, end));
            work.news.ended.extend(ended);
            session.leave(farewell, None, work);
        });
        let wills = work.counts.wills;
        self.on_time(number, work);
        if end == ConnectionEnd::HostGone && work.counts.wills > wills {
            work.outbox.note_late_will();
        }
    }

    /// Does what is due for one session.
    pub(super) fn on_time(&mut self, number: u64, work: &mut Work<'_>) {
        let Some(session) = self.get(number) else {
            return;
        };
        if work.is_on_hold && !session.is_blank() {
            return;
        }
        let now = work.stamp.elapsed;
        let is_due = |at: Option<Elapsed>| at.is_some_and(|at| at <= now);
        if is_due(session.ends()) {
            work.counts.sessions_expired += u64::from(session.expiry_ms > 0);
            let fate = match session.expiry_ms {
                0 => Fate::SessionEnded,
                _ => Fate::SessionExpired,
            };
            return self.end_session(number, fate, work);
        }
        let is_sweep_due = is_due(session.inbox.sweep_at());
        if is_due(session.will_due()) {
            let will = self.edit(number, |session| session.will.take());
            if let Some(session) = self.get(number) {
                self.send_will(session, will.flatten(), work);
            }
        }
        if is_sweep_due {
            self.edit(number, |session| session.inbox.sweep(work));
        }
    }

    /// Removes a session, with its connection if it has one, and sends its will. The messages that
    /// its client has not received get this fate.
    pub(super) fn end_session(&mut self, number: u64, fate: Fate, work: &mut Work<'_>) {
        let Some(session) = self.stored.sessions.remove(&number) else {
            return;
        };
        self.limits.remove(&number);
        self.retained.remove(&number);
        self.copies.remove(number);
        let (all, received) = (session.inbox.len() as u64, session.inbox.received());
        self.note_left(session.exchange, Fate::Acknowledged, received);
        self.note_left(session.exchange, fate, all - received);
        self.count_left(work);
        let deleted = ConnectionEnd::Deleted;
        let ended = session.link().map(|it| (it.host.node, it.epoch, deleted));
        work.news.ended.extend(ended);
        self.send_will(&session, session.will, work);
        if !work.is_spent() {
            session.inbox.bodies().for_each(|body| work.release(body));
        } else if session.inbox.len() > 0 {
            let bodies = Arc::new(session.inbox.bodies().collect());
            self.stored.unreleased.insert(number, bodies);
        }
        work.spend(SESSION_WORK + 4 * session.subscriptions.len());
        self.unindex(&session);
    }

    /// Takes a session that was removed out of the index, and its exchange with the last one.
    pub(super) fn unindex(&mut self, session: &StoredSession) {
        if self.index.remove(session)
            && let Some(exchange) = self.stored.exchanges.remove(&session.exchange)
        {
            self.index.remove_exchange(session.exchange, &exchange);
        }
    }

    /// Moves a will into the outbox, unless its exchange is removed.
    fn send_will(&self, session: &StoredSession, will: Option<Will>, work: &mut Work<'_>) {
        let Some(Will {
            body,
            bytes,
            delay_ms,
        }) = will
        else {
            return;
        };
        let exchange = self.stored.exchanges.get(&session.exchange);
        let Some(exchange) = exchange.filter(|it| !it.is_removed) else {
            return work.release(body);
        };
        let will = Outgoing {
            exchange: exchange.address.clone(),
            sender: None,
            body,
            bytes,
        };
        work.outbox.push(will, work.stamp, work.changes);
        (work.outbox).note_will_origin(&session.client_id, self.stored.epoch + 1);
        let due = session.since.plus_millis(delay_ms.min(session.expiry_ms));
        if session.link().is_none() && work.stamp.wall.millis_since(due) > DRAIN_GRACE_MS / 2 {
            work.outbox.note_late_will();
        }
        work.counts.wills += 1;
    }
}
