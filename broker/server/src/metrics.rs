//! Lists every metric of a node with its help text, and answers scrapes. A scrape asks the broker
//! once for all values and writes them as OpenMetrics text. Nothing is counted here.
//!
//! Only the leader of a queue or partition reports it, so that sums over all nodes are right. At
//! most [`OBJECTS_MAX`] queues and as many topics have series of their own. Busy ones come first,
//! and `millrace_omitted_objects` is the number of those left out. `details` has their counters.

mod access;
mod backups;
mod details;
mod fronts;
mod groups;
mod links;
mod live;
mod peers;
mod process;
mod quotas;
mod tables;
mod transactions;

use std::collections::HashSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use millrace_access::Access;
use millrace_cluster::NamespaceUse;
use millrace_front::Services;
use millrace_peers::PeerStatus;
use millrace_proto::v1::{BackupStatus, LinkStatus};
use millrace_types::Address;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tokio::task::spawn_blocking;

use crate::config::Config;
use crate::mesh::Mesh;
use crate::state::{State, StateCell};
use millrace_node::{Area, Broker, Stats, TimesSeen};

use details::{Details, Sampled, Sources};
use fronts::FrontCounts;
use groups::GroupFigures;
use live::LiveMetrics;
use process::ProcessFigures;
use tables::{Kind, Metric, NODE, QUEUE, SHARD, TIMES, TOPIC, count};
use transactions::TransactionFigures;

/// Upper bound for the queues, and for the topics, with series of their own. Each has fewer than
/// twenty series, and a Prometheus server of ordinary size can take them from one target.
const OBJECTS_MAX: usize = 1_000;
/// Prefix of every name.
const PREFIX: &str = "millrace";

/// The metrics of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    state: StateCell,
    mesh: Mesh,
    broker: Arc<OnceLock<Broker>>,
    access: Access,
    /// Knows the quotas and the traffic of clients; empty until the broker runs.
    services: Arc<OnceLock<Services>>,
    /// The files with the certificates that were given for the ports of clients.
    certificates: Vec<PathBuf>,
    /// The queues that had counters in the last scrape.
    counted: Arc<Mutex<HashSet<Address>>>,
}

impl Metrics {
    pub(crate) fn new(state: StateCell, mesh: Mesh, access: Access, config: &Config) -> Self {
        let own = config.listeners.iter().flat_map(|it| &it.certificate);
        let given = own.chain(&config.tls);
        Self {
            state,
            mesh,
            broker: Arc::default(),
            access,
            services: Arc::default(),
            counted: Arc::default(),
            certificates: given.map(|it| it.certificate.clone()).collect(),
        }
    }

    /// Adds the values of the broker to all later scrapes.
    pub(crate) fn watch(&self, broker: &Broker) {
        self.broker.get_or_init(|| broker.clone());
    }

    /// Adds the use of quotas and the traffic of clients to all later scrapes.
    pub(crate) fn watch_clients(&self, services: &Services) {
        self.services.get_or_init(|| services.clone());
    }

    /// Answers a scrape.
    ///
    /// # Errors
    /// If the text cannot be written, which is a bug.
    pub(crate) async fn text(&self) -> Result<String, fmt::Error> {
        let (broker, services) = (self.broker.get(), self.services.get());
        let cluster = services.map(|it| &it.cluster);
        let watched = cluster.map(|it| it.watched()).unwrap_or_default();
        let choices = cluster.map(|it| it.metrics_choices()).unwrap_or_default();
        let sampled = Sampled::new(&watched, &choices);
        let stats = match broker {
            Some(broker) => {
                let claim = |queue: &Address| sampled.claim(queue);
                Some(Arc::new(broker.scrape(OBJECTS_MAX, &claim).await))
            }
            None => None,
        };
        let (groups, transactions, links) = match cluster {
            Some(cluster) => {
                tokio::join!(
                    GroupFigures::of(cluster),
                    TransactionFigures::of(cluster),
                    async { cluster.link_status("").await.unwrap_or_default() }
                )
            }
            None => Default::default(),
        };
        let live = match broker {
            Some(broker) => LiveMetrics::of(broker).await,
            None => LiveMetrics::default(),
        };
        let certificates = self.certificates.clone();
        let process = spawn_blocking(move || ProcessFigures::read(&certificates));
        let process = process.await.unwrap_or_default();
        let scrape = Scrape {
            state: self.state.now(),
            node: broker.map(node).unwrap_or_default(),
            peers: self.mesh.status(),
            expires_at: self.mesh.tls().certificate().map(|it| it.expires_at()),
            fronts: services.map(FrontCounts::of).unwrap_or_default(),
            access: access::Counts::of(&self.access),
            quotas: cluster.map(|it| it.quota_use()).unwrap_or_default(),
            backups: cluster.and_then(|it| it.backup_status().ok()),
            links,
            groups,
            transactions,
            live,
            stats: stats.clone(),
        };
        let mut text = String::new();
        write(&mut text, Registry::default(), process)?;
        write(&mut text, Registry::with_prefix(PREFIX), scrape)?;
        if let (Some(broker), Some(stats)) = (broker, &stats) {
            let catalogue = broker.catalogue().borrow().clone();
            let sources = Sources {
                balances: &broker.balances(&broker.led_shards()).await,
                sampled: &sampled,
                stats,
                catalogue: &catalogue,
            };
            let mut counted = self.counted.lock();
            let details = Details::of(sources, text.len(), &mut counted);
            drop(counted);
            write(&mut text, Registry::with_prefix(PREFIX), details)?;
        }
        encode_eof(&mut text)?;
        Ok(text)
    }
}

/// Appends the metrics of a collector. `registry` is empty, and has the prefix of their names.
fn write(text: &mut String, mut registry: Registry, collector: impl Collector) -> fmt::Result {
    registry.register_collector(Box::new(collector));
    encode_registry(text, &registry)
}

/// The state of the node at the time of a scrape.
#[derive(Debug)]
struct Scrape {
    state: State,
    /// The node's id, zone and version, as labels.
    node: Labels,
    peers: Vec<PeerStatus>,
    /// End of the certificate that the node uses among nodes.
    expires_at: Option<SystemTime>,
    fronts: FrontCounts,
    access: access::Counts,
    /// What namespaces use of their quotas, the fullest first.
    quotas: Vec<NamespaceUse>,
    /// `None` while the catalogue is not known.
    backups: Option<BackupStatus>,
    links: Vec<LinkStatus>,
    groups: GroupFigures,
    transactions: TransactionFigures,
    live: LiveMetrics,
    /// `None` before the broker has started.
    stats: Option<Arc<Stats>>,
}

type Labels = Vec<(&'static str, String)>;

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let knows_leaders = self.stats.as_ref().is_some_and(|stats| stats.knows_leaders);
        let serving = self.state == State::Serving && knows_leaders;
        let serving = f64::from(u8::from(serving));
        let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
        single(
            &mut encoder,
            "build_info",
            "Always 1; its labels say which version runs",
            &version,
            1.0,
        )?;
        let help = "1 while the node takes calls and knows a leader of any shard, 0 otherwise";
        single(&mut encoder, "node_serving", help, &Labels::new(), serving)?;
        self.fronts.encode(&mut encoder)?;
        let help = "Always 1; its labels say which node this is";
        single(&mut encoder, "node_info", help, &self.node, 1.0)?;
        peers::figures(&mut encoder, &self.peers)?;
        let help = "Time until the node's certificate expires; negative afterwards";
        let name = "certificate_expires_seconds";
        let mut left = describe(&mut encoder, name, help, Kind::Gauge)?;
        if let Some(expires_at) = self.expires_at {
            plain(&mut left, Kind::Gauge, seconds_until(expires_at))?;
        }
        access::figures(&mut encoder, &self.access)?;
        quotas::figures(&mut encoder, &self.quotas)?;
        backups::figures(&mut encoder, self.backups.as_ref())?;
        links::figures(&mut encoder, &self.links)?;
        self.groups.encode(&mut encoder)?;
        self.transactions.encode(&mut encoder)?;
        self.live.encode(&mut encoder)?;
        match &self.stats {
            Some(stats) => figures(&mut encoder, stats),
            None => Ok(()),
        }
    }
}

fn seconds_until(time: SystemTime) -> f64 {
    match time.duration_since(SystemTime::now()) {
        Ok(left) => left.as_secs_f64(),
        Err(past) => -past.duration().as_secs_f64(),
    }
}

/// Labels of `millrace_node_info`.
fn node(broker: &Broker) -> Labels {
    let id = broker.node_id();
    let view = broker.catalogue().borrow().clone();
    let known = view.roster().nodes().find(|(node, _)| *node == id);
    let zone = known.map(|(_, known)| known.facts.zone.clone());
    vec![
        ("node", id.to_string()),
        ("zone", zone.unwrap_or_default()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ]
}

fn figures(encoder: &mut DescriptorEncoder<'_>, stats: &Stats) -> fmt::Result {
    family(encoder, &NODE, &[(Labels::new(), stats)])?;
    let shards = stats.shards.iter();
    let shards: Vec<_> = shards
        .map(|(id, facts)| (vec![("shard", id.to_string())], facts))
        .collect();
    family(encoder, &SHARD, &shards)?;
    let queues = stats.queues.iter();
    let queues: Vec<_> = queues.map(|(address, q)| (labels(address), q)).collect();
    family(encoder, &QUEUE, &queues)?;
    let topics = stats.topics.iter();
    let topics: Vec<_> = topics.map(|(address, t)| (labels(address), t)).collect();
    family(encoder, &TOPIC, &topics)?;
    let help = "Leases that ended, by outcome: accepted, retried, rejected, released or expired";
    counters(
        encoder,
        ("settled_messages", help),
        "outcome",
        &stats.settled_messages,
    )?;
    traffic(encoder, stats)?;
    for times in &TIMES {
        let histogram = MetricType::Histogram;
        let described = encoder.encode_descriptor(times.name, times.help, None, histogram)?;
        durations(described, (times.value)(stats))?;
    }
    let help = "Queues and topics in use that have no series, since there are too many";
    let omitted = count(stats.omitted_objects).unwrap_or(0.0);
    single(encoder, "omitted_objects", help, &Labels::new(), omitted)
}

fn labels(address: &Address) -> Labels {
    let mut labels = vec![
        ("namespace", address.namespace().to_owned()),
        ("name", address.name().to_owned()),
    ];
    match address {
        Address::Queue { .. } => labels.push(("part", "queue".to_owned())),
        Address::DeadLetter { .. } => labels.push(("part", "dead".to_owned())),
        Address::Topic { .. } => {}
    }
    labels
}

/// Writes one counter with a series for each value of a label.
fn counters(
    encoder: &mut DescriptorEncoder<'_>,
    (name, help): (&str, &str),
    label: &'static str,
    counts: &[(&'static str, u64)],
) -> fmt::Result {
    let mut metric = describe(encoder, name, help, Kind::Counter)?;
    for (of, counted) in counts {
        let labels = vec![(label, (*of).to_owned())];
        let counted = count(*counted).unwrap_or(0.0);
        value(&mut metric, &labels, Kind::Counter, counted)?;
    }
    Ok(())
}

/// Writes the bytes and operations of the disk, labelled `area`.
fn traffic(encoder: &mut DescriptorEncoder<'_>, stats: &Stats) -> fmt::Result {
    let area = |area: Area| vec![("area", area.name().to_owned())];
    let help = "Bytes written to the data directory, by area";
    let mut written = describe(encoder, "disk_written_bytes", help, Kind::Counter)?;
    for (of, bytes, _) in &stats.traffic {
        let bytes = count(*bytes).unwrap_or(0.0);
        value(&mut written, &area(*of), Kind::Counter, bytes)?;
    }
    let help = "Time that syncs of files and directories took, by area";
    let histogram = MetricType::Histogram;
    let mut syncs = encoder.encode_descriptor("disk_sync_seconds", help, None, histogram)?;
    for (of, _, seen) in &stats.traffic {
        durations(syncs.encode_family(&area(*of))?, seen)?;
    }
    Ok(())
}

fn durations(mut metric: MetricEncoder<'_>, seen: &TimesSeen) -> fmt::Result {
    let bound = |bound: Option<Duration>| bound.map_or(f64::INFINITY, |b| b.as_secs_f64());
    let buckets = seen.buckets.iter();
    let buckets: Vec<_> = buckets.map(|(at, n)| (bound(*at), *n)).collect();
    let total = seen.total.as_secs_f64();
    metric.encode_histogram::<NoLabelSet>(total, seen.count(), &buckets, None)
}

/// Writes each metric of a table for each object.
fn family<T>(
    encoder: &mut DescriptorEncoder<'_>,
    metrics: &[Metric<T>],
    objects: &[(Labels, &T)],
) -> fmt::Result {
    for metric in metrics {
        let mut described = describe(encoder, metric.name, metric.help, metric.kind)?;
        for (labels, object) in objects {
            if let Some(number) = (metric.value)(object) {
                value(&mut described, labels, metric.kind, number)?;
            }
        }
    }
    Ok(())
}

fn single(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    labels: &Labels,
    number: f64,
) -> fmt::Result {
    let mut described = describe(encoder, name, help, Kind::Gauge)?;
    value(&mut described, labels, Kind::Gauge, number)
}

fn describe<'e>(
    encoder: &'e mut DescriptorEncoder<'_>,
    name: &'e str,
    help: &str,
    kind: Kind,
) -> Result<MetricEncoder<'e>, fmt::Error> {
    let kind = match kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
    };
    encoder.encode_descriptor(name, help, None, kind)
}

fn value(
    described: &mut MetricEncoder<'_>,
    labels: &Labels,
    kind: Kind,
    number: f64,
) -> fmt::Result {
    let mut metric = if labels.is_empty() {
        return plain(described, kind, number);
    } else {
        described.encode_family(labels)?
    };
    plain(&mut metric, kind, number)
}

fn plain(metric: &mut MetricEncoder<'_>, kind: Kind, number: f64) -> fmt::Result {
    match kind {
        Kind::Counter => metric.encode_counter::<NoLabelSet, f64, f64>(&number, None),
        Kind::Gauge => metric.encode_gauge(&number),
    }
}

#[cfg(test)]
mod tests {
    use millrace_engine::outcome::QueueStats;
    use millrace_node::Times;
    use prometheus_client::encoding::text::encode;

    use super::*;
    use crate::token::Guard;

    fn scrape(stats: Stats) -> String {
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register_collector(Box::new(Scrape {
            groups: GroupFigures::default(),
            transactions: TransactionFigures::default(),
            links: Vec::new(),
            live: LiveMetrics::default(),
            state: State::Serving,
            node: Labels::new(),
            peers: Vec::new(),
            expires_at: None,
            fronts: FrontCounts::default(),
            access: access::Counts::default(),
            quotas: Vec::new(),
            backups: None,
            stats: Some(Arc::new(stats)),
        }));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn a_queue_and_its_dead_letters_have_series_of_their_own() {
        let mut stats = Stats {
            knows_leaders: true,
            ..Stats::default()
        };
        let ready = |ready| QueueStats {
            ready,
            ..QueueStats::default()
        };
        stats.queues.insert("queue/a/b".parse().unwrap(), ready(3));
        stats
            .queues
            .insert("queue/a/b/dead".parse().unwrap(), ready(1));
        let text = scrape(stats);
        for line in [
            r#"millrace_queue_ready_messages{namespace="a",name="b",part="queue"} 3.0"#,
            r#"millrace_queue_ready_messages{namespace="a",name="b",part="dead"} 1.0"#,
            "millrace_published_messages_total 0.0",
            "millrace_node_serving 1.0",
        ] {
            assert!(text.contains(line), "no {line} in:\n{text}");
        }
    }

    #[test]
    fn durations_and_traffic_are_histograms_and_counters_by_area() {
        let times = Times::default();
        times.add(Duration::from_micros(700));
        let stats = Stats {
            worker_turns: times.seen(),
            traffic: vec![(Area::Segments, 12, times.seen())],
            ..Stats::default()
        };
        let text = scrape(stats);
        for line in [
            "# TYPE millrace_worker_turn_seconds histogram",
            r#"millrace_worker_turn_seconds_bucket{le="0.0005"} 0"#,
            r#"millrace_worker_turn_seconds_bucket{le="0.001"} 1"#,
            r#"millrace_worker_turn_seconds_bucket{le="+Inf"} 1"#,
            "millrace_worker_turn_seconds_count 1",
            "millrace_worker_longest_turn_seconds 0.0007",
            r#"millrace_disk_written_bytes_total{area="segments"} 12.0"#,
            r#"millrace_disk_sync_seconds_bucket{le="0.001",area="segments"} 1"#,
        ] {
            assert!(text.contains(line), "no {line} in:\n{text}");
        }
    }

    #[test]
    fn snapshots_and_feature_levels_are_among_the_figures_of_a_node() {
        let text = scrape(Stats {
            snapshots_received: 2,
            snapshot_sent_bytes: 7,
            cluster_feature_level: 1,
            ..Stats::default()
        });
        for line in [
            "millrace_snapshots_received_total 2.0",
            "millrace_snapshot_sent_bytes_total 7.0",
            "millrace_snapshots_under_way 0.0",
            "millrace_cluster_feature_level 1.0",
        ] {
            assert!(text.contains(line), "no {line} in:\n{text}");
        }
    }

    #[test]
    fn queues_that_were_left_out_are_counted() {
        let text = scrape(Stats {
            omitted_objects: 5,
            ..Stats::default()
        });
        assert!(text.contains("millrace_omitted_objects 5.0"));
    }

    #[tokio::test]
    async fn a_node_that_starts_can_be_scraped() {
        let access = Access::open([0; 32], std::time::Instant::now());
        let metrics = Metrics::new(
            StateCell::new(),
            Mesh::new(Arc::new(Guard::default())),
            access,
            &Config::local(PathBuf::new()),
        );
        let text = metrics.text().await.unwrap();
        assert!(text.contains("millrace_node_serving 0.0"));
        assert!(text.ends_with("# EOF\n"));
    }
}
