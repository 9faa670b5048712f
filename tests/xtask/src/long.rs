//! `cargo xtask test --long`: the tests that take too long for every change, in areas of at most 30
//! minutes on two cores.

use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use clap::ValueEnum;

use crate::history::{History, Run};
use crate::house::House;
use crate::inputs::Inputs;
use crate::needs::Need;
use crate::nextest::{self, Group};
use crate::report::Report;
use crate::tally::Tally;
use crate::{clients, demo, fuzz, kube, package, processes, rabbitmq, released, sim, site};

/// Faults that hit one of three nodes, in groups that share a run.
const FAULTS: [&str; 4] = [
    "kill,stop,pause,cut",
    "wipe,transfer",
    "restore,clone,swap,readdress",
    "slow,full",
];

/// An area of the long tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Area {
    /// Kubernetes: what a user does, from `helm install` to the deletion of the namespace
    KubeMain,
    /// Kubernetes: pods and machines that fail, upgrades, drains and scaling, under load
    KubeFaults,
    /// Kubernetes: disks that move, and machines and volumes that are lost for good
    KubeLosses,
    /// Kubernetes: deletions while the operator is away, and 200 clusters
    KubeOperator,
    /// Kubernetes: an operator that crashes, is refused or gets no answer at each of its writes
    KubeCrash,
    /// Kubernetes: volumes that are full, grow, or come back from a copy
    KubeStorage,
    /// Kubernetes: backups to MinIO, and the restore of a deleted namespace
    KubeBackup,
    /// Kubernetes: the manual's failover drill with two clusters
    KubeLink,
    /// Kubernetes: Helm 3 and 4, the last release's operator, and the oldest and newest Kubernetes
    KubeInstall,
    /// Kubernetes: workers that KEDA scales, verdicts in status, and the page
    KubeKeda,
    /// Kubernetes: how long people wait for the first message, a restart, more brokers
    KubeMeasure,
    /// Kubernetes: `demo --kubernetes` and the tutorial, with stand-ins for kind and minikube
    KubeDemo,
    /// Each released version with this one: on one disk, in one cluster, upgraded under load
    Versions,
    /// The clients' own tests, and every conformance scenario with each of the five
    Clients,
    /// `demo` and `demo --protocols`, each also with `--stay` and Ctrl-C; a build without fronts
    Demo,
    /// Kafka's own tools, and its clients in other languages
    Kafka,
    /// The SDKs for SQS and SNS in other languages, Celery, Moto's tests, and Terraform
    Sqs,
    /// Clients of RabbitMQ with their own tests, and random sequences beside RabbitMQ itself
    Rabbitmq,
    /// Clients of MQTT for Java, Go and the browser
    Mqtt,
    /// Qpid JMS, Spring and other clients of AMQP 1.0, with ActiveMQ Artemis as the control
    Jms,
    /// The table of failures: what clients see here, and on Artemis, RabbitMQ, ElasticMQ, Mosquitto
    Failures,
    /// Lost brokers, full queues and disks, and stalled clients, beside a bystander
    BadDays,
    /// The web page in Chromium, and each verdict from a real fault
    Page,
    /// Prometheus scrapes three brokers: alerts from real faults, and the dashboard's queries
    Monitoring,
    /// Celery, Spring, Kafka Connect, a poller and devices: calm while healthy, named when broken
    Everyday,
    /// Backups to MinIO under load and faults, restored to one broker and to three
    Backup,
    /// Links between two clusters of three over a slow line, with faults and promotions
    Link,
    /// Every kind of state, made by real clients, through every event from a kill to a promotion
    Estate,
    /// Memory, checkpoints, starts and catching up, at ten times the stored data
    Scale,
    /// The `console` blocks of the README and the guides, against real brokers
    Manual,
    /// The packages of a release, installed outside the clone, and the workflow that makes them
    Packages,
    /// Every kind of fault on real processes, with the ledger and a check of linearizability
    Faults,
    /// Slow property tests with all their cases, and tests in process of a large fixed size
    Properties,
    /// The simulator, with thousands of further seeds, and nine nodes with uneven load
    Simulation,
    /// The simulators have to find each bug that is switched on for them
    KnownBugs,
    /// Every benchmark at a small size, to its end and without a lost message
    Benchmarks,
    /// Every fuzz target for half a minute
    Fuzz,
}

/// Runs the areas, all of them if none is named, and records their results.
///
/// # Errors
/// When the files of this clone cannot be read, or the cache cannot be written.
pub(crate) fn run(house: &House, areas: &[Area], report: &Report) -> Result<()> {
    let all = Area::value_variants();
    for area in if areas.is_empty() { all } else { areas } {
        area.run_and_record(house, report)?;
    }
    Ok(())
}

/// Runs the areas that have gone longest without a pass for about this time, and then lists the
/// state of all. An area that has started runs to its end.
///
/// # Errors
/// As [`run`].
pub(crate) fn run_stale(house: &House, time: Duration, report: &Report) -> Result<()> {
    let (history, files, start) = (History::open(house), files(house)?, Instant::now());
    let stalest_first = || {
        let mut areas = Area::value_variants().to_vec();
        areas.sort_by_cached_key(|area| history.of(&area.name()).staleness());
        areas
    };
    for area in stalest_first() {
        let left = time.saturating_sub(start.elapsed());
        if history.of(&area.name()).is_due(&files, left) {
            area.run_and_record(house, report)?;
        }
    }
    println!("== the areas, longest without a pass first");
    for name in stalest_first().into_iter().map(Area::name) {
        let state = history.of(&name).describe(&files, SystemTime::now());
        println!("{name:14} {state}");
    }
    Ok(())
}

/// Hash of all files of the clone.
fn files(house: &House) -> Result<String> {
    Inputs::open(house)?.hash(&[], &["."])
}

impl Area {
    /// The name on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no area is hidden");
        value.get_name().to_owned()
    }

    fn run_and_record(self, house: &House, report: &Report) -> Result<()> {
        let (files, start) = (files(house)?, Instant::now());
        let tally = report.sum_of(|| self.run(house, report));
        let run = Run {
            ended: SystemTime::now(),
            took: start.elapsed(),
            commit: report.commit().to_owned(),
            files,
            tally,
        };
        History::open(house).add(&self.name(), run)
    }

    fn run(self, house: &House, report: &Report) {
        match self {
            Self::KubeMain => kube_suites(house, report, &["main"]),
            Self::KubeFaults => kube_suites(house, report, &["replicas", "lifecycle"]),
            Self::KubeLosses => kube_suites(house, report, &["losses"]),
            Self::KubeOperator => kube_suites(house, report, &["deletion", "scale"]),
            Self::KubeCrash => kube_suites(house, report, &["crash"]),
            Self::KubeStorage => kube_suites(house, report, &["storage", "restore"]),
            Self::KubeBackup => kube_backup(house, report),
            Self::KubeLink => kube_suites(house, report, &["link"]),
            Self::KubeInstall => kube_install(house, report),
            Self::KubeKeda => kube_suites(house, report, &["keda"]),
            Self::KubeMeasure => kube_suites(house, report, &["measure"]),
            Self::KubeDemo => demo::test_on_kubernetes(house, report),
            Self::Versions => _ = report.run("versions", &[Need::Go], || released::run(house)),
            Self::Clients => all_clients(house, report),
            Self::Demo => demo::test(house, report),
            Self::Kafka => {
                report.run("kafka", &[], || nextest::run(house, Group::KafkaClients));
            }
            Self::Sqs => sqs(house, report),
            Self::Rabbitmq => {
                let scenarios = || nextest::run(house, Group::RabbitmqClients);
                report.run("rabbitmq scenarios", &[], scenarios);
                report.run("rabbitmq suites", &rabbitmq::NEEDS, || {
                    rabbitmq::suites(house)
                });
            }
            Self::Mqtt => _ = report.run("mqtt", &[], || nextest::run(house, Group::MqttClients)),
            Self::Jms => _ = report.run("jms", &[], || nextest::run(house, Group::JmsClients)),
            Self::Failures => failures(house, report),
            Self::BadDays => {
                _ = report.run("bad days", &[], || nextest::run(house, Group::BadDays))
            }
            Self::Page => _ = report.run("page", &[], || nextest::run(house, Group::Page)),
            Self::Monitoring => {
                report.run("monitoring", &[], || nextest::run(house, Group::Monitoring));
            }
            Self::Everyday => {
                _ = report.run("everyday", &[], || nextest::run(house, Group::Everyday))
            }
            Self::Backup => _ = report.run("backup", &[], || nextest::run(house, Group::Backup)),
            Self::Link => link(house, report),
            Self::Estate => _ = report.run("estate", &[], || estate(house)),
            Self::Scale => _ = report.run("scale", &[], || nextest::run(house, Group::Scale)),
            Self::Packages => package::test(house, report),
            Self::Manual => {
                let needs = [Need::Python, Need::Java, Need::Namespaces];
                report.run("manual", &needs, || nextest::run(house, Group::Manual));
                let build = || Ok(Tally::check("site", site::build(house)));
                report.run("site", &site::NEEDS, build);
            }
            Self::Faults => faults(house, report),
            Self::Properties => properties(house, report),
            Self::Simulation => simulation(house, report),
            Self::KnownBugs => known_bugs(house, report),
            Self::Benchmarks => {
                let run = || nextest::run(house, Group::Benchmarks);
                report.run("benchmarks", &[Need::Minio], run);
            }
            Self::Fuzz => _ = report.run("fuzz", &[Need::Cxx], || fuzz::check_all(house, 30)),
        }
    }
}

fn kube_suites(house: &House, report: &Report, suites: &[&str]) {
    for suite in suites {
        let options = kube::Options::of_suite(suite);
        let name = format!("kubernetes {suite}");
        report.run(&name, &kube::NEEDS, || kube::run(house, &options));
    }
}

fn kube_install(house: &House, report: &Report) {
    kube_suites(house, report, &["helm"]);
    let oldest = kube::Options::of_suite("short").on(kube::Kubernetes::Oldest);
    let needs = [&kube::NEEDS[..], &[Need::Micromamba]].concat();
    report.run("oldest kubernetes", &needs, || kube::run(house, &oldest));
    let newest = kube::Options::of_suite("short").on(kube::Kubernetes::Newest);
    report.run("newest kubernetes", &kube::NEEDS, || {
        kube::run(house, &newest)
    });
}

fn kube_backup(house: &House, report: &Report) {
    let options = kube::Options::of_suite("backup");
    let needs = [&kube::NEEDS[..], &[Need::Minio]].concat();
    report.run("kubernetes backup", &needs, || kube::run(house, &options));
}

fn all_clients(house: &House, report: &Report) {
    let suites = || nextest::run(house, Group::ClientSuites);
    report.run("own tests", &[], suites);
    for (language, needs) in clients::LANGUAGES {
        let options = clients::Options::of_language(language);
        let name = format!("{language} client");
        report.run(&name, needs, || clients::run(house, &options));
    }
}

fn known_bugs(house: &House, report: &Report) {
    let bugs = sim::Options::of_known_bugs();
    report.run("known bugs", &[], || sim::run(house, &bugs));
}

fn link(house: &House, report: &Report) {
    let in_process = || nextest::run(house, Group::LinksInProcess);
    report.run("link in process", &[], in_process);
    report.run("link", &[], || nextest::run(house, Group::Link));
}

fn estate(house: &House) -> Result<Tally> {
    let released = released::last(house)?.broker;
    nextest::run_with(house, Group::Estate, "all()", |test| {
        test.env("MILLRACE_RELEASED_BIN", released);
    })
}

fn properties(house: &House, report: &Report) {
    report.run("properties", &[], || nextest::run(house, Group::Properties));
    report.run("exhaustive", &[], || nextest::run(house, Group::Exhaustive));
}

fn simulation(house: &House, report: &Report) {
    let seeds = sim::Options::of_seeds(50..3_400);
    report.run("simulation", &[], || sim::run(house, &seeds));
    let seeds = sim::Options::of_devices(8..400);
    report.run("simulation of devices", &[], || sim::run(house, &seeds));
    let nine = sim::Options::of_balance(1);
    report.run("simulation of nine nodes", &[], || sim::run(house, &nine));
    let seeds = sim::Options::of_backups(3..300);
    report.run("simulation of backups", &[], || sim::run(house, &seeds));
    let seeds = sim::Options::of_small_disks(4..60);
    report.run("simulation of small disks", &[], || sim::run(house, &seeds));
    let seeds = sim::Options::of_links(2..40);
    report.run("simulation of links", &[], || sim::run(house, &seeds));
    let seeds = sim::Options::of_transactions(6..200);
    report.run("simulation of transactions", &[], || {
        sim::run(house, &seeds)
    });
}

fn faults(house: &House, report: &Report) {
    report.run("single faults", &[], || nextest::run(house, Group::Faults));
    let one = processes::Options::of_one_node(50);
    report.run("one node", &[], || processes::run(house, &one));
    for faults in FAULTS {
        let three = processes::Options::of_three_nodes(faults, 16);
        // Slow and full disks are volumes of FUSE.
        let needs: &[Need] = if faults.contains("full") {
            &[Need::Go, Need::Fuse]
        } else {
            &[Need::Go]
        };
        report.run(faults, needs, || processes::run(house, &three));
    }
}

/// The script succeeds if exactly the tests fail that its list of differences names.
fn moto(house: &House) -> Result<Tally> {
    house.build(&["millrace"])?;
    let mut script = house.command(house.root().join("tests/cluster/sqs/moto/run"));
    script.arg(house.binary("millrace"));
    Tally::count(script.arg(house.cache().join("moto")).arg("--quiet"))
}

fn sqs(house: &House, report: &Report) {
    report.run("sdks", &[], || nextest::run(house, Group::SqsClients));
    report.run("moto", &[Need::Python, Need::Namespaces], || moto(house));
    let needs = [Need::Micromamba, Need::Namespaces];
    report.run("terraform", &needs, || terraform(house));
}

fn failures(house: &House, report: &Report) {
    let needs = [Need::Java, Need::Micromamba, Need::Namespaces, Need::Python];
    for peer in ["artemis", "rabbitmq", "elasticmq", "mosquitto"] {
        report.run(&format!("failures beside {peer}"), &needs, || {
            house.build(&["millrace"])?;
            let mut script = house.command(house.root().join("tests/cluster/failures/run"));
            script.arg(house.binary("millrace"));
            Tally::count(script.arg(house.cache().join("failures")).arg(peer))
        });
    }
}

fn terraform(house: &House) -> Result<Tally> {
    house.build(&["millrace"])?;
    let mut script = house.command(house.root().join("tests/cluster/sqs/terraform/run"));
    script.arg(house.binary("millrace"));
    crate::house::succeed(script.arg(house.cache().join("terraform"))).map(|()| Tally::of(true))
}
