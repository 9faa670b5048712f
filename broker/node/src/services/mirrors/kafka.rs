//! A link whose source is Kafka. Its topics are offered and compared here, and then declared and
//! stored like those of any source. Fetching, rounds and the promotion are its own, since Kafka
//! can be neither asked to flush nor stopped.

mod fetching;
mod groups;
mod rounds;
mod sweeping;
mod switching;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_engine::Needs;
use millrace_engine::catalogue::{ClusterLink, SourceObject, Topology, link_matches};
use millrace_engine::mirror::{
    COPIES_LEVEL, KAFKA_LOGS, MirrorAppend, MirrorChange, MirrorFacts, MirrorFault, SourceMark,
    version_of,
};
use millrace_proto::v1;
use millrace_records::source::{
    KafkaEnds, KafkaFetch, KafkaGroups, KafkaMetadata, KafkaPosition, KafkaSetting, KafkaTopic,
    KafkaTrail,
};
use millrace_records::topic_settings::{SettingFate, copied_topic, is_topic_name};
use millrace_types::{
    Address, CLUSTER_ID_BYTES_MAX, ErrorCode, LogId, Offset, PARTITIONS_MAX, Refusal, ShardId,
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::book::{Cautions, Halt, LogCopy, LogPair, ObjectHalts};
use super::following::add_fault;
use super::remote::RemoteSource;
use super::wire::{ObjectPage, OfferedObject};
use super::{invalid, uncopied};
use crate::base::refusals::not_yet;

const KAFKA_NEEDS: Needs = Needs {
    level: COPIES_LEVEL,
    field: "a link to Kafka",
};
/// Set in the `SourceMark::life` of a mirror whose source was truncated, with the offset.
const TRUNCATED: u64 = 1 << 63;
pub(super) const UNSWEPT: &str =
    "Kafka has compacted records before they were copied, so the link looks for deleted keys";

/// The settings of topics by name; `None` for one whose settings may not be read.
pub type KafkaSettings = BTreeMap<String, Option<Vec<KafkaSetting>>>;

/// A Kafka cluster, as `KafkaClient` reads it. Each call has a time limit, and `metadata` comes
/// before the others.
pub trait KafkaSource: Send + Sync {
    /// The present brokers and topics.
    fn metadata(&self) -> BoxFuture<'_, Result<Arc<KafkaMetadata>, String>>;

    /// Leaves out the topics that are deleted.
    fn settings(&self, topics: Vec<String>) -> BoxFuture<'_, Result<KafkaSettings, String>>;

    /// One for each position.
    fn ends(&self, positions: Vec<KafkaPosition>) -> BoxFuture<'_, Vec<Result<KafkaEnds, String>>>;

    /// The committed records of partitions with one leader, which waits this long for some.
    fn fetch(
        &self,
        positions: Vec<KafkaPosition>,
        wait: Duration,
    ) -> BoxFuture<'_, Result<KafkaFetch, String>>;

    /// The groups with their offsets.
    fn groups(&self) -> BoxFuture<'_, KafkaGroups>;
}

/// The client of a link to Kafka, and what the last offer could not say.
#[derive(Default)]
pub(super) struct KafkaState {
    client: OnceCell<Arc<dyn KafkaSource>>,
    /// The topics that cannot be copied, each with the reason.
    unfit: Mutex<BTreeMap<Address, String>>,
    /// The topics whose settings may not be read.
    unread: Mutex<BTreeSet<Address>>,
}

/// What only the driver of a link to Kafka knows.
#[derive(Debug, Default)]
pub(super) struct KafkaBook {
    /// The offsets that Kafka has given in promoted topics.
    pub(super) written: BTreeMap<Address, u64>,
    /// The promoted topics that Kafka has deleted, or hides.
    pub(super) unseen: BTreeSet<Address>,
    /// `LogCopy::lost` of the promoted logs.
    pub(super) lost: BTreeMap<LogId, u64>,
    pub(super) moved_groups: BTreeSet<String>,
}

impl LogCopy {
    pub(super) fn is_unswept(&self) -> bool {
        self.pair.there.1.get() & KAFKA_LOGS != 0 && trail(self.life).is_unswept
    }
}

impl RemoteSource {
    pub(super) fn is_kafka(&self) -> bool {
        v1::LinkSpec::is_kafka_source(&self.link.address)
    }

    async fn client(&self) -> Result<&Arc<dyn KafkaSource>, Refusal> {
        let made = self.transport()?.kafka(self.endpoint());
        let client = self.kafka.client.get_or_try_init(|| made).await;
        client.map_err(|why| self.blame(&invalid(why)))
    }

    async fn metadata(&self) -> Result<Arc<KafkaMetadata>, Refusal> {
        let found = self.client().await?.metadata().await;
        let metadata = found.map_err(|why| self.blame(&invalid(why)))?;
        let (id, known) = (&metadata.cluster, &self.link.source_cluster);
        let refusal =
            if !(1..=CLUSTER_ID_BYTES_MAX).contains(&id.len()) || id.contains(char::is_control) {
                invalid("its cluster id is malformed")
            } else if *id == self.mirrors.cluster_id() {
                invalid("it is this cluster")
            } else if !known.is_empty() && known != id {
                let text = format!("it is cluster {id:?}, and the link copies {known:?}");
                Refusal::new(ErrorCode::WrongCluster, text)
            } else {
                return Ok(metadata);
            };
        Err(self.blame(&refusal))
    }

    /// Changes with the link's topics, their partitions and their leaders.
    pub(super) async fn kafka_revision(&self) -> Result<u64, Refusal> {
        let metadata = self.metadata().await?;
        Ok(revision(&selected(&self.link, &metadata)))
    }

    /// The topics that are not promoted yet. The shard of a log stands for its leader.
    pub(super) async fn describe_kafka(&self) -> Result<ObjectPage, Refusal> {
        self.mirrors.check_level(Some(KAFKA_NEEDS))?;
        let metadata = self.metadata().await?;
        let (mut topics, view) = (selected(&self.link, &metadata), self.mirrors.view());
        let mut offer = ObjectPage {
            cluster: metadata.cluster.clone(),
            revision: revision(&topics),
            ..ObjectPage::default()
        };
        let topology = view.topology()?;
        let deleted = topology.deleted_promoted(&self.link.name);
        topics
            .retain(|it, _| !is_switched(topology, it, &metadata.cluster) && !deleted.contains(it));
        let names = Vec::from_iter(topics.values().map(|it| it.name.clone()));
        let settings = self.client().await?.settings(names).await;
        let settings = settings.map_err(|why| self.blame(&invalid(why)))?;
        let (mut unfit, mut unread) = (BTreeMap::new(), BTreeSet::new());
        for (address, topic) in topics {
            let Some(settings) = settings.get(&topic.name) else {
                continue;
            };
            unread.extend(settings.is_none().then(|| address.clone()));
            match self.offered(&address, topic, settings.as_deref().unwrap_or_default()) {
                Ok(object) => offer.objects.push(OfferedObject {
                    object,
                    outside: None,
                    routes_outside: false,
                }),
                Err(why) => {
                    let text = format!("{address} is not copied: {why}");
                    unfit.insert(address, text);
                }
            }
        }
        *self.kafka.unfit.lock() = unfit;
        *self.kafka.unread.lock() = unread;
        Ok(offer)
    }

    fn offered(
        &self,
        address: &Address,
        topic: &KafkaTopic,
        settings: &[KafkaSetting],
    ) -> Result<SourceObject, String> {
        let count = topic.leaders.len();
        let fitting = u32::try_from(count).ok().filter(|it| *it <= PARTITIONS_MAX);
        let too_many = || format!("it has {count} partitions, and {PARTITIONS_MAX} is the limit");
        let copy = copied_topic(fitting.ok_or_else(too_many)?, settings);
        if let Some(note) = copy.notes.iter().find(|it| it.fate == SettingFate::Refused) {
            return Err(note.text.clone());
        }
        let object = v1::TopologyObject {
            address: address.to_string(),
            spec: Some(v1::topology_object::Spec::Topic(copy.spec)),
            ..v1::TopologyObject::default()
        };
        let declared = self.transport().and_then(|it| it.declared(&object));
        let logs = topic.leaders.iter().zip(0..).map(|(leader, index)| {
            let shard = leader.map_or(u32::MAX, i32::cast_unsigned);
            (ShardId::new(shard), topic.log(index))
        });
        let declared = declared.map_err(|it| it.message)?;
        Ok(SourceObject::of_topic(declared, logs.collect()))
    }

    /// Finds the topics that cannot follow. Kafka checks each fetch again, so a partition that it
    /// cannot be asked about is no fault.
    pub(super) async fn compare_kafka(&self, offer: &ObjectPage) -> Result<ObjectHalts, Refusal> {
        let view = self.mirrors.current_view().await?;
        let (topology, mut pairs, mut halts) = (view.topology()?, Vec::new(), ObjectHalts::new());
        for (address, why) in self.kafka.unfit.lock().clone() {
            halts.insert(address, Some(Halt::because(why)));
        }
        for OfferedObject { object, .. } in &offer.objects {
            pairs.extend(LogPair::all_of(object, topology));
            pairs.extend(LogPair::beyond(object, topology));
            halts.insert(object.declared.address.clone(), too_wide(object, topology));
        }
        let (here, mut sound) = (self.mirrors.own_facts(&pairs).await, Vec::new());
        let mut halt = |pair: &LogPair, own: &MirrorFacts, fault, why: &str| {
            let halt = halts.entry(Address::clone(&pair.address)).or_default();
            let halt = halt.get_or_insert_default();
            add_fault(halt, pair, own, fault);
            halt.text = format!("{} is not copied: {why}", pair.address);
        };
        for pair in &pairs {
            let Some(own) = here.get(&pair.here.1) else {
                match self.is_mirror(topology, &pair.address) {
                    true => continue,
                    false => return Err(not_yet(format!("{} has not answered", pair.address))),
                }
            };
            let source = SourceMark {
                log: pair.there.1,
                ..SourceMark::default()
            };
            let is_foreign = (own.role.mirror()).is_some_and(|it| it.cluster != offer.cluster);
            match own.check_source(&source, "") {
                Ok(()) if !is_foreign => sound.extend(own.followed.map(|_| (pair, own))),
                Err(fault @ MirrorFault::Diverged(_)) => {
                    halt(pair, own, fault, "it has messages of its own here");
                }
                _ => {
                    let why = "Kafka's topic was deleted and made anew, or is another one";
                    halt(pair, own, MirrorFault::SourceReplaced, why);
                }
            }
        }
        let positions = Vec::from_iter(sound.iter().map(|(pair, own)| position(pair, own)));
        let ends = self.client().await?.ends(positions).await;
        for ((pair, own), ends) in sound.into_iter().zip(ends) {
            let found = ends.ok().and_then(|it| it.diverged);
            // Offset 0 is not stored: a leader that is deposed knows no later epoch either.
            if let (None, Some(from @ 1..)) = (truncated_at(own), found.map(Offset::get)) {
                self.mark_truncated(pair, Offset::new(from)..own.end).await;
            }
            if let Some(from) = truncated_at(own).or(found) {
                let (index, end) = (pair.index, own.end);
                let also = match topology.is_compacted(&pair.address) {
                    true => "; or their keys were deleted, and the tombstones are gone",
                    false => "",
                };
                let why = format!(
                    "Kafka's partition {index} was truncated or restored, and has lost records \
                     that this copy has among the offsets {from} to {end}{also}"
                );
                halt(pair, own, MirrorFault::Diverged(from), &why);
            }
        }
        Ok(halts)
    }

    /// Stores that a mirror may differ from Kafka at its last offsets, since a cluster that was
    /// restored gives its epochs again. After a failure, the next comparison finds it again.
    async fn mark_truncated(&self, pair: &LogPair, offsets: Range<Offset>) {
        let source = SourceMark {
            log: pair.there.1,
            life: TRUNCATED | offsets.start.get(),
            ..SourceMark::default()
        };
        let mark = MirrorChange::Append(MirrorAppend {
            log: pair.here.1,
            epoch: self.link.epoch,
            source,
            from: offsets.end,
            to: offsets.end,
            ..MirrorAppend::default()
        });
        let stored = self.mirrors.order(pair.here.0, mark.into(), Bytes::new());
        stored.await.ok();
    }

    pub(super) fn kafka_cautions(&self) -> Cautions {
        let kind = "topics whose settings may not be read, so that their copies keep everything";
        let advice = "give the link's user DescribeConfigs on them";
        let unread = self.kafka.unread.lock().clone();
        Cautions {
            uncopied: Vec::from_iter(uncopied::counted(kind, unread, advice)),
            ..Cautions::default()
        }
    }

    /// Refuses a link that could read no partition, as when the brokers advertise addresses that
    /// this cluster does not reach, or its user may only describe.
    pub(super) async fn check_readable(&self, offer: &ObjectPage) -> Result<(), Refusal> {
        let (client, mut failure) = (self.client().await?, None);
        for OfferedObject { object, .. } in offer.objects.iter().take(3) {
            let address = &object.declared.address;
            let log = object.logs.first().map(|it| it.1).unwrap_or_default();
            let first = KafkaPosition::start(address.name(), 0, log);
            let fetched = client.fetch(vec![first], Duration::ZERO).await;
            match fetched.map(|mut it| it.partitions.pop().filter(|_| it.throttle.is_zero())) {
                Err(why) | Ok(Some(Err(why))) => failure = Some(format!("{address}: {why}")),
                Ok(_) => return Ok(()),
            }
        }
        failure.map_or(Ok(()), |why| Err(self.blame(&invalid(why))))
    }
}

/// The topics of a link, each in the namespace of the first pattern that has its name.
fn selected<'a>(link: &ClusterLink, of: &'a KafkaMetadata) -> BTreeMap<Address, &'a KafkaTopic> {
    let address = |name: &str, pattern: &String| {
        let namespace = pattern.split('/').nth(1)?;
        let address = format!("topic/{namespace}/{name}").parse::<Address>().ok();
        address.filter(|it| link_matches(std::slice::from_ref(pattern), it))
    };
    let mut all = BTreeMap::new();
    for topic in &of.topics {
        if !topic.is_internal && is_topic_name(&topic.name) {
            let found = link.patterns.iter().find_map(|it| address(&topic.name, it));
            all.extend(found.map(|it| (it, topic)));
        }
    }
    all
}

fn revision(topics: &BTreeMap<Address, &KafkaTopic>) -> u64 {
    version_of(&Vec::from_iter(
        topics.values().map(|it| (it.log(0), &it.leaders)),
    ))
}

/// True for a topic that was copied from this Kafka cluster, and is promoted.
pub(super) fn is_switched(topology: &Topology, address: &Address, cluster: &str) -> bool {
    let source = topology.role(address).and_then(|it| it.source.as_ref());
    source.is_some_and(|it| it.promoted.is_some() && it.cluster == cluster)
}

/// With more partitions, producers would send a key to another one than has its history.
fn too_wide(object: &SourceObject, here: &Topology) -> Option<Halt> {
    let (address, there) = (&object.declared.address, object.logs.len());
    let own = here.logs(address).len();
    (own > there).then(|| {
        Halt::because(format!(
            "{address} is not copied: it has {own} partitions here and {there} in Kafka; delete it \
             here, or add partitions there"
        ))
    })
}

fn truncated_at(own: &MirrorFacts) -> Option<Offset> {
    own.followed?.checked_sub(TRUNCATED).map(Offset::new)
}

fn trail(life: Option<u64>) -> KafkaTrail {
    KafkaTrail::of(life.filter(|it| *it < TRUNCATED).unwrap_or(0))
}

/// Where a mirror goes on.
fn position(pair: &LogPair, own: &MirrorFacts) -> KafkaPosition {
    KafkaPosition {
        offset: own.end,
        trail: trail(own.followed),
        ..KafkaPosition::start(pair.address.name(), pair.index, pair.there.1)
    }
}
