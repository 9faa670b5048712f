//! The format of `proto/clients/conformance/scenarios.yaml`. Unknown fields and words are refused,
//! with their line and column.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Deserializer, de};

use super::action::Action;
use super::books::Word;
use super::language::Language;

/// One scenario of the suite.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Scenario {
    /// Name for the option `--scenario`.
    pub name: String,
    /// The requirement that the scenario checks, for people.
    pub about: String,
    /// Number of brokers in the cluster.
    #[serde(default = "one")]
    pub nodes: usize,
    /// The brokers whose addresses the drivers get.
    #[serde(default)]
    pub servers: Servers,
    /// The sides that show a certificate. Without it, there is no TLS.
    #[serde(default)]
    pub tls: Option<Tls>,
    /// Environment variables of the drivers.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// Clients with which the scenario runs on each change of the repository.
    #[serde(default)]
    pub every_change: Vec<Language>,
    /// Whether it spends nearly all its time waiting, and so can run beside the other scenarios.
    #[serde(default)]
    pub mostly_waits: bool,
    /// Clients that cannot run it, each with the reason.
    #[serde(default)]
    pub except: BTreeMap<Language, String>,
    /// Clients that are known to fail it, each with the reason.
    #[serde(default)]
    pub fails: BTreeMap<Language, String>,
    /// The reason why no client can pass the scenario with the current broker.
    #[serde(default)]
    pub broker_lacks: Option<String>,
    /// Upper bound for messages that are handled twice, because their broker had a fault when it
    /// should have got the result of the first time.
    #[serde(default)]
    pub done_again: usize,
    /// The steps, which are executed in turn.
    pub steps: Vec<Step>,
    /// Time limit for handling all messages after the last step.
    #[serde(deserialize_with = "duration")]
    pub within: Duration,
}

/// The brokers whose addresses drivers get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Servers {
    /// All brokers. The one that leads the queue `work` comes first.
    #[default]
    All,
    /// A single broker that does not lead `work`.
    Follower,
    /// A proxy in front of the leader of `work`, which resets all streams when it loses the broker.
    Proxy,
    /// A name for the leader of `work` that only the proxy in `MILLRACE_PROXY` resolves.
    ForwardProxy,
}

/// The sides of a connection that show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Tls {
    /// The brokers.
    Server,
    /// Also the drivers. The broker, a lone one, enforces rights and knows them by nothing else.
    Mutual,
}

/// A step of a scenario.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Step {
    /// Calls a handler for each message of a queue.
    Work(WorkStep),
    /// Takes the messages of a queue without a handler.
    Consume(ConsumeStep),
    /// Reads a topic from its first offset, and continues as messages arrive.
    Read(ConsumeStep),
    /// Reads a topic as a member of a consumer group.
    ReadGroup(GroupStep),
    /// Moves each message of a queue or topic to a queue, with a commit.
    Relay(RelayStep),
    /// Publishes messages, each with a call of its own.
    Publish(PublishStep),
    /// Publishes messages with the client's batching publisher.
    Send(PublishStep),
    /// Publishes messages as requests, and waits for their answers.
    Request(PublishStep),
    /// Publishes a message from a process forked from the driver's.
    Fork(PublishStep),
    /// Waits until drivers have reported an event this many times since the start.
    Total(Count),
    /// Waits until drivers have reported an event this many times more than before this step.
    More(Count),
    /// Fails if drivers have reported an event more often than this.
    AtMost(AtMost),
    /// Waits for this long before the next step.
    Wait(#[serde(deserialize_with = "duration")] Duration),
    /// Kills the broker that leads the queue `work`.
    Kill,
    /// Starts the broker that was killed or has drained.
    Start,
    /// Stops the process of the broker that leads `work` (SIGSTOP).
    Pause,
    /// Stops the process of a broker that does not lead `work`. With `servers: follower`, it is the
    /// one whose address the drivers have.
    PauseFollower,
    /// Continues the process of this broker.
    Resume,
    /// Disconnects the leader of `work` from the other brokers. Clients can still reach it.
    Cut,
    /// Connects this broker with the others again.
    Heal,
    /// Makes the leader of `work` hand over to another broker.
    Transfer,
    /// Asks the leader of `work` to end (SIGTERM), which must happen within this time.
    Drain(#[serde(deserialize_with = "duration")] Duration),
    /// Stops and starts each broker in turn.
    RestartAll,
    /// Replaces the authority in the drivers' `ca.crt`, and the brokers' certificate.
    NewAuthority,
    /// Replaces the drivers' certificate by one that the broker accepts for this long.
    NewCertificate(#[serde(deserialize_with = "duration")] Duration),
    /// Stops the process of a driver (SIGSTOP).
    PauseDriver(String),
    /// Continues the process of this driver.
    ResumeDriver(String),
    /// Asks a driver to end (SIGTERM).
    StopDriver(Stop),
    /// Kills a driver (SIGKILL), which is then started again.
    KillDriver(String),
}

/// A driver, and the queue or topic that it uses.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ConsumeStep {
    /// Name of the driver. Each driver is a process.
    #[serde(default = "first")]
    pub driver: String,
    /// Address of the queue or topic.
    pub address: String,
}

/// Handlers for the messages of a queue.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct WorkStep {
    /// Name of the driver.
    #[serde(default = "first")]
    pub driver: String,
    /// Address of the queue.
    pub address: String,
    /// Number of handlers that run at the same time.
    #[serde(default = "one")]
    pub concurrency: usize,
    /// Whether the messages of one key are handled in order.
    #[serde(default)]
    pub order_by_key: bool,
    /// Whether the driver is started again after a handler has killed it.
    #[serde(default)]
    pub revive: bool,
    /// Number of such workers, each with a stream of its own.
    #[serde(default = "one")]
    pub workers: usize,
}

/// A member of the scenario's consumer group.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GroupStep {
    /// Name of the driver.
    #[serde(default = "first")]
    pub driver: String,
    /// Address of the topic.
    pub address: String,
    /// Number of handlers that run at the same time.
    #[serde(default = "one")]
    pub concurrency: usize,
    /// Number of failures with one message after which the member gives up; 0 means never.
    #[serde(default)]
    pub attempts_max: u32,
}

/// Handlers that commit. The ledger expects the messages of `address` in `to`, each once.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RelayStep {
    /// Name of the driver.
    #[serde(default = "first")]
    pub driver: String,
    /// Address of the queue or topic.
    pub address: String,
    /// Address of the queue that gets the messages.
    pub to: String,
    /// Number of handlers that run at the same time.
    #[serde(default = "one")]
    pub concurrency: usize,
}

/// Messages to publish.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PublishStep {
    /// Name of the driver.
    #[serde(default = "first")]
    pub driver: String,
    /// Address of the queue or topic.
    pub address: String,
    /// Number of messages.
    pub messages: u64,
    /// Actions of the handlers, which the messages use in turn.
    #[serde(default = "accept")]
    pub actions: Vec<Action>,
    /// Size of each payload in bytes.
    #[serde(default = "payload_bytes")]
    pub bytes: usize,
    /// Number of messages that are published per second, while the next steps run. Without it, all
    /// are published at once.
    #[serde(default)]
    pub per_second: Option<u64>,
    /// Reason with which the broker must refuse all messages. Without it, all must be stored.
    #[serde(default)]
    pub refused: Option<String>,
}

/// An event that drivers must report, with a number and a time limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Count {
    /// The event that is counted.
    pub word: Word,
    /// The only driver whose reports count. Without it, those of all do.
    #[serde(default)]
    pub driver: Option<String>,
    /// How many times it must be reported.
    pub count: usize,
    /// Time limit for the reports.
    #[serde(deserialize_with = "duration")]
    pub within: Duration,
}

/// Upper bound for the reports of an event.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AtMost {
    /// The event that is counted.
    pub word: Word,
    /// How many reports are allowed.
    pub count: usize,
}

/// The end of a driver, with a time limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Stop {
    /// Name of the driver.
    #[serde(default = "first")]
    pub driver: String,
    /// Time limit for the end of the process.
    #[serde(deserialize_with = "duration")]
    pub within: Duration,
}

const fn one() -> usize {
    1
}

const fn payload_bytes() -> usize {
    200
}

fn first() -> String {
    "one".to_owned()
}

fn accept() -> Vec<Action> {
    vec![Action::Accept]
}

/// Parses a duration such as `500ms`, `20s` or `2m`.
fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    let units = [("ms", 1), ("s", 1000), ("m", 60_000)];
    let parsed = units.into_iter().find_map(|(unit, ms)| {
        let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
        number.checked_mul(ms)
    });
    let wrong = || de::Error::custom(format!("`{text}` is no duration such as 500ms, 20s or 2m"));
    parsed.map(Duration::from_millis).ok_or_else(wrong)
}

impl Scenario {
    /// The reason why this client is known to fail the scenario, if there is one.
    #[must_use]
    pub fn known_failure(&self, language: Language) -> Option<&str> {
        let own = self.fails.get(&language);
        own.or(self.broker_lacks.as_ref()).map(String::as_str)
    }
}

/// Reads the scenarios of a file.
///
/// # Errors
/// If the file cannot be read or has unknown content.
pub fn read(path: &Path) -> Result<Vec<Scenario>> {
    let text = std::fs::read_to_string(path);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    parse(&text).with_context(|| path.display().to_string())
}

fn parse(text: &str) -> Result<Vec<Scenario>> {
    let scenarios: Vec<Scenario> = serde_saphyr::from_str(text)?;
    let mut names: Vec<&str> = scenarios.iter().map(|one| one.name.as_str()).collect();
    names.sort_unstable();
    for pair in names.windows(2) {
        ensure!(pair[0] != pair[1], "two scenarios are called {}", pair[0]);
    }
    for one in &scenarios {
        ensure!(one.nodes > 0, "{}: nodes is 0", one.name);
        let has_followers = one.nodes > 1 || one.servers != Servers::Follower;
        ensure!(has_followers, "{}: a single node has no follower", one.name);
        let is_supported = one.nodes == 1 || one.tls != Some(Tls::Mutual);
        ensure!(is_supported, "{}: mutual TLS needs one node", one.name);
        for step in &one.steps {
            if let Step::Publish(publish) | Step::Send(publish) | Step::Fork(publish) = step {
                let name = &one.name;
                ensure!(!publish.actions.is_empty(), "{name}: actions is empty");
                ensure!(publish.per_second != Some(0), "{name}: perSecond is 0");
            }
        }
    }
    Ok(scenarios)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a scenario with one step.
    fn with(step: &str) -> String {
        format!("- name: a\n  about: b\n  within: 20s\n  steps:\n  - {step}\n")
    }

    #[test]
    fn the_scenarios_of_the_repository_can_be_read() {
        let scenarios = read(&super::super::folder().join("scenarios.yaml")).unwrap();
        assert!(scenarios.len() >= 16, "{}", scenarios.len());
        let quick = |language| {
            let on_change = scenarios
                .iter()
                .filter(|s| s.every_change.contains(&language));
            on_change.count()
        };
        assert_eq!((quick(Language::Rust), quick(Language::Go)), (6, 2));
    }

    #[test]
    fn what_is_not_known_is_refused_with_its_place() {
        assert_eq!(parse(&with("wait: 20s")).unwrap()[0].steps.len(), 1);
        for (step, wrong) in [
            ("wait: soon", "`soon` is no duration"),
            ("explode", "explode"),
            ("work: {address: queue/a/b, threads: 4}", "threads"),
            ("total: {word: shouted, count: 1, within: 1s}", "shouted"),
            (
                "publish: {address: a, messages: 1, actions: [Dance]}",
                "Dance",
            ),
        ] {
            let error = format!("{:#}", parse(&with(step)).unwrap_err());
            assert!(error.contains(wrong), "{error}");
            assert!(error.contains("line 5"), "{error}");
        }
    }
}
