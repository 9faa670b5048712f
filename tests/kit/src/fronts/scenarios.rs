//! The scenarios. Each starts a cluster of its own, and ends with a good ledger and empty queues.
//! An error says what the front or its driver has done wrong.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::actor::{Actor, BATCH};
use super::driver::{Answer, Driver, Front};
use super::fixture::{DELIVERIES_MAX, LIMIT, NAMESPACE, ORDERED, PLAIN, STRICT, run};
use super::load::under_load;
use crate::ledger::{Copies, Outcome};
use crate::wait::until;

/// The smallest quota that brokers take.
const QUOTA_BYTES: usize = 1 << 20;
/// Number of batches whose payloads fill the quota.
const QUOTA_BATCHES: usize = 5;
/// A quota must refuse within this many batches. Each node counts for itself between two exchanges,
/// so three nodes together may take three times the quota.
const QUOTA_BATCHES_MAX: usize = 3 * (QUOTA_BATCHES + 1) + 1;

fn open() -> Value {
    json!({"mode": "Open"})
}

/// Under load, the leader of each queue is killed in turn. Clients go on while it is away.
pub async fn a_killed_leader_loses_nothing<F: Front>() -> Result<()> {
    run::<F>(open(), async |nodes, fixture| {
        under_load(fixture, async |load| {
            let mut away = None;
            for queue in [ORDERED, PLAIN] {
                if let Some(node) = away {
                    nodes.start(node).await?;
                    fixture.service.add(fixture.addresses[node]);
                    fixture.tell(&format!("node {node} serves again"));
                }
                nodes.whole().await?;
                let leader = nodes.leader_of(&queue.address()).await?;
                load.publishes_to(queue).await?;
                nodes.kill(leader);
                fixture.service.remove(fixture.addresses[leader]);
                fixture.tell(&format!("node {leader} is killed"));
                away = Some(leader);
                load.goes_on().await?;
            }
            Ok(())
        })
        .await?;
        fixture.judge().await.map(drop)
    })
    .await
}

/// Under load, each node is stopped gracefully and started again, as in an upgrade.
pub async fn a_rolling_restart_loses_nothing<F: Front>() -> Result<()> {
    run::<F>(open(), async |nodes, fixture| {
        under_load(fixture, async |load| {
            for node in 0..nodes.len() {
                nodes.whole().await?;
                fixture.service.remove(fixture.addresses[node]);
                fixture.tell(&format!("node {node} is asked to stop"));
                nodes.stop(node).await?;
                fixture.tell(&format!("node {node} has stopped"));
                nodes.start(node).await?;
                fixture.tell(&format!("node {node} serves again"));
                fixture.service.add(fixture.addresses[node]);
                load.goes_on().await?;
            }
            Ok(())
        })
        .await?;
        fixture.judge().await.map(drop)
    })
    .await
}

/// A consumer fails a whole batch, and gets it back as a whole. One half succeeds then, and the
/// other fails until it is in the dead-letter queue.
pub async fn a_failed_batch_is_retried_and_then_dead<F: Front>() -> Result<()> {
    const HALF: usize = BATCH / 2;
    run::<F>(open(), async |_, fixture| {
        let mut client = fixture.client(STRICT).await?;
        let mut dead_letters = fixture.client(STRICT.dead()).await?;
        client.publish().await?;
        let batch = client.gather(BATCH).await?;
        client.fail(&batch).await?;

        let batch = client.gather(BATCH).await?;
        client.accept(&batch[..HALF]).await?;
        client.fail(&batch[HALF..]).await?;
        for _ in 2..DELIVERIES_MAX {
            let rest = client.gather(HALF).await?;
            client.fail(&rest).await?;
        }

        fixture.drain(&mut client).await?;
        fixture.drain(&mut dead_letters).await?;
        // The ledger counts a dead letter as another message that has to arrive.
        let delivered = fixture.judge().await?.delivered;
        ensure!(
            delivered == (BATCH + HALF) as u64,
            "{delivered} have arrived"
        );
        Ok(())
    })
    .await
}

/// A consumer dies while it holds a batch. Another one gets all of it, and none is a dead letter.
pub async fn the_batch_of_a_dead_consumer_goes_to_its_successor<F: Front>() -> Result<()> {
    run::<F>(open(), async |_, fixture| {
        let mut first = fixture.client(PLAIN).await?;
        let mut successor = fixture.client(PLAIN).await?;
        first.publish().await?;
        first.gather(BATCH).await?;
        first.driver.die().await?;
        fixture.tell("the consumer is dead");

        // Some programs settle nothing before they have a whole batch.
        let batch = successor.gather(BATCH).await?;
        successor.accept(&batch).await?;
        fixture.drain(&mut successor).await?;
        let again = fixture.judge().await?.redelivered;
        ensure!(again >= BATCH as u64, "only {again} were delivered again");
        Ok(())
    })
    .await
}

/// In mode `Enforce` without any rights, a ServiceAccount of the queue's namespace publishes, sees
/// the backlog and consumes. One of another namespace, and a client that has not logged in, can do
/// nothing.
pub async fn default_rights_admit_only_the_own_namespace<F: Front>() -> Result<()> {
    run::<F>(json!({"mode": "Enforce"}), async |_, fixture| {
        let mut member = fixture.account(STRICT, NAMESPACE).await?;
        let mut foreign = fixture.account(STRICT, "finance").await?;
        let mut anonymous = fixture.client(STRICT).await?;
        member.publish().await?;

        can_do_nothing(&mut foreign, F::HABITS.unauthorized).await?;
        can_do_nothing(&mut anonymous, F::HABITS.unauthenticated).await?;
        // Further messages have to be copies of the member's: the ledger knows the refused ones.
        let stored = fixture.stored(STRICT).await?;
        let is_right = match F::HABITS.plain_copies {
            Copies::One => stored == BATCH as u64,
            Copies::OneOrMore => stored >= BATCH as u64,
        };
        ensure!(is_right, "{stored} messages are stored");
        let backlog = member.driver.backlog(STRICT).await?;
        ensure!(backlog == Ok(stored), "the member sees {backlog:?}");

        let mut held = Vec::new();
        while held.len() < BATCH {
            held.extend(member.take().await?);
        }
        for batch in held.chunks(BATCH) {
            member.fail(batch).await?;
        }
        fixture.drain(&mut member).await?;
        fixture.judge().await.map(drop)
    })
    .await
}

async fn can_do_nothing(client: &mut Actor<impl Driver>, refusal: &str) -> Result<()> {
    for answer in client.try_publish().await? {
        ensure!(is_refused(&answer, refusal), "not {refusal}: {answer:?}");
    }
    // The queue has messages, so an empty batch only means that the reply has not come yet.
    let taken = until("a reply to the consumer", LIMIT, async || {
        let taken = client.driver.take(client.queue, BATCH).await?;
        let is_pending = taken.as_ref().is_ok_and(Vec::is_empty);
        Ok((!is_pending).then(|| taken.map(drop)))
    })
    .await?;
    let counted = client.driver.backlog(client.queue).await?.map(drop);
    for (call, result) in [("take", taken), ("backlog", counted)] {
        let is_right = result == Err(refusal.to_owned());
        ensure!(is_right, "{call}: not {refusal}: {result:?}");
    }
    Ok(())
}

/// A namespace publishes until its quota of bytes refuses. What was refused is not stored, and once
/// the rest is consumed, it can publish again.
pub async fn a_quota_refuses_until_messages_are_consumed<F: Front>() -> Result<()> {
    let bytes = QUOTA_BYTES.to_string();
    let access = json!({"mode": "Open", "quotas": {"default": {"bytes": bytes}}});
    run::<F>(access, async |_, fixture| {
        let mut client = fixture.client(STRICT).await?;
        client.message_bytes = QUOTA_BYTES / (QUOTA_BATCHES * BATCH);
        let mut batches = 0;
        while is_within_quota::<F>(&mut client).await? {
            batches += 1;
            ensure!(batches < QUOTA_BATCHES_MAX, "the quota refuses nothing");
        }
        // Keys and headers count, too, so the last batch of the quota does not fit.
        ensure!(batches >= QUOTA_BATCHES - 1, "only {batches} batches fit");
        let (stored, told) = (
            fixture.stored(STRICT).await?,
            client.driver.backlog(STRICT).await?,
        );
        ensure!(told == Ok(stored), "{stored} are stored, not {told:?}");
        fixture.tell(&format!("the quota refuses with {stored} messages stored"));

        fixture.drain(&mut client).await?;
        until("the quota to admit a batch", LIMIT, async || {
            Ok(is_within_quota::<F>(&mut client).await?.then_some(()))
        })
        .await?;
        fixture.drain(&mut client).await?;
        fixture.judge().await.map(drop)
    })
    .await
}

/// Publishes a batch. Returns false if the quota has refused any of it; other errors fail.
async fn is_within_quota<F: Front>(client: &mut Actor<F::Driver>) -> Result<bool> {
    let mut answers = client.try_publish().await?;
    answers.retain(|answer| answer.outcome != Outcome::Acknowledged);
    let refusal = F::HABITS.over_quota;
    for answer in &answers {
        // If the lead moves during a publish, the quota may refuse only its repeat. The outcome is
        // then unknown, which the ledger allows for.
        let is_over_quota = answer.refusal.as_deref() == Some(refusal);
        ensure!(is_over_quota, "not {refusal}: {answer:?}");
    }
    Ok(answers.is_empty())
}

fn is_refused(answer: &Answer, refusal: &str) -> bool {
    answer.outcome == Outcome::Refused && answer.refusal.as_deref() == Some(refusal)
}
