//! Tests a rolling upgrade: all nodes begin with another binary, and are replaced one by one under
//! load and faults. The first node is also downgraded once, as a user might do who has doubts.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::broker::Node;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;

/// Metrics with the feature level of the cluster, and of the node.
const CLUSTER_LEVEL: &str = "millrace_cluster_feature_level";
const NODE_LEVEL: &str = "millrace_node_feature_level";
/// Time limit for a new feature level. Nodes report theirs when they register, which needs a leader
/// of the metadata shard.
const LEVEL_LIMIT: Duration = Duration::from_secs(60);

/// The feature level that brings priorities, delays, order by key, redrive, and leases of a
/// consumer's own length.
pub const PATTERNS_LEVEL: u32 = 3;

/// The version of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    /// The other binary.
    Other,
    /// The binary under test.
    Tested,
}

/// A change of a node's version before a certain round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    round: u32,
    node: usize,
    to: Version,
}

/// The plan for the upgrade of all nodes; empty without another binary.
#[derive(Clone, Debug)]
pub struct Versions {
    other: Option<PathBuf>,
    /// The highest feature level of the other binary.
    other_level: Option<u32>,
    changes: Vec<Change>,
}

impl Versions {
    /// Plans the upgrade from `other` to the binary under test within `rounds`.
    ///
    /// # Errors
    /// When the other binary does not start.
    pub async fn new(other: Option<PathBuf>, nodes: usize, rounds: u32) -> Result<Self> {
        let other_level = match &other {
            Some(other) => Some(level_of(other).await?),
            None => None,
        };
        let changes = other.as_ref().map(|_| changes(nodes, rounds));
        let changes = changes.unwrap_or_default();
        Ok(Self {
            other,
            other_level,
            changes,
        })
    }

    /// True if all binaries of the run have order by key, delays and redrive.
    #[must_use]
    pub fn have_patterns(&self) -> bool {
        self.other_level.is_none_or(|level| level >= PATTERNS_LEVEL)
    }

    /// Lets all nodes start with the other binary.
    pub fn begin(&self, nodes: &mut Nodes) {
        for node in 0..nodes.len() {
            nodes.disk(node).set_binary(self.other.clone());
        }
    }

    /// Carries out the changes before a round: stops each node cleanly and starts it with its new
    /// version. Returns the number of changes.
    ///
    /// # Errors
    /// When a node does not stop, start or catch up.
    pub async fn advance(&self, nodes: &mut Nodes, round: u32) -> Result<usize> {
        let due = self.changes.iter().filter(|change| change.round == round);
        for change in due.clone() {
            let Change { node, to, .. } = *change;
            let binary = match to {
                Version::Other => self.other.clone(),
                Version::Tested => None,
            };
            exchange(nodes, node, binary)
                .await
                .with_context(|| format!("round {round}: node {node} becomes {to:?}"))?;
            println!("round {round}: node {node} runs the {to:?} version now");
        }
        Ok(due.count())
    }
}

async fn exchange(nodes: &mut Nodes, node: usize, binary: Option<PathBuf>) -> Result<()> {
    nodes.stop(node).await?;
    nodes.disk(node).set_binary(binary);
    nodes.start(node).await?;
    nodes.caught_up(node).await
}

/// The highest feature level of a binary, as a broker that it runs reports it.
///
/// # Errors
/// When the broker does not start.
pub async fn level_of(binary: &Path) -> Result<u32> {
    let mut node = Node::new("")?.with(["--journal-file-size", "1Mi"]);
    node.set_binary(Some(binary.to_owned()));
    let broker = node.start().await?;
    let control = broker.control("")?;
    until("the node's feature level", LEVEL_LIMIT, async || {
        let level = control.nodes().await.map(|said| said.feature_level);
        Ok(level.ok().filter(|level| *level > 0))
    })
    .await
}

/// Keeps a node from offering more than this feature level, from its next start on.
///
/// # Errors
/// When the setting cannot be written.
pub fn hold_level(node: &mut Node, level: u32) -> Result<()> {
    let settings = node.file("settings");
    fs::create_dir_all(&settings)?;
    fs::write(settings.join("feature_level_max"), level.to_string())?;
    let settings = settings.to_str().context("a path that is text")?;
    node.set(["--settings-dir", settings]);
    Ok(())
}

/// Waits until the cluster uses the highest feature level of its nodes, and returns it.
///
/// # Errors
/// When this takes too long.
pub async fn arrived(nodes: &Nodes) -> Result<u64> {
    let mut said = String::new();
    let level = until("the cluster's feature level", LEVEL_LIMIT, async || {
        let mut levels = Vec::new();
        for node in 0..nodes.len() {
            levels.push(nodes.figure(node, CLUSTER_LEVEL).await?);
            levels.push(nodes.figure(node, NODE_LEVEL).await?);
        }
        said = format!("{levels:?}");
        let first = levels.first().copied().flatten();
        Ok(first.filter(|first| levels.iter().all(|level| *level == Some(*first))))
    })
    .await;
    let level = level.with_context(|| format!("of the cluster and of each node: {said}"))?;
    ensure!(level > 0, "no node can do anything");
    Ok(level)
}

/// Distributes the changes over the rounds. Some rounds come before the first change and after the
/// last one.
fn changes(nodes: usize, rounds: u32) -> Vec<Change> {
    let there_and_back = [(0, Version::Tested), (0, Version::Other)];
    let all = (0..nodes).map(|node| (node, Version::Tested));
    let steps: Vec<_> = there_and_back.into_iter().chain(all).collect();
    let parts = u32::try_from(steps.len())
        .unwrap_or(u32::MAX)
        .saturating_add(1);
    let steps = (1..).zip(steps);
    let change = |(place, (node, to)): (u32, (usize, Version))| Change {
        round: 1 + place * rounds / parts,
        node,
        to,
    };
    steps.map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_is_exchanged_in_the_end_however_few_rounds_there_are() {
        for rounds in 1..30 {
            let changes = changes(3, rounds);
            let last = |node| changes.iter().rfind(|change| change.node == node);
            for node in 0..3 {
                assert_eq!(last(node).map(|change| change.to), Some(Version::Tested));
            }
            assert!(changes.is_sorted_by_key(|change| change.round));
            assert!(
                changes
                    .iter()
                    .all(|change| (1..=rounds).contains(&change.round))
            );
        }
    }

    #[test]
    fn versions_run_side_by_side_for_most_of_the_rounds() {
        let rounds: Vec<u32> = changes(3, 12).iter().map(|change| change.round).collect();
        assert_eq!(rounds, [3, 5, 7, 9, 11]);
    }
}
