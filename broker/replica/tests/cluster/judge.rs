//! The rules that a run must never break. The judge sees what the replicas hand out and what
//! clients are told.

use std::collections::{BTreeMap, BTreeSet};

use millrace_replica::{Entry, Message, Payload, Replica, Role, Stage, Status, Verdict};
use millrace_types::ReplicaId;

use crate::disk::Disk;
use crate::machine::content;

/// Whether the judge checks that a message promises only what is on the sender's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promises {
    Judged,
    /// For runs with a known bug, which has to show in lost or different entries instead.
    Ignored,
}

/// An error describes the broken rule.
pub(crate) type Judged = Result<(), String>;

/// Everything that was seen of the shard so far, on all replicas.
#[derive(Debug)]
pub(crate) struct Judge {
    promises: Promises,
    leaders: BTreeMap<u64, ReplicaId>,
    /// By term: the commit index with which its leader was first seen.
    inherited: BTreeMap<u64, u64>,
    /// By index and term of an entry: its digest, and the term of the entry before it if that is
    /// known.
    entries: BTreeMap<(u64, u64), (u64, Option<u64>)>,
    /// By index: term and digest of the committed entry. `committed_in` has the term in which it
    /// was first seen to be committed.
    committed: BTreeMap<u64, (u64, u64)>,
    committed_in: BTreeMap<u64, u64>,
    /// By index: digest of the state machine after that entry.
    states: BTreeMap<u64, u64>,
    /// By operation: index of its entry, once the client was told that it is applied.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
    pub(crate) acknowledged_last: u64,
    /// By operation: index and term of its entry, once the client was told that a majority has it
    /// in memory.
    pub(crate) promised: BTreeMap<u64, (u64, u64)>,
    /// Index and term of the entries that a crash took from some replica.
    lost: BTreeSet<(u64, u64)>,
    pub(crate) reads: u64,
    pub(crate) elections: BTreeSet<u64>,
    pub(crate) installs: u64,
    pub(crate) now: u64,
    traces: bool,
}

impl Judge {
    pub(crate) fn new(promises: Promises) -> Self {
        Self {
            promises,
            leaders: BTreeMap::new(),
            inherited: BTreeMap::new(),
            entries: BTreeMap::new(),
            committed: BTreeMap::new(),
            committed_in: BTreeMap::new(),
            states: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            acknowledged_last: 0,
            promised: BTreeMap::new(),
            lost: BTreeSet::new(),
            reads: 0,
            elections: BTreeSet::new(),
            installs: 0,
            now: 0,
            traces: std::env::var_os("MILLRACE_REPLICA_TRACE").is_some(),
        }
    }

    /// Checks election safety (one leader a term) and leader completeness (a new leader has all
    /// entries committed in earlier terms).
    pub(crate) fn status(&mut self, id: ReplicaId, status: Status, disk: &Disk) -> Judged {
        if status.role != Role::Leader {
            return Ok(());
        }
        let term = status.term.get();
        let leader = *self.leaders.entry(term).or_insert(id);
        if leader != id {
            return Err(format!("replicas {leader} and {id} both lead term {term}"));
        }
        if !self.elections.insert(term) {
            return Ok(());
        }
        let point = disk.view.point.mark.index.get();
        for (index, (of, _)) in self.committed.range(point + 1..) {
            let found = disk.view.term(*index);
            if self.committed_in[index] < term && found != Some(*of) {
                return Err(format!(
                    "replica {id} leads term {term} and has {found:?} at {index}, which was \
                     committed in term {of}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a leader moves its commit index only to entries of its own term. A later leader
    /// may replace an older entry, even if a majority has it (figure 8 of the Raft paper). That
    /// takes four elections in a certain order, which hardly any seed has.
    pub(crate) fn commit_index(&mut self, replica: &Replica, disk: &Disk) -> Judged {
        let Status { role, term, .. } = replica.status();
        if role != Role::Leader {
            return Ok(());
        }
        let (id, term, index) = (replica.id(), term.get(), replica.committed().get());
        let inherited = *self.inherited.entry(term).or_insert(index);
        match disk.view.term(index) {
            Some(of) if index > inherited && of < term => Err(format!(
                "replica {id} leads term {term} and commits {index}, which is of term {of}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks log matching: entries with the same index and term are equal, and so are the terms
    /// before them. Only synced or sent entries are checked. If a crash has destroyed the only copy
    /// of an entry, another one may take its index and term.
    pub(crate) fn entry(&mut self, entry: &Entry, before: Option<u64>) -> Judged {
        let place = (entry.index.get(), entry.term.get());
        let here = (content(entry), before);
        let known = self.entries.entry(place).or_insert(here);
        if known.1.is_none() {
            known.1 = before;
        }
        if known.0 != here.0 || (before.is_some() && known.1 != before) {
            return Err(format!("two entries {place:?}: {known:?} and {here:?}"));
        }
        Ok(())
    }

    /// Checks that a committed entry never changes, and that a replica has synced it before it
    /// applies it.
    pub(crate) fn committed(
        &mut self,
        status: (ReplicaId, Status),
        entry: &Entry,
        disk: &Disk,
    ) -> Judged {
        let (id, Status { term: seen, .. }) = status;
        let (index, term) = (entry.index.get(), entry.term.get());
        self.committed_in.entry(index).or_insert(seen.get());
        let here = (term, content(entry));
        let known = *self.committed.entry(index).or_insert(here);
        if known != here {
            return Err(format!(
                "replica {id} commits {here:?} at {index}, another committed {known:?}"
            ));
        }
        let durable = disk.durable.term(index);
        let covered = index <= disk.durable.point.mark.index.get();
        if durable != Some(term) && !covered {
            return Err(format!(
                "replica {id} applies {index} of term {term}, but has {durable:?} on disk"
            ));
        }
        Ok(())
    }

    /// Checks that all replicas have the same state after the same entry.
    pub(crate) fn state(&mut self, id: ReplicaId, index: u64, digest: u64) -> Judged {
        let known = *self.states.entry(index).or_insert(digest);
        if known != digest {
            return Err(format!(
                "replica {id} differs from another at entry {index}"
            ));
        }
        Ok(())
    }

    /// Checks that the sender has synced what a message promises.
    pub(crate) fn sent(&mut self, message: &Message, disk: &Disk) -> Judged {
        if let Payload::Append { prev, entries, .. } = &message.payload {
            let mut before = prev.term.get();
            for entry in entries {
                self.entry(entry, Some(before))?;
                before = entry.term.get();
            }
        }
        if self.promises == Promises::Ignored {
            return Ok(());
        }
        let durable = disk.durable.hard_state.unwrap_or_default();
        let known = message.term.get() <= durable.term.get();
        let kept = match &message.payload {
            // After a later term, the same sync may have replaced the entries. That is as if the
            // message had left just before it.
            Payload::Accepted { last, .. } => {
                durable.term > message.term || (known && last.get() <= disk.durable.last())
            }
            Payload::VoteAnswer {
                stage: Stage::Real,
                verdict: Verdict::Granted,
            } => durable.term > message.term || durable.vote == Some(message.to),
            Payload::Vote {
                stage: Stage::Real | Stage::Transfer,
                last,
                ..
            } => known && last.index.get() <= disk.durable.last(),
            Payload::Append { .. }
            | Payload::Heartbeat { .. }
            | Payload::HeartbeatAnswer { .. } => known,
            _ => true,
        };
        if kept {
            return Ok(());
        }
        Err(format!("not on disk, where {durable:?} is: {message:?}"))
    }

    /// Prints an event of the run if `MILLRACE_REPLICA_TRACE` is set.
    pub(crate) fn note(&self, what: impl FnOnce() -> String) {
        if self.traces {
            println!("{} ms: {}", self.now, what());
        }
    }

    pub(crate) fn acknowledge(&mut self, operation: u64, index: u64) {
        self.acknowledged.insert(operation, index);
        self.acknowledged_last = self.acknowledged_last.max(index);
    }

    /// A client was told that a majority has its operation in memory. `place` is index and term of
    /// the entry.
    pub(crate) fn promise(&mut self, operation: u64, place: (u64, u64)) {
        self.promised.insert(operation, place);
    }

    /// A crash took these entries from a replica.
    pub(crate) fn lose(&mut self, places: Vec<(u64, u64)>) {
        self.lost.extend(places);
    }

    /// Checks that no operation that a majority had in memory is lost, unless a crash took it from
    /// one of the replicas.
    pub(crate) fn kept(&self, found: &BTreeMap<u64, u64>) -> Judged {
        for (operation, place) in &self.promised {
            if found.get(operation) != Some(&place.0) && !self.lost.contains(place) {
                return Err(format!(
                    "operation {operation} at {place:?} was in the memory of a majority and is \
                     lost, though no crash took it from a replica"
                ));
            }
        }
        Ok(())
    }
}
