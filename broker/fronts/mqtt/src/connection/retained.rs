//! The retained messages that new subscriptions still have to get. They are read page by page as
//! the client takes them, and live messages wait behind them, so an old value never comes last.
//! Only the values of a shard without a leader let everything else pass, until it has one again.
//!
//! For a subscription with QoS 1 or 2, a persistent session stores the subject up to which the
//! client has acknowledged them. Its next connection goes on from there.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::{BoxFuture, MaybeDone, maybe_done};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use millrace_cluster::{ClientSession, LastValues, LiveDelivery, LiveMessage};
use millrace_types::{ErrorCode, Qos, Refusal, SubjectFilter, SubjectSubscription};

use super::client::Client;
use crate::reserved;

/// Progress is stored after this many steps. So many messages may come twice if the broker dies.
const UNSAVED_MAX: usize = 256;
/// Number of subscriptions that are read before their turn, since each read asks a leader.
const AHEAD_MAX: usize = 64;
/// A subscription with more than this is read again in its turn, page by page.
const AHEAD_BYTES_MAX: usize = 16 << 10;

type Values = BoxStream<'static, Result<Read, Refusal>>;
type ReadAhead = MaybeDone<BoxFuture<'static, Values>>;

enum Read {
    /// A value, and whether all with earlier subjects have come.
    Value(Arc<LiveMessage>, bool),
    /// The other values are in shards without a leader. `Continued` follows when one has a leader.
    Interrupted,
    Continued,
}

/// Where the retained messages of a subscription begin, and whether its progress is stored.
#[derive(Debug)]
pub(super) enum Backlog {
    Unstored,
    Stored,
    /// Stored, and the client has all up to this subject.
    Resumed(String),
}

impl Backlog {
    fn after(&self) -> String {
        match self {
            Self::Unstored | Self::Stored => String::new(),
            Self::Resumed(after) => after.clone(),
        }
    }
}

/// At most one entry for each subscription.
#[derive(Default)]
pub(super) struct Retained {
    /// By numbers that grow in the order of the subscriptions.
    waiting: BTreeMap<u64, (SubjectSubscription, Backlog, Option<ReadAhead>)>,
    numbers: BTreeMap<SubjectFilter, u64>,
    /// The subscription whose turn it is.
    reading: Option<Box<Reading>>,
    /// The subscriptions that wait for a shard.
    interrupted: VecDeque<Reading>,
    progress: Option<Box<Progress>>,
}

struct Reading {
    subscription: SubjectSubscription,
    values: Values,
    /// The next value, if it waits for room in the window.
    held: Option<Read>,
    is_resumed: bool,
    /// `None` unless the progress is stored.
    place: Option<Place>,
    /// The last subject that `poll_next` has returned in their order.
    latest: String,
}

/// A subscription, and the last subject that was sent to it.
#[derive(Clone)]
struct Place {
    filter: Arc<SubjectFilter>,
    after: String,
}

#[derive(Default)]
struct Progress {
    /// The packet id of each unacknowledged message, and the place before it; the oldest first.
    open: VecDeque<(u16, Place)>,
    /// The subscriptions that were read to their end, until that is stored.
    finished: Vec<Arc<SubjectFilter>>,
    unsaved: usize,
}

impl Retained {
    pub(super) fn is_done(&self) -> bool {
        self.reading.is_none() && self.waiting.is_empty()
    }

    /// The subscription must hold already, or a value could fall between retained and live.
    pub(super) fn add(&mut self, subscription: SubjectSubscription, backlog: Backlog) {
        self.remove(&subscription.filter);
        let number = self.waiting.last_key_value().map_or(0, |last| last.0 + 1);
        self.numbers.insert(subscription.filter.clone(), number);
        self.waiting.insert(number, (subscription, backlog, None));
    }

    pub(super) fn remove(&mut self, filter: &SubjectFilter) {
        self.reading.take_if(|it| it.subscription.filter == *filter);
        self.interrupted
            .retain(|it| it.subscription.filter != *filter);
        if let Some(number) = self.numbers.remove(filter) {
            self.waiting.remove(&number);
        }
        if let Some(progress) = &mut self.progress {
            progress.open.retain(|(_, it)| *it.filter != *filter);
            progress.finished.retain(|it| **it != *filter);
        }
    }

    /// `None` if there are no more. Each message has to be followed by `sent`. Without room in the
    /// window, a value with QoS 1 or 2 is pending, and the caller has to ask again when there is.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        client: &Arc<Client>,
        has_room: bool,
    ) -> Poll<Result<Option<LiveDelivery>, Refusal>> {
        while let Some(reading) = self.current(context, client) {
            let next = match reading.held.take() {
                None => ready!(reading.values.poll_next_unpin(context)).transpose(),
                held => Ok(held),
            };
            let next = match next {
                // A permission that is gone would end each further connection.
                Err(it) if reading.is_resumed && it.code == ErrorCode::Forbidden => None,
                next => next?,
            };
            let (message, is_in_order) = match next {
                Some(Read::Value(message, is_in_order)) => (message, is_in_order),
                Some(Read::Continued) => continue,
                Some(Read::Interrupted) => {
                    self.interrupted.extend(self.reading.take().map(|it| *it));
                    continue;
                }
                None => {
                    self.finish();
                    continue;
                }
            };
            let matched =
                LiveDelivery::matching(&message, Some(&client.id), [&reading.subscription]);
            let now = client.cluster.live_time();
            if let Some(mut delivery) = matched.filter(|_| !message.is_expired(now)) {
                if !has_room && delivery.qos > Qos::AtMostOnce {
                    reading.held = Some(Read::Value(message, is_in_order));
                    return Poll::Pending;
                }
                delivery.retain = true;
                if is_in_order {
                    reading.latest.clone_from(&message.subject);
                }
                return Poll::Ready(Ok(Some(delivery)));
            }
        }
        // An empty map keeps its first node.
        (self.waiting, self.numbers) = (BTreeMap::new(), BTreeMap::new());
        Poll::Ready(Ok(None))
    }

    /// Reads for the next subscriptions side by side.
    pub(super) fn read_ahead(&mut self, context: &mut Context<'_>, client: &Arc<Client>) {
        for (subscription, backlog, ahead) in self.waiting.values_mut().take(AHEAD_MAX) {
            let open = || {
                values(
                    Arc::clone(client),
                    subscription.filter.clone(),
                    backlog.after(),
                )
            };
            let start = || maybe_done(read_if_small(open(), open()).boxed());
            _ = ahead.get_or_insert_with(start).poll_unpin(context);
        }
    }

    /// Notes that the latest message is sent, with its packet id if the client acknowledges it.
    pub(super) fn sent(&mut self, packet_id: Option<u16>) {
        let Some(Reading {
            place: Some(place),
            latest,
            ..
        }) = self.reading.as_deref_mut()
        else {
            return;
        };
        let progress = self.progress.get_or_insert_default();
        progress
            .open
            .extend(packet_id.map(|id| (id, place.clone())));
        progress.unsaved += 1;
        place.after.clone_from(latest);
    }

    pub(super) fn acknowledge(&mut self, packet_id: u16) {
        if let Some(progress) = &mut self.progress
            && let Some(at) = progress.open.iter().position(|it| it.0 == packet_id)
        {
            progress.open.remove(at);
        }
    }

    /// True if it is time for `save`.
    pub(super) fn is_unsaved(&self) -> bool {
        self.progress
            .as_ref()
            .is_some_and(|it| it.unsaved >= UNSAVED_MAX || (self.is_done() && it.open.is_empty()))
    }

    /// Stores the progress, without waiting for the commit.
    pub(super) fn save(&mut self, session: &mut ClientSession) {
        let Some(progress) = &mut self.progress else {
            return;
        };
        let mut places =
            BTreeMap::from_iter(progress.finished.iter().map(|it| (Arc::clone(it), None)));
        let reading = self.reading.as_ref().and_then(|it| it.place.as_ref());
        // The earliest place of each subscription comes last, and stays.
        for place in reading
            .into_iter()
            .chain(progress.open.iter().rev().map(|it| &it.1))
        {
            places.insert(Arc::clone(&place.filter), Some(place.after.clone()));
        }
        progress
            .finished
            .retain(|it| places.get(it).is_some_and(Option::is_some));
        progress.unsaved = 0;
        self.progress.take_if(|it| it.open.is_empty());
        let mut places =
            (places.into_iter()).map(|(filter, after)| (Arc::unwrap_or_clone(filter), after));
        while places.len() > 0 {
            drop(session.note_retained(places.by_ref().take(UNSAVED_MAX).collect()));
        }
    }

    fn finish(&mut self) {
        if let Some(place) = self.reading.take().and_then(|it| it.place) {
            let progress = self.progress.get_or_insert_default();
            progress.finished.push(place.filter);
            progress.unsaved += 1;
        }
    }

    fn current(&mut self, context: &mut Context<'_>, client: &Arc<Client>) -> Option<&mut Reading> {
        if self.is_done() {
            let mut all = self.interrupted.iter_mut();
            let at = all.position(|it| it.values.poll_next_unpin(context).is_ready())?;
            self.reading = self.interrupted.remove(at).map(Box::new);
            self.interrupted.shrink_to_fit();
        } else if self.reading.is_none() {
            let (_, (subscription, backlog, ahead)) = self.waiting.pop_first()?;
            let (filter, _) = self.numbers.remove_entry(&subscription.filter)?;
            let (is_resumed, latest) = (matches!(backlog, Backlog::Resumed(_)), backlog.after());
            let values = match ahead {
                Some(MaybeDone::Done(values)) => values,
                Some(MaybeDone::Future(values)) => values.flatten_stream().boxed(),
                Some(MaybeDone::Gone) | None => values(Arc::clone(client), filter, latest.clone()),
            };
            let place = (!matches!(backlog, Backlog::Unstored)).then(|| Place {
                filter: Arc::new(subscription.filter.clone()),
                after: latest.clone(),
            });
            self.reading = Some(Box::new(Reading {
                subscription,
                values,
                held: None,
                is_resumed,
                place,
                latest,
            }));
        }
        self.reading.as_deref_mut()
    }
}

/// The values after a subject. No client gets a message with the empty one.
fn values(client: Arc<Client>, filter: SubjectFilter, after: String) -> Values {
    let own = stream::iter(reserved::values(&filter, client.cluster.live_time()));
    let opening = async move {
        let (cluster, exchange) = (&client.cluster, &client.exchange);
        let values = cluster.last_values_to_deliver(&client.caller, exchange, filter);
        let values = values.await?.after(&after).passing_silent_shards();
        Ok::<_, Refusal>(stream::try_unfold((values, false, true), next_reads))
    };
    let stored = stream::once(opening).try_flatten();
    let stored = stored.map_ok(|reads| stream::iter(reads).map(Ok::<_, Refusal>));
    // The broker's own values come first, out of the order of subjects.
    let own = own.map(|it| Ok(Read::Value(it, false)));
    own.chain(stored.try_flatten()).boxed()
}

/// Returns all `values` from memory, or else `unread`, which has the same.
async fn read_if_small(mut values: Values, unread: Values) -> Values {
    let (mut reads, mut bytes) = (Vec::new(), 0);
    while let Some(read) = values.next().await {
        match &read {
            Ok(Read::Value(it, _)) if bytes + it.size() <= AHEAD_BYTES_MAX => bytes += it.size(),
            _ => return unread,
        }
        reads.push(read);
    }
    stream::iter(reads).boxed()
}

/// A reader, whether it is interrupted, and whether it has kept the order of subjects so far.
type ReadState = (LastValues, bool, bool);

async fn next_reads(reader: ReadState) -> Result<Option<(Vec<Read>, ReadState)>, Refusal> {
    let (mut values, is_interrupted, was_in_order) = reader;
    if is_interrupted {
        values.await_missed().await;
        return Ok(Some((vec![Read::Continued], (values, false, false))));
    }
    let Some(page) = values.next_page().await? else {
        let has_missed = values.has_missed();
        return Ok(has_missed.then(|| (vec![Read::Interrupted], (values, true, false))));
    };
    let is_in_order = was_in_order && !values.has_missed();
    let reads = page.into_iter().map(|it| Read::Value(it, is_in_order));
    Ok(Some((reads.collect(), (values, false, is_in_order))))
}
