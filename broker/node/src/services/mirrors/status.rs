//! The status of links: from the catalogue, and from the driver's book where there is one. Lags
//! count from the last time that was certain, so they grow while nothing is known.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_engine::catalogue::{
    ClusterLink, Handover, LinkStage, ObjectTrouble, Topology, no_such_link,
};
use millrace_engine::mirror::{MirrorFault, Promotion};
use millrace_proto::v1;
use millrace_proto::v1::link_status::Stage;
use millrace_proto::v1::linked_object::State;
use millrace_records::encoded_time;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};
use prost::Message as _;

use super::Mirrors;
use super::book::{Halt, LinkBook};
use super::kafka::{UNSWEPT, is_switched};
use super::uncopied;
use super::wire::ShardCall;
use crate::base::refusals::not_yet;
use crate::shards::core::Core;

const OBJECTS_SHOWN_MAX: usize = 1_000;
const ADVISED_MAX: usize = 3;
const AWAITED: &str = "it is declared here and waits, read-only, until the source has it too";
const STATUS_WITHIN: Duration = Duration::from_secs(2);

impl Mirrors {
    pub(crate) async fn link_status(&self, name: &str) -> Result<Vec<v1::LinkStatus>, Refusal> {
        if name.is_empty() && self.view().topology()?.links().next().is_none() {
            return Ok(Vec::new());
        }
        let asked = self.mirror_call::<Bytes>(ShardId::METADATA, ShardCall::Status(name.into()));
        let reply = self.limited(STATUS_WITHIN, "no answer", asked).await;
        let decode = |it| v1::LinkStatusResponse::decode(it).map_err(|it| not_yet(it.to_string()));
        match reply.and_then(decode) {
            Ok(reply) => Ok(reply.links),
            Err(refusal) if refusal.code == ErrorCode::InvalidArgument => Err(refusal),
            Err(Refusal { message, .. }) => {
                let mut links = self.links_here(name)?.links;
                for link in links.iter_mut().filter(|it| it.stage() != Stage::Promoted) {
                    link.problem = format!("the broker that copies cannot be asked: {message}");
                }
                Ok(links)
            }
        }
    }

    pub(super) fn links_here(&self, name: &str) -> Result<v1::LinkStatusResponse, Refusal> {
        let view = self.view();
        let (topology, mut links) = (view.topology()?, Vec::new());
        for link in topology
            .links()
            .filter(|it| name.is_empty() || it.name == name)
        {
            let book = self
                .books
                .borrow()
                .get(&link.epoch)
                .cloned()
                .unwrap_or_default();
            links.push(status(topology, link, &book.borrow(), self));
        }
        match links.is_empty() && !name.is_empty() {
            true => Err(no_such_link(name)),
            false => Ok(v1::LinkStatusResponse {
                links,
                ..Default::default()
            }),
        }
    }
}

/// The objects that a link has made mirrors, or has promoted.
pub(super) fn members(topology: &Topology, link: &ClusterLink) -> Vec<Address> {
    let is_promoted = matches!(link.stage, LinkStage::Promoted(_));
    let roles = topology
        .roles()
        .filter_map(|(address, role)| Some((address, role.source.as_ref()?)));
    let own = roles.filter(|(_, it)| it.link == link.name && it.promoted.is_some() == is_promoted);
    own.map(|(address, _)| address.clone()).collect()
}

/// The objects that were handed to the source and are gone there, each with words for people. Their
/// messages may have been settled since, so they keep a planned promotion from beginning.
pub(super) fn left_behind(
    topology: &Topology,
    link: &ClusterLink,
    book: &LinkBook,
) -> Vec<(Address, String)> {
    let is_gone = |it: &&Address| {
        book.objects
            .as_ref()
            .is_some_and(|all| !all.contains_key(*it))
    };
    let describe = |it: &Address| {
        let text = format!(
            "{it} was handed to the source, which has deleted it or hides it from the link; delete \
             it here, or let it serve its old messages with `link reclaim`"
        );
        (it.clone(), text)
    };
    topology
        .handed_to_source(link)
        .filter(is_gone)
        .map(describe)
        .collect()
}

/// The patterns as the catalogue stores them.
pub(super) fn patterns(spec: &v1::LinkSpec) -> Vec<String> {
    let topics = spec.topics.iter().map(|it| format!("topic/{it}"));
    topics
        .chain(spec.queues.iter().map(|it| format!("queue/{it}")))
        .collect()
}

pub(super) fn status(
    topology: &Topology,
    link: &ClusterLink,
    book: &LinkBook,
    core: &Core,
) -> v1::LinkStatus {
    let objects = objects(topology, link, book);
    let unlisted = book.missing_in_exchanges();
    let unlisted = unlisted.filter_map(|(it, count)| (!objects.contains_key(it)).then_some(count));
    let lag_messages = sum(objects.values().map(|it| it.lag_messages).chain(unlisted));
    let mut objects = Vec::from_iter(objects.into_values());
    let notes = topology.link_notes(&link.name);
    let object_count = u32::try_from(objects.len()).unwrap_or(u32::MAX);
    objects.sort_by_key(|it| (it.problem.is_empty(), Reverse(it.lag_messages)));
    objects.truncate(OBJECTS_SHOWN_MAX);
    // The first copy lacks messages that are older than the link.
    let behind = book.logs.values().filter(|it| it.lag() > 0);
    let behind = behind.filter(|it| it.long_transaction().is_none());
    let awaited = behind.clone().filter(|it| !it.is_refused());
    let since = |time| Duration::from_millis(core.time_of_day().wall.millis_since(time));
    let backlog = behind.filter_map(|it| it.reached).min().map(since);
    let awaited = awaited.filter_map(|it| it.reached).min().map(since);
    let age = |known: Option<Instant>, backlog: Option<Duration>| {
        // The time of day only adds to the lag, since it can be set back.
        let passed = known.or(book.started).map(|it| core.host.now() - it);
        let recorded = known.is_none().then(|| since(link.synced_at));
        prost_types::Duration::try_from(passed.max(recorded).max(backlog).unwrap_or_default())
            .ok()
            .filter(|_| !link.is_promoted())
    };
    let of_kind = |kind: &str| {
        let all = link.patterns.iter().filter_map(|it| it.strip_prefix(kind));
        Vec::from_iter(all.map(Into::into))
    };
    let sends_away =
        |it: &Handover| it.is_in_force() && it.is_for(&link.source_cluster, &link.patterns);
    v1::LinkStatus {
        spec: Some(v1::LinkSpec {
            name: link.name.clone(),
            source: link.address.clone(),
            topics: of_kind("topic/"),
            queues: of_kind("queue/"),
        }),
        stage: stage(topology, link).into(),
        source_cluster_id: link.source_cluster.clone(),
        epoch: link.epoch,
        forced: link.stage == LinkStage::Promoted(Promotion::Forced),
        problem: problem(link, book, &objects)
            .map(|it| it + &set_aside_advice(topology, book))
            .unwrap_or_default(),
        lag_messages,
        lag: age(book.synced.min(book.state.synced), backlog),
        progress_lag: age(book.progressed.min(book.state.synced), awaited),
        last_contact: book.contact.map(encoded_time),
        objects,
        object_count,
        missed_messages: missed(book),
        rounds: book.rounds,
        rounds_at_limit: book.rounds_at_limit,
        busy_groups: book.busy_groups.iter().cloned().collect(),
        options: Some(uncopied::options(topology, link)),
        uncopied: uncopied::all(link, book),
        set_aside: uncopied::set_aside(topology, link),
        promotion_failure: notes.map(|it| it.failure.clone()).unwrap_or_default(),
        written_after_promotion: sum(book.kafka.written.values().copied()),
        moved_groups: book.kafka.moved_groups.iter().cloned().collect(),
        sends_clients_away: !link.is_promoted() && topology.handovers().any(sends_away),
    }
}

fn missed(book: &LinkBook) -> u64 {
    let mut lost = book.kafka.lost.clone();
    lost.extend(book.logs.iter().map(|(log, it)| (*log, it.lost)));
    sum(lost.into_values())
}

fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, u64::saturating_add)
}

fn stage(topology: &Topology, link: &ClusterLink) -> Stage {
    // Clients that hear of a promotion have to find the objects writable.
    let is_applied = || {
        members(topology, link)
            .iter()
            .all(|it| topology.is_applied(it))
    };
    match link.stage {
        LinkStage::Copying => Stage::Copying,
        LinkStage::Paused => Stage::Paused,
        LinkStage::Promoted(_) if is_applied() => Stage::Promoted,
        LinkStage::Promoted(_) | LinkStage::Promoting | LinkStage::Cancelling => Stage::Promoting,
    }
}

/// A forced promotion sends no consumer away, and they return with their region.
fn left_running(book: &LinkBook) -> Option<String> {
    let is_way_back = !book.returning_topics.is_empty();
    let group = book.busy_groups.first().filter(|_| is_way_back)?;
    Some(format!(
        "{group} still has members in this cluster, which repeat the work of those at the source; \
         stop them until this cluster is promoted"
    ))
}

fn problem(link: &ClusterLink, book: &LinkBook, objects: &[v1::LinkedObject]) -> Option<String> {
    if link.stage == LinkStage::Paused {
        return Some("this cluster was restored; the link waits until it is resumed".into());
    }
    let of_log = || {
        let mut logs = book.logs.values();
        logs.find_map(|it| Some(format!("{}: {}", it.pair.address, it.problem.as_ref()?)))
    };
    let is_empty = book.objects.as_ref().is_some_and(BTreeMap::is_empty)
        && !book.state.has_keys
        && objects.iter().all(|it| it.state() != State::Promoted);
    let nothing = "the source has nothing that matches the patterns and that the link may browse";
    let hidden = "the link may no longer browse some of its objects at the source";
    (book.source_problem.clone().or_else(of_log))
        .or_else(|| book.round_problem.clone())
        .or_else(|| book.first_halt().map(|it| it.text.clone()))
        .or_else(|| book.left_out().into_values().next())
        .or_else(|| book.state.problem.clone())
        .or_else(|| book.cautions.has_hidden.then(|| hidden.into()))
        .or_else(|| book.cautions.policy_problem())
        .or_else(|| left_running(book))
        .or_else(|| is_empty.then(|| nothing.into()))
}

/// Names the copies that are set aside where space is short. Only a person may give them up.
fn set_aside_advice(topology: &Topology, book: &LinkBook) -> String {
    let is_crowded = book.space_is_short_for();
    let copies = topology.set_aside().filter(|it| is_crowded(it.0));
    let names = Vec::from_iter(copies.take(ADVISED_MAX).map(|it| it.0.to_string())).join(" ");
    match names.is_empty() {
        true => names,
        false => format!(
            "; what the source has deleted is set aside here, and \
             `millrace delete --force {names}` frees its space"
        ),
    }
}

pub(super) fn objects(
    topology: &Topology,
    link: &ClusterLink,
    book: &LinkBook,
) -> BTreeMap<Address, v1::LinkedObject> {
    let mut all = BTreeMap::new();
    for address in members(topology, link) {
        let (state, problem) = match link.stage {
            LinkStage::Promoted(_) => (State::Promoted, ""),
            _ if !link.matches(&address) => (State::SourceMissing, "the patterns leave it out now"),
            _ if book.objects.is_none() => (State::Copying, ""),
            _ if awaits_source(topology, &address) => (State::SourceMissing, AWAITED),
            _ => (
                State::SourceMissing,
                "the source has deleted it, or the link may not browse it",
            ),
        };
        all.insert(address.clone(), object(&address, state, problem));
    }
    for address in &book.cautions.only_here {
        let problem = "only this cluster has it, and it still serves; move its messages to the \
                       source and delete it, or take it out of the patterns";
        all.insert(
            address.clone(),
            object(address, State::SourceMissing, problem),
        );
    }
    for (address, problem) in left_behind(topology, link, book) {
        all.insert(address.clone(), object(&address, State::Stopped, &problem));
    }
    for (address, halt) in book.objects.iter().flatten() {
        let copying = || object(address, State::Copying, book.cautions.of(address));
        all.insert(
            address.clone(),
            halt.as_ref().map_or_else(copying, |it| halted(address, it)),
        );
    }
    for copy in book.logs.values() {
        if let Some(object) = all.get_mut(&*copy.pair.address) {
            object.lag_messages = object.lag_messages.saturating_add(copy.lag());
            if let Some(problem) = &copy.problem {
                if copy.is_blocked() {
                    object.problem = format!("{}: {problem}", object.address);
                    object.set_state(State::Stopped);
                } else if object.state() != State::Stopped {
                    object.problem.clone_from(problem);
                }
            } else if object.problem.is_empty() && copy.is_unswept() {
                object.problem = UNSWEPT.into();
            }
        }
    }
    add_stuck(&mut all, book);
    if book.objects.is_none() && !link.is_promoted() {
        let notes = topology.link_notes(&link.name);
        all.extend(
            notes
                .into_iter()
                .flat_map(|it| &it.troubles)
                .filter_map(remembered),
        );
    }
    if v1::LinkSpec::is_kafka_source(&link.address) {
        add_switched(&mut all, topology, link, book);
    }
    all
}

/// Adds the topics that are promoted, each with what Kafka has taken since, and those that only
/// Kafka has although the whole link is promoted.
fn add_switched(
    all: &mut BTreeMap<Address, v1::LinkedObject>,
    topology: &Topology,
    link: &ClusterLink,
    book: &LinkBook,
) {
    for (address, _) in topology.roles() {
        if link.matches(address) && is_switched(topology, address, &link.source_cluster) {
            let problem = match book.kafka.unseen.contains(address) {
                true => "Kafka has deleted it or hides it, so no writes there are counted",
                false => "",
            };
            let mut object = object(address, State::Promoted, problem);
            if let Some(count @ 1..) = book.kafka.written.get(address).copied() {
                object.written_after_promotion = count;
                object.problem = format!(
                    "{address} is promoted, but Kafka has up to {count} records of it that are not \
                     here; stop its producers there"
                );
            }
            all.insert(address.clone(), object);
        }
    }
    for (address, count) in book.kafka.written.iter().filter(|it| *it.1 > 0) {
        all.entry(address.clone()).or_insert_with(|| {
            let problem = format!(
                "Kafka has up to {count} records of {address}, which the promoted link does not \
                 copy; move its producers, and delete it there"
            );
            v1::LinkedObject {
                written_after_promotion: *count,
                ..object(address, State::Stopped, &problem)
            }
        });
    }
}

/// True for a resource's queue or topic that follows no log yet.
fn awaits_source(topology: &Topology, address: &Address) -> bool {
    let source = topology.role(address).and_then(|it| it.mirror());
    source.is_some_and(|it| it.logs.is_empty()) && topology.exchange(address).is_none()
}

fn add_stuck(all: &mut BTreeMap<Address, v1::LinkedObject>, book: &LinkBook) {
    for (target, (messages, _)) in &book.waiting {
        if let Some(object) = all.get_mut(target) {
            let copied = book.waiting_copied.get(target).copied().unwrap_or(0);
            let missing = messages.saturating_sub(copied);
            object.lag_messages = object.lag_messages.saturating_add(missing);
        }
    }
    let stuck = book.stuck();
    for (exchange, messages) in book.missing_in_exchanges() {
        // A built-in exchange has a row only while something is wrong.
        if book.state.problem.is_some() || stuck.contains_key(exchange) {
            all.entry(exchange.clone())
                .or_insert_with(|| object(exchange, State::Copying, ""));
        }
        if let Some(object) = all.get_mut(exchange) {
            object.lag_messages = object.lag_messages.saturating_add(messages);
        }
    }
    for (address, problem) in book.left_out() {
        if let Some(object) = all.get_mut(&address) {
            (object.stuck, object.problem) = (stuck.contains_key(&address), problem);
        }
    }
}

/// An object as an earlier driver has found it.
fn remembered(trouble: &ObjectTrouble) -> Option<(Address, v1::LinkedObject)> {
    let object = v1::LinkedObject {
        address: trouble.address.clone(),
        state: trouble.state,
        problem: trouble.problem.clone(),
        lag_messages: trouble.lag_messages,
        ..v1::LinkedObject::default()
    };
    Some((trouble.address.parse().ok()?, object))
}

fn object(address: &Address, state: State, problem: &str) -> v1::LinkedObject {
    v1::LinkedObject {
        address: address.to_string(),
        state: state.into(),
        problem: problem.into(),
        ..v1::LinkedObject::default()
    }
}

fn halted(address: &Address, halt: &Halt) -> v1::LinkedObject {
    let state = match halt.fault {
        Some(MirrorFault::Diverged(_)) => State::Diverged,
        Some(MirrorFault::SourceReplaced) => State::SourceReplaced,
        Some(MirrorFault::TombstoneMissed) | None => State::Stopped,
    };
    let only_here = halt
        .only_here
        .iter()
        .map(|(partition, offsets)| v1::LinkOffsets {
            partition: *partition,
            start: offsets.start.get(),
            end: offsets.end.get(),
        });
    v1::LinkedObject {
        only_here: only_here.collect(),
        ..object(address, state, &halt.text)
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::Wall;

    use super::*;
    use crate::services::mirrors::book::LogPair;
    use crate::services::mirrors::invalid;

    #[test]
    fn an_object_is_stopped_by_a_batch_that_can_never_be_stored() {
        let address: Address = "topic/shop/orders".parse().unwrap();
        let link = ClusterLink {
            name: "old".into(),
            address: "kafka://old:9092".into(),
            patterns: vec!["topic/shop/*".into()],
            source_cluster: "old".into(),
            epoch: 1,
            stage: LinkStage::Copying,
            synced_at: Wall::default(),
        };
        let mut book = LinkBook {
            objects: Some([(address.clone(), None)].into()),
            ..LinkBook::default()
        };
        book.set_pairs(vec![LogPair {
            address: address.clone().into(),
            index: 0,
            there: Default::default(),
            here: Default::default(),
        }]);
        let states = [not_yet("no leader"), invalid("too large")].map(|refusal| {
            let copy = book.logs.values_mut().next().unwrap();
            copy.note_refusal(refusal, Instant::now());
            objects(&Topology::default(), &link, &book)[&address].state()
        });
        assert_eq!(states, [State::Copying, State::Stopped]);
    }
}
