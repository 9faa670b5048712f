//! Fetches from the leader of a home shard what this node's connections wait for.
//!
//! A poll carries the new fetches and waits at the leader, which answers each fetch once. A second
//! poll may overlap it, so that new fetches need not wait; the order of the answers does not
//! matter, because a connection has one fetch at a time. After any failure the node begins a new
//! feed with the fetches of all connections. The mailboxes know their positions, so nothing is
//! skipped or repeated.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_engine::client_sessions::{ConnectionEnd, Farewell};
use millrace_types::{Offset, Refusal};

use super::ClientSessions;
use super::api::SessionEnd;
use super::calls::{FeedAnswer, FeedPoll, SessionCall, SessionReply};
use super::feeds::SILENCE_MAX;
use super::link::HomeLink;
use super::mailbox::{Fetched, FetchedBody, Mailbox};
use super::order::unexpected;
use super::sending::{PAUSE_MAX, PAUSE_MIN};
use crate::services::live::message::LiveMessage;
use crate::shards::core::Core;

/// How long connections stay open after the last confirmed poll was sent. They are closed before
/// the shard ends them; the difference allows for slow clocks and for closing.
const LEASE: Duration = SILENCE_MAX.saturating_sub(Duration::from_secs(2));
/// Age of the lease from which on polls renew it.
const RENEW_AFTER: Duration = Duration::from_millis(500);
/// Upper bound of the fetches in one poll.
const FETCHES_MAX: usize = 8_192;

/// The answer to a poll, and when the poll was sent if it renews the lease.
type Polled = Result<(FeedAnswer, Option<Instant>), Refusal>;

/// Runs until the node stops.
pub(super) async fn run(sessions: Arc<ClientSessions>, link: Arc<HomeLink>) {
    let (mut pause, mut answers) = (PAUSE_MIN, 0);
    loop {
        while link.state().connections.is_empty() {
            link.has_fetches.notified().await;
        }
        let before = answers;
        if let Err(refusal) = follow(&sessions, &link, &mut answers).await {
            tracing::debug!(shard = %link.shard, %refusal, "a poll for client sessions failed");
            pause = match answers > before {
                true => PAUSE_MIN,
                false => PAUSE_MAX.min(pause * 2),
            };
            sessions.host.sleep(pause).await;
        }
    }
}

/// Closes the link's connections whenever its lease has ended. Runs until the node stops.
pub(super) async fn guard_lease(core: Arc<Core>, link: Arc<HomeLink>) {
    loop {
        let (confirmed, connections) = {
            let state = link.state();
            (state.confirmed, state.connections.len())
        };
        let Some(confirmed) = confirmed.filter(|_| connections > 0) else {
            link.has_connections.notified().await;
            continue;
        };
        let left = (confirmed + LEASE).saturating_duration_since(core.host.now());
        if left.is_zero() {
            tracing::warn!(shard = %link.shard, connections,
                "no leader of the shard answers; the clients of its sessions are disconnected");
            link.close_all(&SessionEnd::CutOff, Farewell::WithWill);
        } else {
            core.host.sleep(left).await;
        }
    }
}

/// Polls one feed until a poll fails or no connection is left.
async fn follow(
    sessions: &ClientSessions,
    link: &HomeLink,
    answers: &mut u64,
) -> Result<(), Refusal> {
    let feed = sessions.host.random().unwrap_or(*answers);
    {
        let mut state = link.state();
        state.fetches = state.connections.keys().copied().collect();
    }
    let mut polls: Vec<BoxFuture<'_, Polled>> = Vec::new();
    let mut is_open = false;
    loop {
        let has_room = polls.len() <= usize::from(is_open);
        let is_due = {
            let state = link.state();
            !state.fetches.is_empty() || (polls.is_empty() && !state.connections.is_empty())
        };
        if has_room && is_due {
            let mut poll = next_poll(link, feed, sessions.host.now());
            poll.opens = !is_open;
            polls.push(send(sessions, link, poll).boxed());
            continue;
        }
        if polls.is_empty() {
            return Ok(());
        }
        tokio::select! {
            biased;
            polled = first_of(&mut polls) => {
                let (answer, confirmed) = polled?;
                is_open = true;
                *answers += 1;
                distribute(link, answer, confirmed, *answers);
            }
            () = link.has_fetches.notified(), if has_room => {}
        }
    }
}

fn next_poll(link: &HomeLink, feed: u64, now: Instant) -> FeedPoll {
    let (mut state, mut fetches) = (link.state(), Vec::new());
    while fetches.len() < FETCHES_MAX
        && let Some(epoch) = state.fetches.pop_first()
    {
        fetches.extend(state.connections.get(&epoch).map(|it| (epoch, it.fetch())));
    }
    FeedPoll {
        host: link.host,
        feed,
        opens: false,
        renews: (state.confirmed).is_none_or(|confirmed| now >= confirmed + RENEW_AFTER),
        fetches,
    }
}

async fn send(sessions: &ClientSessions, link: &HomeLink, poll: FeedPoll) -> Polled {
    let sent = poll.renews.then(|| sessions.host.now());
    let call = SessionCall::Poll(poll);
    match sessions.call_home(link.shard, call, Bytes::new()).await? {
        SessionReply::Feed(answer) => Ok((answer, sent)),
        SessionReply::RetainedFeed(mut answer, all) => {
            for ((_, stored), more) in answer.subscriptions.iter_mut().zip(all) {
                (stored.retained, stored.window_end) = more;
            }
            Ok((answer, sent))
        }
        _ => Err(unexpected()),
    }
}

/// Removes the first poll that has ended. The order is fixed, for simulations.
async fn first_of(polls: &mut Vec<BoxFuture<'_, Polled>>) -> Polled {
    poll_fn(|context| {
        for at in 0..polls.len() {
            if let Poll::Ready(polled) = polls[at].poll_unpin(context) {
                drop(polls.remove(at));
                return Poll::Ready(polled);
            }
        }
        Poll::Pending
    })
    .await
}

/// Puts an answer into the mailboxes.
fn distribute(link: &HomeLink, mut answer: FeedAnswer, confirmed: Option<Instant>, number: u64) {
    {
        let mut state = link.state();
        state.confirmed = state.confirmed.max(confirmed);
        state.shortage = answer.shortage.take();
    }
    evict(link);
    let bodies = decode_bodies(link, &mut answer);
    let mailbox = |epoch| link.state().connections.get(&epoch).cloned();
    for (epoch, end) in answer.ended {
        let end = match end {
            ConnectionEnd::TakenOver if millrace_types::mutant!(TakeoverNotTold) => continue,
            ConnectionEnd::TakenOver => SessionEnd::TakenOver,
            ConnectionEnd::Deleted => SessionEnd::Deleted,
            ConnectionEnd::HostGone => SessionEnd::CutOff,
        };
        mailbox(epoch).inspect(|mailbox| mailbox.end(end));
    }
    for (epoch, subscriptions) in answer.subscriptions {
        mailbox(epoch).inspect(|mailbox| mailbox.resume(subscriptions));
    }
    for (epoch, entries) in answer.messages {
        let end = entries.last().map_or(0, |last| last.number + 1);
        // A message whose body is gone belongs to a session that has ended.
        let fetched = entries.into_iter().filter_map(|entry| {
            let body = match entry.is_received {
                true => None,
                false => Some(Arc::clone(bodies.get(&entry.body)?)),
            };
            Some(Fetched { entry, body })
        });
        mailbox(epoch).inspect(|mailbox| mailbox.fill(fetched.collect(), end, number));
    }
}

fn decode_bodies(link: &HomeLink, answer: &mut FeedAnswer) -> BTreeMap<Offset, Arc<FetchedBody>> {
    let bodies = std::mem::take(&mut answer.bodies).into_iter();
    let decoded = bodies.filter_map(|body| {
        let Some(message) = LiveMessage::decode(body.record.0) else {
            let (shard, offset) = (link.shard, body.offset);
            tracing::error!(%shard, %offset, "a message of an inbox cannot be decoded");
            return None;
        };
        let fetched = FetchedBody::new(message, body.uses, &link.fetched_bytes);
        Some((body.offset, Arc::new(fetched)))
    });
    decoded.collect()
}

/// If the mailboxes exceed their budget, empties those that were filled first, down to half of it.
/// So clients that do not read cannot keep others from fetching.
fn evict(link: &HomeLink) {
    let used = || link.fetched_bytes.load(Ordering::Relaxed);
    if used() <= link.fetched_bytes_max {
        return;
    }
    let all: Vec<Arc<Mailbox>> = link.state().connections.values().cloned().collect();
    let filled = all.iter().filter_map(|it| Some((it.filled()?, it)));
    let mut filled: Vec<_> = filled.collect();
    filled.sort_by_key(|(answer, _)| *answer);
    let oldest = filled.into_iter();
    let oldest = oldest.take_while(|_| used() > link.fetched_bytes_max / 2);
    oldest.for_each(|(_, mailbox)| mailbox.evict());
}
