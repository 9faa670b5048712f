//! Sends clients away from the objects that another cluster has taken over. Their connections are
//! closed, so that they look up a name again or try their next address. gRPC's calls and the HTTP
//! APIs for administration go on, because people still read the old side.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_access::{Protected, Resource, Verb};
use millrace_engine::catalogue::{ClusterLink, Handover, HandoverStage, LinkStage, Topology};
use millrace_node::CatalogueView;
use millrace_records::topic_settings::is_topic_name;
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::time::{Instant, timeout};

use super::{CloseRequest, ConnectionRow, WhenCutOff};
use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::base::tasks::Kind;

/// How long a new connection waits for a promotion. Celery gives a handshake 4 s.
const PROMOTION_WAIT: Duration = Duration::from_secs(3);
/// How long a refused connection may stay. Clients such as franz-go ask for Metadata on another
/// connection, and look up a broker's name again only when this one is closed.
const STAY_MAX: Duration = Duration::from_secs(5);

/// The handovers in force, and the patterns of the links that copy.
type KnownLinks = (Vec<Handover>, Vec<String>);

impl AuthLayer {
    /// Starts the task that closes connections when a handover goes on.
    pub fn watch_handovers(&self) {
        let (cluster, mut views) = (self.clone(), self.broker().catalogue());
        self.tasks().spawn(Kind::Vital, "handovers", async move {
            let mut known = KnownLinks::default();
            loop {
                let view = Arc::clone(&views.borrow_and_update());
                if (view.topology().into_iter().flat_map(Topology::links))
                    .any(ClusterLink::is_promoted)
                {
                    let table = cluster.connection_table();
                    table.has_taken_over.store(true, Ordering::Relaxed);
                }
                cluster.obey_handovers(&view, &mut known);
                drop(view);
                tokio::select! {
                    biased;
                    () = cluster.tasks().stop().draining() => break,
                    changed = views.changed() => if changed.is_err() {
                        std::future::pending::<()>().await;
                    },
                }
            }
            Ok::<(), Infallible>(())
        });
    }

    /// Notes that a connection works with the queues of one namespace. It waits a little for the
    /// end of a planned promotion, since clients give up after few refusals.
    ///
    /// # Errors
    /// `DRAINING` if another cluster takes over all of them, or a link copies them all.
    #[crate::boxed]
    pub async fn enter_namespace(&self, caller: &Caller, namespace: &str) -> Result<(), Refusal> {
        let (namespace, name) = (namespace.to_owned(), "*".to_owned());
        let (all, mut views) = (
            Address::Queue { namespace, name },
            self.broker().catalogue(),
        );
        let settled = async { views.wait_for(|it| !is_moving(it, &all)).await.is_ok() };
        Box::pin(timeout(PROMOTION_WAIT, settled)).await.ok();
        self.depend_on(caller, all.clone())?;
        let view = self.present_view();
        view.topology()
            .map_or(Ok(()), |it| it.check_not_standby(&all))
    }

    /// Sends a client of topics away before it has named any, if its namespace has moved, and
    /// no topic of another one is left that it might want.
    ///
    /// # Errors
    /// `DRAINING`, and the connection is closed.
    pub fn check_home(&self, caller: &Caller, home: &str) -> Result<(), Refusal> {
        if !self.has_handovers() {
            return Ok(());
        }
        let (view, stage) = (self.present_view(), HandoverStage::Promoted);
        let queue = |name: &str| Address::Queue {
            namespace: home.into(),
            name: name.into(),
        };
        let topic = |namespace: &str, name: &str| Address::Topic {
            namespace: namespace.into(),
            name: name.into(),
        };
        let serves = |address: &Address| handover(&view, address, stage).is_none();
        let Ok(topology) = view.topology() else {
            return Ok(());
        };
        let (before_queues, before_topics) = (queue(""), topic("", ""));
        let has_queues = || {
            let later = topology.iter_after(&before_queues).map(|it| it.0);
            let mut own = later.take_while(|it| it.is_queue() && it.namespace() == home);
            serves(&queue("*")) && own.any(|it| is_topic_name(it.name()) && serves(it))
        };
        let has_topics = || {
            let all = topology.iter_after(&before_topics);
            let mut stored = all.filter(|it| !it.1.partitions().is_empty());
            stored.any(|it| it.0.namespace() != home && serves(it.0))
        };
        let all = topic(home, "*");
        match serves(&all) || has_queues() || has_topics() {
            true => Ok(()),
            false => self.check_handover(&view, caller, &all, stage),
        }
    }

    /// Sends a client away that seems to look for something that has moved, if anything has.
    ///
    /// # Errors
    /// `DRAINING`, and the connection is closed.
    pub fn check_nothing_has_moved(&self, caller: &Caller) -> Result<(), Refusal> {
        let view = self.present_view();
        let Some(handover) = first_promoted(&view) else {
            return Ok(());
        };
        let text = format!("some objects are handed over to cluster {}", handover.to);
        if let Some(row) = self.connection_table().row_of(caller) {
            row.close(CloseRequest::HandedOver(text.clone()));
        }
        Err(Refusal::new(ErrorCode::Draining, text).with("reason", "demoted"))
    }

    /// Sends a client away if another cluster has taken over all the topics that it reads, or all
    /// of a namespace.
    pub(crate) fn check_topics_are_here(
        &self,
        caller: &Caller,
        namespace: &str,
        read: &[Address],
    ) -> Result<(), Refusal> {
        let (view, stage) = (self.present_view(), HandoverStage::Promoted);
        let (namespace, name) = (namespace.to_owned(), "*".to_owned());
        let all = Address::Topic { namespace, name };
        let have_moved = read.iter().all(|it| handover(&view, it, stage).is_some());
        let topic = read.first().filter(|_| have_moved).unwrap_or(&all);
        self.check_handover(&view, caller, topic, stage)
    }

    /// True if another cluster has taken over any objects.
    #[must_use]
    pub fn has_handed_over(&self) -> bool {
        self.has_handovers() && first_promoted(&self.present_view()).is_some()
    }

    /// True if this broker has seen a promoted link since it started. Idle clients may come from
    /// its source long after the link is deleted.
    #[must_use]
    pub fn has_taken_over(&self) -> bool {
        let table = self.connection_table();
        table.has_taken_over.load(Ordering::Relaxed)
    }

    /// The stage of a handover from which on a caller's publishes wait, instead of `usual`. Those
    /// of a connection that is being closed are still stored: its client may ask for no
    /// confirmation, and would not repeat them.
    pub(crate) fn closing_stage_for(&self, caller: &Caller, usual: HandoverStage) -> HandoverStage {
        let is_leaving = |row: Arc<ConnectionRow>| {
            matches!(row.close_reason.get(), Some(CloseRequest::HandedOver(_)))
                && row.home.get().is_some_and(|it| it.is_queue())
        };
        // Another node has let the publish pass.
        let passes = || {
            caller.is_of_node()
                || self
                    .connection_table()
                    .row_of(caller)
                    .is_some_and(is_leaving)
        };
        match self.has_handovers() && passes() {
            true => HandoverStage::Sealed,
            false => usual,
        }
    }

    /// Notes the address without which a connection is useless.
    pub(crate) fn depend_on(&self, caller: &Caller, home: Address) -> Result<(), Refusal> {
        let row = self.connection_table().row_of(caller);
        // It is set first, so that a handover that begins now finds it.
        if let Some(row) = &row {
            row.home.get_or_init(|| Box::new(home.clone()));
        }
        eviction(&self.present_view(), &home).map_or(Ok(()), Err)
    }

    /// False while no handover or link keeps clients from anything.
    #[must_use]
    pub fn has_handovers(&self) -> bool {
        let table = self.connection_table();
        table.has_handovers.load(Ordering::Relaxed)
    }

    /// The last step of an admission, so that only a caller with the right learns where an object
    /// has gone.
    pub(crate) fn pass<'a, O: Protected>(
        &self,
        admitted: Cow<'a, Caller>,
        verbs: &[Verb],
        object: &O,
    ) -> Result<Cow<'a, Caller>, Refusal> {
        self.check_taken_over(&admitted, verbs, object)?;
        Ok(admitted)
    }

    /// Refuses the use of an object that another cluster has taken over.
    fn check_taken_over<O: Protected>(
        &self,
        caller: &Caller,
        verbs: &[Verb],
        object: &O,
    ) -> Result<(), Refusal> {
        let is_use = |it: &Verb| matches!(it, Verb::Publish | Verb::Consume | Verb::Declare);
        if !self.has_handovers() || !verbs.iter().any(is_use) {
            return Ok(());
        }
        let (namespace, name) = (object.namespace().to_owned(), object.name().to_owned());
        let address = match object.resource() {
            Resource::Queues => Address::Queue { namespace, name },
            Resource::Topics => Address::Topic { namespace, name },
            Resource::Groups => return Ok(()),
        };
        let is_consumer = address.is_queue() && verbs == [Verb::Consume];
        if is_consumer {
            self.check_not_copy(caller, &address)?;
        }
        match self.check_handover(
            &self.present_view(),
            caller,
            &address,
            HandoverStage::Promoted,
        ) {
            Err(refusal) if is_consumer || refusal.code == ErrorCode::Draining => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Closes the connection of a consumer of a link's copy, if its protocol's clients can have
    /// several addresses. It would wait here for good, also when the source is back.
    fn check_not_copy(&self, caller: &Caller, queue: &Address) -> Result<(), Refusal> {
        let view = self.present_view();
        let Ok(topology) = view.topology() else {
            return Ok(());
        };
        let source = topology.role(queue).and_then(|it| it.mirror());
        if source.is_some_and(|it| !it.link.is_empty())
            && let Err(refusal) = topology.check_not_standby(queue)
            && let Some(row) = self.connection_table().row_of(caller)
            && matches!(row.arrival.when_cut_off, WhenCutOff::Refuse)
        {
            row.close(CloseRequest::HandedOver(refusal.message.clone()));
            return Err(refusal);
        }
        Ok(())
    }

    /// Refuses an address whose handover has reached a stage. The refusal is `DRAINING` if the
    /// caller is sent away with it.
    pub(crate) fn check_handover(
        &self,
        view: &CatalogueView,
        caller: &Caller,
        address: &Address,
        stage: HandoverStage,
    ) -> Result<(), Refusal> {
        let Some(handover) = handover(view, address, stage) else {
            return Ok(());
        };
        let mut refusal = handover.refusal(address);
        if handover.stage == HandoverStage::Promoted
            && let Some(row) = self.connection_table().row_of(caller)
            && matches!(
                row.arrival.when_cut_off,
                WhenCutOff::Refuse | WhenCutOff::Close
            )
        {
            let stays = row.stays_after_handover.load(Ordering::Relaxed)
                && row.staying_since.get_or_init(Instant::now).elapsed() < STAY_MAX;
            if !stays {
                row.close(CloseRequest::HandedOver(refusal.message.clone()));
            }
            refusal.code = ErrorCode::Draining;
        }
        Err(refusal)
    }

    /// Closes the caller's connection if a refusal is about an object that has been taken over.
    pub(crate) fn send_away(&self, caller: &Caller, refusal: Refusal) -> Refusal {
        let named = refusal.metadata.get("address");
        let Some(address) = named.and_then(|it| it.parse::<Address>().ok()) else {
            return refusal;
        };
        let view = self.present_view();
        let checked = self.check_handover(&view, caller, &address, HandoverStage::Promoted);
        checked.err().unwrap_or(refusal)
    }

    /// As `check_taken_over` for an open stream, whose connection is closed in every protocol.
    pub(crate) fn check_stream<O: Protected>(
        &self,
        caller: &Caller,
        verbs: &[Verb],
        object: &O,
    ) -> Result<(), Refusal> {
        let Err(mut refusal) = self.check_taken_over(caller, verbs, object) else {
            return Ok(());
        };
        if let Some(row) = self.connection_table().row_of(caller) {
            row.close(CloseRequest::HandedOver(refusal.message.clone()));
        }
        refusal.code = ErrorCode::Draining;
        Err(refusal)
    }

    pub(crate) fn present_view(&self) -> Arc<CatalogueView> {
        Arc::clone(&self.broker().catalogue().borrow())
    }

    /// Acts if the handovers or links are not the known ones.
    fn obey_handovers(&self, view: &CatalogueView, known: &mut KnownLinks) {
        let Ok(topology) = view.topology() else {
            return;
        };
        let in_force = || topology.handovers().filter(|it| it.is_in_force());
        let copying = || topology.links().filter(|it| !it.is_promoted());
        let copied = || copying().flat_map(|it| &it.patterns);
        let is_standby = copying().next().is_some();
        let (table, has_any) = (self.connection_table(), in_force().next().is_some());
        table
            .has_handovers
            .store(has_any || is_standby, Ordering::Relaxed);
        if in_force().eq(&known.0) && copied().eq(&known.1) {
            return;
        }
        *known = (in_force().cloned().collect(), copied().cloned().collect());
        let rows = Vec::from_iter(lock(&table.rows).values().cloned());
        for row in rows {
            if let Some(refusal) = row.home.get().and_then(|home| eviction(view, home)) {
                row.close(CloseRequest::HandedOver(refusal.message));
            }
        }
        self.access().check_streams_again();
    }
}

fn handover<'a>(
    view: &'a CatalogueView,
    address: &Address,
    stage: HandoverStage,
) -> Option<&'a Handover> {
    let found = view.topology().ok()?.handover(address);
    found.filter(|it| it.stage >= stage)
}

fn first_promoted(view: &CatalogueView) -> Option<&Handover> {
    let mut all = view.topology().into_iter().flat_map(Topology::handovers);
    all.find(|it| it.stage == HandoverStage::Promoted)
}

/// True during a planned promotion of an address, on either side.
fn is_moving(view: &CatalogueView, address: &Address) -> bool {
    let leaving = handover(view, address, HandoverStage::Closed);
    let mut links = view.topology().into_iter().flat_map(Topology::links);
    leaving.is_some_and(|it| it.stage < HandoverStage::Promoted)
        || links.any(|it| it.stage == LinkStage::Promoting && it.matches(address))
}

/// Why a connection with this home has to go. It goes before the last copying, while its publishes
/// can still be stored. A standby keeps no client of an exchange whose sessions it copies.
fn eviction(view: &CatalogueView, home: &Address) -> Option<Refusal> {
    let Some(handover) = handover(view, home, HandoverStage::Closed) else {
        let topology = view.topology().ok().filter(|_| !home.is_queue())?;
        return topology.check_not_standby(home).err();
    };
    let mut refusal = handover.refusal(home);
    refusal.code = ErrorCode::Draining;
    Some(refusal)
}
