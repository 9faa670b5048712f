//! Shows streams among the queues.

use millrace_cluster::SummaryKind;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;
use millrace_types::rabbitmq::STREAM_SUFFIX;
use prost::Message as _;
use serde_json::{Value, json};

use crate::call::Call;
use crate::fault::HttpFault;
use crate::queues::summaries;

/// The name of a queue or stream for clients.
pub(crate) fn name(address: &Address) -> &str {
    let plain = address.name().strip_suffix(STREAM_SUFFIX);
    plain
        .filter(|_| !address.is_queue())
        .unwrap_or(address.name())
}

/// Leaves out the streams that are gone.
pub(crate) async fn objects(
    call: &Call<'_>,
    host: Option<&str>,
    topics: &[Address],
) -> Result<Vec<Value>, HttpFault> {
    let mut objects = Vec::new();
    for summary in summaries(call, topics).await? {
        let address = &summary.address;
        let Some(SummaryKind::Topic(facts)) = summary.kind else {
            let text = format!("the leader of {address} does not answer");
            return Err(HttpFault::unavailable(text));
        };
        let mut arguments = json!({"x-queue-type": "stream"});
        if let Ok(Some(Spec::Topic(spec))) =
            v1::TopologyObject::decode(summary.wire).map(|it| it.spec)
        {
            let retention = spec.retention.unwrap_or_default();
            if let Some(age) = retention.age.filter(|it| it.seconds > 0) {
                let units = [(86_400, 'D'), (3_600, 'h'), (60, 'm')];
                let unit = units.into_iter().find(|it| age.seconds % it.0 == 0);
                let (seconds, unit) = unit.unwrap_or((1, 's'));
                arguments["x-max-age"] = format!("{}{unit}", age.seconds / seconds).into();
            }
            if retention.bytes > 0 {
                arguments["x-max-length-bytes"] = retention.bytes.into();
            }
        }
        objects.push(json!({
            "name": name(address),
            "vhost": call.host(host, address),
            "type": "stream",
            "durable": true,
            "auto_delete": false,
            "exclusive": false,
            "arguments": arguments,
            "effective_policy_definition": {},
            "messages": facts.messages,
            "messages_ready": facts.messages,
            "messages_unacknowledged": 0,
        }));
    }
    Ok(objects)
}
