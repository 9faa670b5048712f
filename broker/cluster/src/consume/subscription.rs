//! Reads a topic continuously. The partitions take turns, and each has its own position. The
//! cluster does not store the positions of a subscription; its reader has to remember them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_node::{CatalogueView, Position, Read, ReadAnswer, Record};
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal};
use tokio::sync::watch;

use crate::auth::authorize::{Lapse, READING};
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;

/// A request to read a topic.
#[derive(Clone, Debug)]
pub struct Subscribe {
    /// Address of the topic.
    pub address: Address,
    /// Partitions to read, each with its start; `None` stands for `from`. If the list is empty, all
    /// partitions are read, including later ones.
    pub partitions: Vec<(u32, Option<Position>)>,
    /// Start of partitions without a start of their own.
    pub from: Position,
}

/// A subscription to a topic.
pub struct Subscription {
    cluster: ConsumeLayer,
    caller: Caller,
    address: Arc<Address>,
    catalogue: watch::Receiver<Arc<CatalogueView>>,
    /// The log of partition 0. A topic that is deleted and declared again gets a higher one.
    first_log: LogId,
    /// False if the reader wants only the partitions that it has named.
    reads_all: bool,
    /// Next position, by partition.
    places: BTreeMap<u32, Position>,
    /// Partitions that may have unread messages.
    due: VecDeque<u32>,
    /// Partitions that were read to their end.
    waiting: FuturesUnordered<Waiting>,
    /// Ends the subscription when the client loses the right to read.
    lapse: Lapse,
}

/// Resolves when the partition may have more messages.
type Waiting = Pin<Box<dyn Future<Output = (u32, Result<(), Refusal>)> + Send>>;

/// Result of reading one partition once. It may be empty.
#[derive(Clone, Debug)]
pub struct PartitionRecords {
    /// Number of the partition.
    pub partition: u32,
    /// Offsets that the reader should have got next, but that retention has removed.
    pub missing: Option<Range<Offset>>,
    /// Messages in the order of their offsets.
    pub records: Vec<Record>,
    /// As in `ReadAnswer`.
    pub batches: Vec<Bytes>,
}

impl ConsumeLayer {
    /// Starts to read a topic. Also returns the first offset of each partition.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn subscribe(
        &self,
        caller: &Caller,
        wanted: Subscribe,
    ) -> Result<(Subscription, Vec<(u32, Offset)>), Refusal> {
        self.resubscribe(caller, wanted, "").await
    }

    /// As `subscribe`, for a reader whose offsets count in the topic with this
    /// `Subscription::topic_id`. An id of another cluster is ignored, because offsets stay valid
    /// across a promotion or a restore.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC` if that topic was deleted; any other refusal.
    #[crate::boxed]
    pub async fn resubscribe(
        &self,
        caller: &Caller,
        wanted: Subscribe,
        topic_id: &str,
    ) -> Result<(Subscription, Vec<(u32, Offset)>), Refusal> {
        let caller = &self.admit_by(caller, &READING, &wanted.address).await?;
        let catalogue = self.broker().catalogue();
        let address = Arc::new(wanted.address);
        let last = wanted.partitions.iter().map(|(partition, _)| *partition);
        let last = last.max().unwrap_or(0);
        match self.broker().find_partition(&address, last).await {
            // The check of the partitions below refuses this with the name of the field.
            Err(refusal) if refusal.code == ErrorCode::NoSuchPartition => {}
            found => found?,
        }
        let first_log = match topic_id.rsplit_once('/') {
            Some((cluster, log)) if cluster == self.cluster_id() => {
                let wrong = |_| invalid("topic_id", "is not one that a broker has sent");
                LogId::new(log.parse().map_err(wrong)?)
            }
            _ => catalogue.borrow().require_partition(&address, 0)?.1,
        };
        check_not_replaced(&catalogue, &address, first_log)?;
        let partitions = partitions(&catalogue, &address)?;
        let starts = starts(&address, &wanted.partitions, wanted.from, partitions)?;
        let mut subscription = Subscription {
            cluster: self.clone(),
            lapse: self.lapse(caller, Some((&READING, Address::clone(&address)))),
            caller: Caller::clone(caller),
            address,
            catalogue,
            first_log,
            reads_all: wanted.partitions.is_empty(),
            places: BTreeMap::new(),
            due: VecDeque::new(),
            waiting: FuturesUnordered::new(),
        };
        let mut opened = Vec::with_capacity(starts.len());
        for (partition, from) in starts {
            opened.push((partition, subscription.start(partition, from).await?));
        }
        Ok((subscription, opened))
    }
}

/// Current number of partitions of a topic.
fn partitions(
    catalogue: &watch::Receiver<Arc<CatalogueView>>,
    address: &Address,
) -> Result<u32, Refusal> {
    let view = catalogue.borrow();
    let partitions = view.require_topic(address)?.len();
    Ok(u32::try_from(partitions).unwrap_or(u32::MAX))
}

/// Refuses if a later topic has the address. An earlier one only means that this node is behind.
fn check_not_replaced(
    catalogue: &watch::Receiver<Arc<CatalogueView>>,
    address: &Address,
    first_log: LogId,
) -> Result<(), Refusal> {
    let now = catalogue.borrow().require_partition(address, 0);
    if now.is_ok_and(|(_, log)| log > first_log) {
        let text = format!("{address} was deleted; the topic of that name is a new one");
        return Err(Refusal::new(ErrorCode::NoSuchTopic, text).with("address", address.to_string()));
    }
    Ok(())
}

/// Start of each partition that is read.
fn starts(
    address: &Address,
    wanted: &[(u32, Option<Position>)],
    others: Position,
    partitions: u32,
) -> Result<Vec<(u32, Position)>, Refusal> {
    if wanted.is_empty() {
        let all = 0..partitions;
        return Ok(all.map(|partition| (partition, others)).collect());
    }
    let mut starts = BTreeMap::new();
    for (n, (partition, from)) in wanted.iter().enumerate() {
        let field = format!("partitions[{n}]");
        if *partition >= partitions {
            let text = format!("{address} has {partitions} partitions");
            return Err(Refusal::new(ErrorCode::NoSuchPartition, text)
                .with("field", field)
                .with("actual", partition.to_string()));
        }
        if starts.insert(*partition, from.unwrap_or(others)).is_some() {
            let text = format!("partition {partition} is named twice");
            return Err(invalid(&field, text));
        }
    }
    Ok(starts.into_iter().collect())
}

impl Subscription {
    /// Adds a partition. Returns the first offset that will be read.
    async fn start(&mut self, partition: u32, from: Position) -> Result<Offset, Refusal> {
        // Reading one message converts a position to an offset, which only the leader can do.
        let wanted = self.wanted(partition, from, (1, 1));
        let answer = self.cluster.read(&self.caller, wanted).await?;
        let start = first(&answer);
        // An offset that the reader named is kept even if it is too old, so that the gap is
        // reported.
        let place = match from {
            Position::Offset(offset) => offset,
            _ => start,
        };
        self.places.insert(partition, Position::Offset(place));
        self.due.push_back(partition);
        Ok(start)
    }

    /// Tells the topic from earlier and later ones of its name, for `resubscribe`.
    #[must_use]
    pub fn topic_id(&self) -> String {
        format!("{}/{}", self.cluster.cluster_id(), self.first_log.get())
    }

    /// Also reads the partitions that were not named, and later ones, from their beginning.
    pub fn include_all_partitions(&mut self) {
        self.reads_all = true;
        self.catalogue.mark_changed();
    }

    /// The offset of a partition's last message, if it has one. After a restore or an abort, the
    /// next one is far beyond it.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn last(&mut self, partition: u32) -> Result<Option<Offset>, Refusal> {
        let last = self
            .cluster
            .last_stored(&self.caller, &self.address, partition);
        Ok(last.await?.map(|(offset, _)| offset))
    }

    /// Moves back in a partition that has not been read yet, or whose last read had messages.
    pub fn rewind(&mut self, partition: u32, to: Offset) {
        self.places.insert(partition, Position::Offset(to));
    }

    /// Goes on with a new credential of the reader.
    ///
    /// # Errors
    /// If that may not read the topic.
    #[crate::boxed]
    pub async fn renew(&mut self, caller: &Caller) -> Result<(), Refusal> {
        let (cluster, address) = (self.cluster.clone(), Address::clone(&self.address));
        self.caller = cluster
            .admit_by(caller, &READING, &address)
            .await?
            .into_owned();
        self.lapse = cluster.lapse(&self.caller, Some((&READING, address)));
        Ok(())
    }

    /// Whether a partition may have unread messages, so that `read` should be called.
    #[must_use]
    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Waits until another partition may have unread messages. Cancel-safe.
    ///
    /// # Errors
    /// If the topic was removed, the node is stopping, or the reader's right has ended.
    #[crate::boxed]
    pub async fn more(&mut self) -> Result<(), Refusal> {
        loop {
            tokio::select! {
                biased;
                refusal = self.lapse.ended() => return Err(refusal),
                Some((partition, more)) = self.waiting.next() => {
                    more?;
                    self.due.push_back(partition);
                    return Ok(());
                }
                Ok(()) = self.catalogue.changed() => {
                    check_not_replaced(&self.catalogue, &self.address, self.first_log)?;
                    if self.reads_all && self.grow()? {
                        return Ok(());
                    }
                }
                else => std::future::pending().await,
            }
        }
    }

    /// Adds the partitions that are not being read yet. They are added once their shards have
    /// created them, which changes the catalogue again. Returns whether there are any.
    fn grow(&mut self) -> Result<bool, Refusal> {
        let outstanding = {
            let view = self.catalogue.borrow_and_update();
            view.applied_revision() < view.revision()
        };
        if outstanding {
            return Ok(false);
        }
        let now = partitions(&self.catalogue, &self.address)?;
        let before = self.places.len();
        for partition in 0..now {
            if let Entry::Vacant(place) = self.places.entry(partition) {
                place.insert(Position::Earliest);
                self.due.push_back(partition);
            }
        }
        Ok(before < self.places.len())
    }

    /// Reads the next partition in turn; `None` if no partition may have unread messages. The first
    /// message may be larger than `bytes_max`.
    ///
    /// # Errors
    /// The refusal.
    #[crate::boxed]
    pub async fn read(
        &mut self,
        messages_max: u32,
        bytes_max: u64,
    ) -> Result<Option<PartitionRecords>, Refusal> {
        let Some(partition) = self.due.pop_front() else {
            return Ok(None);
        };
        let place = self.places.get(&partition).copied();
        let place = place.unwrap_or(Position::Earliest);
        let wanted = self.wanted(partition, place, (messages_max, bytes_max));
        let answer = self.cluster.read_on(&self.caller, wanted).await;
        check_not_replaced(&self.catalogue, &self.address, self.first_log)?;
        let answer = answer?;
        // Messages in the middle can be missing, too, but only those at the beginning were trimmed.
        let kept = answer.available.start;
        let missing = match place {
            Position::Offset(place) if kept > place => Some(place..kept),
            _ => None,
        };
        self.places.insert(partition, Position::Offset(answer.next));
        if answer.records.is_empty() {
            self.waiting.push(self.wait(partition, answer.next));
        } else {
            self.due.push_back(partition);
        }
        Ok(Some(PartitionRecords {
            partition,
            missing,
            records: answer.records,
            batches: answer.batches,
        }))
    }

    fn wait(&self, partition: u32, beyond: Offset) -> Waiting {
        let (cluster, caller) = (self.cluster.clone(), self.caller.clone());
        let address = Arc::clone(&self.address);
        Box::pin(async move {
            let more = cluster.wait_for_more(&caller, &address, partition, beyond);
            (partition, more.await)
        })
    }

    fn wanted(
        &self,
        partition: u32,
        from: Position,
        (messages_max, bytes_max): (u32, u64),
    ) -> Read {
        Read {
            address: (*self.address).clone(),
            partition,
            from,
            messages_max,
            bytes_max,
        }
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription")
            .field("address", &self.address)
            .field("places", &self.places)
            .finish_non_exhaustive()
    }
}

/// First offset that an answer covers.
fn first(answer: &ReadAnswer) -> Offset {
    answer.records.first().map_or(answer.next, |it| it.offset)
}
