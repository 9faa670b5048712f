//! `StartMessageMoveTask`, `ListMessageMoveTasks` and `CancelMessageMoveTask`.

use std::time::UNIX_EPOCH;

use millrace_cluster::{QueueDeclaration, SummaryKind};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::call::{Call, random_id};
use crate::fault::{Fault, Shape};
use crate::moves::{MoveTask, Order, PER_SECOND_MAX, Status};
use crate::names::QueueName;
use crate::number::{Number, within};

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
    let cluster = &call.front.cluster;
    cluster.may_manage(&call.caller, &source.address).await?;
    let described = cluster.describe(&call.caller, &source.address).await?;
    let messages = match described.summary.kind {
        Some(SummaryKind::Queue(facts)) => {
            let stats = facts.stats;
            let waiting = stats.ready + described.condition.blocked;
            waiting + stats.in_flight + stats.delayed + stats.dying
        }
        Some(SummaryKind::Topic(_)) | None => 0,
    };
    let order = Order {
        source: source.address,
        destination,
        per_second,
        messages,
    };
    let id = random_id()?;
    if call
        .front
        .moves
        .start((cluster, &call.caller), id.clone(), order)
    {
        return Ok(json!({"TaskHandle": id}));
    }
    let text = "There is already a task running. Only one active task is allowed for a source \
                queue arn at a given time.";
    Err(Fault::new(Shape::InvalidParameterValue, text))
}

pub(super) async fn list(call: &Call, request: Tasks) -> Result<Value, Fault> {
    let max = within("MaxResults", request.max_results, (1, 10))?.unwrap_or(1);
    let source = queue(call, "SourceArn", request.source_arn.as_deref()).await?;
    let tasks = call.front.moves.of(&source.address).into_iter();
    let mut results = Vec::new();
    for task in tasks.take(max as usize) {
        let destination = match &task.order.destination {
            None => None,
            Some(address) => call.declared(address).await.map(|queue| call.arn(&queue)),
        };
        results.push(described(&task, &call.arn(&source), destination));
    }
    Ok(json!({ "Results": results }))
}

fn described(task: &MoveTask, source: &str, destination: Option<String>) -> Value {
    let status = match task.status {
        Status::Running => "RUNNING",
        Status::Cancelling => "CANCELLING",
        Status::Cancelled => "CANCELLED",
        Status::Completed => "COMPLETED",
        Status::Failed(_) => "FAILED",
    };
    let started = task
        .started_at
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let mut content = json!({
        "Status": status,
        "SourceArn": source,
        "ApproximateNumberOfMessagesMoved": task.moved,
        "ApproximateNumberOfMessagesToMove": task.order.messages,
        "StartedTimestamp": u64::try_from(started.as_millis()).unwrap_or(u64::MAX),
    });
    if task.status == Status::Running {
        content["TaskHandle"] = task.id.as_str().into();
    }
    if let Some(arn) = destination {
        content["DestinationArn"] = arn.into();
    }
    if let Some(speed) = task.order.per_second {
        content["MaxNumberOfMessagesPerSecond"] = speed.into();
    }
    if let Status::Failed(reason) = &task.status {
        content["FailureReason"] = reason.as_str().into();
    }
    content
}

pub(super) async fn cancel(call: &Call, request: Cancel) -> Result<Value, Fault> {
    let id = request
        .task_handle
        .ok_or_else(|| Fault::missing("TaskHandle"))?;
    if let Some(source) = call.front.moves.source(&id) {
        call.front.cluster.may_manage(&call.caller, &source).await?;
    }
    match call.front.moves.cancel(&id) {
        Some(moved) => Ok(json!({ "ApproximateNumberOfMessagesMoved": moved })),
        None => {
            let text = "This broker runs no task with this handle.";
            Err(Fault::new(Shape::ResourceNotFound, text))
        }
    }
}
