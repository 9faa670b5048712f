//! The actions of SQS.

mod allow_policy;
mod attributes;
pub(crate) mod batch;
mod declare;
mod extras;
mod properties;
mod queue_policy;
mod queues;
mod receive;
mod redrive;
pub(crate) mod send;
mod settle;
mod tags;

use millrace_cluster::Handover;
use millrace_front::Portion;
use serde_json::Value;

use crate::call::Call;
use crate::coder::Input;
use crate::fault::{Fault, Shape};
use crate::login;

/// The answer to a request.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    /// The result of the action; null if it has none.
    pub(crate) content: Value,
    /// Returns the messages in the answer to their queue if the answer is not sent completely.
    pub(crate) handover: Option<Handover>,
    /// Memory of the answer.
    pub(crate) memory: Option<Portion>,
}

impl From<Value> for Answer {
    fn from(content: Value) -> Self {
        Self {
            content,
            ..Self::default()
        }
    }
}

/// Executes a request.
pub(crate) async fn run(call: &Call, input: Input) -> Result<Answer, Fault> {
    let action = input.action.clone();
    let content = match action.as_str() {
        "ReceiveMessage" => return receive::receive(call, input.read()?).await,
        "SendMessage" => send::one(call, input.read()?).await?,
        "SendMessageBatch" => send::batch(call, input.read()?).await?,
        "DeleteMessage" => settle::delete(call, input.read()?).await?,
        "DeleteMessageBatch" => settle::delete_batch(call, input.read()?).await?,
        "ChangeMessageVisibility" => settle::change(call, input.read()?).await?,
        "ChangeMessageVisibilityBatch" => settle::change_batch(call, input.read()?).await?,
        "GetQueueUrl" => queues::url(call, input.read()?).await?,
        "ListQueues" => queues::list(call, input.read()?).await?,
        "ListDeadLetterSourceQueues" => queues::sources(call, input.read()?).await?,
        "GetQueueAttributes" => queues::attributes(call, input.read()?).await?,
        "CreateQueue" => queues::create(call, input.read()?).await?,
        "PurgeQueue" => queues::purge(call, input.read()?).await?,
        "ListQueueTags" => tags::list(call, input.read()?).await?,
        "StartMessageMoveTask" => redrive::start(call, input.read()?).await?,
        "ListMessageMoveTasks" => redrive::list(call, input.read()?).await?,
        "CancelMessageMoveTask" => redrive::cancel(call, input.read()?).await?,
        "DeleteQueue" => declare::delete(call, input.read()?).await?,
        "SetQueueAttributes" => declare::set(call, input.read()?).await?,
        login::IDENTITY => login::identity(call),
        "TagQueue" => tags::tag(call, input.read()?).await?,
        "UntagQueue" => tags::untag(call, input.read()?).await?,
        "AddPermission" | "RemovePermission" => {
            let text = format!("{action} is not supported: permissions are those of the cluster.");
            return Err(Fault::unsupported(text));
        }
        _ => {
            let text = format!("The action {action} is not valid for this endpoint.");
            return Err(Fault::new(Shape::InvalidAction, text));
        }
    };
    Ok(content.into())
}
