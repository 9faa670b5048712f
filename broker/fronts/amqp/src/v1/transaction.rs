//! The open transactions of a connection. They gather sends and outcomes in memory, and nothing
//! reaches a queue before the commit. A transaction that is dropped is rolled back.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use fe2o3_amqp_types::performatives::Disposition;
use fe2o3_amqp_types::transaction::{TransactionId, TransactionalState};
use millrace_cluster::SettleTag;
use millrace_front::Reservation;
use millrace_proto::v1;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::address::Node;
use super::session::{Session, settle_of};
use crate::fault::Fault;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Transactions(Arc<Mutex<TransactionTable>>);

#[derive(Debug, Default)]
struct TransactionTable {
    last_number: u64,
    open: HashMap<TransactionId, (Arc<Mutex<Work>>, TaskTracker)>,
}

/// The coordinator's handle to a transaction.
#[derive(Debug)]
pub(super) struct OpenTransaction {
    pub(super) id: TransactionId,
    table: Transactions,
    work: Arc<Mutex<Work>>,
    /// Counts the sends that their links have not checked yet.
    sends: TaskTracker,
    _memory: Option<Reservation>,
}

#[derive(Debug, Default)]
pub(super) struct Work {
    /// By their order on the connection.
    pub(super) sends: BTreeMap<usize, StagedSend>,
    /// Each with its session and delivery id.
    pub(super) outcomes: Vec<(Arc<Session>, u32, SettleTag)>,
    expected_sends: usize,
    /// Sends whose last frame has not arrived.
    incomplete_sends: usize,
    /// The first send or outcome that has failed, and with it the commit.
    fault: Option<Fault>,
}

#[derive(Debug)]
pub(super) struct StagedSend {
    pub(super) node: Node,
    pub(super) message: v1::Message,
    pub(super) _memory: Option<Reservation>,
}

/// The place of a send in its transaction. The commit fails if it stays empty.
#[derive(Debug)]
pub(super) struct Enlistment {
    pub(super) id: TransactionId,
    work: Arc<Mutex<Work>>,
    position: usize,
    _unchecked: TaskTrackerToken,
}

impl Transactions {
    pub(super) fn declare(&self, memory: Option<Reservation>) -> OpenTransaction {
        let mut table = self.0.lock();
        table.last_number += 1;
        let id = TransactionId::from(table.last_number.to_be_bytes().to_vec());
        let (work, sends) = (Arc::<Mutex<Work>>::default(), TaskTracker::new());
        table
            .open
            .insert(id.clone(), (Arc::clone(&work), sends.clone()));
        OpenTransaction {
            id,
            table: self.clone(),
            work,
            sends,
            _memory: memory,
        }
    }

    pub(super) fn expect_send(&self, id: TransactionId) -> Result<Enlistment, Fault> {
        let table = self.0.lock();
        let (work, sends) = table.open.get(&id).ok_or_else(unknown_transaction)?;
        let mut locked = work.lock();
        locked.expected_sends += 1;
        Ok(Enlistment {
            id,
            work: Arc::clone(work),
            position: locked.expected_sends,
            _unchecked: sends.token(),
        })
    }

    /// Changes the number of incomplete sends in a transaction, if it is open.
    pub(super) fn count_incomplete(&self, id: Option<&TransactionId>, change: isize) {
        let Some(id) = id else {
            return;
        };
        let table = self.0.lock();
        if let Some((work, _)) = table.open.get(id) {
            let mut work = work.lock();
            work.incomplete_sends = work.incomplete_sends.saturating_add_signed(change);
        }
    }

    /// Notes the outcome of deliveries. Fails if the transaction is not open.
    pub(super) fn settle(
        &self,
        session: &Arc<Session>,
        disposition: &Disposition,
        state: &TransactionalState,
    ) -> Result<(), Fault> {
        let outcome = state.outcome.clone().and_then(|it| settle_of(&it.into()));
        let table = self.0.lock();
        let open = table.open.get(&state.txn_id);
        let (work, _) = open.ok_or_else(unknown_transaction)?;
        let Some(outcome) = outcome else {
            session.settle(disposition, None);
            return Ok(());
        };
        let (enlisted, is_complete) = session.enlist(disposition, &outcome);
        let mut work = work.lock();
        for (id, tag) in enlisted {
            work.outcomes.push((Arc::clone(session), id, tag));
        }
        if !is_complete {
            let text = "one of its deliveries was settled before, or its link has ended";
            work.fault.get_or_insert_with(|| Fault::precondition(text));
        }
        Ok(())
    }
}

impl OpenTransaction {
    /// Takes no further work, and returns all of it unless a send has failed.
    pub(super) async fn close(self) -> Result<Work, Fault> {
        self.table.0.lock().open.remove(&self.id);
        self.sends.close();
        self.sends.wait().await;
        let mut work = std::mem::take(&mut *self.work.lock());
        match work.fault.take() {
            Some(fault) => Err(fault.uncounted()),
            None if work.incomplete_sends > 0 => {
                Err(Fault::precondition("one of its messages is incomplete"))
            }
            None if work.sends.len() == work.expected_sends => Ok(work),
            None => Err(Fault::precondition(
                "the link of one of its messages has ended",
            )),
        }
    }
}

impl Enlistment {
    pub(super) fn fill(self, send: Result<StagedSend, Fault>) {
        let mut work = self.work.lock();
        match send {
            _ if work.fault.is_some() => {}
            Ok(send) => drop(work.sends.insert(self.position, send)),
            Err(fault) => {
                work.fault = Some(fault);
                work.sends.clear();
            }
        }
    }
}

impl Drop for OpenTransaction {
    fn drop(&mut self) {
        self.table.0.lock().open.remove(&self.id);
        *self.work.lock() = Work::default();
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        for (session, id, _) in &self.outcomes {
            session.roll_back(*id, None);
        }
    }
}

pub(super) fn unknown_transaction() -> Fault {
    Fault::precondition("the transaction is not open").named("amqp:transaction:unknown-id")
}
