//! Links on bad days: between two clusters of three, over a slow line that is cut, with killed
//! leaders; and on a full disk.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_client::{
    Client, Position, PublisherOptions, ReadOptions, ReceiveOptions, Settle, StoredMessage,
};
use millrace_cluster_tests::python::Environment;
use millrace_cluster_tests::{cache, kafka};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::piped::Piped;
use millrace_test_kit::small_disk::SmallDisk;
use millrace_test_kit::wait::until;
use millrace_test_kit::{ports, program};
use serde_json::Value;

use super::wan::Wan;
use super::{ALL, QUEUE, link, publish, run, says, soon_says};
use crate::given;

const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 2}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: prices}
spec: {partitions: 2, compaction: {maxLag: 1s}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: plain}
spec: {partitions: 1}
";
const EVENTS: &str = "topic/default/events";
const PRICES: &str = "topic/default/prices";
/// Records of a transaction in each topic, and keys, as in `link_writer.py`.
const RECORDS: usize = 20;
/// Messages that enter a chain of queues.
const JOBS: usize = 600;
/// Time limit for one step, on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

struct Region {
    nodes: Nodes,
    kafka: String,
}

impl Region {
    async fn start(topology: &str) -> Result<Self> {
        let mut nodes = Nodes::new(3, topology, &[["--client-objects", "1000"]]).await?;
        let mut kafka = Vec::new();
        for node in 0..nodes.len() {
            kafka.push(ports::free()?.to_string());
            nodes.disk(node).set(["--kafka-listen", &kafka[node]]);
        }
        nodes.start_all().await?;
        nodes.whole().await?;
        let kafka = kafka.join(",");
        Ok(Self { nodes, kafka })
    }

    async fn wan(&self) -> Result<Wan> {
        let address = |node| Ok(self.nodes.broker(node)?.addresses().clients);
        Wan::to((0..self.nodes.len()).map(address).collect::<Result<_>>()?).await
    }

    async fn says(&self, line: &str) -> Result<String> {
        says(self.nodes.broker(0)?, line).await
    }

    async fn publish_jobs(&self, address: &str) -> Result<()> {
        let lines = Vec::from_iter((0..JOBS).map(|job| job.to_string())).join("\n");
        let line = format!("publish {address} --lines");
        let said = run(self.nodes.broker(0)?, &line, &lines).await?;
        ensure!(said.code == Some(0), "{said:?}");
        Ok(())
    }

    /// Starts the transactions, and counts the committed records of one topic.
    async fn writer(&self) -> Result<(Piped, Arc<AtomicUsize>)> {
        let mut writer = Command::new(Environment::Kafka.interpreter().await?);
        writer
            .arg(cache::source("tests/cluster/python/link_writer.py"))
            .arg(&self.kafka);
        let committed = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&committed);
        let writer = Piped::start(writer, move |line| {
            count.fetch_add(line.map_or(0, |_| RECORDS), Ordering::Relaxed);
        })?;
        Ok((writer, committed))
    }

    /// The offsets of the next hundred records of a group.
    async fn verifiable_consumer(&self) -> Result<Vec<u64>> {
        let line = format!(
            "VerifiableConsumer --bootstrap-server {} --topic plain --group-id readers \
             --max-messages 100 --verbose",
            self.kafka
        );
        let said = program::run(kafka::tool(&line).await?, "").await?;
        let events = said
            .lines
            .iter()
            .flat_map(|it| serde_json::from_str::<Value>(it));
        let records = events.filter(|it| it["name"] == "record_data");
        Ok(records.filter_map(|it| it["offset"].as_u64()).collect())
    }
}

async fn records(client: &Client, topic: &str) -> Result<Vec<StoredMessage>> {
    let (reader, mut all) = (client.reader(topic), Vec::new());
    for partition in 0..2 {
        let mut options = ReadOptions {
            partition,
            from: Position::Earliest,
            messages_max: 1000,
            bytes_max: 0,
        };
        loop {
            let page = reader.read(options).await?;
            all.extend(page.messages);
            if options.from == Position::Offset(page.next) {
                break;
            }
            options.from = Position::Offset(page.next);
        }
    }
    Ok(all)
}

/// The end of the first partition of `EVENTS`, unless that has no leader.
async fn end(client: &Client) -> Option<u64> {
    let options = ReadOptions {
        partition: 0,
        from: Position::Latest,
        messages_max: 1,
        bytes_max: 0,
    };
    Some(client.reader(EVENTS).read(options).await.ok()?.next)
}

/// The lowest offset from this one on that a queue has.
async fn first(client: &Client, queue: &str, from: usize) -> Option<usize> {
    let (page, _) = client.peek(queue, from as u64, 1).await.ok()?;
    page.first()?.offset.try_into().ok()
}

async fn compacted(client: &Client) -> Result<Vec<StoredMessage>> {
    let look = async || {
        Ok(records(client, PRICES)
            .await
            .ok()
            .filter(|it| it.len() == RECORDS))
    };
    until("compaction", LIMIT, look).await
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_stay_equal_under_faults_and_java_goes_on_with_the_next_record() -> Result<()> {
    let (mut east, mut west) = tokio::try_join!(Region::start(TOPOLOGY), Region::start(""))?;
    let (wan, source, mirror) = (
        east.wan().await?,
        east.nodes.client(0)?,
        west.nodes.client(0)?,
    );
    west.says(&format!("link create east --source {} {ALL}", wan.url))
        .await?;
    let (mut writer, committed) = east.writer().await?;
    let gets_more = async |client: &Client| {
        let now = until("the source", LIMIT, async || Ok(end(&source).await)).await?;
        let look = async || Ok(end(client).await.filter(|it| *it > now + RECORDS as u64));
        until("new records", LIMIT, look).await.map(drop)
    };

    // Each broker dies once, and so each leader does.
    for node in 0..3 {
        for (name, region) in [("source", &mut east), ("receiver", &mut west)] {
            gets_more(&mirror).await?;
            println!("{name} {node} is killed");
            region.nodes.kill(node);
            gets_more(&mirror)
                .await
                .with_context(|| format!("without {name} {node}"))?;
            region.nodes.start(node).await?;
        }
    }
    wan.is_cut.send_replace(true);
    soon_says(west.nodes.broker(0)?, "link show east", "Problem:").await?;
    gets_more(&source)
        .await
        .context("the source waits for the link")?;
    wan.is_cut.send_replace(false);
    gets_more(&mirror).await?;
    writer.input().tell(&Value::Null);
    ensure!(
        until("the writer", LIMIT, async || writer.ended())
            .await?
            .success()
    );

    east.publish_jobs("topic/plain").await?;
    assert_eq!(east.verifiable_consumer().await?, Vec::from_iter(0..100));
    let prices = compacted(&source).await?;
    west.says("link promote east").await?;
    assert_eq!(west.verifiable_consumer().await?, Vec::from_iter(100..200));
    let copied = records(&mirror, EVENTS).await?;
    ensure!(
        copied == records(&source, EVENTS).await?,
        "the mirror differs"
    );
    assert_eq!(copied.len(), committed.load(Ordering::Relaxed));
    assert!(
        copied
            .iter()
            .all(|it| it.message.payload.starts_with(b"committed"))
    );
    assert_eq!(compacted(&mirror).await?, prices);
    east.nodes.all_run().and(west.nodes.all_run())
}

async fn jobs(client: &Client, queue: &str) -> Result<BTreeSet<usize>> {
    let (mut jobs, mut next) = (BTreeSet::new(), Some(0));
    while let Some(from) = next {
        let page = client.peek(queue, from, 1000).await?;
        for peeked in page.0 {
            jobs.insert(str::from_utf8(&peeked.message.payload)?.parse()?);
        }
        next = page.1;
    }
    Ok(jobs)
}

/// Publishes each job to the next queue, and then accepts it.
async fn work(client: &Client, from: &str, to: &str) -> Result<()> {
    let publisher = client.publisher(to, PublisherOptions::default());
    // At this pace, the jobs last for several rounds of the link.
    let mut pace = tokio::time::interval(Duration::from_millis(15));
    loop {
        pace.tick().await;
        let options = ReceiveOptions {
            wait: given::SOON,
            ..ReceiveOptions::default()
        };
        for job in client.receive(from, options).await? {
            publisher
                .publish(given::message(job.message.payload.to_vec()))
                .await?;
            given::settle(client, from, &job, Settle::Accept).await??;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_promotions_under_a_chain_of_queues_miss_no_work() -> Result<()> {
    let rounds = std::env::var("MILLRACE_LINK_ROUNDS").map_or(Ok(20_usize), |it| it.parse())?;
    let (mut east, mut west) = tokio::try_join!(Region::start(""), Region::start(""))?;
    let (wan, source, standby) = (
        east.wan().await?,
        east.nodes.client(0)?,
        west.nodes.client(0)?,
    );
    for round in 0..rounds {
        let chain = ["a", "b", "c"].map(|name| format!("queue/default/{round}-{name}"));
        east.says(&format!("declare {}", chain.join(" "))).await?;
        east.publish_jobs(&chain[0]).await?;
        let create = format!(
            "link create east --source {} --queues default/{round}-*",
            wan.url
        );
        west.says(&create).await?;
        let last = async || Ok(first(&standby, &chain[0], JOBS - 1).await);
        until("all jobs", LIMIT, last).await?;

        // The worst moment is just after the standby has dropped settled jobs.
        let fail_over = async {
            if round % 4 == 1 {
                west.nodes.kill(round % 3);
                west.nodes.start(round % 3).await?;
            }
            let is_settled = |oldest: Option<usize>| oldest.is_none_or(|it| it > round % 5 * 20);
            let look = async || Ok(is_settled(first(&standby, &chain[0], 0).await).then_some(()));
            until("settlements", LIMIT, look).await?;
            wan.is_cut.send_replace(round % 3 != 2);
            west.says("link promote east --force").await.map(drop)
        };
        tokio::select! {
            done = fail_over => done?,
            failed = work(&source, &chain[0], &chain[1]) => failed?,
            failed = work(&source, &chain[1], &chain[2]) => failed?,
        }

        let mut missed = BTreeSet::from_iter(0..JOBS);
        for queue in &chain {
            let found = jobs(&standby, queue).await?;
            println!("{queue} has {}", found.len());
            missed = &missed - &found;
        }
        ensure!(missed.is_empty(), "round {round} has missed {missed:?}");
        given::publish(&standby, &chain[0], "0").await?;
        given::take(&standby, &chain[0]).await?;
        west.says("link delete east").await?;
        wan.is_cut.send_replace(false);
    }
    east.nodes.all_run().and(west.nodes.all_run())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_serves_again_after_a_cancel_and_after_the_loss_of_its_successor() -> Result<()> {
    let ((_east, east), (_west, west)) = tokio::try_join!(given::broker(), given::broker())?;
    let client = east.client()?;
    publish(&east, "held next").await?;
    link(&east, &west, "east").await?;
    let held = given::take(&client, QUEUE).await?;
    says(&west, "link promote east --wait 0s").await?;
    soon_says(&east, "describe queue/orders", "handed over").await?;
    says(&west, "link promote east --cancel").await?;
    for taken in [held, given::take(&client, QUEUE).await?] {
        given::settle(&client, QUEUE, &taken, Settle::Accept).await??;
    }

    says(&west, "link promote east").await?;
    west.kill();
    says(&east, &format!("link reclaim {ALL}")).await?;
    publish(&east, "again").await?;
    assert_eq!(given::take(&client, QUEUE).await?.message.payload, "again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_with_a_full_disk_catches_up_by_itself_and_is_promoted_by_force() -> Result<()> {
    let (_east, east) = given::broker().await?;
    let mut node = Node::new("")?.with(["--memory-limit", "32Mi"]);
    node.set(["--journal-file-size", "4Mi"]);
    let _disk = SmallDisk::mount(&node.data_dir(), &node.file("image"), 128)?;
    let (west, client) = (node.start().await?, east.client()?);
    link(&east, &west, "east").await?;
    let fill = async || {
        for _ in 0..300 {
            given::publish(&client, QUEUE, &"x".repeat(512 << 10)).await?;
        }
        soon_says(&west, "link show east", "disk").await
    };
    fill().await?;

    // The last message stays, and does not fit until the acks of the others have arrived.
    for _ in 0..299 {
        let taken = given::take(&client, QUEUE).await?;
        given::settle(&client, QUEUE, &taken, Settle::Accept).await??;
    }
    let standby = west.client()?;
    until("the last message at the standby", LIMIT, async || {
        let (page, _) = standby.peek(QUEUE, 0, 1).await?;
        Ok(page.first().filter(|it| it.offset == 299).map(drop))
    })
    .await?;
    fill().await?;
    east.kill();

    says(&west, "link promote east --force").await?;
    let first = given::take(&standby, QUEUE).await?;
    assert_eq!(first.offset, 299);
    Ok(given::settle(&standby, QUEUE, &first, Settle::Accept).await??)
}
