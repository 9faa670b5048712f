//! Runs the tests of the workspace with cargo-nextest, each in a process of its own. Every test
//! belongs to exactly one group, and every group to a part of `test` or `test --long`.

use std::fs;
use std::num::NonZero;
use std::process::Command;
use std::thread;

use anyhow::{Context as _, Result};

use crate::house::{House, output};
use crate::machine::Machine;
use crate::needs::Need;
use crate::slow;
use crate::tally::Tally;
use crate::test_programs::TestPrograms;
use crate::workspace::Workspace;

/// Tests that run together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// The simulator's tests, in its optimised build.
    Simulator,
    /// Tests that start a released broker.
    Released,
    /// The bad days of the fronts.
    BadDays,
    /// Clients of SQS other than today's boto3, and the login of a pod.
    SqsClients,
    /// Clients and tools of Kafka, beyond the scenarios of all fronts.
    KafkaClients,
    /// The web page and the verdicts, beyond the short case.
    Page,
    /// Alerts and the dashboard with a running Prometheus.
    Monitoring,
    /// Real frameworks beside the health statuses and alerts, at normal speed.
    Everyday,
    /// Backups and restores with MinIO, under load and faults, and of a cluster that has grown.
    Backup,
    /// Links between two clusters, under faults.
    Link,
    /// All events on the estate.
    Estate,
    /// Three brokers with ten times the stored data.
    Scale,
    /// The `console` blocks of the README and the guides.
    Manual,
    /// The benchmarks at a small size. They keep all cores busy.
    Benchmarks,
    /// Installing, compiling and linting what is not Rust.
    Languages,
    /// The scenarios with clients of RabbitMQ other than pika.
    RabbitmqClients,
    /// The scenarios with clients of MQTT other than paho-mqtt, and that of lasting sessions.
    MqttClients,
    /// Clients of AMQP 1.0 other than Proton.
    JmsClients,
    /// The own tests of the client libraries in other languages.
    ClientSuites,
    /// The client libraries' conformance, and their packages.
    Clients,
    /// Slow tests of faults in broker processes.
    Faults,
    /// Other tests that start broker processes.
    Processes,
    /// Slow tests in process that can try fewer cases.
    Properties,
    /// Slow tests in process of links between clusters.
    LinksInProcess,
    /// Other slow tests in process that have a fixed size.
    Exhaustive,
    /// All other tests.
    Crates,
}

/// A test belongs to the first group whose filter selects it, so that none is forgotten. The
/// rolling restart and the quota take longest: except for gRPC, they are with the front's clients.
const GROUPS: &[(Group, &str)] = &[
    (Group::Simulator, "package(millrace-sim)"),
    (Group::Released, "binary(suite) & test(/^released::/)"),
    (Group::BadDays, "binary(suite) & test(/::bad_days::/)"),
    (
        Group::SqsClients,
        "binary(suite) \
         & test(/^sqs_clients::|^sqs::a_pod_logs_in_|^fronts::sqs::a_(quota|rolling)_/)",
    ),
    (
        Group::KafkaClients,
        "binary(suite) & test(/^kafka_clients::|^fronts::kafka::a_(quota|rolling)_/)",
    ),
    (Group::Everyday, "binary(suite) & test(/^everyday::/)"),
    (Group::Page, "binary(suite) & test(/^page::long::/)"),
    (
        Group::Monitoring,
        "binary(suite) & test(/^monitoring::long::/)",
    ),
    (
        Group::Benchmarks,
        "kind(test) & package(millrace-bench) | test(/::ten_thousand_bound_queues_/)",
    ),
    (
        Group::Backup,
        "binary(suite) & test(/^backup::(long::|grown::a_busy_cluster_)/)",
    ),
    (Group::Link, "binary(suite) & test(/^link::long::/)"),
    (Group::Estate, "binary(suite) & test(/^estate::long_/)"),
    (Group::Scale, "binary(suite) & test(/^scale::/)"),
    (Group::JmsClients, "binary(suite) & test(/^jms_clients::/)"),
    (Group::Manual, "binary(suite) & test(/^manual::/)"),
    (Group::Languages, "binary(suite) & test(/^prepare::/)"),
    (
        Group::ClientSuites,
        "binary(suite) & test(/_client_passes_its_tests$/)",
    ),
    (
        Group::Clients,
        r"binary(suite) & test(/^(conformance|(go|java|node|python)_client)::/)",
    ),
    (
        Group::RabbitmqClients,
        "binary(suite) & test(/^rabbitmq_clients::|^fronts::amqp1?::a_(quota|rolling)_/)",
    ),
    (
        Group::MqttClients,
        "binary(suite) & test(/^mqtt_clients::|^fronts::mqtt::a_(lasting_session|quota|rolling)_/)",
    ),
    (Group::Faults, slow::FAULTS),
    (
        Group::Processes,
        "kind(test) & package(/^millrace(-cluster-tests)?$/)",
    ),
    (Group::Properties, slow::PROPERTIES),
    (Group::LinksInProcess, slow::LINKS),
    (Group::Exhaustive, slow::EXHAUSTIVE),
    (Group::Crates, "all()"),
];

/// The groups that every change has to pass.
const SHORT: [Group; 6] = [
    Group::Simulator,
    Group::Languages,
    Group::Clients,
    Group::Processes,
    Group::Properties,
    Group::Crates,
];

/// What tests of the process suite need, as patterns of their names.
const NEEDS: [(Need, &str); 13] = [
    (Need::Chromium, "^page::|in_chromium"),
    (
        Need::Go,
        "^go_client::|the_go_client|go_programs|_for_go_|amqp091_go|paho_golang",
    ),
    (Need::Java, "java_|_of_artemis"),
    (
        Need::Node,
        "^node_client::|the_node_client|node_programs|javascript|azurite|schema_of_grafana|^page::",
    ),
    (
        Need::Python,
        "python|^fronts::(kafka|mqtt)::|^(page|backup|link)::long::|(^|:)sqs(_clients)?::",
    ),
    (Need::Helm, "^monitoring::(chart::|long::alerts)"),
    (
        Need::Prometheus,
        "^monitoring::(promtool|long::alerts)|^everyday::",
    ),
    (Need::Minio, "^backup::long::"),
    (Need::Postgresql, "postgresql"),
    (Need::Shellcheck, "shellcheck"),
    (
        Need::Mounts,
        "^full_disk::|^link::.*full_disk|^name_lookup::|^estate::long_",
    ),
    (Need::LoopDevices, "^power::"),
    (
        Need::Fuse,
        "^bad_volume::|^quorum::a_followers_full_disk|::the_disks_are_full|whose_disk_hangs",
    ),
];

impl Group {
    /// The tests of the group, as a filter of nextest.
    fn filter(self) -> String {
        let mut earlier = String::new();
        for (group, filter) in GROUPS.iter().copied() {
            if group == self {
                return format!("({filter}){earlier}");
            }
            earlier += &format!(" & !({filter})");
        }
        unreachable!("{self:?} has a filter")
    }

    /// Builds the programs that have tests of the group, and the broker if they start it.
    fn build(self, house: &House) -> Result<TestPrograms> {
        match self {
            Self::Simulator => TestPrograms::of_simulator(house),
            Self::Languages => TestPrograms::of_suite(house),
            Self::Benchmarks | Self::Processes => TestPrograms::of_workspace(house),
            _ if self.is_in_process() => TestPrograms::of_workspace(house),
            _ => {
                house.build(&["millrace"])?;
                TestPrograms::of_suite(house)
            }
        }
    }

    /// True if no test of the group is in the process suite, so that none has needs.
    fn is_in_process(self) -> bool {
        matches!(
            self,
            Self::Simulator
                | Self::Properties
                | Self::LinksInProcess
                | Self::Exhaustive
                | Self::Crates
        )
    }

    /// Number of tests that run at the same time.
    fn threads(self) -> usize {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        match self {
            // These install what they need, or start several unoptimised brokers under load.
            Self::Released | Self::SqsClients | Self::KafkaClients | Self::Benchmarks => 1,
            Self::Page | Self::MqttClients | Self::JmsClients | Self::Backup | Self::Link => 1,
            _ => cores,
        }
    }
}

/// Runs the tests of a group. Those that this machine cannot run are named and counted.
///
/// # Errors
/// When nextest cannot be installed or started, or the tests do not build. A failed test is counted
/// and is not an error.
pub(crate) fn run(house: &House, group: Group) -> Result<Tally> {
    run_with(house, group, "all()", |_| {})
}

/// Like [`run`], for those tests of the group that the filter `only` selects. `adjust` can add to
/// the environment of the tests.
///
/// # Errors
/// As [`run`].
pub(crate) fn run_with(
    house: &House,
    group: Group,
    only: &str,
    adjust: impl FnOnce(&mut Command),
) -> Result<Tally> {
    let programs = group.build(house)?;
    let filter = format!("{} & ({only})", group.filter());
    run_filtered(house, &programs, group, filter, adjust)
}

/// Like [`run`], with programs that are built already.
///
/// # Errors
/// When nextest cannot be started.
pub(crate) fn run_built(house: &House, programs: &TestPrograms, group: Group) -> Result<Tally> {
    run_filtered(house, programs, group, group.filter(), |_| {})
}

/// Builds the tests of one package, and runs those whose names contain `text`, long ones too.
/// Without a text, it runs those that every change has to pass.
///
/// # Errors
/// As [`run`], and when the package does not exist or has no tests.
pub(crate) fn run_package(house: &House, name: &str, text: Option<&str>) -> Result<Tally> {
    let workspace = Workspace::open(house)?;
    let package = workspace.package(name)?;
    let (programs, group) = match package.name.as_str() {
        "millrace-sim" => (TestPrograms::of_simulator(house)?, Group::Simulator),
        _ => {
            let programs = TestPrograms::of_package(house, &workspace, package)?;
            (programs, Group::Processes)
        }
    };
    let selected = match text {
        Some(text) => format!("test(~{})", escape(text)),
        None => SHORT.map(Group::filter).join(" | "),
    };
    let filter = format!("package(={}) & ({selected})", package.name);
    run_filtered(house, &programs, group, filter, |tests| {
        if text.is_none() {
            slow::shorten(tests);
        }
    })
}

/// What the tests for every change need beside the needs of their parts.
pub(crate) fn short_needs() -> impl Iterator<Item = Need> {
    let is_short = |need: &Need| *need != Need::Minio && *need != Need::Postgresql;
    let needs = NEEDS.into_iter().map(|(need, _)| need).filter(is_short);
    needs.chain([Need::Nextest])
}

/// Makes a text match only itself in a filter.
fn escape(text: &str) -> String {
    let escape = |it: char| match it {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' | ':' => it.to_string(),
        _ => it.escape_unicode().to_string(),
    };
    text.chars().map(escape).collect()
}

/// Runs what `filter` selects, with the settings of `group`.
fn run_filtered(
    house: &House,
    programs: &TestPrograms,
    group: Group,
    mut filter: String,
    adjust: impl FnOnce(&mut Command),
) -> Result<Tally> {
    let mut tally = Tally::default();
    if !group.is_in_process() {
        tally += leave_out(house, programs, &mut filter)?;
    }
    let mut tests = programs.nextest(house, "run");
    tests.args(["--filterset", &filter]);
    let threads = group.threads().to_string();
    tests.args(["--test-threads", threads.as_str(), "--no-output-indent"]);
    tests.args(["--retries=0", "--color=never", "--show-progress=none"]);
    if group == Group::Crates {
        // Two thousand lines would hide the failures.
        tests.arg("--status-level=slow");
    }
    if !tally.is_empty() {
        tests.arg("--no-tests=pass");
    }
    adjust(&mut tests);
    tally += Tally::count(&mut tests)?;
    keep_times(house, group)?;
    Ok(tally)
}

/// Names nextest's JUnit file after the group, because the next run would overwrite it.
fn keep_times(house: &House, group: Group) -> Result<()> {
    let written = house.root().join("target/nextest/default/junit.xml");
    // There is none if nextest has refused its options.
    if !written.exists() {
        return Ok(());
    }
    let kept = written.with_file_name(format!("{group:?}.xml").to_lowercase());
    fs::rename(&written, &kept).with_context(|| format!("cannot write {}", kept.display()))
}

/// Installs what the selected tests need, and takes those out of `filter` that cannot run.
fn leave_out(house: &House, programs: &TestPrograms, filter: &mut String) -> Result<Tally> {
    let mut tally = Tally::default();
    for (need, pattern) in NEEDS {
        if Machine::of(house).has(need) {
            continue;
        }
        let needing = format!("(binary(suite) & test(/{pattern}/))");
        let mut list = programs.nextest(house, "list");
        list.args(["--filterset", &format!("{filter} & {needing}")]);
        let names = output(list.arg("--message-format=oneline"))?;
        if names.is_empty() {
            continue;
        }
        if let Some(lack) = Machine::of(house).lack(need) {
            names.lines().for_each(|name| tally += lack.report(name));
            *filter += &format!(" & !{needing}");
        }
    }
    Ok(tally)
}
