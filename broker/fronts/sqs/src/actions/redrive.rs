//! `StartMessageMoveTask`, `ListMessageMoveTasks` and `CancelMessageMoveTask`.

use millrace_cluster::QueueDeclaration;
use millrace_proto::v1;
use millrace_proto::v1::redrive::State;
use millrace_types::ErrorCode;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::QueueName;
use crate::number::{Number, within};

/// Upper bound for the speed that a request can name, as in SQS.
const PER_SECOND_MAX: u32 = 500;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Start {
    source_arn: Option<String>,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Tasks {
    source_arn: Option<String>,
    max_results: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Cancel {
    task_handle: Option<String>,
}

/// The queue with an ARN.
async fn queue(call: &Call, parameter: &str, arn: Option<&str>) -> Result<QueueDeclaration, Fault> {
    let arn = arn.ok_or_else(|| Fault::missing(parameter))?;
    let name = QueueName::of_arn(parameter, arn, &call.namespace)?;
    let found = call.find(&name).await;
    found.map_err(|fault| match fault.shape {
        Shape::QueueDoesNotExist => {
            let text = format!(
                "The resource that you specified for the {parameter} parameter doesn't exist."
            );
            Fault::new(Shape::ResourceNotFound, text)
        }
        _ => fault,
    })
}

pub(super) async fn start(call: &Call, request: Start) -> Result<Value, Fault> {
    let speed = request.max_number_of_messages_per_second;
    let per_second = within("MaxNumberOfMessagesPerSecond", speed, (1, PER_SECOND_MAX))?;
    let source = queue(call, "SourceArn", request.source_arn.as_deref()).await?;
    let destination = match request.destination_arn.as_deref() {
        None => None,
        arn => Some(queue(call, "DestinationArn", arn).await?.address),
    };
    if destination.as_ref() == Some(&source.address) {
        let reason = "It is the queue that has the messages.";
        return Err(Fault::value("DestinationArn", call.arn(&source), reason));
    }
    let request = v1::StartRedriveRequest {
        address: source.address.to_string(),
        to: destination.map(|to| to.to_string()).unwrap_or_default(),
        messages_per_second: per_second.unwrap_or_default().into(),
        exclusive: true,
        ..v1::StartRedriveRequest::default()
    };
    let started = call.front.cluster.start_redrive(&call.caller, request);
    match started.await {
        Ok(task) => Ok(json!({"TaskHandle": task.id})),
        Err(refusal)
            if refusal.code == ErrorCode::LimitReached
                && refusal.metadata.contains_key("address") =>
        {
            let text = "There is already a task running. Only one active task is allowed for a \
                        source queue arn at a given time.";
            Err(Fault::new(Shape::InvalidParameterValue, text))
        }
        Err(refusal) => Err(refusal.into()),
    }
}

pub(super) async fn list(call: &Call, request: Tasks) -> Result<Value, Fault> {
    let max = within("MaxResults", request.max_results, (1, 10))?.unwrap_or(1);
    let source = queue(call, "SourceArn", request.source_arn.as_deref()).await?;
    let (address, id) = (source.address.to_string(), String::new());
    let request = v1::ListRedrivesRequest { address, id };
    let listed = call.front.cluster.redrives(&call.caller, request).await?;
    let mut results = Vec::new();
    for task in listed.redrives.into_iter().take(max as usize) {
        let to = task.request.as_ref().and_then(|it| it.to.parse().ok());
        let destination = to.map(|address| call.arn_of(&address));
        results.push(described(&task, &call.arn(&source), destination));
    }
    Ok(json!({ "Results": results }))
}

fn described(task: &v1::Redrive, source: &str, destination: Option<String>) -> Value {
    let started = task.started_at.unwrap_or_default();
    let mut content = json!({
        "Status": task.state().as_str_name(),
        "SourceArn": source,
        "ApproximateNumberOfMessagesMoved": moved(task),
        "ApproximateNumberOfMessagesToMove": task.total,
        "StartedTimestamp": started.seconds * 1000 + i64::from(started.nanos / 1_000_000),
    });
    if task.state() == State::Running {
        content["TaskHandle"] = task.id.as_str().into();
    }
    if let Some(arn) = destination {
        content["DestinationArn"] = arn.into();
    }
    let speed = task.request.as_ref().map(|it| it.messages_per_second);
    if let Some(speed) = speed.filter(|speed| *speed > 0) {
        content["MaxNumberOfMessagesPerSecond"] = speed.into();
    }
    let skipped = task.targets.iter().filter_map(|it| it.error.as_ref());
    if let Some(error) = task.error.iter().chain(skipped).next()
        && task.state() == State::Failed
    {
        content["FailureReason"] = format!("{}: {}", error.reason, error.message).into();
    }
    content
}

fn moved(task: &v1::Redrive) -> u64 {
    task.targets.iter().map(|target| target.sent).sum()
}

pub(super) async fn cancel(call: &Call, request: Cancel) -> Result<Value, Fault> {
    let id = request
        .task_handle
        .ok_or_else(|| Fault::missing("TaskHandle"))?;
    match call.front.cluster.cancel_redrive(&call.caller, &id).await? {
        Some(task) => Ok(json!({ "ApproximateNumberOfMessagesMoved": moved(&task) })),
        None => {
            let text = "No task with this handle is running.";
            Err(Fault::new(Shape::ResourceNotFound, text))
        }
    }
}
