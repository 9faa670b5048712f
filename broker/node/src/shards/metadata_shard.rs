//! Carries out the commands of the metadata shard on this node: applies changes of the catalogue
//! and publishes its view. A leader also orders changes, and sends each data shard its missing
//! configuration until all have logged it.

mod backups;
mod configuring;
mod expiring;
mod placing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use millrace_engine::DecodeError;
use millrace_engine::catalogue::{CatalogueCommand, CatalogueEntry};
use millrace_host::Host;
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ShardId};

use super::placement::balancing::Balancing;
use super::shard_log::NotTaken;
use super::shard_replica::ShardReplica;
use super::shard_work::{Ordered, ShardWork};
use super::worker::input::Input;
use crate::base::reply::Reply;
use crate::base::turn::Turn;
use crate::disk::metadata_state::MetadataState;
use crate::view::leaders::Led;
use configuring::Round;

pub(crate) type MetadataShard = ShardReplica<MetadataWork>;

/// State in memory that this node keeps for the metadata shard, besides the catalogue and the log.
#[derive(Default)]
pub(crate) struct MetadataWork {
    /// Configuration that is being sent to data shards.
    rounds: BTreeMap<ShardId, Round>,
    /// Number of rounds so far.
    round: u64,
    /// The revision that each data shard has logged, as last proposed to the catalogue.
    noted: BTreeMap<ShardId, u64>,
    /// Whether replicas must be planned again, because nodes or replicas have changed.
    replan: bool,
    /// The absent nodes, as last proposed to the catalogue.
    absent: BTreeSet<NodeId>,
    /// `None` unless this replica leads, and leaders can be spread by load.
    balancing: Option<Balancing>,
    /// Whether data shards may lack configuration since the last `push`.
    untold: bool,
    /// Whether the catalogue has changed since the last `publish`.
    unpublished: bool,
    /// Results of applied entries, until the changes are published.
    answers: Vec<(Reply<u64>, Result<u64, Refusal>)>,
    /// The id of the running backup, as of the last command about backups.
    backup_run: Option<u64>,
    /// When housekeeping first ran after that backup's last report, or after the election.
    backup_heard: Option<Instant>,
    evacuation: expiring::Evacuation,
}

impl ShardWork for MetadataWork {
    type State = MetadataState;
    type Entry = CatalogueEntry;
    type Caller = Reply<u64>;
    type Proposal = (CatalogueCommand, Reply<u64>);
    /// Answered with the topology's revision.
    type Question = Reply<u64>;

    fn decode(
        header: &Bytes,
        body: Bytes,
    ) -> Result<impl Iterator<Item = (CatalogueEntry, Bytes)>, DecodeError> {
        Ok(std::iter::once((CatalogueEntry::decode(header)?, body)))
    }

    fn refuse(caller: Reply<u64>, refusal: Refusal) {
        caller.answer(Err(refusal));
    }

    fn caller((_, caller): Self::Proposal) -> Reply<u64> {
        caller
    }

    fn cut(_: ShardId, cut: u64, committed: Reply<()>) -> Self::Proposal {
        let reply = Reply::to(|revision: Result<u64, _>| committed.answer(revision.map(drop)));
        (CatalogueCommand::Cut { cut: Some(cut) }, reply)
    }

    fn cut_of(entry: &CatalogueEntry) -> Option<u64> {
        match entry.command {
            CatalogueCommand::Cut { cut } => cut,
            _ => None,
        }
    }

    fn answer(question: Reply<u64>, state: Result<&MetadataState, Refusal>) {
        question.answer(state.map(|state| state.catalogue.topology().revision()));
    }

    fn turn(_: &dyn Host) -> Option<Turn<'_>> {
        None
    }

    fn opened(shard: &mut MetadataShard) {
        // A replica without any entries must not claim that nothing is declared.
        if shard.state.catalogue.applied() > LogIndex::default() {
            shard.publish();
        }
    }

    fn order(shard: &mut MetadataShard, (command, reply): Self::Proposal, now: Instant) {
        if let Err(refusal) = shard.core.check_level(command.needs()) {
            return reply.answer(Err(refusal));
        }
        if command.places()
            && let Some(note) = shard.note_of_absence()
        {
            Self::order(shard, (note.into(), Reply::none()), now);
        }
        let stamp = shard.clock.stamp(now, shard.core.time_of_day());
        let entry = CatalogueEntry { stamp, command };
        let encoded = (entry.encode(), Bytes::new());
        let taken = shard
            .log
            .propose(encoded, (entry, reply), &mut shard.proposed);
        if let Err(NotTaken { refusal, entry }) = taken {
            entry.1.answer(Err(refusal));
        }
    }

    fn apply(shard: &mut MetadataShard, next: Ordered<Self>, _now: Instant) {
        shard.state.note(&next.entry);
        let applied = shard.state.catalogue.apply(next.index, &next.entry);
        shard.work.unpublished |= applied.changed;
        if let CatalogueCommand::BeginEmpty { shards, .. } = &next.entry.command {
            // The rest of these rounds must not reach the new replicas.
            shard.work.rounds.retain(|id, _| !shards.contains(id));
        }
        shard.hear_backup(&next.entry.command);
        if let Some(reply) = next.caller {
            shard.work.answers.push((reply, applied.outcome));
        }
    }

    fn applied(shard: &mut MetadataShard, now: Instant) {
        shard.announce();
        if std::mem::take(&mut shard.work.untold) {
            shard.push(now);
        }
        shard.place(now);
    }

    /// The first commands of a leader: the number of data shards, and the founding of the cluster.
    fn begin(shard: &mut MetadataShard, now: Instant) {
        shard.announce();
        let data_shards = shard.core.data_shards();
        if shard.state.catalogue.topology().data_shards() < data_shards {
            shard.change(CatalogueCommand::Init { data_shards }, Reply::none(), now);
        }
        shard.begin_placing(now);
        shard.work.backup_heard = None;
        shard.work.noted.clear();
        shard.work.untold = true;
    }

    fn close(shard: &mut MetadataShard, _: &Refusal) {
        shard.work.rounds.clear();
        shard.work.balancing = None;
    }

    fn installed(shard: &mut MetadataShard, _: &MetadataState) {
        shard.work.rounds.clear();
        shard.work.noted.clear();
        shard.publish();
    }

    fn needs_housekeeping(shard: &MetadataShard) -> bool {
        shard.has_upkeep()
    }

    /// Repeats work that failed.
    fn housekeeping(shard: &mut MetadataShard, now: Instant) {
        shard.place(now);
        shard.expire(now);
        shard.watch_backup(now);
        if shard.steering.needs_recheck() {
            shard.steering.mark_dirty();
        }
        shard.push(now);
    }
}

impl MetadataShard {
    /// Proposes a change of the catalogue.
    pub(crate) fn change(&mut self, command: CatalogueCommand, reply: Reply<u64>, now: Instant) {
        self.propose((command, reply), now);
    }

    /// Handles a data shard's answer to a part of its configuration.
    pub(crate) fn configured(
        &mut self,
        shard: ShardId,
        (number, result): (u64, Result<(), Refusal>),
        now: Instant,
    ) {
        let round = self.work.rounds.get_mut(&shard);
        let Some(round) = round.filter(|round| round.number() == number) else {
            return;
        };
        match result {
            Ok(()) if round.is_over() => {
                let revision = round.revision();
                self.work.rounds.remove(&shard);
                self.note_configured(shard, revision, now);
                self.push(now);
            }
            Ok(()) => round.go_on(&self.core, &self.state.catalogue),
            Err(refusal) => {
                self.work.rounds.remove(&shard);
                if refusal.code == ErrorCode::NotLeader {
                    tracing::debug!(%shard, %refusal, "a shard gets its configuration later");
                } else {
                    tracing::warn!(%shard, %refusal, "a shard was not configured");
                }
            }
        }
    }

    fn note_configured(&mut self, shard: ShardId, revision: u64, now: Instant) {
        self.work.noted.insert(shard, revision);
        let command = CatalogueCommand::ShardConfigured { shard, revision };
        self.change(command, Reply::none(), now);
    }

    /// Begins to send each data shard its missing configuration. A shard that is already receiving
    /// some follows later.
    fn push(&mut self, now: Instant) {
        if !self.log.leads() {
            return;
        }
        let topology = self.state.catalogue.topology();
        let revision = topology.revision();
        for shard in (1..=topology.data_shards()).map(ShardId::new) {
            if self.work.rounds.contains_key(&shard) {
                continue;
            }
            let Some(done) = self.done(shard) else {
                continue;
            };
            if done < revision {
                self.work.round += 1;
                let mut round = Round::new(&self.state.catalogue, shard, done, self.work.round);
                round.go_on(&self.core, &self.state.catalogue);
                self.work.rounds.insert(shard, round);
            } else if self.known(shard) < done {
                self.note_configured(shard, done, now);
            }
        }
    }

    /// A topology revision that a data shard has applied for certain; `None` if the shard cannot be
    /// reached.
    fn done(&self, shard: ShardId) -> Option<u64> {
        let here = self.core.catalogue.logs.configured(shard);
        match self.core.led(shard) {
            Led::Here | Led::Nobody => self.core.hosts(shard).then_some(here),
            Led::There(_) => Some(here.max(self.known(shard))),
        }
    }

    /// The revision that a data shard has applied according to the catalogue, including proposed
    /// changes.
    fn known(&self, shard: ShardId) -> u64 {
        let noted = self.work.noted.get(&shard).copied().unwrap_or(0);
        self.state.catalogue.topology().done(shard).max(noted)
    }

    /// Publishes all new changes, and then answers their callers, so that the callers find what
    /// they have declared. A new view wakes every call that waits for a change, so all entries that
    /// are applied together get one.
    fn announce(&mut self) {
        if std::mem::take(&mut self.work.unpublished) {
            self.publish();
            self.work.untold = true;
        }
        for (reply, outcome) in std::mem::take(&mut self.work.answers) {
            reply.answer(outcome);
        }
    }

    /// Publishes a new view of the catalogue to all other parts of the node.
    fn publish(&mut self) {
        let catalogue = &self.state.catalogue;
        let (topology, roster) = (catalogue.topology(), catalogue.roster());
        let revision = self.core.catalogue.view.borrow().roster().revision();
        let is_other = revision != roster.revision();
        // Before the view, by which a publish finds its queue.
        self.core.peers.shortages.follow(roster);
        self.core.catalogue.view.send_modify(|view| {
            let next = view.next(topology, roster);
            *view = Arc::new(next.with_backups(catalogue.backups()));
        });
        if is_other {
            self.work.replan = true;
            self.core.workers.tell(|| Input::Roster);
        }
    }

    /// Whether periodic work remains.
    fn has_upkeep(&self) -> bool {
        let topology = self.state.catalogue.topology();
        let can_be_told = |shard| self.core.led(shard) != Led::Here || self.core.hosts(shard);
        let mut shards = (1..=topology.data_shards()).map(ShardId::new);
        let mut behind =
            || shards.any(|shard| topology.done(shard) < topology.revision() && can_be_told(shard));
        self.plan.covered() < self.state.catalogue.applied()
            || self.state.catalogue.backups().running().is_some()
            || (self.log.leads()
                && (self.work.replan
                    || self.steering.needs_recheck()
                    || self.may_expire()
                    || behind()))
    }
}
