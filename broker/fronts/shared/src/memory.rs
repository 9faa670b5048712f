//! Counts the bytes that were read from a socket and wait in the buffers of a protocol's library.
//!
//! All but a small allowance is charged to a share before the next read, and the connection is not
//! read while the *other* connections of its tenant have filled that share. So the connection that
//! was charged last can always finish its request. Nothing is set aside for bytes that a client
//! without a login has only announced.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::time::{Instant, Sleep, sleep};

use crate::{Budget, MemoryAccount, Reservation, Share};

/// Bytes of a connection that count as its buffer, and not as transport: two reads of most fronts.
const BUFFER_BYTES: u64 = 128 << 10;
/// Bytes without a charge: enough for a login, or a small signed request.
const ALLOWANCE_BYTES: u64 = 16 << 10;
/// Interval at which a connection above its allowance looks at the share again.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time for which a client without a login may hold a part of a full share, or wait for one.
const UNAUTHENTICATED_HOLD_MAX: Duration = Duration::from_secs(5);
/// Time that a multiplexed connection without a login waits for a full share. Its calls show their
/// credentials before their bodies, so it has had its chance by then.
const MULTIPLEXED_WAIT_MAX: Duration = Duration::from_millis(500);

/// The buffered bytes of one connection.
#[derive(Debug)]
pub(crate) struct Buffered {
    bytes: AtomicU64,
    budget: Budget,
    buffer: Reservation,
    transport: Reservation,
    unauthenticated: Reservation,
    /// The sum of the connection's [`Charge`]s, until its client logs in.
    charges: Reservation,
    /// Wakes a paused reader when the front has taken bytes.
    reader: AtomicWaker,
    /// Upper bound for the buffer of one stream; set if the connection is multiplexed.
    stream_bytes_max: OnceLock<u64>,
    backlogs: AtomicU64,
}

/// Marks a stream of a multiplexed connection whose reader is busy, so that bytes may wait for it.
#[derive(Debug)]
pub struct Backlog(Arc<Buffered>);

/// A part of the share for unauthenticated clients. It is released when this is dropped, or when
/// the client logs in.
#[derive(Debug)]
pub struct Charge(Arc<Buffered>, u64);

/// The reader's side of [`Buffered`].
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Runs while the connection is above its allowance.
    timer: Option<Pin<Box<Sleep>>>,
    /// Start of the present charge to the share of unauthenticated clients.
    charged_since: Option<Instant>,
    /// Start of the present wait for that share.
    waiting_since: Option<Instant>,
}

/// A client without a login has held memory for too long while its share is full.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Evicted;

impl Buffered {
    pub(crate) fn new(memory: &MemoryAccount) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicU64::new(0),
            budget: memory.budget().clone(),
            buffer: memory.enter(Share::Buffers, 0),
            transport: memory.enter(Share::Transport, 0),
            unauthenticated: memory.enter(Share::Unauthenticated, 0),
            charges: memory.enter(Share::Unauthenticated, 0),
            reader: AtomicWaker::new(),
            stream_bytes_max: OnceLock::new(),
            backlogs: AtomicU64::new(0),
        })
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Stops counting up to `bytes`.
    pub(crate) fn release(&self, bytes: u64) {
        let less = |held: u64| Some(held.saturating_sub(bytes));
        let (Ok(before) | Err(before)) = self.bytes.try_update(Relaxed, Relaxed, less);
        if before > ALLOWANCE_BYTES {
            let held = before.saturating_sub(bytes);
            self.buffer.shrink(held.saturating_sub(ALLOWANCE_BYTES));
            self.transport.shrink(held.saturating_sub(BUFFER_BYTES));
            self.unauthenticated
                .shrink(held.saturating_sub(ALLOWANCE_BYTES));
            self.reader.wake();
        }
    }

    pub(crate) fn charge(self: &Arc<Self>, bytes: u64) -> Option<Charge> {
        let has_room = self.charges.try_add(bytes);
        has_room.then(|| Charge(Arc::clone(self), bytes))
    }

    pub(crate) fn multiplex(&self, stream_bytes_max: u64) {
        self.stream_bytes_max.get_or_init(|| stream_bytes_max);
    }

    pub(crate) fn backlog(self: &Arc<Self>) -> Backlog {
        self.backlogs.fetch_add(1, Relaxed);
        Backlog(Arc::clone(self))
    }

    /// True if this connection is above its buffer, and its tenant has half of the share for
    /// transport. Its requests should then be refused rather than wait.
    pub(crate) fn is_crowding(&self) -> bool {
        let limit = self.budget.limit(Share::Transport);
        self.bytes.load(Relaxed) > BUFFER_BYTES && self.transport.of_others() > limit / 2
    }

    /// True if this connection is above the allowance before a login, and others have filled the
    /// share for that.
    pub(crate) fn is_shut_out(&self) -> bool {
        let limit = self.budget.limit(Share::Unauthenticated);
        self.bytes.load(Relaxed) > ALLOWANCE_BYTES && self.unauthenticated.of_others() > limit
    }

    /// Charges what the connection holds, and returns whether it may be read.
    fn charge_held(&self, is_unauthenticated: bool) -> bool {
        let held = self.bytes.load(Relaxed);
        let excess = held.saturating_sub(ALLOWANCE_BYTES);
        let transport = held.saturating_sub(BUFFER_BYTES);
        let (unauthenticated, buffer, transport) = match is_unauthenticated {
            true => (excess, 0, 0),
            false => (0, excess - transport, transport),
        };
        self.unauthenticated.shrink(unauthenticated);
        self.buffer.shrink(buffer);
        self.transport.shrink(transport);
        let grow =
            |memory: &Reservation, bytes| bytes == 0 || memory.grow_unless_others_fill(bytes);
        // A buffer that is paid for must not stop the last connection that got transport.
        grow(&self.unauthenticated, unauthenticated)
            && (self.buffer.bytes() == buffer || grow(&self.buffer, buffer))
            && grow(&self.transport, transport)
    }

    /// Forgets the bytes that no stream can hold any more: the framing of a multiplexed connection,
    /// and data for streams that have ended. Before a login, the connection's own buffer counts as
    /// one more stream, because it keeps the size of the largest frame.
    fn forget_discarded(&self, is_unauthenticated: bool) {
        if let Some(stream_bytes_max) = self.stream_bytes_max.get() {
            let buffers = self.backlogs.load(Relaxed) + u64::from(is_unauthenticated);
            let possible = buffers * stream_bytes_max;
            self.release(self.bytes.load(Relaxed).saturating_sub(possible));
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.0.backlogs.fetch_sub(1, Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.charges.subtract(self.1);
    }
}

impl Throttle {
    /// Ready when the connection may be read.
    pub(crate) fn poll_admit(
        &mut self,
        context: &mut Context<'_>,
        buffered: &Buffered,
        is_unauthenticated: impl Fn() -> bool,
    ) -> Poll<Result<(), Evicted>> {
        if buffered.charges.bytes() > 0 && !is_unauthenticated() {
            buffered.charges.shrink(0);
        }
        if buffered.bytes.load(Relaxed) <= ALLOWANCE_BYTES {
            (self.charged_since, self.waiting_since) = (None, None);
            return Poll::Ready(Ok(()));
        }
        let is_unauthenticated = is_unauthenticated();
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(LOOK_EVERY)));
        while timer.as_mut().poll(context).is_ready() {
            // A late timer may be left from an earlier request, and says nothing about this one.
            if timer.deadline().elapsed() < LOOK_EVERY {
                buffered.forget_discarded(is_unauthenticated);
            }
            timer.as_mut().reset(Instant::now() + LOOK_EVERY);
        }
        buffered.reader.register(context.waker());
        let is_admitted = buffered.charge_held(is_unauthenticated);
        if buffered.unauthenticated.bytes() == 0 {
            self.charged_since = None;
        } else {
            let since = *self.charged_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= UNAUTHENTICATED_HOLD_MAX
                && buffered.budget.is_full(Share::Unauthenticated)
            {
                return Poll::Ready(Err(Evicted));
            }
        }
        if is_admitted || !is_unauthenticated {
            self.waiting_since = None;
        } else {
            let wait_max = match buffered.stream_bytes_max.get() {
                Some(_) => MULTIPLEXED_WAIT_MAX,
                None => UNAUTHENTICATED_HOLD_MAX,
            };
            let since = *self.waiting_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= wait_max {
                return Poll::Ready(Err(Evicted));
            }
        }
        match is_admitted {
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use super::*;
    use crate::Tenant;

    const MIB: u64 = 1 << 20;
    const READ_BYTES: usize = 64 << 10;

    struct Client {
        buffered: Arc<Buffered>,
        throttle: Throttle,
        is_unauthenticated: bool,
    }

    impl Client {
        fn known(budget: &Budget) -> Self {
            Self::of(budget, "a")
        }

        fn of(budget: &Budget, namespace: &str) -> Self {
            Self {
                buffered: Buffered::new(&budget.account(Tenant::Namespace(namespace.into()))),
                throttle: Throttle::default(),
                is_unauthenticated: false,
            }
        }

        fn unknown(budget: &Budget) -> Self {
            Self {
                is_unauthenticated: true,
                ..Self::known(budget)
            }
        }

        fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Evicted>> {
            let is_unauthenticated = || self.is_unauthenticated;
            self.throttle
                .poll_admit(context, &self.buffered, is_unauthenticated)
        }

        fn admission(&mut self) -> Poll<Result<(), Evicted>> {
            self.poll(&mut Context::from_waker(Waker::noop()))
        }

        /// Reads once, if the connection may be read.
        fn read(&mut self) -> bool {
            let is_admitted = self.admission() == Poll::Ready(Ok(()));
            if is_admitted {
                self.buffered.add(READ_BYTES);
            }
            is_admitted
        }
    }

    /// Has 2 MiB for clients without a login, and 4 MiB for the transport of others.
    fn budget() -> Budget {
        Budget::new(64 * MIB)
    }

    #[tokio::test]
    async fn many_large_requests_before_a_login_stay_in_their_share_and_all_arrive() {
        let budget = budget();
        let mut sending: Vec<_> = (0..50).map(|_| (Client::unknown(&budget), 16)).collect();
        while !sending.is_empty() {
            let mut has_moved = false;
            for (client, reads_left) in &mut sending {
                if client.read() {
                    *reads_left -= 1;
                    has_moved = true;
                }
                assert!(budget.taken(Share::Unauthenticated) <= 3 * MIB);
            }
            assert!(has_moved, "all wait for each other");
            assert_eq!(budget.taken(Share::Transport), 0);
            sending.retain(|(_, reads_left)| *reads_left > 0);
        }
        assert_eq!(budget.taken(Share::Unauthenticated), 0);
    }

    #[tokio::test]
    async fn half_sent_requests_are_bounded_stop_no_other_namespace_and_all_arrive() {
        let budget = budget();
        let mut sending: Vec<_> = (0..200).map(|_| (Client::known(&budget), 16)).collect();
        while !sending.is_empty() {
            let mut has_moved = false;
            for (client, reads_left) in &mut sending {
                if client.read() {
                    *reads_left -= 1;
                    has_moved = true;
                }
            }
            assert!(has_moved, "all wait for each other");
            let held = sending.iter().map(|it| it.0.buffered.bytes.load(Relaxed));
            assert!(held.sum::<u64>() <= 10 * MIB + 200 * (ALLOWANCE_BYTES + READ_BYTES as u64));
            let mut bystander = Client::of(&budget, "b");
            assert!((0..16).all(|_| bystander.read()));
            sending.retain(|(_, reads_left)| *reads_left > 0);
        }
    }

    #[tokio::test]
    async fn a_login_moves_the_bytes_of_a_connection_out_of_the_full_share() {
        let budget = budget();
        let (mut hog, mut client) = (Client::unknown(&budget), Client::unknown(&budget));
        assert!((0..48).all(|_| hog.read()));
        assert!(client.read(), "the allowance is always there");
        assert!(!client.read());

        client.is_unauthenticated = false;

        assert!((0..16).all(|_| client.read()));
        assert_eq!(client.buffered.unauthenticated.bytes(), 0);
        assert!(budget.taken(Share::Transport) > MIB / 2);
        client.buffered.release(u64::MAX);
        assert_eq!(budget.taken(Share::Transport), 0);
    }

    #[tokio::test]
    async fn a_client_without_a_login_loses_its_part_of_a_full_share_after_a_while() {
        let budget = budget();
        let mut hog = Client::unknown(&budget);
        assert!((0..4).all(|_| hog.read()));
        hog.throttle.charged_since = Some(Instant::now() - UNAUTHENTICATED_HOLD_MAX);
        assert!(hog.read(), "nobody lacks memory");
        hog.buffered.add(3 << 20);
        assert_eq!(hog.admission(), Poll::Ready(Err(Evicted)));
    }

    #[tokio::test]
    async fn a_client_without_a_login_waits_for_a_full_share_only_for_a_while() {
        let budget = budget();
        let (mut hog, mut late) = (Client::unknown(&budget), Client::unknown(&budget));
        assert!((0..48).all(|_| hog.read()));
        assert!(late.read() && !late.read());
        assert!(late.buffered.is_shut_out() && !hog.buffered.is_shut_out());
        late.throttle.waiting_since = Some(Instant::now() - UNAUTHENTICATED_HOLD_MAX);
        assert_eq!(late.admission(), Poll::Ready(Err(Evicted)));
    }

    #[tokio::test]
    async fn unfinished_frames_before_a_login_keep_counting_and_their_connection_is_closed() {
        let budget = budget();
        let (mut hog, mut late) = (Client::unknown(&budget), Client::unknown(&budget));
        for client in [&mut hog, &mut late] {
            client.buffered.multiplex(3 * MIB);
            client.buffered.add(4 << 20);
        }
        assert!(hog.read());
        hog.buffered.forget_discarded(true);
        assert!(budget.taken(Share::Unauthenticated) > 2 * MIB);

        assert_eq!(poll_fn(|context| late.poll(context)).await, Err(Evicted));
    }

    #[tokio::test]
    async fn bytes_for_streams_that_have_ended_do_not_stop_a_connection() {
        let budget = budget();
        let (mut hog, mut client) = (Client::known(&budget), Client::known(&budget));
        assert!((0..80).all(|_| hog.read()));
        client.buffered.multiplex(MIB);
        let backlog = client.buffered.backlog();
        client.buffered.add(2 << 20);
        client.buffered.forget_discarded(false);
        assert_eq!(client.buffered.bytes.load(Relaxed), MIB);
        assert!(!client.read() && client.buffered.is_crowding());

        drop(backlog);

        poll_fn(|context| client.poll(context)).await.unwrap();
    }
}
