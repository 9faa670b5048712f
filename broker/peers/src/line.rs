//! One lane to one peer: its queue, and the state of its connection for the status.

use std::time::{Duration, Instant, SystemTime};

use millrace_replica::Lane;
use millrace_types::NodeId;
use parking_lot::{Mutex, MutexGuard};

use crate::convert::Ping;
use crate::error::LinkError;
use crate::handshake::Agreed;
use crate::options::QueueLimits;
use crate::queue::Queue;
use crate::status::{Failure, Link};

#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) node: NodeId,
    pub(crate) lane: Lane,
    pub(crate) queue: Queue,
    state: Mutex<LineState>,
}

#[derive(Debug)]
struct LineState {
    link: Link,
    failure: Option<Failure>,
    pings: u64,
    unanswered: Option<Instant>,
    round_trip: Option<Duration>,
}

impl Line {
    pub(crate) fn new(node: NodeId, lane: Lane, limits: QueueLimits) -> Self {
        Self {
            node,
            lane,
            queue: Queue::new(limits),
            state: Mutex::new(LineState {
                link: Link::Down,
                failure: None,
                pings: 0,
                unanswered: None,
                round_trip: None,
            }),
        }
    }

    /// Records that a connection is being made.
    pub(crate) fn dialling(&self) {
        self.lock().link = Link::Dialling;
    }

    /// Records that the connection is open, and lets the queue send.
    pub(crate) fn up(&self, agreed: Agreed, is_encrypted: bool) {
        let since = SystemTime::now();
        self.lock().link = Link::Up {
            since,
            agreed,
            is_encrypted,
        };
        self.queue.up();
    }

    /// Whether the connection is open.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.lock().link, Link::Up { .. })
    }

    /// Ends the sending on the open connection, because another one will replace it.
    pub(crate) fn renew(&self) {
        self.lock().unanswered = None;
        self.queue.renew();
    }

    /// Records that the connection was closed on purpose, and drops the messages that wait.
    pub(crate) fn down(&self) {
        let mut state = self.lock();
        state.link = Link::Down;
        state.unanswered = None;
        state.round_trip = None;
        drop(state);
        self.queue.down();
    }

    /// Records why the connection failed. Returns whether the reason differs from the previous one.
    pub(crate) fn failed(&self, error: LinkError) -> bool {
        self.down();
        let at = SystemTime::now();
        let failure = self.lock().failure.replace(Failure {
            at,
            error: error.clone(),
        });
        failure.is_none_or(|before| before.error != error)
    }

    /// Sends a ping, unless the previous one is still unanswered. `synced` is the number of the
    /// last batch that this node's journal has synced.
    pub(crate) fn ping(&self, synced: u64) {
        let mut state = self.lock();
        if state.unanswered.is_some() {
            return;
        }
        state.unanswered = Some(Instant::now());
        state.pings += 1;
        let id = state.pings;
        drop(state);
        self.queue.ping(Ping { id, synced });
    }

    /// Records the answer to a ping.
    pub(crate) fn pong(&self, id: u64) {
        let mut state = self.lock();
        if id == state.pings
            && let Some(sent) = state.unanswered.take()
        {
            state.round_trip = Some(sent.elapsed());
        }
    }

    pub(crate) fn link(&self) -> (Link, Option<Failure>) {
        let state = self.lock();
        (state.link.clone(), state.failure.clone())
    }

    /// Duration of the last ping, or the time since an unanswered one if that is longer.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let state = self.lock();
        let waiting = state.unanswered.map(|sent| sent.elapsed());
        state
            .round_trip
            .map(|last| last.max(waiting.unwrap_or_default()))
    }

    fn lock(&self) -> MutexGuard<'_, LineState> {
        self.state.lock()
    }
}
