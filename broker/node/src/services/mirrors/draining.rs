//! Stops the source's deliveries for a planned promotion, and waits for its workers. A queue that
//! pauses can lose messages to a time to live or a limit, so perishable queues stop last. Messages
//! can have their own time to live, so in both turns the queues with slow workers stop first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::HandoverStage;
use millrace_types::{Address, Refusal};

use super::driver::LinkDriver;
use super::promoting::{AttemptNumber, FINISH_WITHIN};

/// A worker is slow if it holds a message for this long.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// For each turn: whether it includes perishable queues, and how long after the beginning of the
/// first it stops queues one by one. The rest of the promotion's deadline is for what follows.
const TURNS: [(bool, Duration); 2] = [
    (false, Duration::from_secs(45)),
    (true, Duration::from_secs(100)),
];

/// When the workers of each queue have had their time.
type WorkerDeadlines = BTreeMap<Address, Instant>;

impl LinkDriver {
    pub(super) async fn drain_source(&self, attempt: AttemptNumber) -> Result<(), Refusal> {
        let host = &self.mirrors.host;
        let (began, mut stopped) = (host.now(), BTreeMap::new());
        for (is_last, within) in TURNS {
            self.drain_slow(attempt, is_last, began + within, &mut stopped)
                .await?;
            let turn = self.turn(is_last)?;
            self.drain(attempt, &turn, &mut stopped).await?;
            let has_time = |queue: &Address| stopped.get(queue).is_some_and(|it| host.now() < *it);
            let until = host.now() + FINISH_WITHIN;
            while let Some(busy) = self.find(|at, it| it.leased > 0 && has_time(at)).await?
                && host.now() < until
            {
                self.wait(still_held(&busy)).await;
            }
        }
        Ok(())
    }

    /// The objects that stop in the first or last turn, in order. Clients can declare more.
    fn turn(&self, is_last: bool) -> Result<Vec<Address>, Refusal> {
        let (mut all, view) = (self.copied()?, self.mirrors.view());
        let topology = view.topology()?;
        all.retain(|it| is_last || !topology.is_perishable(it));
        Ok(all)
    }

    /// Stops those of the objects that still deliver.
    async fn drain(
        &self,
        attempt: AttemptNumber,
        some: &[Address],
        stopped: &mut WorkerDeadlines,
    ) -> Result<(), Refusal> {
        let new = Vec::from_iter(some.iter().filter(|it| !stopped.contains_key(it)).cloned());
        if !new.is_empty() {
            let source = &self.source;
            source.stop(attempt, HandoverStage::Draining, &new).await?;
            let until = self.mirrors.host.now() + FINISH_WITHIN;
            stopped.extend(new.into_iter().map(|it| (it, until)));
        }
        Ok(())
    }

    /// Stops the queues that have slow workers, until all these have finished or had their time.
    async fn drain_slow(
        &self,
        attempt: AttemptNumber,
        is_last: bool,
        end: Instant,
        stopped: &mut WorkerDeadlines,
    ) -> Result<(), Refusal> {
        let (source, host) = (&self.source, &self.mirrors.host);
        let survey = || async {
            let (mut held, turn) = (source.survey().await?.held, self.turn(is_last)?);
            held.retain(|queue, _| turn.binary_search(queue).is_ok());
            Ok::<_, Refusal>(held)
        };
        let mut held = survey().await?;
        while !held.is_empty() && host.now() < end {
            host.sleep(SLOW_AFTER).await;
            let before = std::mem::replace(&mut held, survey().await?);
            let slow = held.iter().filter(|(queue, now)| {
                let before = before.get(*queue);
                before.is_some_and(|it| it.contains(now.start()) || it.contains(now.end()))
                    && stopped.get(*queue).is_none_or(|it| host.now() < *it)
            });
            let slow = Vec::from_iter(slow.map(|it| it.0.clone()));
            let Some(why) = slow.first().map(still_held) else {
                break;
            };
            self.drain(attempt, &slow, stopped).await?;
            self.wait(why).await;
        }
        Ok(())
    }
}

fn still_held(queue: &Address) -> String {
    format!("workers at the source still hold messages of {queue}")
}
