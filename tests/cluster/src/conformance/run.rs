//! Runs one scenario: executes its steps in turn, and waits until all messages are handled.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use millrace_client::{Client, Position, ReadOptions, ReceiveOptions, Settle, Settlement};
use millrace_proto::v1::list_request::Kind;
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::ledger::Seen;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::action;
use super::books::{PublishOutcome, Published, Record, SharedRecord};
use super::brokers::Brokers;
use super::driver::Driver;
use super::language::Program;
use super::scenario::{PublishStep, RelayStep, Scenario, Step, WorkStep};
use super::verdict::{self, Left};

/// Interval of checks of the drivers' reports.
const PAUSE: Duration = Duration::from_millis(20);
/// Interval of questions to the brokers whether messages are left.
const REST_PAUSE: Duration = Duration::from_millis(100);
/// Interval at which messages are given to drivers if a step spreads them over time.
const PORTION: Duration = Duration::from_millis(50);
/// Time limit for the end of a driver without work.
const STOP_LIMIT: Duration = Duration::from_secs(15);
/// Upper bound for the messages that the harness itself takes or reads at a time.
const PAGE: u32 = 1000;

/// Runs a scenario.
///
/// # Errors
/// If a requirement is violated. The error has the last lines of the drivers and the path of the
/// logs.
pub(super) async fn run(scenario: &Scenario, program: &Program, folder: &Path) -> Result<()> {
    let topology = std::fs::read_to_string(super::folder().join("topology.yaml"))?;
    let brokers = Brokers::start(scenario, &topology).await?;
    let mut run = ScenarioRun {
        scenario,
        program,
        folder,
        brokers,
        books: SharedRecord::default(),
        drivers: BTreeMap::new(),
        loads: JoinSet::new(),
        numbers: 0,
        revived: None,
    };
    let outcome = run.all().await;
    outcome.map_err(|error| {
        let logs = match run.brokers.keep_logs(folder) {
            Ok(()) => format!("logs: {}", folder.display()),
            Err(error) => format!("no logs of brokers: {error:#}"),
        };
        let last = run.books.open().last_words();
        anyhow::Error::msg(format!("{error:#}\n{last}{logs}"))
    })
}

struct ScenarioRun<'a> {
    scenario: &'a Scenario,
    program: &'a Program,
    folder: &'a Path,
    brokers: Brokers,
    books: SharedRecord,
    drivers: BTreeMap<String, Driver>,
    /// Tasks that give messages to drivers over time.
    loads: JoinSet<()>,
    /// Number of messages created so far.
    numbers: u64,
    /// Name of the driver that is started again when a handler kills it.
    revived: Option<String>,
}

impl ScenarioRun<'_> {
    async fn all(&mut self) -> Result<()> {
        for (place, step) in (1..).zip(&self.scenario.steps) {
            let done = self.step(step).await;
            done.map_err(|error| error.context(format!("step {place}: {step:?}")))?;
        }
        self.finish().await
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Work(work) => self.work(work).await,
            Step::Consume(place) => {
                let command = json!({"do": "consume", "address": place.address});
                self.keep_doing(&place.driver, command).await
            }
            Step::Read(place) => {
                let command = json!({"do": "read", "address": place.address});
                self.keep_doing(&place.driver, command).await
            }
            Step::ReadGroup(member) => {
                let command = json!({
                    "do": "readGroup", "address": member.address, "group": "readers",
                    "concurrency": member.concurrency, "attemptsMax": member.attempts_max,
                });
                self.keep_doing(&member.driver, command).await
            }
            Step::Relay(relay) => self.relay(relay).await,
            Step::Publish(publish) => self.publish("publish", publish).await,
            Step::Send(publish) => self.publish("send", publish).await,
            Step::Request(publish) => self.publish("request", publish).await,
            Step::Fork(publish) => self.publish("fork", publish).await,
            Step::Total(due) => {
                let what = format!("{:?} {} times", due.word, due.count);
                let is_done =
                    |books: &Record| books.count(due.word, due.driver.as_deref()) >= due.count;
                self.until(&what, due.within, is_done).await
            }
            Step::More(due) => {
                let before = self.books.open().count(due.word, due.driver.as_deref());
                let what = format!("{:?} {} times more than {before}", due.word, due.count);
                let is_done = |books: &Record| {
                    books.count(due.word, due.driver.as_deref()) >= before + due.count
                };
                self.until(&what, due.within, is_done).await
            }
            Step::AtMost(most) => {
                let count = self.books.open().count(most.word, None);
                ensure!(count <= most.count, "{:?} {count} times", most.word);
                Ok(())
            }
            Step::Wait(time) => {
                let end = Instant::now() + *time;
                while Instant::now() < end {
                    self.look().await?;
                    tokio::time::sleep(PAUSE).await; // polls
                }
                Ok(())
            }
            Step::PauseDriver(name) => self.driver(name).await?.process.signal(Signal::STOP),
            Step::ResumeDriver(name) => self.driver(name).await?.process.signal(Signal::CONT),
            Step::KillDriver(name) => {
                self.revived = Some(name.clone());
                self.driver(name).await?.process.signal(Signal::KILL)
            }
            Step::StopDriver(stop) => self.stop_driver(&stop.driver, stop.within).await,
            step => self.brokers.hit(step).await,
        }
    }

    /// Returns a driver, and starts it when it is used first.
    async fn driver(&mut self, name: &str) -> Result<&mut Driver> {
        if !self.drivers.contains_key(name) {
            let mut environment = self.scenario.environment.clone();
            for (variable, value) in self.brokers.variables(self.scenario.servers).await? {
                environment.insert(variable.to_owned(), value);
            }
            let driver = Driver::start(self.program, name, &environment, self.folder, &self.books)?;
            self.drivers.insert(name.to_owned(), driver);
        }
        Ok(self.drivers.get_mut(name).expect("it was just started"))
    }

    async fn keep_doing(&mut self, name: &str, command: Value) -> Result<()> {
        let driver = self.driver(name).await?;
        driver.process.input().tell(&command);
        driver.standing.push(command);
        Ok(())
    }

    async fn work(&mut self, work: &WorkStep) -> Result<()> {
        let mut command = json!({
            "do": "work", "address": work.address, "concurrency": work.concurrency,
        });
        if work.order_by_key {
            command["orderBy"] = "key".into();
            let place = (work.driver.clone(), work.address.clone());
            self.books.open().ordered.insert(place);
        }
        if work.revive {
            self.revived = Some(work.driver.clone());
        }
        for _ in 0..work.workers {
            self.keep_doing(&work.driver, command.clone()).await?;
        }
        Ok(())
    }

    async fn relay(&mut self, relay: &RelayStep) -> Result<()> {
        let (address, to) = (&relay.address, &relay.to);
        self.books.open().relays.insert(address.clone(), to.clone());
        let command = json!({
            "do": "relay", "address": address, "to": to, "concurrency": relay.concurrency,
        });
        self.keep_doing(&relay.driver, command).await
    }

    /// Tells a driver to publish messages, at once or spread over time.
    async fn publish(&mut self, how: &'static str, publish: &PublishStep) -> Result<()> {
        let actions = publish.actions.iter().cycle();
        let first = self.numbers;
        self.numbers += publish.messages;
        let numbers = (first..self.numbers).zip(actions);
        let numbers: Vec<u64> = numbers.map(|(n, action)| action.number(n)).collect();
        let published = numbers.iter().map(|number| {
            let one = Published {
                driver: publish.driver.clone(),
                address: publish.address.clone(),
                refused: publish.refused.clone(),
                outcome: PublishOutcome::Undecided,
            };
            (*number, one)
        });
        self.books.open().published.extend(published);
        let caller = self.driver(&publish.driver).await?.process.input().clone();
        let (address, bytes) = (publish.address.clone(), publish.bytes);
        let tell = move |numbers: &[u64]| {
            caller.tell(&json!({
                "do": how, "address": address, "bytes": bytes, "numbers": numbers,
            }));
        };
        let Some(per_second) = publish.per_second else {
            tell(&numbers);
            return Ok(());
        };
        let portions = u64::try_from(Duration::from_secs(1).as_millis() / PORTION.as_millis())?;
        let portion = usize::try_from(per_second.div_ceil(portions))?;
        self.loads.spawn(async move {
            let mut clock = tokio::time::interval(PORTION);
            for numbers in numbers.chunks(portion) {
                clock.tick().await;
                tell(numbers);
            }
        });
        Ok(())
    }

    /// Waits until drivers have reported an event.
    async fn until(
        &mut self,
        what: &str,
        limit: Duration,
        is_done: impl Fn(&Record) -> bool,
    ) -> Result<()> {
        let end = Instant::now() + limit;
        loop {
            self.look().await?;
            if is_done(&self.books.open()) {
                return Ok(());
            }
            ensure!(Instant::now() < end, "waited {limit:?} in vain for {what}");
            tokio::time::sleep(PAUSE).await; // polls
        }
    }

    /// Fails as soon as there is a violation that later events cannot resolve.
    async fn look(&mut self) -> Result<()> {
        if let Some(problem) = self.books.open().problems.first() {
            bail!("{problem}");
        }
        let mut dead = None;
        for (name, driver) in &mut self.drivers {
            if let Some(status) = driver.process.ended()? {
                ensure!(
                    self.revived.as_ref() == Some(name),
                    "driver {name} has ended by itself: {status}"
                );
                dead = Some(name.clone());
            }
        }
        // The whole output of the old process must be recorded before the new one reports under the
        // same name.
        if let Some(name) = dead.filter(|name| self.books.open().is_silent(name)) {
            self.books.open().was_killed(&name);
            let standing = self
                .drivers
                .remove(&name)
                .map(|mut d| std::mem::take(&mut d.standing));
            for command in standing.unwrap_or_default() {
                self.keep_doing(&name, command).await?;
            }
        }
        Ok(())
    }

    /// Ends a driver as Kubernetes does. The driver must settle its messages and exit with 0.
    async fn stop_driver(&mut self, name: &str, limit: Duration) -> Result<()> {
        let Some(mut driver) = self.drivers.remove(name) else {
            bail!("there is no driver {name}");
        };
        driver.process.signal(Signal::TERM)?;
        let end = Instant::now() + limit;
        let status = loop {
            if let Some(status) = driver.process.ended()?
                && self.books.open().is_silent(name)
            {
                break status;
            }
            ensure!(
                Instant::now() < end,
                "driver {name} did not end within {limit:?}"
            );
            tokio::time::sleep(PAUSE).await; // polls
        };
        let mut books = self.books.open();
        let has_stopped = books.has_stopped(name);
        let left = books.has_ended(name);
        ensure!(
            status.success() && has_stopped,
            "driver {name} ended with {status}"
        );
        ensure!(
            left == 0,
            "driver {name} ended with {left} messages in hand"
        );
        Ok(())
    }

    /// Waits until all messages are handled, ends the drivers and checks the record.
    async fn finish(&mut self) -> Result<()> {
        let limit = self.scenario.within;
        let end = Instant::now() + limit;
        while self.loads.join_next().await.is_some() {}
        let client = self.brokers.client()?;
        loop {
            self.look().await?;
            let left = self.left(&client).await?;
            if left.is_empty() {
                break;
            }
            ensure!(
                Instant::now() < end,
                "after {limit:?} there are still {left}"
            );
            tokio::time::sleep(REST_PAUSE).await; // polls
        }
        let names: Vec<String> = self.drivers.keys().cloned().collect();
        for name in names {
            self.stop_driver(&name, STOP_LIMIT).await?;
        }
        let left = Left {
            events: self.events(&client).await?,
            dead: self.dead_letters(&client).await?,
        };
        let verdict = verdict::judge(&self.books.open(), &left, self.scenario.done_again);
        println!("{}: {}", self.scenario.name, verdict.line());
        ensure!(
            verdict.is_good(),
            "{}\n{}",
            verdict.details(),
            verdict.line()
        );
        Ok(())
    }

    /// Describes the work that is left; empty if there is none.
    async fn left(&self, client: &Client) -> Result<String> {
        let (undecided, in_hand) = {
            let books = self.books.open();
            (books.undecided(), books.in_hand())
        };
        if undecided + in_hand > 0 {
            return Ok(format!(
                "{undecided} publishes undecided, {in_hand} messages in hand"
            ));
        }
        let queues = match client.admin().list(Kind::Queue, "default").await {
            Ok(queues) => queues,
            Err(error) if error.is_retryable() => return Ok(error.to_string()),
            Err(error) => return Err(error.into()),
        };
        for queue in queues {
            let Some(Stats::Queue(stats)) = &queue.stats else {
                return Ok(format!("{}: nobody knows", queue.address));
            };
            if stats.ready + stats.in_flight + stats.delayed + stats.dying > 0 {
                return Ok(format!("messages in {}: {stats:?}", queue.address));
            }
        }
        if !self
            .scenario
            .steps
            .iter()
            .any(|step| matches!(step, Step::Read(_) | Step::ReadGroup(_)))
        {
            return Ok(String::new());
        }
        let mut events = self.events(client).await?;
        let books = self.books.open();
        events.retain(|place, _| !books.read.contains_key(place));
        Ok(match events.len() {
            0 => String::new(),
            unread => format!("{unread} events that nobody has read"),
        })
    }

    /// Existing addresses of one kind to which messages were published.
    fn addresses(&self, kind: &str) -> BTreeSet<String> {
        let books = self.books.open();
        let taken = books.published.values().filter(|one| one.refused.is_none());
        let addresses = taken.map(|one| one.address.clone());
        addresses
            .filter(|address| address.starts_with(kind))
            .collect()
    }

    /// Reads all messages of the topics.
    async fn events(&self, client: &Client) -> Result<BTreeMap<(String, u32, u64), Option<u64>>> {
        let mut events = BTreeMap::new();
        for address in self.addresses("topic/") {
            let (mut partition, mut from) = (0, Position::Earliest);
            loop {
                let options = ReadOptions {
                    partition,
                    from,
                    messages_max: PAGE,
                    bytes_max: 0,
                };
                let answer = match client.reader(address.clone()).read(options).await {
                    Ok(answer) => answer,
                    // The topic has no more partitions.
                    Err(error) if error.is_not_found() => break,
                    Err(error) => return Err(error.into()),
                };
                for one in &answer.messages {
                    let place = (address.clone(), partition, one.offset);
                    events.insert(place, action::number(&one.message.payload));
                }
                from = Position::Offset(answer.next);
                if answer.next >= answer.available.end {
                    (partition, from) = (partition + 1, Position::Earliest);
                }
            }
        }
        Ok(events)
    }

    /// Takes the dead letters that no driver has taken.
    async fn dead_letters(&self, client: &Client) -> Result<Vec<(String, Seen)>> {
        let mut letters = Vec::new();
        for queue in self.addresses("queue/") {
            let address = format!("{queue}/dead");
            loop {
                let options = ReceiveOptions {
                    messages_max: PAGE,
                    ..ReceiveOptions::default()
                };
                let received = client.receive(&address, options).await?;
                if received.is_empty() {
                    break;
                }
                let mut settlements = Vec::new();
                for one in received {
                    let death = one.message.death.as_ref();
                    let seen = Seen {
                        at: (0, one.offset),
                        id: action::number(&one.message.payload),
                        attempts: one.attempts,
                        acquired: one.acquired,
                        death: death.map(|death| (death.queue.clone(), death.offset)),
                    };
                    letters.push((address.clone(), seen));
                    let (tag, settle) = (one.tag, Settle::Accept);
                    settlements.push(Settlement { tag, settle });
                }
                for settled in client.settle(&address, &settlements).await? {
                    settled?;
                }
            }
        }
        Ok(letters)
    }
}
