//! The answers that wait on this node for their clients. Each address has a mailbox, in memory
//! only. Everything is bounded: the addresses, and the answers and bytes that wait.
//!
//! No owner gets more of the node's addresses or bytes than it leaves free for the others.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::patience::{Patience, is_requester_behind};
use crate::base::memory::Tenant;

/// Upper bound for the addresses of a node. A client needs only one for all its requests.
const ADDRESSES_MAX: usize = 200_000;
/// Upper bound for the answers that wait at one address: one batch of the largest size.
const ANSWERS_MAX: usize = 10_000;
/// Upper bound for the bytes that wait at one address. A single publish may exceed it.
const BYTES_MAX: usize = 4 << 20;
/// Upper bound for the bytes that wait on the node. It has room for the largest message.
const NODE_BYTES_MAX: usize = 32 << 20;
/// A client that reads its answers has room again after about this time.
const RETRY_AFTER_MS: u64 = 100;

/// The mailboxes of a node, by the tokens of their addresses. `Debug` prints none of them.
#[derive(Default)]
pub(crate) struct Mailboxes(Mutex<Shelf>);

#[derive(Default)]
struct Shelf {
    mailboxes: HashMap<u128, Mailbox>,
    /// Bytes of all answers that wait.
    bytes: usize,
    /// What each owner of a mailbox holds.
    shares: HashMap<Tenant, HeldByTenant>,
}

#[derive(Default)]
struct HeldByTenant {
    addresses: usize,
    bytes: usize,
}

struct Mailbox {
    /// `None` if the broker itself has opened it.
    owner: Option<Tenant>,
    /// Proves that a client is the owner of the address.
    secret: u128,
    waiting: VecDeque<Bytes>,
    patience: Patience,
    /// True once a worker has been told not to wait for room any more.
    has_lost: bool,
    bytes: usize,
    /// Number of the stream that gets the answers. Each stream has a higher one than those before.
    reader: u64,
    /// Notified when an answer arrives, or when another stream gets the answers.
    changed: Arc<Notify>,
}

/// What a stream finds in its mailbox.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextAnswer {
    Answer(Bytes),
    Nothing,
    /// Another stream gets the answers now.
    TakenOver,
}

/// A stream's hold on a mailbox.
#[derive(Clone)]
pub(super) struct MailboxKey {
    pub(super) token: u128,
    reader: u64,
    pub(super) changed: Arc<Notify>,
}

impl fmt::Debug for Mailboxes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailboxes").finish_non_exhaustive()
    }
}

impl Mailboxes {
    /// Creates a mailbox. Token and secret are random.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(super) fn open(
        &self,
        token: u128,
        secret: u128,
        owner: Option<Tenant>,
    ) -> Result<MailboxKey, Refusal> {
        let mut shelf = self.0.lock();
        if shelf.mailboxes.len() >= ADDRESSES_MAX {
            let text = format!("this node has {ADDRESSES_MAX} reply inboxes, and no more");
            return Err(Refusal::new(ErrorCode::LimitReached, text)
                .with("limit", ADDRESSES_MAX.to_string())
                .retry_after_millis(RETRY_AFTER_MS));
        }
        if let Some(owner) = &owner {
            let free = ADDRESSES_MAX - shelf.mailboxes.len();
            let share = shelf.shares.entry(owner.clone()).or_default();
            let held = share.addresses;
            if held >= free {
                let text = format!("{owner} has {held} reply inboxes on this node, and no more");
                return Err(full(Refusal::new(ErrorCode::LimitReached, text), held));
            }
            share.addresses += 1;
        }
        let mailbox = Mailbox {
            owner,
            secret,
            waiting: VecDeque::new(),
            patience: Patience::default(),
            has_lost: false,
            bytes: 0,
            reader: 1,
            changed: Arc::default(),
        };
        let key = mailbox.key(token);
        shelf.mailboxes.insert(token, mailbox);
        Ok(key)
    }

    /// Gives the answers of a mailbox to another stream. `None` if there is no such mailbox.
    pub(super) fn resume(&self, token: u128, secret: u128) -> Option<MailboxKey> {
        let mut shelf = self.0.lock();
        let mailbox = shelf.mailboxes.get_mut(&token);
        let mailbox = mailbox.filter(|mailbox| mailbox.secret == secret)?;
        mailbox.reader += 1;
        mailbox.changed.notify_waiters();
        Some(mailbox.key(token))
    }

    /// Adds all of these answers, or none.
    ///
    /// # Errors
    /// `QUEUE_FULL`, `OVERLOADED`; the error is `None` if there is no such mailbox.
    pub(super) fn put(&self, token: u128, answers: Vec<Bytes>) -> Result<(), Option<Refusal>> {
        self.add(token, answers).map_err(|refusal| {
            let mut shelf = self.0.lock();
            let mailbox = shelf.mailboxes.get_mut(&token)?;
            let refusal = mailbox.patience.refuse(refusal?, Instant::now());
            mailbox.has_lost |= !is_requester_behind(&refusal);
            Some(refusal)
        })
    }

    /// True if answers were given up, and all others have been taken.
    pub(super) fn has_lost(&self, key: &MailboxKey) -> bool {
        let shelf = self.0.lock();
        let mailbox = shelf.mailboxes.get(&key.token);
        mailbox.is_some_and(|it| it.has_lost && it.waiting.is_empty())
    }

    fn add(&self, token: u128, answers: Vec<Bytes>) -> Result<(), Option<Refusal>> {
        let mut shelf = self.0.lock();
        let Shelf {
            mailboxes,
            bytes,
            shares,
        } = &mut *shelf;
        let Some(mailbox) = mailboxes.get_mut(&token) else {
            return Err(None);
        };
        let more = answers.iter().map(Bytes::len).sum::<usize>();
        mailbox.check(answers.len(), more)?;
        if *bytes + more > NODE_BYTES_MAX {
            let text = format!("{bytes} bytes of replies wait on this node for their clients");
            let refusal = Refusal::new(ErrorCode::Overloaded, text);
            return Err(Some(full(refusal, NODE_BYTES_MAX)));
        }
        if let Some(owner) = &mailbox.owner
            && let Some(share) = shares.get_mut(owner)
        {
            let (held, left) = (share.bytes, NODE_BYTES_MAX - *bytes - more);
            // A single answer fits as long as the node has room for it.
            if held > 0 && held + more > left {
                let text = format!("{held} bytes of replies wait for the owner of this address");
                return Err(Some(full(Refusal::new(ErrorCode::QueueFull, text), left)));
            }
            share.bytes += more;
        }
        *bytes += more;
        mailbox.bytes += more;
        mailbox.waiting.extend(answers);
        mailbox.changed.notify_waiters();
        Ok(())
    }

    /// Takes the next answer out.
    pub(super) fn take(&self, key: &MailboxKey) -> NextAnswer {
        let mut shelf = self.0.lock();
        let Shelf {
            mailboxes,
            bytes,
            shares,
        } = &mut *shelf;
        let mailbox = mailboxes.get_mut(&key.token);
        let Some(mailbox) = mailbox.filter(|mailbox| mailbox.reader == key.reader) else {
            return NextAnswer::TakenOver;
        };
        let Some(answer) = mailbox.waiting.pop_front() else {
            return NextAnswer::Nothing;
        };
        *bytes -= answer.len();
        mailbox.bytes -= answer.len();
        mailbox.patience.read(&answer, mailbox.waiting.len());
        if let Some(share) = mailbox.owner.as_ref().and_then(|it| shares.get_mut(it)) {
            share.bytes -= answer.len();
        }
        NextAnswer::Answer(answer)
    }

    /// Removes a mailbox, unless another stream gets its answers.
    pub(super) fn remove(&self, key: &MailboxKey) {
        let mut shelf = self.0.lock();
        let mailbox = shelf.mailboxes.get(&key.token);
        if mailbox.is_some_and(|mailbox| mailbox.reader == key.reader)
            && let Some(mailbox) = shelf.mailboxes.remove(&key.token)
        {
            shelf.bytes -= mailbox.bytes;
            if let Some(owner) = &mailbox.owner
                && let Some(share) = shelf.shares.get_mut(owner)
            {
                share.bytes -= mailbox.bytes;
                share.addresses -= 1;
                if share.addresses == 0 {
                    shelf.shares.remove(owner);
                }
            }
        }
    }
}

impl Mailbox {
    fn key(&self, token: u128) -> MailboxKey {
        MailboxKey {
            token,
            reader: self.reader,
            changed: Arc::clone(&self.changed),
        }
    }

    /// Checks that there is room for more answers.
    fn check(&self, answers: usize, bytes: usize) -> Result<(), Refusal> {
        let waiting = self.waiting.len();
        let limit = if waiting + answers > ANSWERS_MAX {
            ANSWERS_MAX
        } else if waiting > 0 && self.bytes + bytes > BYTES_MAX {
            BYTES_MAX
        } else {
            return Ok(());
        };
        let text = format!("{waiting} replies wait at this address, and the client does not read");
        Err(full(Refusal::new(ErrorCode::QueueFull, text), limit))
    }
}

fn full(refusal: Refusal, limit: usize) -> Refusal {
    let refusal = refusal.with("limit", limit.to_string());
    refusal.retry_after_millis(RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(result: Result<(), Option<Refusal>>) -> ErrorCode {
        result.unwrap_err().unwrap().code
    }

    #[test]
    fn answers_wait_for_the_stream_that_came_last() {
        let mailboxes = Mailboxes::default();
        let first = mailboxes.open(1, 2, None).unwrap();
        mailboxes.put(1, vec![Bytes::from_static(b"a")]).unwrap();
        assert!(mailboxes.resume(1, 3).is_none(), "a wrong secret was taken");
        let second = mailboxes.resume(1, 2).unwrap();
        assert_eq!(mailboxes.take(&first), NextAnswer::TakenOver);
        mailboxes.remove(&first);
        assert_eq!(
            mailboxes.take(&second),
            NextAnswer::Answer(Bytes::from_static(b"a"))
        );
        assert_eq!(mailboxes.take(&second), NextAnswer::Nothing);
        mailboxes.remove(&second);
        assert_eq!(mailboxes.put(1, vec![Bytes::new()]), Err(None));
    }

    #[test]
    fn a_client_that_does_not_read_gets_a_limited_number_of_answers() {
        let mailboxes = Mailboxes::default();
        let key = mailboxes.open(1, 2, None).unwrap();
        mailboxes.put(1, vec![Bytes::new(); ANSWERS_MAX]).unwrap();
        let refusal = mailboxes.put(1, vec![Bytes::new()]).unwrap_err().unwrap();
        assert_eq!(refusal.code, ErrorCode::QueueFull);
        assert_eq!(refusal.metadata["limit"], ANSWERS_MAX.to_string());
        mailboxes.take(&key);
        mailboxes.put(1, vec![Bytes::new()]).unwrap();
    }

    #[test]
    fn bytes_are_limited_for_the_address_and_for_the_node() {
        let mailboxes = Mailboxes::default();
        let large = || vec![Bytes::from(vec![0; BYTES_MAX])];
        let count = NODE_BYTES_MAX / BYTES_MAX;
        let keys: Vec<_> = (0..=count as u128)
            .map(|token| mailboxes.open(token, 0, None).unwrap())
            .collect();
        mailboxes.put(0, large()).unwrap();
        assert_eq!(code(mailboxes.put(0, large())), ErrorCode::QueueFull);
        for key in &keys[1..count] {
            mailboxes.put(key.token, large()).unwrap();
        }
        let last = keys[count].token;
        assert_eq!(code(mailboxes.put(last, large())), ErrorCode::Overloaded);
        mailboxes.remove(&keys[0]);
        mailboxes.put(last, large()).unwrap();
    }

    #[test]
    fn a_node_has_a_limited_number_of_addresses() {
        let mailboxes = Mailboxes::default();
        for token in 0..ADDRESSES_MAX as u128 {
            mailboxes.open(token, 0, None).unwrap();
        }
        let refusal = mailboxes.open(u128::MAX, 0, None).err().unwrap();
        assert_eq!(refusal.code, ErrorCode::LimitReached);
        assert_eq!(refusal.metadata["limit"], ADDRESSES_MAX.to_string());
    }

    #[test]
    fn one_owner_leaves_bytes_and_addresses_for_the_others() {
        let mailboxes = Mailboxes::default();
        let user = |name: &str| Some(Tenant::User(name.to_owned()));
        let open = |token| mailboxes.open(token, 0, user("greedy")).ok();
        let keys: Vec<_> = (0..).map_while(open).collect();
        assert_eq!(keys.len(), ADDRESSES_MAX / 2);
        let large = || vec![Bytes::from(vec![0; BYTES_MAX])];
        let filled = keys
            .iter()
            .take_while(|key| mailboxes.put(key.token, large()).is_ok());
        assert_eq!(filled.count() * BYTES_MAX, NODE_BYTES_MAX / 2);

        let other = mailboxes.open(u128::MAX, 0, user("other")).unwrap();
        mailboxes.put(other.token, large()).unwrap();

        mailboxes.take(&other);
        mailboxes.take(&keys[0]);
        mailboxes.put(keys[0].token, large()).unwrap();
        keys.iter().for_each(|key| mailboxes.remove(key));
        assert_eq!(mailboxes.0.lock().shares.len(), 1);
    }
}
