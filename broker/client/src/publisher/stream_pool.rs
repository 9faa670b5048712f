//! Decides which publishers share a stream. With a stream for each of thousands of queues, each
//! message has HTTP/2 frames of its own, and each stream takes memory on both sides.
//!
//! A server answers the frames of a stream in order, and ends it after a temporary refusal. So only
//! publishers share that wait for the same quota, and for the same shard or the only node. They
//! must also be able to send a message again without storing it twice.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::pooled_stream::PooledStream;
use super::stream::PublishStream;
use super::{Durability, PublisherOptions};
use crate::client::Client;
use crate::routing::{Route, RouteId};

/// Up to this number of candidates, each has a stream of its own: sharing would save little.
const OWN_STREAMS_MAX: usize = 16;

/// The pooled streams of a client.
#[derive(Debug, Default)]
pub(crate) struct StreamPool {
    /// Each candidate has a reference.
    candidates: Arc<()>,
    /// The newest stream for each route and namespace.
    streams: Mutex<HashMap<(RouteId, String), PooledStream>>,
}

/// A publisher that may share a stream.
pub(super) struct Candidate {
    namespace: String,
    all: Arc<()>,
}

impl Candidate {
    /// `None` if the publisher always needs a stream of its own.
    pub(super) fn new(client: &Client, address: &str, options: &PublisherOptions) -> Option<Self> {
        let (namespace, _) = address.strip_prefix("queue/")?.split_once('/')?;
        // An acknowledgement on receipt must not wait for the syncs of others.
        let is_patient = options.acknowledge != Some(Durability::Received);
        (options.dedup && options.retry_unknown && is_patient).then(|| Self {
            namespace: namespace.to_owned(),
            all: Arc::clone(&client.stream_pool().candidates),
        })
    }

    /// Joins a pooled stream, or starts one. `None` if the publisher should open its own.
    pub(super) fn join(&self, client: &Client, route: &Route) -> Option<PublishStream> {
        if Arc::strong_count(&self.all) - 1 <= OWN_STREAMS_MAX {
            return None;
        }
        let key = (client.routing().route_id(route)?, self.namespace.clone());
        // No code panics while it holds this lock.
        let streams = client.stream_pool().streams.lock();
        let mut streams = streams.unwrap_or_else(PoisonError::into_inner);
        if let Some(joined) = streams.get(&key).and_then(PooledStream::join) {
            return Some(joined);
        }
        let (stream, joined) = PooledStream::start(route.clone(), client.renewal());
        streams.retain(|_, stream| stream.is_running());
        streams.insert(key, stream);
        Some(joined)
    }
}
