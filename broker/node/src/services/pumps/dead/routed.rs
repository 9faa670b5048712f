//! Routes the dead letters of a queue, each by its own subject and headers.
//!
//! Every target queue gets its letters under their outbox numbers and in order, and refuses numbers
//! that it has passed. So a step can be repeated by any leader, and no queue gets a letter twice. A
//! letter leaves the outbox when each of its targets has it, or is full and has it in its lane.
//! Stored topics and delayed exchanges recognise a repeated letter only within their dedup window,
//! so they get it after the queues, watchers and inboxes. Below `SESSION_HOMES_LEVEL`, watchers and
//! inboxes recognise none, and come last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Way;
use millrace_engine::catalogue::{DeadRoute, Object};
use millrace_proto::v1::Message;
use millrace_proto::v1::header::Value;
use millrace_types::{Address, LogId, MESSAGE_BYTES_MAX, Refusal, SESSION_HOMES_LEVEL, ShardId};
use prost::Message as _;

use super::Outbox;
use super::handover::{self, Lacking};
use super::listening::{LISTENERS_AWAY, Listening};
use crate::base::death_counts::{for_routing, is_cycle};
use crate::base::message;
use crate::base::options::STEP_BYTES_MAX;
use crate::services::delays::delayed_record;
use crate::services::pumps::numbered::{self, PumpHalt};
use crate::services::pumps::{PumpEnd, Pumps, SUBSCRIBERS_WAIT};
use crate::shards::core::Core;
use crate::shards::hooks::Job;
use crate::view::catalogue_view::CatalogueView;
use crate::view::streams::may_route_deleted;

/// Upper bound of the queues that get letters at the same time; each takes a batch in memory.
const QUEUES_AT_ONCE: usize = 16;
/// The headers of AMQP with further keys, which count until the letter gets a new subject.
const MORE_KEYS: [&str; 2] = ["CC", "BCC"];

/// A dead letter as its targets get it.
pub(super) struct Letter {
    pub(super) number: u64,
    pub(super) record: Bytes,
    /// The record for delayed exchanges; empty if none is among the targets.
    delayed: Bytes,
    key: Option<Vec<u8>>,
    targets: Vec<Address>,
    /// The exchanges whose watchers and inboxes get the letter.
    pub(super) listened: Vec<Address>,
}

/// Routes the first letters of an outbox, and removes those that are done.
pub(super) async fn send(
    pumps: &Arc<Pumps>,
    place: (ShardId, LogId),
    outbox: &Outbox,
) -> Result<(), PumpEnd> {
    let (shard, queue) = place;
    let job = Job::Dead { shard, queue };
    // A missing exchange needs no lease.
    let route = route_of(&pumps.catalogue.view.borrow(), outbox)?;
    // A lease covers bindings, but not queues that are found by their names.
    let view = match route.to.is_queue() {
        true => pumps.current_view().await,
        false => pumps.routing_view().await,
    };
    let view = view.map_err(refused)?;
    let letters = letters(pumps, &view, place, outbox).await?;
    let (mut end, mut ended) = (outbox.first + letters.len() as u64, None);
    let mut by_target: BTreeMap<&Address, Vec<&Letter>> = BTreeMap::new();
    for letter in &letters {
        for target in &letter.targets {
            by_target.entry(target).or_default().push(letter);
        }
    }
    let (mut queues, mut topics, mut lacking) = (Vec::new(), Vec::new(), Vec::new());
    for (target, letters) in &by_target {
        let object = view.require(target).map_err(refused)?;
        match object.queue() {
            Some(home) => queues.push((home, &letters[..])),
            None => topics.push((*target, object, letters)),
        }
    }
    if let Err((number, why)) = to_queues(pumps, job, outbox, &queues, &mut lacking).await {
        (end, ended) = (end.min(number), Some(why));
    }
    let (view, letters, heard) = (&*view, &letters[..], BTreeSet::new());
    let mut listening = Listening {
        pumps,
        view,
        place,
        letters,
        heard,
    };
    let is_numbered = pumps.has_level(SESSION_HOMES_LEVEL);
    if is_numbered && let Err((number, why)) = listening.pass(end, true).await {
        (end, ended) = (number, Some(why));
    }
    for (address, topic, letters) in topics {
        let letters = &letters[..letters.partition_point(|it| it.number < end)];
        let sent = match topic.is_exchange() {
            true => to_delay(pumps, address, outbox, letters).await,
            false => to_topic(pumps, &topic, outbox, letters, &mut lacking).await,
        };
        if let Err((number, why)) = sent {
            (end, ended) = (number, Some(why));
        }
    }
    if !is_numbered && let Err((number, why)) = listening.pass(end, false).await {
        (end, ended) = (number, Some(why));
    }
    if end > outbox.first {
        let unrouted = letters.iter().filter(|it| it.targets.is_empty());
        let unheard = unrouted.filter(|it| !listening.heard.contains(&it.number));
        let dropped = unheard.map(|letter| letter.number).collect();
        handover::confirm(pumps, outbox, end, dropped, lacking).await?;
    }
    ended.map_or(Ok(()), Err)
}

/// The route of a queue's dead letters. The sweep starts the pump again if they have to wait.
fn route_of(view: &CatalogueView, outbox: &Outbox) -> Result<DeadRoute, PumpEnd> {
    let (topology, address) = (view.topology().map_err(refused)?, &outbox.address);
    let is_same = view.lookup(address).is_some_and(|it| it.has(outbox.source));
    let route = match &outbox.deleted {
        Some(target) => target.route.as_ref(),
        None => topology.dead_route(address).filter(|_| is_same),
    };
    let route = route.filter(|route| view.can_route(route));
    route.cloned().ok_or(PumpEnd::CaughtUp)
}

/// Reads and routes as many letters as fit into a step; at least one.
async fn letters(
    pumps: &Pumps,
    view: &CatalogueView,
    (shard, queue): (ShardId, LogId),
    outbox: &Outbox,
) -> Result<Vec<Letter>, PumpEnd> {
    let route = route_of(view, outbox)?;
    let bodies = pumps.bodies(shard).map_err(refused)?;
    let offsets = outbox.letters.iter().map(|letter| letter.offset).collect();
    let bodies = bodies.each(queue, offsets, STEP_BYTES_MAX).await;
    let mut letters = Vec::new();
    for (dead, body) in outbox.letters.iter().zip(bodies) {
        let read = body.map_err(|error| error.to_string()).and_then(|body| {
            let record = message::bury_routed(&body, &outbox.address, dead, &route);
            let record = Bytes::from(record.map_err(|error| error.to_string())?);
            let decoded = Message::decode(record.clone()).map_err(|error| error.to_string())?;
            Ok((record, decoded))
        });
        let (record, decoded) = match read {
            Ok(read) => read,
            // The letters before this one go first, and the error is reported when it is the first.
            Err(_) if !letters.is_empty() => break,
            Err(why) => {
                let text = format!("the dead letter at offset {}: {why}", dead.offset);
                return Err(PumpEnd::Stuck(text));
            }
        };
        if route.to.is_queue() {
            for key in keys(&route, &decoded) {
                await_listing(pumps, view, &by_key(&route, key)).await?;
            }
        }
        let found = targets(view, outbox, &route, &decoded);
        let (targets, listened) = found.map_err(refused)?;
        // Such a letter waits on disk, so that few pumps keep letters in memory without a permit.
        if listened
            .iter()
            .any(|it| pumps.live.is_stalled(it, SUBSCRIBERS_WAIT))
        {
            match letters.is_empty() {
                true => return Err(PumpEnd::Away(LISTENERS_AWAY.into())),
                false => break,
            }
        }
        letters.push(Letter {
            number: dead.number,
            record,
            delayed: match targets.iter().any(|it| view.is_exchange(it)) {
                true => for_delay(&route, &decoded),
                false => Bytes::new(),
            },
            key: decoded.key_bytes().map(<[u8]>::to_vec),
            targets,
            listened,
        });
    }
    Ok(letters)
}

/// Ends the step if its view lacks a queue only because that was in a node's memory.
async fn await_listing(core: &Core, view: &CatalogueView, queue: &Address) -> Result<(), PumpEnd> {
    if view.lookup(queue).is_none() && core.list_unknown(queue).await.map_err(refused)? {
        return Err(PumpEnd::Away(format!("{queue} is new in the catalogue")));
    }
    Ok(())
}

fn by_key(route: &DeadRoute, key: &str) -> Address {
    Address::Queue {
        namespace: route.to.namespace().to_owned(),
        name: key.to_owned(),
    }
}

/// The keys by which a letter is routed, with its subject first.
fn keys<'a>(route: &DeadRoute, letter: &'a Message) -> Vec<&'a str> {
    let mut keys = vec![letter.subject.as_str()];
    let mut deaths = letter.death_counts.iter();
    if route.subject.is_some() || deaths.any(|it| it.subject != letter.subject) {
        return keys;
    }
    for header in letter.all_headers() {
        if let Some(Value::List(list)) = &header.value
            && MORE_KEYS.contains(&header.name.as_str())
        {
            keys.extend(list.entries.iter().filter_map(|it| match &it.value {
                Some(Value::Text(key)) => Some(key.as_str()),
                _ => None,
            }));
        }
    }
    keys
}

/// A letter leaves a delayed exchange as a copy, so it must not have its time to live any more.
fn for_delay(route: &DeadRoute, letter: &Message) -> Bytes {
    let more_keys = Vec::from_iter(keys(route, letter).into_iter().skip(1).map(str::to_owned));
    let mut letter = letter.clone();
    letter.ttl = None;
    // The history may have taken all the room of a record.
    if letter.encoded_len() > MESSAGE_BYTES_MAX as usize {
        letter.earlier_deaths.clear();
    }
    delayed_record(&letter, &more_keys)
}

/// The queues and stored topics that get a letter, and the exchanges whose listeners do.
fn targets(
    view: &CatalogueView,
    source: &Outbox,
    route: &DeadRoute,
    letter: &Message,
) -> Result<(Vec<Address>, Vec<Address>), Refusal> {
    let keys = keys(route, letter);
    let is_allowed = |stream: &Address| match &source.deleted {
        Some(deleted) => may_route_deleted(deleted, route, stream),
        None => view.may_route(&source.address, route, stream),
    };
    let named = |key: &&str| {
        let queue = by_key(route, key);
        view.stream(&queue).filter(is_allowed).unwrap_or(queue)
    };
    let starts: BTreeSet<Address> = match route.to.is_queue() {
        true => keys.iter().map(named).collect(),
        false => BTreeSet::from([route.to.clone()]),
    };
    let (seen, mut targets, mut listened) = (for_routing(letter), Vec::new(), Vec::new());
    for start in &starts {
        let routes = view.routes(start, &keys, &seen, view.passage(letter))?;
        targets.extend(routes.targets.into_iter().cloned());
        listened.extend(routes.listened.into_iter().cloned());
    }
    targets.retain(|target| !is_cycle(&letter.death_counts, &target.to_string()));
    Ok((targets, listened))
}

/// Offers letters to all of their queues. Fails with the lowest number that one of them lacks.
async fn to_queues(
    pumps: &Arc<Pumps>,
    job: Job,
    outbox: &Outbox,
    queues: &[((ShardId, LogId), &[&Letter])],
    lacking: &mut Vec<Lacking>,
) -> Result<(), PumpHalt> {
    let (mut end, mut ended) = (u64::MAX, None);
    for some in queues.chunks(QUEUES_AT_ONCE) {
        let mut sending = Vec::new();
        for (home, letters) in some {
            pumps.expect_room(home.1, job);
            let letters = letters.iter().map(|it| (it.number, it.record.clone()));
            sending.push(handover::offer(pumps, *home, outbox, letters.collect()));
        }
        for offered in join_all(sending).await {
            match offered {
                Ok(rest) => lacking.extend(rest),
                Err((number, why)) => (end, ended) = (end.min(number), Some(why)),
            }
        }
    }
    ended.map_or(Ok(()), |why| Err((end, why)))
}

/// Puts letters into a delayed exchange.
async fn to_delay(
    pumps: &Pumps,
    exchange: &Address,
    outbox: &Outbox,
    letters: &[&Letter],
) -> Result<(), PumpHalt> {
    pumps.wait_for_room(outbox.shard).await;
    let mut started = Vec::new();
    for letter in letters {
        let dedup = Some(numbered::dedup(outbox.source, letter.number, outbox.first));
        let one = pumps.delays.delay(
            outbox.shard,
            exchange,
            letter.delayed.clone(),
            dedup,
            Way::DeadLetter,
        );
        started.push((letter.number, one));
    }
    for (number, one) in started {
        let stored = async { one?.answer().await }.await;
        stored.map_err(|it| (number, refused(it)))?;
    }
    Ok(())
}

async fn to_topic(
    pumps: &Pumps,
    topic: &Object<'_>,
    outbox: &Outbox,
    letters: &[&Letter],
    lacking: &mut Vec<Lacking>,
) -> Result<(), PumpHalt> {
    let producer = outbox.source.get().to_be_bytes();
    for letter in letters {
        let key = letter.key.as_deref().unwrap_or(&producer);
        let partition = topic
            .partitioner
            .partition(key, topic.partition_count().unwrap_or(1));
        let Some(&place) = topic.partitions().get(partition as usize) else {
            return Err((letter.number, PumpEnd::CaughtUp));
        };
        let numbered = (letter.number, letter.record.clone());
        let sent = handover::offer_to_partition(pumps, place, outbox, numbered, lacking).await;
        sent.map_err(|why| (letter.number, why))?;
    }
    Ok(())
}

fn refused(refusal: Refusal) -> PumpEnd {
    PumpEnd::refused(&refusal)
}
