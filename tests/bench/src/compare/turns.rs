//! Lets running systems take short turns at a scenario. In a round each system has one turn, and
//! the next round has the opposite order, so that a machine that slows down favours none of them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::time::Duration;

use anyhow::Result;

use super::brokers::Brokers;
use super::drive::{Load, Session, Turn};
use super::outcome::Outcome;
use super::scenario::{Course, Scenario, Setting};
use super::{Args, System, targets};
use crate::options::Options;

/// Scenarios that begin anew in each turn get turns that are this many times as long, and as many
/// times fewer: a backlog needs time to grow, and a leader to be replaced.
const LONG_TURN: u32 = 5;

/// A system with its scenario, and its results so far.
pub(super) struct Contender {
    pub(super) system: System,
    scenario: Scenario,
    load: Option<Box<dyn Load>>,
    /// One outcome for each round; none after a failure.
    pub(super) turns: Vec<Outcome>,
    /// True after a failure or a lost message.
    is_out: bool,
}

impl Contender {
    pub(super) const fn new(system: System, scenario: Scenario) -> Self {
        Self {
            system,
            scenario,
            load: None,
            turns: Vec::new(),
            is_out: false,
        }
    }
}

/// The clusters of all systems for one setting. They keep running from scenario to scenario.
pub(super) struct Clusters<'a> {
    options: &'a Options,
    args: &'a Args,
    setting: Setting,
    running: BTreeMap<System, Brokers>,
}

impl<'a> Clusters<'a> {
    pub(super) const fn new(options: &'a Options, args: &'a Args, setting: Setting) -> Self {
        Self {
            options,
            args,
            setting,
            running: BTreeMap::new(),
        }
    }

    /// Runs all rounds. A contender that fails prints the reason, and the others go on.
    pub(super) async fn compare(&mut self, scenario: &Scenario, contenders: &mut [Contender]) {
        let factor = if scenario.is_repeatable() {
            1
        } else {
            LONG_TURN
        };
        let rounds = if self.args.quick { 5 } else { self.args.turns };
        let time = Duration::from_secs(self.args.seconds) * factor;
        let time = self.options.scaled_time(time);
        if scenario.own_cluster {
            self.running.retain(|system, _| !system.is_millrace());
        }
        // All start before the first turn, so that each turn has the same idle neighbours.
        for contender in contenders.iter_mut() {
            let prepared = self.prepare(contender).await;
            self.note(contender, prepared);
        }
        for round in 0..rounds.div_ceil(factor) {
            for index in order(contenders.len(), round) {
                let contender = &mut contenders[index];
                if !contender.is_out {
                    let taken = self.take_turn(contender, time).await;
                    self.note(contender, taken);
                }
            }
        }
        for contender in contenders {
            if let Err(error) = self.close(contender).await {
                println!("  {:9} cannot clean up: {error:#}", contender.system.name());
                self.running.remove(&contender.system);
            }
        }
        self.running.retain(|system, _| {
            *system != System::Reference && !(scenario.own_cluster && system.is_millrace())
        });
    }

    fn note(&mut self, contender: &mut Contender, result: Result<()>) {
        if let Err(error) = result {
            println!("  {:9} FAILED: {error:#}", contender.system.name());
            contender.is_out = true;
            contender.turns.clear();
            contender.load = None;
            self.running.remove(&contender.system);
        }
    }

    async fn take_turn(&mut self, contender: &mut Contender, time: Duration) -> Result<()> {
        self.prepare(contender).await?;
        // What the previous system has left for the disk to write would slow this one down.
        let dir = &self.options.dir;
        rustix::fs::syncfs(File::open(dir)?)?;
        let brokers = &self.running[&contender.system];
        let load = contender.load.as_mut().expect("it is prepared");
        let outcome = load.take(Turn { brokers, dir, time }).await?;
        println!("  {:9} {outcome}", contender.system.name());
        contender.is_out = outcome.lost > 0;
        contender.turns.push(outcome);
        if !contender.scenario.is_repeatable() {
            self.close(contender).await?;
        }
        Ok(())
    }

    async fn close(&mut self, contender: &mut Contender) -> Result<()> {
        let Some(mut load) = contender.load.take() else {
            return Ok(());
        };
        if contender.scenario.course == Course::LeaderKilled {
            self.running.remove(&contender.system);
            return Ok(());
        }
        load.close().await
    }

    /// Starts the brokers and the clients, unless they run.
    async fn prepare(&mut self, contender: &mut Contender) -> Result<()> {
        let system = contender.system;
        if let Entry::Vacant(entry) = self.running.entry(system) {
            let mut options = self.options.clone();
            if let (System::Baseline, Some(binary)) = (system, &self.args.baseline) {
                options.binary.clone_from(binary);
            }
            entry.insert(Brokers::start(&options, &self.args.peers, system, self.setting).await?);
        }
        if contender.load.is_none() {
            contender.load = Some(self.open(system, &contender.scenario).await?);
        }
        Ok(())
    }

    async fn open(&self, system: System, scenario: &Scenario) -> Result<Box<dyn Load>> {
        // Java compiles what runs often, and reaches its speed only then.
        let seconds = if system == System::Kafka { 20 } else { 2 };
        let warm_up = self.options.scaled_time(Duration::from_secs(seconds));
        let mut scenario = scenario.clone();
        if scenario.backlog > 0 {
            scenario.backlog = self.options.scaled(scenario.backlog);
        }
        let scenario = &scenario;
        let load: Box<dyn Load> = match system {
            System::Millrace | System::Baseline | System::Reference => {
                let cluster = self.running[&system].own()?;
                let target = targets::millrace::Millrace::new(cluster, scenario);
                Box::new(Session::open(scenario, target, warm_up).await?)
            }
            #[cfg(feature = "peers")]
            System::Nats => {
                let target = targets::nats::Nats::new(self.setting.nodes, scenario);
                Box::new(Session::open(scenario, target, warm_up).await?)
            }
            #[cfg(feature = "peers")]
            System::Kafka => {
                let home = self.args.peers.home()?.to_path_buf();
                let target = targets::kafka::Kafka::new(self.setting.nodes, scenario, home);
                Box::new(Session::open(scenario, target, warm_up).await?)
            }
            #[cfg(feature = "peers")]
            System::Rabbitmq => {
                let target = targets::rabbitmq::RabbitMq::new(self.setting.nodes, scenario);
                Box::new(Session::open(scenario, target, warm_up).await?)
            }
            #[cfg(not(feature = "peers"))]
            System::Nats | System::Kafka | System::Rabbitmq => {
                anyhow::bail!("this program was built without the clients of other systems")
            }
        };
        Ok(load)
    }
}

/// The order of the contenders in a round. The first contender, Millrace, is in the middle, so that
/// its turn is close to those of all others.
fn order(contenders: usize, round: u32) -> Vec<usize> {
    let mut order: Vec<usize> = (0..contenders).collect();
    order.rotate_right(contenders / 2);
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_contender_is_in_the_middle_and_rounds_change_direction() {
        assert_eq!(order(5, 0), [3, 4, 0, 1, 2]);
        assert_eq!(order(5, 1), [2, 1, 0, 4, 3]);
        assert_eq!([order(2, 0), order(2, 1)], [[1, 0], [0, 1]]);
    }
}
