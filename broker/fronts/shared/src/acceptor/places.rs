//! Bounds the connections of a listener, in a way that strangers cannot shut others out. A stranger
//! is a connection on which no call has proven an identity. While all places are taken, a new
//! connection gets that of the oldest stranger, which is closed.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use millrace_cluster::Direction;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::link::{Link, LinkState};

/// The places of one listener.
#[derive(Debug)]
pub(super) struct ConnectionPlaces {
    free: Arc<Semaphore>,
    count: usize,
    /// The connections that may be strangers, the oldest first.
    arrivals: VecDeque<Weak<ConnectionPlace>>,
}

/// The place of one connection. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPlace {
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    is_lost: AtomicBool,
    /// Wakes the reader and the writer of the connection when it loses the place.
    wakers: [AtomicWaker; 2],
    recognition: Recognition,
    /// Set after the handshake. At the ports of clients, the cluster API proves identities.
    link: OnceLock<Weak<LinkState>>,
}

/// Whether a call on a connection has shown the control token. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct Recognition(Arc<AtomicBool>);

impl Recognition {
    /// True once a call has shown the token.
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Lets the connection keep its place until it ends.
    pub fn give(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl ConnectionPlaces {
    pub(super) fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            count,
            arrivals: VecDeque::new(),
        }
    }

    /// Takes a free place, if there is one.
    pub(super) fn take_free(&mut self) -> Option<Arc<ConnectionPlace>> {
        let permit = Arc::clone(&self.free).try_acquire_owned().ok()?;
        Some(self.arrive(permit))
    }

    /// Takes the place of the oldest stranger, if there is one.
    pub(super) fn take_from_stranger(&mut self) -> Option<Arc<ConnectionPlace>> {
        loop {
            let oldest = self.arrivals.pop_front()?.upgrade();
            let stranger = oldest.filter(|place| place.is_of_stranger());
            if let Some(permit) = stranger.and_then(|place| place.lose()) {
                return Some(self.arrive(permit));
            }
        }
    }

    fn arrive(&mut self, permit: OwnedSemaphorePermit) -> Arc<ConnectionPlace> {
        // At least half of these have ended.
        if self.arrivals.len() >= 2 * self.count {
            self.arrivals.retain(|place| place.strong_count() > 0);
        }
        let place = Arc::new(ConnectionPlace {
            permit: Mutex::new(Some(permit)),
            is_lost: AtomicBool::new(false),
            wakers: Default::default(),
            recognition: Recognition::default(),
            link: OnceLock::new(),
        });
        self.arrivals.push_back(Arc::downgrade(&place));
        place
    }
}

impl ConnectionPlace {
    pub(crate) fn recognition(&self) -> Recognition {
        self.recognition.clone()
    }

    pub(super) fn belongs_to(&self, link: &Link) {
        self.link.get_or_init(|| Arc::downgrade(&link.0));
    }

    /// Passes on the result of an operation on the socket, or fails once the place is lost.
    pub(crate) fn unless_lost<T>(
        &self,
        context: &Context<'_>,
        direction: Direction,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_pending() {
            self.wakers[direction as usize].register(context.waker());
        }
        if self.is_lost.load(Ordering::Acquire) {
            let text = "the port is full, and the client has proven no identity";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, text)));
        }
        polled
    }

    fn is_of_stranger(&self) -> bool {
        let link = self.link.get().and_then(Weak::upgrade);
        let account = link.as_ref().and_then(|link| link.account.as_ref());
        !self.recognition.is_given() && !account.is_some_and(|it| it.row.is_identified())
    }

    fn lose(&self) -> Option<OwnedSemaphorePermit> {
        self.is_lost.store(true, Ordering::Release);
        self.wakers.iter().for_each(AtomicWaker::wake);
        let mut permit = self.permit.lock();
        permit.take()
    }
}
