//! DescribeLogDirs, from which consoles take the sizes of topics. A broker has one directory, with
//! the partitions for which Metadata names it. A size that is unknown is left out, never 0.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_types::Refusal;

use super::asked_factor;
use crate::call::Call;
use crate::groups::topic_partitions;
use crate::metadata::listed;
use crate::reader::{Malformed, Reader};

/// The real path is of no use to a client.
const DIRECTORY: &str = "/millrace";

/// Numbers of partitions by the name of their topic; `None` stands for all.
type WantedPartitions = Option<BTreeMap<StrBytes, BTreeSet<i32>>>;

pub(crate) async fn describe_log_dirs(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeLogDirsResponse, Malformed> {
    let wanted = body.nullable_array(topic_partitions)?.map(|topics| {
        let mut wanted = BTreeMap::<_, BTreeSet<i32>>::new();
        for (name, indexes) in topics {
            wanted.entry(name).or_default().extend(indexes);
        }
        wanted
    });
    let failed =
        |refusal: Refusal| DescribeLogDirsResult::default().with_error_code(call.refused(&refusal));
    let found = directory(call, wanted).await.unwrap_or_else(failed);
    let found = found.with_log_dir(StrBytes::from_static_str(DIRECTORY));
    Ok(DescribeLogDirsResponse::default().with_results(vec![found]))
}

async fn directory(
    call: &Call,
    wanted: WantedPartitions,
) -> Result<DescribeLogDirsResult, Refusal> {
    let (mut names, mut layouts) = (Vec::new(), Vec::new());
    if let Some(wanted) = &wanted {
        for name in wanted.keys() {
            match call.readable(name).await {
                Ok(layout) => {
                    names.push(name.clone());
                    layouts.push(layout);
                }
                Err(refusal) if refusal.code.is_retryable() => return Err(refusal),
                Err(_) => {}
            }
        }
    } else {
        layouts = listed(call).await?;
        names.extend(layouts.iter().map(|it| call.name_of(&it.address).0));
    }
    let brokers = call.brokers().await?;
    let own = brokers.own().map_or(-1, |it| it.id);
    let mut logs = Vec::new();
    for (name, layout) in names.iter().zip(&layouts) {
        let (asked, indexes) = (asked_factor(layout), wanted.as_ref().map(|it| &it[name]));
        let mut held = Vec::new();
        for (index, (shard, log)) in (0..).zip(&layout.partitions) {
            if indexes.is_none_or(|it| it.contains(&index))
                && brokers.replicas_of(*shard, asked).contains(&own)
            {
                held.push((*shard, *log));
            }
        }
        logs.push((layout.address.clone(), held));
    }
    let used = call.cluster.disk_use(&call.caller, logs).await?;
    let mut result = DescribeLogDirsResult::default();
    for (name, layout) in names.into_iter().zip(layouts) {
        let partitions = (0..)
            .zip(layout.partitions)
            .filter_map(|(index, (_, log))| {
                let partition = DescribeLogDirsPartition::default().with_partition_index(index);
                Some(partition.with_partition_size(used.partition_bytes.get(&log)?.cast_signed()))
            });
        let topic = DescribeLogDirsTopic::default().with_name(TopicName(name));
        result
            .topics
            .push(topic.with_partitions(partitions.collect()));
    }
    result.topics.retain(|topic| !topic.partitions.is_empty());
    if call.version >= 4 {
        result.total_bytes = used.size_bytes.map_or(-1, u64::cast_signed);
        result.usable_bytes = used.free_bytes.map_or(-1, u64::cast_signed);
    }
    Ok(result)
}
