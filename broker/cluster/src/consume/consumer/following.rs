//! A session that continues when the leader of its queue changes. It is attached to the new leader
//! with the tags that its client holds, and undecided settlements are sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_engine::command::Settle;
use millrace_node::{
    ConsumerEvent, Credit, OpenConsumer, Pipeline, Resume, SettleResults, SettleTag,
};
use millrace_types::{Address, Applied, Count, ErrorCode, IN_FLIGHT_MAX, Refusal, SessionId};

use super::attached::Attached;
use super::contact::Contact;
use super::ledger::Ledger;
use super::{Opened, expired};
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::consume::ConsumeLayer;
use crate::consume::receive::SETTLE_TAGS_MAX;

/// Lower bound of the time for which a leader is sought. The time to live of a session begins anew
/// at a new leader, so a short one does not limit this.
const SEARCH_MIN: Duration = Duration::from_secs(30);
/// Feature level from which on every leader resumes a session with `IN_FLIGHT_MAX` tags.
const WIDE_WINDOW_LEVEL: u32 = 5;

/// Attaches the session at the leader, perhaps after several attempts.
type Attaching = Pin<Box<dyn Future<Output = Result<Attached, Refusal>> + Send>>;

/// A session with everything that is necessary to attach it again.
pub(super) struct Following {
    cluster: ConsumeLayer,
    pub(super) caller: Caller,
    /// The request that opened the session.
    open: OpenConsumer,
    session: SessionId,
    /// How long the session tries to reach a new leader.
    search_max: Duration,
    /// True if the window has changed while the session was being attached.
    is_window_untold: bool,
    /// True from a drain until its answer. A new leader is asked again.
    awaits_caught_up: bool,
    contact: Contact,
    ledger: Ledger,
    /// Connection to the leader; `None` while the session is being attached again, and after its
    /// end.
    attached: Option<Attached>,
    attaching: Option<Attaching>,
    /// Numbers of settlements that are being sent again.
    again: BTreeSet<u64>,
    /// Future results of the settlements that are being sent again.
    settling: FuturesUnordered<Pin<Box<dyn Future<Output = SettledAgain> + Send>>>,
}

/// Number of a settlement that was sent again, with the result of each tag.
type SettledAgain = (u64, Vec<(Bytes, Result<(), Refusal>)>);

/// Upper bound for messages in flight: the session sends the tags of all of them when it is
/// attached again.
pub(crate) fn in_flight(cluster: &ConsumeLayer, asked: Count) -> Count {
    let usual = Count::try_from(SETTLE_TAGS_MAX).unwrap_or(Count::MAX);
    match asked {
        0 => usual,
        _ if cluster.broker().feature_level() < WIDE_WINDOW_LEVEL => asked.min(usual),
        _ => asked.min(IN_FLIGHT_MAX),
    }
}

/// Whether a refusal is temporary or leaves the outcome unknown.
fn is_doubtful(refusal: &Refusal) -> bool {
    Pipeline::is_broken_by(refusal)
}

impl Following {
    pub(super) fn new(
        cluster: &ConsumeLayer,
        caller: &Caller,
        open: OpenConsumer,
        attached: Attached,
        opened: &Opened,
    ) -> Self {
        let mut ledger = Ledger::default();
        ledger.credit(open.credit);
        ledger.tell_credit();
        Self {
            cluster: cluster.clone(),
            caller: caller.clone(),
            session: opened.session,
            search_max: opened.session_ttl.max(SEARCH_MIN),
            is_window_untold: false,
            awaits_caught_up: false,
            contact: Contact::new(opened.session_ttl, Instant::now()),
            ledger,
            open,
            attached: Some(attached),
            attaching: None,
            again: BTreeSet::new(),
            settling: FuturesUnordered::new(),
        }
    }

    pub(super) fn credit(&mut self, more: Credit) {
        self.ledger.credit(more);
        self.tell_credit();
    }

    pub(super) fn drain(&mut self) {
        self.awaits_caught_up = true;
        self.attached.iter_mut().for_each(Attached::drain);
    }

    fn tell_credit(&mut self) {
        if let Some(attached) = &self.attached {
            let credit = self.ledger.tell_credit();
            if credit != Credit::default() {
                attached.credit(credit);
            }
        }
    }

    pub(super) fn settle(&mut self, sequence: u64, tags: Vec<SettleTag>) {
        self.ledger.settle(sequence, &tags);
        match &self.attached {
            Some(attached) => attached.settle(sequence, tags),
            None => self.settle_again(sequence),
        }
    }

    pub(super) fn set_window(&mut self, messages: u32) {
        self.open.in_flight.messages = in_flight(&self.cluster, messages);
        match &self.attached {
            Some(attached) => attached.set_window(self.open.in_flight.messages),
            None => self.is_window_untold = true,
        }
    }

    pub(super) fn begin(&mut self, tags: &[Bytes]) {
        self.ledger.begin(tags);
        if let Some(attached) = &self.attached {
            attached.begin(tags);
        }
    }

    pub(super) fn may_be_silent(&self) -> bool {
        self.attached.as_ref().is_none_or(Attached::may_be_silent)
    }

    pub(super) fn touch(&mut self) {
        if let Some(attached) = &self.attached {
            attached.touch();
            self.contact.touch(Instant::now());
        }
    }

    pub(super) fn was_cut_off(&self) -> bool {
        self.contact.was_cut_off(Instant::now())
    }

    pub(super) fn forget(&mut self, tags: &[Bytes]) {
        self.ledger.forget(tags);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.ledger.is_busy()
    }

    pub(super) async fn close(self) -> Result<(), Refusal> {
        // An extension marks a message as seen. One that was lost with a leader has to come before
        // the close, which the next leader would take.
        for sequence in self.ledger.unsettled() {
            let mut tags = self.ledger.undecided(sequence);
            tags.retain(|it| it.settle == Settle::Extend);
            if !tags.is_empty() {
                let (cluster, queue) = (&self.cluster, &self.open.address);
                let marked = settle(cluster, &self.caller, queue, tags, self.search_max);
                drop(Box::pin(marked).await);
            }
        }
        match self.attached {
            Some(attached) => attached.close().await,
            None if self.attaching.is_some() => {
                let text = "the session is being attached to a new leader";
                Err(Refusal::new(ErrorCode::NotLeader, text))
            }
            None => Ok(()),
        }
    }

    pub(super) async fn next(
        &mut self,
        room: &(impl Fn(u64) -> u64 + Sync),
    ) -> Option<ConsumerEvent> {
        loop {
            if self.attached.is_none() && self.attaching.is_none() {
                return None;
            }
            let event = tokio::select! {
                biased;
                Some((sequence, decided)) = self.settling.next() => {
                    self.again.remove(&sequence);
                    let results = self.ledger.decided(sequence, decided);
                    results.map(ConsumerEvent::Settled)
                }
                attached = wait(&mut self.attaching) => {
                    self.attaching = None;
                    match attached {
                        Ok(attached) => {
                            attached.begin(&self.ledger.begun());
                            if std::mem::take(&mut self.is_window_untold) {
                                attached.set_window(self.open.in_flight.messages);
                            }
                            self.attached = Some(attached);
                            self.contact.confirm(Instant::now());
                            self.tell_credit();
                            if self.awaits_caught_up {
                                self.drain();
                            }
                            None
                        }
                        Err(refusal) => Some(ConsumerEvent::Closed(refusal)),
                    }
                }
                event = next(&mut self.attached, room) => self.hear(event),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    /// Records an event of the connection. Returns the event that the client receives, if any.
    fn hear(&mut self, event: Option<ConsumerEvent>) -> Option<ConsumerEvent> {
        let is_draining = self.cluster.tasks().stop().is_draining();
        match event {
            Some(ConsumerEvent::Deliveries(delivered)) => {
                self.ledger.delivered(&delivered);
                Some(ConsumerEvent::Deliveries(delivered))
            }
            Some(ConsumerEvent::Settled(results)) => self.settled(results),
            Some(ConsumerEvent::LeasesLost(tags)) => {
                let lost = self.ledger.lost(tags);
                (!lost.is_empty()).then_some(ConsumerEvent::LeasesLost(lost))
            }
            Some(ConsumerEvent::CaughtUp) => {
                self.awaits_caught_up = false;
                self.ledger.caught_up();
                Some(ConsumerEvent::CaughtUp)
            }
            // Another node is draining, so the queue gets a new leader.
            Some(ConsumerEvent::Drain) if !is_draining => {
                self.attach_again();
                None
            }
            Some(ConsumerEvent::Drain) => Some(ConsumerEvent::Drain),
            Some(ConsumerEvent::Closed(refusal)) if is_doubtful(&refusal) && !is_draining => {
                self.attach_again();
                None
            }
            Some(ConsumerEvent::Closed(mut refusal)) => {
                self.attached = None;
                if refusal
                    .metadata
                    .get("queue")
                    .is_some_and(|it| it == "removed")
                {
                    let text = format!("{} was deleted", self.open.address);
                    refusal = Refusal::new(ErrorCode::NoSuchQueue, text);
                }
                Some(ConsumerEvent::Closed(refusal))
            }
            None => {
                self.attached = None;
                Some(ConsumerEvent::Closed(expired("the session is over")))
            }
        }
    }

    fn settled(&mut self, results: SettleResults) -> Option<ConsumerEvent> {
        let SettleResults {
            sequence, refused, ..
        } = results;
        let refused: BTreeMap<Bytes, Refusal> = refused.into_iter().collect();
        let undecided = self.ledger.undecided(sequence).into_iter();
        let decided = undecided.filter_map(|SettleTag { tag, .. }| match refused.get(&tag) {
            None => Some((tag, Ok(()))),
            Some(refusal) if is_doubtful(refusal) => None,
            Some(refusal) => Some((tag, Err(refusal.clone()))),
        });
        let decided: Vec<_> = decided.collect();
        let results = self.ledger.decided(sequence, decided);
        if results.is_none() {
            self.settle_again(sequence);
        }
        results.map(ConsumerEvent::Settled)
    }

    /// Replaces a lost connection: attaches the session to the new leader and repeats its undecided
    /// settlements.
    fn attach_again(&mut self) {
        if let Some(attached) = self.attached.take() {
            attached.leave();
        }
        for sequence in self.ledger.unsettled() {
            self.settle_again(sequence);
        }
        self.ledger.reconnect();
        let open = OpenConsumer {
            resume: Some(Resume {
                session: self.session,
                held: self.ledger.held(),
            }),
            credit: Credit::default(),
            ..self.open.clone()
        };
        let (cluster, caller) = (self.cluster.clone(), self.caller.clone());
        let policy = RetryPolicy::PATIENT.within(self.search_max);
        self.attaching = Some(Box::pin(async move {
            let retry = cluster.retries(policy).started();
            Ok(retry.run(|| cluster.attach(&caller, &open)).await?.0)
        }));
    }

    /// Repeats the undecided part of a settlement at the current leader.
    fn settle_again(&mut self, sequence: u64) {
        if !self.again.insert(sequence) {
            return;
        }
        let (cluster, caller) = (self.cluster.clone(), self.caller.clone());
        let (queue, tags) = (self.open.address.clone(), self.ledger.undecided(sequence));
        let limit = self.search_max;
        self.settling.push(Box::pin(async move {
            (
                sequence,
                settle(&cluster, &caller, &queue, tags, limit).await,
            )
        }));
    }
}

/// Repeats the settlement until each tag has a result or `limit` has passed.
async fn settle(
    cluster: &ConsumeLayer,
    caller: &Caller,
    queue: &Address,
    mut tags: Vec<SettleTag>,
    limit: Duration,
) -> Vec<(Bytes, Result<(), Refusal>)> {
    let policy = RetryPolicy::PATIENT.within(limit).while_draining(limit);
    let mut retry = cluster.retries(policy).started();
    let mut decided = Vec::with_capacity(tags.len());
    loop {
        let results = match cluster.settle(caller, Some(queue), tags.clone()).await {
            Ok(results) => results,
            Err(refusal) => vec![Err(refusal); tags.len()],
        };
        let mut again = Vec::new();
        for (tag, result) in tags.into_iter().zip(results) {
            match result {
                Err(refusal) if policy.covers(&refusal) && !retry.left().is_zero() => {
                    again.push(tag)
                }
                // The lease may have ended because an earlier attempt was applied, so the outcome
                // is unknown.
                Err(refusal) if refusal.code == ErrorCode::StaleDelivery => {
                    let applied = Applied::Unknown;
                    decided.push((tag.tag, Err(Refusal { applied, ..refusal })));
                }
                result => decided.push((tag.tag, result)),
            }
        }
        if again.is_empty() {
            return decided;
        }
        tags = again;
        retry.pause().await;
    }
}

/// Waits for the future if there is one, otherwise forever. Cancel-safe.
async fn wait<T>(future: &mut Option<Pin<Box<dyn Future<Output = T> + Send>>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

/// Waits for the next event of the connection if there is one, otherwise forever. Cancel-safe.
async fn next(
    attached: &mut Option<Attached>,
    room: &(impl Fn(u64) -> u64 + Sync),
) -> Option<ConsumerEvent> {
    match attached {
        Some(attached) => attached.next(room).await,
        None => std::future::pending().await,
    }
}

impl fmt::Debug for Following {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Following")
            .field("session", &self.session)
            .field("ledger", &self.ledger)
            .finish_non_exhaustive()
    }
}
