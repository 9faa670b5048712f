//! The shard of a queue and the leaders of shards, which `describe` gets from the routing service.

use millrace_client::{Client, Code, Error};
use millrace_proto::v1::{DescribeResponse, ShardLeader};
use millrace_types::Address;
use serde_json::{Value, json};

use super::FieldTable;
use crate::{tell, terminal};

/// Where a queue or the partitions of a topic are served.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// `None` for a topic: the description has the shards of its partitions.
    queue_shard: Option<u32>,
    leaders: Vec<ShardLeader>,
}

impl Placement {
    /// Asks the server. A failure is only printed, since the rest of a description is still of use.
    pub(super) async fn of(client: &Client, address: &Address) -> Self {
        match Self::ask(client, address).await {
            Ok(placement) => placement,
            Err(error) if error.code == Code::Unimplemented => Self::default(),
            Err(error) => {
                let why = terminal::inline(&error.message);
                tell::line(format_args!("the placement is not shown: {why}"));
                Self::default()
            }
        }
    }

    /// Adds the shard and the leader of a queue.
    pub(super) fn add_fields(&self, fields: &mut FieldTable) {
        if let Some(shard) = self.queue_shard {
            fields.add("Shard", shard);
            fields.add("Leader", self.leader_text(shard));
        }
    }

    /// Adds the shard and the leader of a queue, or the leader of each partition.
    pub(super) fn add_json(&self, value: &mut Value, described: &DescribeResponse) {
        if let Some(shard) = self.queue_shard {
            value["shard"] = shard.into();
            value["leader"] = json!(self.leader(shard));
        }
        for (at, partition) in described.partitions.iter().enumerate() {
            value["partitions"][at]["leader"] = json!(self.leader(partition.shard));
        }
    }

    /// The id of the node that leads a shard, or `<unknown>`.
    pub(super) fn leader_text(&self, shard: u32) -> &str {
        self.leader(shard).unwrap_or("<unknown>")
    }

    fn leader(&self, shard: u32) -> Option<&str> {
        let leader = self.leaders.iter().find(|it| it.shard == shard)?;
        Some(leader.node_id.as_str())
    }

    async fn ask(client: &Client, address: &Address) -> Result<Self, Error> {
        let admin = client.admin();
        let shards = match address {
            Address::Topic { .. } => Vec::new(),
            _ => admin.shards_of(&address.to_string()).await?,
        };
        Ok(Self {
            queue_shard: shards.first().copied(),
            leaders: admin.leaders().await?,
        })
    }
}
