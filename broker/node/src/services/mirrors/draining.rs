//! Stops the source's deliveries for a planned promotion, and waits for workers. A stopped queue
//! still takes messages, and can lose them to a time to live or a limit. So every wait ends early
//! if one is running out of leeway: a job that is done twice is better than one that is never done.
//! To make that rare, perishable queues stop last, and in both turns those with slow workers first.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::HandoverStage;
use millrace_engine::mirror::Leeway;
use millrace_types::{Address, Refusal};

use super::driver::LinkDriver;
use super::promoting::AttemptNumber;
use super::wire::SourceSurvey;

/// A worker is slow if it holds a message for this long.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// Every wait may take this long, which is enough for most workers.
const WAIT_MIN: Duration = Duration::from_millis(500);
const WORKERS: Patience = Patience::new(30, 33);

/// For each turn: whether it includes perishable queues, and how long after the beginning of the
/// first it stops queues one by one. The rest of the promotion's deadline is for what follows.
const TURNS: [(bool, Duration); 2] = [
    (false, Duration::from_secs(45)),
    (true, Duration::from_secs(100)),
];

/// When a wait ends at the latest.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    pub(super) time: Duration,
    /// The part of its leeway that a stopped queue may have used up since it has stopped.
    percent: u64,
}

impl Patience {
    pub(super) const fn new(seconds: u64, percent: u64) -> Self {
        let time = Duration::from_secs(seconds);
        Self { time, percent }
    }
}

/// The time from the stop of the first queue until the source takes no more messages.
pub(super) struct SourcePause<'a> {
    driver: &'a LinkDriver,
    attempt: AttemptNumber,
    /// When the workers of each stopped queue have had their time.
    deadlines: BTreeMap<Address, Instant>,
    /// The most that each queue has had since just before its stop.
    leeways: BTreeMap<Address, Leeway>,
    /// The largest part of its leeway that a queue has used up.
    used_percent: u64,
}

impl<'a> SourcePause<'a> {
    pub(super) const fn new(driver: &'a LinkDriver, attempt: AttemptNumber) -> Self {
        Self {
            driver,
            attempt,
            deadlines: BTreeMap::new(),
            leeways: BTreeMap::new(),
            used_percent: 0,
        }
    }

    pub(super) async fn drain_source(&mut self) -> Result<(), Refusal> {
        let (driver, began) = (self.driver, self.now());
        for (is_last, within) in TURNS {
            self.drain_slow(is_last, began + within).await?;
            self.drain(&self.turn(is_last)?).await?;
            let since = self.now();
            while let Some(busy) =
                (driver.find(|at, it| it.leased > 0 && self.has_time(at))).await?
                && self.may_wait(since, WORKERS).await?
            {
                driver.wait(still_held(&busy)).await;
            }
        }
        Ok(())
    }

    /// Whether a wait that began at some time may go on.
    pub(super) async fn may_wait(&mut self, since: Instant, of: Patience) -> Result<bool, Refusal> {
        self.survey().await?;
        let waited = self.now() - since;
        Ok(waited < WAIT_MIN || waited < of.time && self.used_percent < of.percent)
    }

    async fn survey(&mut self) -> Result<SourceSurvey, Refusal> {
        let survey = self.driver.source.survey().await?;
        (self.leeways).retain(|queue, it| it.is_stopped || survey.leeways.contains_key(queue));
        for (queue, left) in &survey.leeways {
            // An earlier try may have stopped the queue, and it is unknown what it had then.
            let first = (self.deadlines.is_empty()).then_some(Leeway::WHOLE);
            let most = self.leeways.entry(queue.clone());
            let used = most.or_insert(first.unwrap_or_default()).follow(*left);
            if (self.used_percent + 1..=used).contains(&WORKERS.percent) {
                tracing::warn!(%queue, "the promotion hurries, so that this queue loses nothing");
            }
            self.used_percent = self.used_percent.max(used);
        }
        Ok(survey)
    }

    fn now(&self) -> Instant {
        self.driver.mirrors.host.now()
    }

    fn has_time(&self, queue: &Address) -> bool {
        self.deadlines.get(queue).is_some_and(|it| self.now() < *it)
    }

    /// The objects that stop in the first or last turn, in order. Clients can declare more.
    fn turn(&self, is_last: bool) -> Result<Vec<Address>, Refusal> {
        let (mut all, view) = (self.driver.copied()?, self.driver.mirrors.view());
        let topology = view.topology()?;
        all.retain(|it| is_last || !topology.is_perishable(it));
        Ok(all)
    }

    /// Stops those of the objects that still deliver.
    async fn drain(&mut self, some: &[Address]) -> Result<(), Refusal> {
        let new = some.iter().filter(|it| !self.deadlines.contains_key(it));
        let (new, source) = (Vec::from_iter(new.cloned()), &self.driver.source);
        if !new.is_empty() {
            (source.stop(self.attempt, HandoverStage::Draining, &new)).await?;
            let until = self.now() + WORKERS.time;
            self.deadlines.extend(new.into_iter().map(|it| (it, until)));
        }
        Ok(())
    }

    /// Stops the queues that have slow workers, until all these have finished or had their time.
    async fn drain_slow(&mut self, is_last: bool, end: Instant) -> Result<(), Refusal> {
        let mut before = BTreeMap::new();
        loop {
            let (mut held, turn) = (self.survey().await?.held, self.turn(is_last)?);
            held.retain(|queue, _| turn.binary_search(queue).is_ok());
            if held.is_empty() || self.now() >= end || self.used_percent >= WORKERS.percent {
                return Ok(());
            }
            if !before.is_empty() {
                let slow = held.iter().filter(|(queue, now)| {
                    let before: Option<&RangeInclusive<_>> = before.get(*queue);
                    before.is_some_and(|it| it.contains(now.start()) || it.contains(now.end()))
                        && (self.has_time(queue) || !self.deadlines.contains_key(queue))
                });
                let slow = Vec::from_iter(slow.map(|it| it.0.clone()));
                let Some(why) = slow.first().map(still_held) else {
                    return Ok(());
                };
                self.drain(&slow).await?;
                self.driver.wait(why).await;
            }
            before = held;
            self.driver.mirrors.host.sleep(SLOW_AFTER).await;
        }
    }
}

fn still_held(queue: &Address) -> String {
    format!("workers at the source still hold messages of {queue}")
}
