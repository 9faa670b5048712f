//! Reads the metrics of the nodes of a cluster.

use std::collections::BTreeMap;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Nodes, WHOLE_LIMIT};
use crate::wait::until;

/// Metric with the number of entries that a node has applied in each shard.
const APPLIED: &str = "millrace_shard_applied_index";

impl Nodes {
    /// Waits until a node has applied everything in every shard that the other nodes have applied
    /// by now.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn caught_up(&self, node: usize) -> Result<()> {
        let others = (0..self.len()).filter(|other| *other != node);
        let mut wanted = BTreeMap::new();
        for other in others {
            for (shard, index) in self.gauge(other, APPLIED).await? {
                let most = wanted.entry(shard).or_insert(index);
                *most = index.max(*most);
            }
        }
        let what = format!("node {node} to catch up");
        until(&what, WHOLE_LIMIT, async || {
            let applied = self.gauge(node, APPLIED).await?;
            let has = |(shard, index)| applied.get(shard).is_some_and(|has| has >= index);
            Ok(wanted.iter().all(has).then_some(()))
        })
        .await
    }

    /// Reads a metric without labels from a node; `None` if the node does not have it.
    ///
    /// # Errors
    /// When the node does not run, or does not answer.
    pub async fn figure(&self, node: usize, name: &str) -> Result<Option<u64>> {
        let page = self.metrics(node).await?;
        let start = format!("{name} ");
        let mut values = page.lines().filter_map(|line| line.strip_prefix(&start));
        Ok(values.next().and_then(whole))
    }

    /// Reads a metric of each shard from a node, by the number of the shard.
    async fn gauge(&self, node: usize, name: &str) -> Result<BTreeMap<u32, u64>> {
        let page = self.metrics(node).await?;
        let start = format!("{name}{{shard=\"");
        let values = page.lines().filter_map(|line| {
            let (shard, value) = line.strip_prefix(&start)?.split_once("\"} ")?;
            Some((shard.parse().ok()?, whole(value)?))
        });
        Ok(values.collect())
    }

    /// A node's whole answer to a scrape.
    ///
    /// # Errors
    /// When the node does not run, or does not answer.
    pub async fn metrics(&self, node: usize) -> Result<String> {
        let metrics = self.broker(node)?.addresses().metrics;
        let mut stream = TcpStream::connect(metrics).await?;
        let request = "GET /metrics HTTP/1.1\r\nHost: millrace\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        Ok(page)
    }
}

/// The integer part of a metric's value.
fn whole(value: &str) -> Option<u64> {
    let (whole, _) = value.split_once('.').unwrap_or((value, ""));
    whole.parse().ok()
}
