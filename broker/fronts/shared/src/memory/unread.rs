//! Answers that one client has not read yet. These answers may take half of the free memory, so a
//! client that stops reading soon gets no more answers. A client that has read everything gets at
//! least one message, even if the unread answers of other clients have used up the memory.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::share::{Reservation, Share};

/// Minimum size of an answer: reading messages for a smaller one is not worth the work.
const PORTION_BYTES_MIN: u64 = 64 << 10;
/// Upper bound of the time that a call waits for its client to read earlier answers.
const READ_WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval at which a waiting call checks whether other clients have released memory.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const RETRY_AFTER_MS: u64 = 100;

/// Answers that one connection has not read.
#[derive(Debug)]
pub struct Unread {
    answers: Arc<Share>,
    bytes: AtomicU64,
    /// Notified when the client has read something.
    read: Notify,
}

/// Memory of one answer. It is taken before the messages are read, and released when the transport
/// has taken the answer.
#[derive(Debug)]
pub struct Portion {
    client: Arc<Unread>,
    place: Reservation,
}

impl Unread {
    /// Starts with nothing unread.
    pub fn new(answers: &Arc<Share>) -> Arc<Self> {
        Arc::new(Self {
            answers: Arc::clone(answers),
            bytes: AtomicU64::new(0),
            read: Notify::new(),
        })
    }

    /// Upper bound for the next answer in bytes; 0 if the client has to read earlier ones first.
    fn allowed(&self) -> u64 {
        let (free, unread) = (self.answers.free(), self.bytes.load(Ordering::Relaxed));
        let allowed = (free / 2).saturating_sub(unread);
        if allowed >= PORTION_BYTES_MIN {
            allowed
        } else if unread == 0 && !self.answers.is_crowded() {
            PORTION_BYTES_MIN
        } else {
            0
        }
    }

    /// Takes memory for an answer, at most `bytes`. Returns `None` if the client has to read
    /// earlier ones first.
    pub fn try_take(self: &Arc<Self>, bytes: u64) -> Option<Portion> {
        let allowed = self.allowed();
        (allowed > 0).then(|| self.enter(bytes.min(allowed)))
    }

    /// Takes memory for an answer that cannot wait: at most `bytes`, but always a small amount.
    pub fn take_some(self: &Arc<Self>, bytes: u64) -> Portion {
        self.enter(bytes.min(self.allowed().max(PORTION_BYTES_MIN)))
    }

    /// Takes memory for an answer that exists already.
    pub fn enter(self: &Arc<Self>, bytes: u64) -> Portion {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Portion {
            client: Arc::clone(self),
            place: self.answers.enter(bytes),
        }
    }

    /// Whether the client may get another answer now.
    pub fn has_room(&self) -> bool {
        self.allowed() > 0
    }

    /// Resolves when the client may get another answer. Cancel-safe.
    pub async fn roomy(&self) {
        loop {
            let mut read = pin!(self.read.notified());
            read.as_mut().enable();
            if self.has_room() {
                return;
            }
            tokio::select! {
                () = read => {}
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Waits for `roomy`, with a time limit.
    ///
    /// # Errors
    /// `OVERLOADED` if the client does not read earlier answers in time.
    pub async fn ready(&self) -> Result<(), Refusal> {
        if self.has_room() {
            return Ok(());
        }
        let until = Instant::now() + READ_WAIT_MAX;
        timeout_at(until, self.roomy()).await.map_err(|_| {
            let unread = self.bytes.load(Ordering::Relaxed);
            let all = self.answers.taken();
            let text = format!(
                "there is no memory for another answer: {all} bytes wait to be read by their \
                 clients, {unread} of them on this connection"
            );
            Refusal::new(ErrorCode::Overloaded, text).retry_after_millis(RETRY_AFTER_MS)
        })
    }

    /// Waits until the client may get another answer, and takes memory for it, at most `bytes`.
    ///
    /// # Errors
    /// The same as for `ready`.
    pub async fn take(self: &Arc<Self>, bytes: u64) -> Result<Portion, Refusal> {
        self.ready().await?;
        Ok(self.take_some(bytes))
    }
}

impl Portion {
    /// Upper bound for the size of the answer.
    pub fn bytes(&self) -> u64 {
        self.place.bytes()
    }

    /// Adjusts the memory to the actual size of the answer. It can be larger than planned if the
    /// answer is a single large message.
    pub fn fit(self, bytes: u64) -> Self {
        if bytes > self.bytes() {
            let client = Arc::clone(&self.client);
            drop(self);
            return client.enter(bytes);
        }
        let before = self.bytes();
        self.place.shrink(bytes);
        self.client.give_back(before - bytes);
        self
    }
}

impl Unread {
    fn give_back(&self, bytes: u64) {
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.read.notify_waiters();
        }
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        let bytes = self.bytes();
        // Release the memory before the client is notified, so that the client finds it free.
        self.place.shrink(0);
        self.client.give_back(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_client_that_does_not_read_leaves_room_for_others() {
        let answers = Share::new(32 * MIB);
        let deaf = Unread::new(&answers);
        let mut unread = Vec::new();
        while let Some(portion) = deaf.try_take(4 * MIB) {
            unread.push(portion);
        }
        assert!(answers.taken() <= 12 * MIB, "{}", answers.taken());
        let others: Vec<_> = (0..100).map(|_| Unread::new(&answers)).collect();
        for other in &others {
            drop(other.try_take(4 * MIB).expect("room for one that reads"));
        }
        unread.pop();
        assert!(deaf.has_room());
    }

    #[test]
    fn many_that_do_not_read_keep_little_each() {
        let answers = Share::new(32 * MIB);
        let clients: Vec<_> = (0..1_000).map(|_| Unread::new(&answers)).collect();
        let mut unread = Vec::new();
        for _ in 0..10 {
            unread.extend(clients.iter().filter_map(|client| client.try_take(4 * MIB)));
        }
        assert!(answers.taken() <= 64 * MIB + PORTION_BYTES_MIN);
        drop(unread);
        assert_eq!(answers.taken(), 0);
        assert!(clients.iter().all(|client| client.allowed() == 16 * MIB));
    }

    #[test]
    fn a_message_larger_than_its_room_counts_whole() {
        let answers = Share::new(MIB);
        let client = Unread::new(&answers);
        let portion = client.try_take(MIB).unwrap().fit(16 * MIB);
        assert_eq!((portion.bytes(), answers.taken()), (16 * MIB, 16 * MIB));
        assert!(!client.has_room() && !Unread::new(&answers).has_room());
        drop(portion);
        assert!(client.has_room());
        let small = client.try_take(MIB).unwrap().fit(10);
        assert_eq!((small.bytes(), answers.taken()), (10, 10));
    }

    #[tokio::test]
    async fn a_client_is_woken_when_it_has_read() {
        let answers = Share::new(MIB);
        let client = Unread::new(&answers);
        let portion = client.enter(MIB);
        let waiting = Arc::clone(&client);
        let waiting = tokio::spawn(async move { waiting.ready().await });
        tokio::task::yield_now().await;
        drop(portion);
        waiting.await.unwrap().unwrap();
    }
}
