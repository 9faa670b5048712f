//! The task that keeps the messages of `basic.get`. Their leases end by time, so it renews them
//! until the client settles them or the channel ends.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use millrace_cluster::{SETTLE_TAGS_MAX, Settle, SettleTag};
use millrace_types::Refusal;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::holder::{Notice, Order, Post, is_late, release, settlement};
use crate::client::{Client, general_fault};
use crate::wire::Verdict;

/// Time after which the messages return if this node has died.
pub(super) const LEASE: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(3);

pub(super) async fn hold(mut post: Post) {
    let client = &*post.outlet.client;
    let mut held: HashSet<Bytes> = HashSet::new();
    let mut ticks = interval(RENEW_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut orders = Vec::new();
        let mut tags: Vec<SettleTag> = tokio::select! {
            biased;
            _ = ticks.tick() => held.iter().cloned().map(extension).collect(),
            received = post.orders.recv_many(SETTLE_TAGS_MAX) => {
                if received.is_empty() {
                    break;
                }
                orders = received;
                Vec::new()
            }
        };
        let mut flushes = Vec::new();
        for order in orders {
            match order {
                Order::Hold(tag) => drop(held.insert(tag)),
                Order::Forget(tag) => drop(held.remove(&tag)),
                Order::Settle(tag) => {
                    held.remove(&tag.tag);
                    tags.push(tag);
                }
                Order::Flush(done) => flushes.push(done),
                Order::Window(_) | Order::Cancel(_) => {}
            }
        }
        if let Err(refusal) = settle(client, &tags).await {
            post.outlet.notify(Notice::Failed(general_fault(&refusal)));
            break;
        }
    }
    let give_back = |tag| match client.lost.is_cancelled() {
        true => settlement(tag, Verdict::Requeue),
        false => release(tag),
    };
    let tags: Vec<SettleTag> = held.into_iter().map(give_back).collect();
    // Leases that cannot be given back end by themselves.
    drop(timeout(LEASE, settle(client, &tags)).await);
}

fn extension(tag: Bytes) -> SettleTag {
    let (settle, lease) = (Settle::Extend, Some(LEASE));
    SettleTag { tag, settle, lease }
}

pub(super) async fn settle(client: &Client, tags: &[SettleTag]) -> Result<(), Refusal> {
    for part in tags.chunks(SETTLE_TAGS_MAX) {
        let caller = client.caller();
        let results = client.cluster.settle_own(&caller, part.to_vec()).await?;
        let mut refusals = results.into_iter().filter_map(Result::err);
        refusals.find(|it| !is_late(it)).map_or(Ok(()), Err)?;
    }
    Ok(())
}
