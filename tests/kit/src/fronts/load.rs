//! Keeps publishers and consumers at work on a plain and an ordered queue while a scenario disturbs
//! the nodes. Every publish must be acknowledged, and no receive may fail.

use std::cell::Cell;

use anyhow::Result;
use futures::future::try_join_all;

use super::actor::BATCH;
use super::driver::{Front, Queue};
use super::fixture::{Fixture, LIMIT, ORDERED, PLAIN};
use crate::wait::until;

/// Consumers of each queue. Only rivals can break the order by key.
const CONSUMERS: [(Queue, usize); 2] = [(PLAIN, 1), (ORDERED, 2)];
/// A publisher waits while it is this many messages ahead, so that the end of the load is short.
const AHEAD_MAX: usize = 10 * BATCH;
/// It also waits while it is this many ahead of the other publisher, whose client may need minutes
/// to give up on a frozen node.
const LEAD_MAX: usize = 100 * BATCH;
/// Number of messages that show that a queue works.
const PROGRESS: usize = 3 * BATCH;

/// The progress of the clients.
pub(super) struct Load([Flow; 2]);

/// The clients of one queue.
struct Flow {
    queue: Queue,
    consumers: usize,
    acknowledged: Cell<usize>,
    taken: Cell<usize>,
    phase: Cell<Phase>,
}

/// What the publisher of a queue does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Publishing,
    Done,
}

/// Runs `disturb` under load, and then consumes what is left.
pub(super) async fn under_load<F: Front>(
    fixture: &Fixture<F>,
    disturb: impl AsyncFnOnce(&Load) -> Result<()>,
) -> Result<()> {
    let load = Load(CONSUMERS.map(|(queue, consumers)| Flow {
        queue,
        consumers,
        acknowledged: Cell::new(0),
        taken: Cell::new(0),
        phase: Cell::new(Phase::Waiting),
    }));
    let is_over = Cell::new(false);
    let flows = load.0.iter().map(async |flow| {
        let consumers = (0..flow.consumers).map(|_| flow.consume(fixture));
        let publisher = flow.publish(fixture, &load, &is_over);
        tokio::try_join!(publisher, try_join_all(consumers))
    });
    let disturbed = async {
        load.goes_on().await?;
        disturb(&load).await?;
        fixture.tell("the load ends");
        is_over.set(true);
        Ok(())
    };
    tokio::try_join!(try_join_all(flows), disturbed).map(drop)
}

impl Load {
    /// Waits until more messages are acknowledged and taken in each queue.
    pub(super) async fn goes_on(&self) -> Result<()> {
        let counts = || self.0.iter().flat_map(|it| [&it.acknowledged, &it.taken]);
        let wanted: Vec<usize> = counts().map(|count| count.get() + PROGRESS).collect();
        until("the load to go on", LIMIT, async || {
            let mut counts = counts().zip(&wanted);
            Ok(counts.all(|(is, wanted)| is.get() >= *wanted).then_some(()))
        })
        .await
    }

    /// Waits until a publish to a queue is under way. A fault shows most when it interrupts one.
    pub(super) async fn publishes_to(&self, queue: Queue) -> Result<()> {
        let is_busy = |flow: &Flow| flow.queue == queue && flow.phase.get() == Phase::Publishing;
        until("a publish", LIMIT, async || {
            Ok(self.0.iter().any(is_busy).then_some(()))
        })
        .await
    }
}

impl Flow {
    async fn publish<F: Front>(
        &self,
        fixture: &Fixture<F>,
        load: &Load,
        is_over: &Cell<bool>,
    ) -> Result<()> {
        let mut publisher = fixture.client(self.queue).await?;
        while !is_over.get() {
            self.phase.set(Phase::Publishing);
            publisher.publish().await?;
            self.phase.set(Phase::Waiting);
            self.acknowledged.update(|count| count + BATCH);
            until("consumers to keep up", LIMIT, async || {
                let count = self.acknowledged.get();
                let is_near = count < self.taken.get() + AHEAD_MAX
                    && load
                        .0
                        .iter()
                        .all(|it| count < it.acknowledged.get() + LEAD_MAX);
                Ok((is_near || is_over.get()).then_some(()))
            })
            .await?;
        }
        self.phase.set(Phase::Done);
        Ok(())
    }

    async fn consume<F: Front>(&self, fixture: &Fixture<F>) -> Result<()> {
        let mut consumer = fixture.client(self.queue).await?;
        while self.phase.get() != Phase::Done {
            let held = consumer.take().await?;
            consumer.accept(&held).await?;
            self.taken.update(|count| count + held.len());
        }
        fixture.drain(&mut consumer).await
    }
}
