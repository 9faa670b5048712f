//! Sums up groups that are named, for the overview. A topic whose shard is silent costs the group
//! its lag, and not its row.

use std::time::Duration;

use futures::future::join_all;
use millrace_engine::group::GroupName;
use millrace_node::PartitionEnds;
use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal, ShardId};
use prost::Message;
use tokio::time::timeout;

use super::shown::summary;
use super::topics;
use crate::admin::AdminLayer;
use crate::base::caller::Caller;
use crate::consume::groups::WireName;
use crate::consume::groups::cursors::live_cursors;
use crate::forward::operation::Operation;

/// Time that the shards of topics have to tell their ends.
const LAG_WITHIN: Duration = Duration::from_millis(400);

/// Returns those of the named groups of one shard that exist, without activity.
pub(crate) struct SummarizeGroups;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NamedGroups {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, repeated, tag = "2")]
    names: Vec<WireName>,
}

impl SummarizeGroups {
    pub(crate) fn request(shard: ShardId, names: &[GroupName]) -> NamedGroups {
        NamedGroups {
            shard: shard.get(),
            names: names.iter().map(WireName::of).collect(),
        }
    }
}

impl Operation for SummarizeGroups {
    const NAME: &'static str = "SummarizeGroups";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = NamedGroups;
    type Reply = v1::ListGroupsResponse;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: NamedGroups,
    ) -> Result<v1::ListGroupsResponse, Refusal> {
        let (broker, shard) = (cluster.broker(), ShardId::new(request.shard));
        let names: Result<Vec<_>, _> = request.names.iter().map(WireName::parse).collect();
        let (names, mut asked, mut found) = (names?, Vec::new(), Vec::new());
        for name in &names {
            asked.push(broker.group(name));
        }
        for facts in join_all(asked).await {
            match facts {
                Err(refusal) if refusal.code == ErrorCode::NoSuchGroup => {}
                facts => found.push(facts?),
            }
        }
        let with_lag = timeout(LAG_WITHIN, cluster.with_lag(shard, &found)).await;
        let groups = with_lag.unwrap_or_else(|_| {
            let (view, ends) = (
                broker.catalogue().borrow().clone(),
                PartitionEnds::default(),
            );
            let without_lag = found.iter().map(|facts| {
                let live = live_cursors(&facts.group, &view);
                summary(facts, shard, topics(&live, &[], &ends))
            });
            without_lag.collect()
        });
        Ok(v1::ListGroupsResponse {
            groups,
            ..Default::default()
        })
    }
}
