//! Measures the acknowledgements of a publisher alone, and beside another namespace that holds all
//! the memory that it gets. The two take turns, so that a change of the machine affects both.

use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_test_kit::broker::Broker;
use millrace_test_kit::{neighbour, ports};
use tokio::task::JoinSet;

use super::{defaults, queues_yaml};
use crate::options::Options;
use crate::report::{Figure, Report, quantile};
use crate::{broker, load};

const QUEUE: &str = "queue/bystander/q";
const TOPOLOGY: &str = "---\napiVersion: millrace.dev/v1alpha1\nkind: Queue\n\
     metadata: {name: q, namespace: bystander}\nspec: {}\n";
/// The neighbour's quota for each of its consumers: more than their sockets take.
const CONSUMER_BYTES: u64 = 8 << 20;
const PUBLISHERS: u64 = 4;
/// Time that the neighbour gets to take its memory.
const FILL: Duration = Duration::from_secs(12);
const AIM_P99_RATIO: f64 = 2.0;

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Connections of the neighbour for each way to hold memory
    #[arg(long, value_name = "N", default_value_t = 100)]
    connections: u64,
    /// Size of the bystander's messages in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    payload: u64,
    /// Duration of each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    seconds: u64,
    /// Number of measurements alone, and beside the neighbour
    #[arg(long, value_name = "N", default_value_t = 3)]
    rounds: u64,
}
defaults!(Args);

pub(super) async fn run(options: &Options, args: &Args, report: &mut Report) -> Result<()> {
    let connections = options.scaled(args.connections);
    let quota = connections * CONSUMER_BYTES;
    options.check_room(2 * quota + options.scaled(2 << 30))?;
    let time = options.scaled_time(Duration::from_secs(args.seconds));
    report.setting("connections", connections);
    report.setting("payload_bytes", args.payload);
    report.setting("seconds", time.as_secs());
    report.setting("rounds", args.rounds);
    let (mut alone, mut filling, mut beside) = (Vec::new(), Vec::new(), Vec::new());
    let mut worst: f64 = 0.0;
    for round in 1..=args.rounds {
        // Each round has a new broker, because a namespace at its quota gets no more wills.
        let mut node = broker::new_node(options, &(queues_yaml(&["q".to_owned()]) + TOPOLOGY))?;
        let (amqp, mqtt, access) = (ports::free()?, ports::free()?, node.file("access.yaml"));
        let quotas = format!(
            "{{namespaces: [{{name: default, bytes: {}Mi}}]}}",
            quota >> 20
        );
        std::fs::write(&access, format!("mode: Open\nquotas: {quotas}\n"))?;
        node.set(["--auth", &access.to_string_lossy()]);
        node.set(["--amqp-listen", &amqp.to_string()]);
        node.set(["--mqtt-listen", &mqtt.to_string()]);
        let broker = node.start().await?;
        broker::reach_own_feature_level(&broker).await?;
        let publish =
            |time| load::publish_one_by_one(&broker, QUEUE, PUBLISHERS, args.payload, time);
        let without = publish(time).await?;
        let mut clients = JoinSet::new();
        for number in 0..connections {
            clients.extend(neighbour::of_mqtt(number, None).map(|it| it.play(mqtt)));
            clients.extend(neighbour::of_amqp().map(|it| it.play(amqp)));
        }
        filling.extend(publish(options.scaled_time(FILL)).await?);
        let with = publish(time).await?;
        let has_failed = clients.try_join_next().is_some();
        ensure!(!has_failed, "the neighbour could not connect");
        worst = p99_ratio(&with, &without).max(worst);
        alone.extend(without);
        beside.extend(with);
        if round == args.rounds {
            report_memory(&broker, report).await?;
        }
    }

    for (name, took) in [
        ("alone", &mut alone),
        ("filling", &mut filling),
        ("beside", &mut beside),
    ] {
        took.sort_unstable();
        report.push(Figure::time(format!("{name}_p50"), quantile(took, 0.50)));
        report.push(Figure::time(format!("{name}_p99"), quantile(took, 0.99)));
    }
    let ratio = p99_ratio(&beside, &alone);
    report.push(Figure::ratio("p99_beside_over_alone", ratio).at_most(AIM_P99_RATIO));
    report.push(Figure::ratio("p99_beside_over_alone_worst_round", worst));
    Ok(())
}

fn p99_ratio(beside: &[Duration], alone: &[Duration]) -> f64 {
    quantile(beside, 0.99).div_duration_f64(quantile(alone, 0.99))
}

async fn report_memory(broker: &Broker, report: &mut Report) -> Result<()> {
    let scrape = broker::scrape(broker).await?;
    for (labels, bytes) in scrape.series("millrace_traffic_memory_bytes") {
        let share = labels.split('"').nth(1).unwrap_or(labels);
        let mebibytes = bytes / f64::from(1 << 20);
        report.push(Figure::ratio(format!("held_{share}_mib"), mebibytes));
    }
    let refusals = scrape.series("millrace_protocol_refusals_total");
    let refused: f64 = refusals
        .filter(|it| it.0.contains("grpc"))
        .map(|it| it.1)
        .sum();
    report.push(Figure::ratio("bystander_refusals", refused.abs()).at_most(0.0));
    let peak = broker::usage(broker)?.rss_bytes_peak;
    report.push(Figure::bytes("rss_peak", peak));
    Ok(())
}
