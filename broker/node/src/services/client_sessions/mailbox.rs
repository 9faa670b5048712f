//! What the leader of a home shard has sent for one connection, until the connection takes it.
//!
//! A mailbox asks for more only when it is empty, so it holds one portion at most. Its messages are
//! a cache: they can be evicted, and are then fetched again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use millrace_engine::client_sessions::InboxEntry;
use parking_lot::Mutex;

use super::api::SessionEnd;
use super::calls::{Fetch, StoredSubscriptions};
use crate::services::live::message::LiveMessage;

/// Shared by a connection and the task that polls its home shard.
#[derive(Debug)]
pub(super) struct Mailbox {
    /// True if `state` has an end. It saves a lock for each live message.
    has_ended: AtomicBool,
    state: Mutex<MailboxState>,
}

#[derive(Debug)]
struct MailboxState {
    messages: VecDeque<Fetched>,
    /// Number of the answer that brought `messages`.
    filled: u64,
    /// The inbox number from which on nothing has been fetched.
    fetched_end: u64,
    /// The inbox number from which on the connection has taken nothing.
    taken_end: u64,
    /// What the leader has been asked for, or is about to be.
    fetch: Fetch,
    subscriptions: Option<Box<StoredSubscriptions>>,
    end: Option<Box<SessionEnd>>,
    waker: Option<Waker>,
}

/// A message of an inbox on the node of its connection.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) entry: InboxEntry,
    /// `None` if only the release is left to send.
    pub(super) body: Option<Arc<FetchedBody>>,
}

/// A body that counts against a memory budget until no mailbox has it.
#[derive(Debug)]
pub(super) struct FetchedBody {
    pub(super) message: Arc<LiveMessage>,
    bytes: usize,
    used: Arc<AtomicUsize>,
}

/// The result of [`Mailbox::take`].
pub(super) struct Taking {
    pub(super) message: Option<Fetched>,
    /// True if the caller has to make the link ask for more.
    pub(super) has_asked: bool,
}

impl FetchedBody {
    /// Charges `used` for a message and for the entries of `mailboxes` that refer to it.
    pub(super) fn new(message: LiveMessage, mailboxes: usize, used: &Arc<AtomicUsize>) -> Self {
        let bytes = message.size() + size_of::<LiveMessage>() + mailboxes * size_of::<Fetched>();
        used.fetch_add(bytes, Ordering::Relaxed);
        Self {
            message: Arc::new(message),
            bytes,
            used: Arc::clone(used),
        }
    }
}

impl Drop for FetchedBody {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Mailbox {
    pub(super) const fn new(fetch: Fetch) -> Self {
        Self {
            has_ended: AtomicBool::new(false),
            state: Mutex::new(MailboxState {
                messages: VecDeque::new(),
                filled: 0,
                fetched_end: 0,
                taken_end: 0,
                fetch,
                subscriptions: None,
                end: None,
                waker: None,
            }),
        }
    }

    pub(super) fn fetch(&self) -> Fetch {
        self.state.lock().fetch
    }

    pub(super) fn taken_end(&self) -> u64 {
        self.state.lock().taken_end
    }

    pub(super) fn ended(&self) -> Option<SessionEnd> {
        if !self.has_ended.load(Ordering::Acquire) {
            return None;
        }
        self.state.lock().end.as_deref().cloned()
    }

    pub(super) fn poll_end(&self, context: &Context<'_>) -> Poll<SessionEnd> {
        let mut state = self.state.lock();
        state.wait(context);
        let end = state.end.as_deref().cloned();
        end.map_or(Poll::Pending, Poll::Ready)
    }

    /// The answer to `Fetch::Subscriptions`, or the end of the connection.
    pub(super) fn poll_subscriptions(
        &self,
        context: &Context<'_>,
    ) -> Poll<Result<StoredSubscriptions, SessionEnd>> {
        let mut state = self.state.lock();
        state.wait(context);
        match (state.subscriptions.take(), &state.end) {
            (_, Some(end)) => Poll::Ready(Err(SessionEnd::clone(end))),
            (Some(stored), None) => Poll::Ready(Ok(*stored)),
            (None, None) => Poll::Pending,
        }
    }

    /// Takes the next message. If there is none, the context is woken when there is.
    pub(super) fn take(&self, context: &Context<'_>) -> Taking {
        let mut state = self.state.lock();
        let message = state.messages.pop_front();
        match &message {
            Some(message) => state.taken_end = message.entry.number + 1,
            None => state.wait(context),
        }
        let has_asked =
            state.messages.is_empty() && state.fetch == Fetch::Nothing && state.end.is_none();
        if has_asked {
            state.messages = VecDeque::new();
            state.fetch = Fetch::MessagesFrom(state.fetched_end);
        }
        Taking { message, has_asked }
    }

    /// Takes the answer to `Fetch::MessagesFrom`, which covers the numbers below `end`.
    pub(super) fn fill(&self, messages: VecDeque<Fetched>, end: u64, answer: u64) {
        self.change(|state| {
            if matches!(state.fetch, Fetch::MessagesFrom(_)) {
                state.fetch = Fetch::Nothing;
                (state.messages, state.fetched_end, state.filled) = (messages, end, answer);
            }
        });
    }

    pub(super) fn resume(&self, subscriptions: StoredSubscriptions) {
        self.change(|state| {
            if state.fetch == Fetch::Subscriptions {
                state.fetch = Fetch::Nothing;
                state.subscriptions = Some(Box::new(subscriptions));
            }
        });
    }

    /// Ends the connection. The first reason is kept.
    pub(super) fn end(&self, end: SessionEnd) {
        self.change(|state| {
            state.end.get_or_insert_with(|| Box::new(end));
            (state.messages, state.fetch) = (VecDeque::new(), Fetch::Nothing);
            self.has_ended.store(true, Ordering::Release);
        });
    }

    /// The number of the answer whose messages wait here; `None` if none do.
    pub(super) fn filled(&self) -> Option<u64> {
        let state = self.state.lock();
        (!state.messages.is_empty()).then_some(state.filled)
    }

    /// Forgets the waiting messages. They are fetched again when the connection wants one.
    pub(super) fn evict(&self) {
        let mut state = self.state.lock();
        if let Some(first) = std::mem::take(&mut state.messages).front() {
            state.fetched_end = first.entry.number;
        }
    }

    fn change(&self, change: impl FnOnce(&mut MailboxState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl MailboxState {
    fn wait(&mut self, context: &Context<'_>) {
        match &mut self.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => self.waker = Some(context.waker().clone()),
        }
    }
}
