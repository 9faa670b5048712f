//! Replies that one client has not read yet. They may take half of its tenant's free memory, so a
//! client that stops reading soon gets no more. A client that has read everything gets at least one
//! message, even if other clients have used up the memory.

use std::sync::Arc;
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal};
use tokio::time::timeout;

use super::occupancy::SMALL_BYTES_MAX;
use super::{MemoryAccount, Reservation, Share};

/// Upper bound of the time that a call waits for its client to read earlier replies.
const READ_WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval at which a waiting call checks whether other clients have released memory.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const RETRY_AFTER_MS: u64 = 100;

/// Replies that one connection has not read.
#[derive(Debug)]
pub struct Unread(MemoryAccount);

/// Memory of one reply. It is taken before the messages are read, and released when the transport
/// has taken the reply.
pub type Portion = Reservation;

impl Unread {
    /// All values of one account count together.
    pub fn new(account: &MemoryAccount) -> Arc<Self> {
        Arc::new(Self(account.clone()))
    }

    fn allowed(&self) -> u64 {
        self.0.occupancy(Share::Replies).reply_bytes_max()
    }

    /// Takes memory for a reply, at most `bytes`. Returns `None` if the client has to read earlier
    /// ones first.
    pub fn try_take(&self, bytes: u64) -> Option<Portion> {
        let allowed = self.allowed();
        (allowed > 0).then(|| self.enter(bytes.min(allowed)))
    }

    /// Takes memory for a reply that cannot wait: at most `bytes`, but always a small amount.
    pub fn take_some(&self, bytes: u64) -> Portion {
        self.enter(bytes.min(self.allowed().max(SMALL_BYTES_MAX)))
    }

    /// Takes memory for a reply that exists already.
    pub fn enter(&self, bytes: u64) -> Portion {
        self.0.enter(Share::Replies, bytes)
    }

    /// Whether the client may get another reply now.
    pub fn has_room(&self) -> bool {
        self.allowed() > 0
    }

    /// Resolves when the client may get another reply. Cancel-safe.
    #[crate::boxed]
    pub async fn roomy(&self) {
        loop {
            let read = self.0.read().notified();
            if self.has_room() {
                return;
            }
            timeout(LOOK_EVERY, read).await.ok();
        }
    }

    /// Waits for `roomy`, with a time limit.
    ///
    /// # Errors
    /// `OVERLOADED` if the client does not read earlier replies in time.
    #[crate::boxed]
    pub async fn ready(&self) -> Result<(), Refusal> {
        if self.has_room() {
            return Ok(());
        }
        timeout(READ_WAIT_MAX, self.roomy()).await.map_err(|_| {
            let held = self.0.describe(Share::Replies);
            let text =
                format!("there is no memory for another response until clients read: {held}");
            Refusal::new(ErrorCode::Overloaded, text).retry_after_millis(RETRY_AFTER_MS)
        })
    }

    /// Waits until the client may get another reply, and takes memory for it, at most `bytes`.
    ///
    /// # Errors
    /// The same as for `ready`.
    #[crate::boxed]
    pub async fn take(&self, bytes: u64) -> Result<Portion, Refusal> {
        self.ready().await?;
        Ok(self.take_some(bytes))
    }
}
