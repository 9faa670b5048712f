//! A machine of the simulated world: its clock and disk, which survive the processes on it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::damage::DamagedBatches;
use super::joining::Joining;
use super::life::Life;
use crate::clock::Clock;
use crate::disk::Medium;
use crate::plan::{Loss, PlannedFault, When};

/// A machine, and the state of the node on it.
pub(super) struct Machine {
    pub(super) clock: Arc<Clock>,
    pub(super) medium: Arc<Medium>,
    /// The current process; `None` while the node is stopped.
    pub(super) life: Option<Life>,
    /// Number of processes so far.
    pub(super) lives: u64,
    /// How much unsynced data a crash inside a disk operation loses.
    pub(super) loss: Loss,
    /// Silent faults that are planned for the next process.
    pub(super) ahead: Vec<PlannedFault>,
    pub(super) open: DamagedBatches,
    /// Size of the disk; `None` if it has no limit.
    pub(super) capacity: Option<u64>,
    /// When the disk stops being full.
    full_until: Option<Duration>,
    /// When the node is started again.
    pub(super) down_until: Option<Duration>,
    /// Whether the node is one of the cluster's founders.
    pub(super) is_founder: bool,
    /// Whether the disk is empty, so that the node belongs to no cluster yet.
    pub(super) is_blank: bool,
    /// Progress of a new node in joining the cluster.
    pub(super) joining: Option<Joining>,
    /// When a frozen process continues.
    paused_until: Option<Duration>,
    /// The last copy of the disk.
    pub(super) copy: Option<Arc<Medium>>,
    /// Whether the disk came back from a copy and the node has not been told yet. No message
    /// reaches or leaves it until then.
    pub(super) is_old: Arc<AtomicBool>,
}

impl Machine {
    /// Creates a machine with an empty disk.
    pub(super) fn new(clock: Arc<Clock>) -> Self {
        Self {
            clock,
            medium: Medium::new(),
            life: None,
            lives: 0,
            loss: Loss::Nothing,
            ahead: Vec::new(),
            open: DamagedBatches::default(),
            capacity: None,
            full_until: None,
            down_until: None,
            is_founder: true,
            is_blank: false,
            joining: None,
            paused_until: None,
            copy: None,
            is_old: Arc::default(),
        }
    }

    /// Processes everything on this machine whose time has come.
    pub(super) fn time_passed(&mut self, now: Duration) {
        if self.paused_until.is_some_and(|until| until <= now) {
            self.paused_until = None;
        }
        if let Some(life) = self.life.as_ref().filter(|_| self.paused_until.is_none()) {
            life.host.time_passed();
        }
        if self.full_until.is_some_and(|until| until <= now) {
            self.make_room();
        }
    }

    /// Time of the next change from outside the node.
    pub(super) fn next_change(&self) -> Option<Duration> {
        let changes = [self.full_until, self.paused_until, self.down_until];
        changes.into_iter().flatten().min()
    }

    /// Whether the process is frozen.
    pub(super) fn is_paused(&self, now: Duration) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Freezes the process, without its knowledge.
    pub(super) const fn pause(&mut self, until: Duration) {
        self.paused_until = Some(until);
    }

    /// Lets a frozen process continue.
    pub(super) const fn go_on(&mut self) {
        self.paused_until = None;
    }

    /// Fills the disk for a while.
    pub(super) fn fill(&mut self, left: u64, until: Duration) {
        let used = self.medium.used_bytes();
        self.medium.set_capacity(Some(used + left));
        self.full_until = Some(until);
    }

    /// Gives the disk free space again.
    pub(super) fn make_room(&mut self) {
        self.medium.set_capacity(self.capacity);
        self.full_until = None;
    }

    /// Whether the disk is full.
    pub(super) const fn is_full(&self) -> bool {
        self.full_until.is_some()
    }

    /// Plans a silent fault of the disk.
    pub(super) fn plan_silent_fault(&mut self, deceit: PlannedFault) {
        match deceit.when {
            When::Now => self
                .life
                .iter_mut()
                .for_each(|life| life.plan_silent_fault(deceit)),
            When::NextLife => self.ahead.push(deceit),
        }
    }
}
