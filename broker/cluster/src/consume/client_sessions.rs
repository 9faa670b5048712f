//! The sessions of MQTT's clients, with their rights: a filter is checked when it is subscribed to,
//! and each message again when it is delivered. The node does everything else.

mod managing;

use std::time::Duration;

use millrace_access::{Mode, Verb};
use millrace_engine::client_sessions::{RetainedPlaces, subscription_memory_bytes};
use millrace_node::{ClientConfirm, ClientEvent, ConnectClient, Farewell, LiveMessage, Want};
use millrace_types::{ErrorCode, Qos, Refusal, SubjectFilter, SubjectSubscription};

use crate::auth::authorize::subjects::SubjectRights;
use crate::base::caller::Caller;
use crate::base::memory::{Reservation, Share};
use crate::consume::ConsumeLayer;

/// The session of one connection. Dropping it ends the connection with `Farewell::WithWill`.
#[derive(Debug)]
pub struct ClientSession {
    session: millrace_node::ClientSession,
    rights: SubjectRights,
    /// The memory of the subscriptions.
    memory: Option<Reservation>,
    /// An event that waits for a decision about its subject.
    undecided: Option<Box<ClientEvent>>,
}

impl ConsumeLayer {
    /// Connects a client, and ends an earlier connection with its client id on any node. The caller
    /// needs `consume` or `publish` on the exchange. If the future is dropped, the client is not
    /// connected.
    ///
    /// # Errors
    /// `FORBIDDEN`, also if the session belongs to another user; `LIMIT_REACHED`; `DRAINING`; a
    /// retryable refusal if the session's shard has no leader.
    #[crate::boxed]
    pub async fn connect_client(
        &self,
        caller: &Caller,
        connect: ConnectClient,
    ) -> Result<ClientSession, Refusal> {
        // The future is boxed, because the task of each connection would keep its memory.
        Box::pin(async move {
            let verbs = [Verb::Consume, Verb::Publish];
            let admitted = self.admit_by(caller, &verbs, &connect.exchange).await;
            let admitted = admitted.map_err(|refusal| match refusal.code {
                // The client has not named the exchange, so there is nothing to hide.
                ErrorCode::NoSuchTopic => Refusal {
                    code: ErrorCode::Forbidden,
                    ..refusal
                },
                _ => refusal,
            })?;
            self.depend_on(caller, connect.exchange.clone())?;
            (self.present_view().topology()?).check_not_standby(&connect.exchange)?;
            let mode = self.access().mode();
            let principal = admitted.principal().filter(|_| mode != Mode::Open);
            let user = principal.map_or("", |principal| principal.user());
            let rights = self.subject_rights(caller, &connect.exchange);
            // `Audit` records the owner for later, and lets others in without their names.
            let unnamed = (mode == Mode::Audit).then(|| connect.clone());
            let session = match (self.broker().connect_client(user, connect).await, unnamed) {
                (Err(refusal), Some(connect)) if refusal.code == ErrorCode::Forbidden => {
                    self.broker().connect_client("", connect).await?
                }
                (session, _) => session?,
            };
            // The shard has admitted these, and their client must be able to read its inbox.
            let resumed = session.subscriptions().into_iter();
            let bytes = resumed
                .map(|it| subscription_memory_bytes(&it.filter))
                .sum();
            Ok(ClientSession {
                memory: caller
                    .memory()
                    .map(|it| it.enter(Share::Subscriptions, bytes)),
                rights,
                session,
                undecided: None,
            })
        })
        .await
    }
}

impl ClientSession {
    /// Number of the connection. A later connection with the same client id has a higher one.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.session.epoch()
    }

    /// If the will or messages of the client's earlier connections are not routed yet: resolves
    /// when they are. The connection must publish nothing before that.
    pub const fn take_predecessors(&mut self) -> Option<ClientConfirm> {
        self.session.take_predecessors()
    }

    /// True if the connection continues an earlier session.
    #[must_use]
    pub const fn is_resumed(&self) -> bool {
        self.session.is_resumed()
    }

    /// True if subscriptions and messages with QoS 1 or 2 are stored.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.session.is_lasting()
    }

    /// How long the session lasts after the connection, as granted.
    #[must_use]
    pub const fn expiry(&self) -> Duration {
        self.session.expiry()
    }

    /// All subscriptions that are not shared, including those of earlier connections.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<SubjectSubscription> {
        self.session.subscriptions()
    }

    /// What `remember_shared` has stored.
    #[must_use]
    pub fn shared_subscriptions(&self) -> Vec<(String, SubjectSubscription)> {
        self.session.shared_subscriptions()
    }

    /// Adds subscriptions, or replaces those with the same filters. Returns for each whether it is
    /// new, or why it is refused.
    #[crate::boxed]
    pub async fn subscribe(
        &mut self,
        subscriptions: Vec<SubjectSubscription>,
    ) -> Vec<Result<bool, Refusal>> {
        let (mut checks, mut allowed) = (Vec::new(), Vec::new());
        for subscription in subscriptions {
            let check = self.rights.check_filter(&subscription.filter).await;
            let check = check.and_then(|()| self.reserve(&subscription.filter));
            allowed.extend(check.is_ok().then_some(subscription));
            checks.push(check);
        }
        let mut results = self.session.subscribe(allowed).await.into_iter();
        let mut next = |reserved| {
            let result = results.next().expect("each subscription has a result");
            if !matches!(result, Ok(true)) {
                self.free(reserved);
            }
            result
        };
        let checks = checks.into_iter();
        checks.map(|check| check.and_then(&mut next)).collect()
    }

    /// Removes subscriptions. Returns for each filter whether it had one.
    ///
    /// # Errors
    /// If the connection has ended.
    #[crate::boxed]
    pub async fn unsubscribe(&mut self, filters: Vec<SubjectFilter>) -> Result<Vec<bool>, Refusal> {
        let sizes = Vec::from_iter(filters.iter().map(subscription_memory_bytes));
        let had = self.session.unsubscribe(filters).await?;
        self.free(
            sizes
                .iter()
                .zip(&had)
                .filter_map(|(bytes, had)| had.then_some(bytes))
                .sum(),
        );
        Ok(had)
    }

    /// Stores a shared subscription under the client's text for it, or with `None` forgets it. Its
    /// rights are checked when its queue is joined.
    ///
    /// # Errors
    /// `LIMIT_REACHED`; if the connection has ended.
    #[crate::boxed]
    pub async fn remember_shared(
        &mut self,
        text: String,
        subscription: Option<SubjectSubscription>,
    ) -> Result<(), Refusal> {
        self.session.remember_shared(text, subscription).await
    }

    /// The subscriptions to which earlier connections have not delivered all retained messages,
    /// each with the subject after which to go on. Only the first call returns any.
    pub fn take_retained(&mut self) -> Vec<(SubjectSubscription, String)> {
        self.session.take_retained()
    }

    /// Stores for the next connection how far subscriptions have got with their retained messages.
    pub fn note_retained(&mut self, places: RetainedPlaces) -> ClientConfirm {
        self.session.note_retained(places)
    }

    /// True if messages from before the connection are on their way from the inbox.
    #[must_use]
    pub fn expects_earlier_messages(&self) -> bool {
        self.undecided.is_some() || self.session.expects_earlier_messages()
    }

    /// Waits for the next event. Messages that the rules by subject forbid are skipped. If the
    /// client may receive nothing any more, the connection ends and the inbox is kept. Cancel-safe.
    #[crate::boxed]
    pub async fn next_event(&mut self, want: Want) -> ClientEvent {
        loop {
            let want = self.possible(want);
            if want != Want::OnlyEnd
                && let Some(subject) = self.undecided.as_deref().and_then(subject_of)
            {
                let decision = self.rights.may_receive(subject).await;
                let event = self.undecided.take();
                match (decision, event) {
                    (Ok(true), Some(event)) => return *event,
                    (Ok(_), event) => event.into_iter().for_each(|it| self.skip(&it)),
                    (Err(refusal), _) => self.session.refuse(refusal),
                }
            }
            let event = self.session.next_event(want).await;
            if let Some(event) = self.pass(event) {
                return event;
            }
        }
    }

    /// The next event, if it needs no waiting.
    pub fn try_next_event(&mut self, want: Want) -> Option<ClientEvent> {
        let want = self.possible(want);
        while want == Want::OnlyEnd || self.undecided.is_none() {
            let event = self.session.try_next_event(want)?;
            if let Some(event) = self.pass(event) {
                return Some(event);
            }
        }
        None
    }

    /// No message can pass one that waits for its decision.
    fn possible(&self, want: Want) -> Want {
        match self.undecided.as_deref() {
            Some(ClientEvent::Live(it)) if it.qos == Qos::AtMostOnce => want,
            Some(_) if want == Want::AtMostOnce => Want::OnlyEnd,
            _ => want,
        }
    }

    /// Removes a stored message from the inbox, soon and together with others. False if the packet
    /// id is not open.
    pub fn acknowledge(&mut self, packet_id: u16) -> bool {
        self.session.acknowledge(packet_id)
    }

    /// Records that the client has a stored message with QoS 2, so that it is never sent again.
    /// Confirms with false if the packet id is not open.
    pub fn mark_received(&mut self, packet_id: u16) -> ClientConfirm {
        self.session.mark_received(packet_id)
    }

    /// Publishes a message from `Cluster::prepare_live`, unless the session has its packet id
    /// already; then it confirms with false. Waits only for capacity.
    #[crate::boxed]
    pub async fn publish_once(&mut self, packet_id: u16, message: LiveMessage) -> ClientConfirm {
        self.session.publish_once(packet_id, message).await
    }

    /// True while `publish_once` is refused with `DISK_FULL`.
    #[must_use]
    pub fn lacks_disk_space(&self) -> bool {
        self.session.lacks_disk_space()
    }

    /// Frees a packet id of `publish_once`. Confirms with false if the session does not have it.
    pub fn release(&mut self, packet_id: u16) -> ClientConfirm {
        self.session.release(packet_id)
    }

    /// Ends the connection, perhaps with another expiry. Returns when that is committed, or after
    /// two seconds.
    #[crate::boxed]
    pub async fn disconnect(self, farewell: Farewell, expiry: Option<Duration>) {
        self.session.disconnect(farewell, expiry).await;
    }

    /// Takes the memory of a subscription unless it replaces one, and returns its size.
    fn reserve(&self, filter: &SubjectFilter) -> Result<u64, Refusal> {
        let bytes = subscription_memory_bytes(filter);
        match &self.memory {
            Some(memory) if !self.session.has_subscription(filter) => {
                memory.keep("a subscription", bytes).map(|()| bytes)
            }
            _ => Ok(0),
        }
    }

    fn free(&self, bytes: u64) {
        if let Some(memory) = &self.memory {
            memory.subtract(bytes);
        }
    }

    /// Returns an event that the client is known to have the right to. Otherwise skips it, or keeps
    /// it for a decision.
    fn pass(&mut self, event: ClientEvent) -> Option<ClientEvent> {
        match subject_of(&event).map_or(Some(true), |it| self.rights.receives_now(it)) {
            Some(true) => return Some(event),
            Some(false) => self.skip(&event),
            None => self.undecided = Some(Box::new(event)),
        }
        None
    }

    fn skip(&mut self, event: &ClientEvent) {
        if let ClientEvent::Stored(stored) = event {
            self.session.acknowledge(stored.packet_id);
        }
    }
}

fn subject_of(event: &ClientEvent) -> Option<&str> {
    match event {
        ClientEvent::Live(delivery) => Some(&delivery.message.subject),
        ClientEvent::Stored(stored) => Some(&stored.delivery.message.subject),
        ClientEvent::Released { .. } | ClientEvent::Ended(_) => None,
    }
}
