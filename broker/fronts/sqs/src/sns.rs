//! The actions of SNS. A topic is a fanout exchange, a subscription is the binding of a queue, and
//! a publish is a commit, so that it reaches all matching queues or none.

mod arn;
mod filter;
mod publish;
mod settings;
mod subscription;
mod subscriptions;
mod topics;

use std::fmt::Display;
use std::sync::OnceLock;

use millrace_types::{ErrorCode, Refusal, SELECTORS_LEVEL};
use serde_json::Value;

use crate::call::Call;
use crate::coder::Input;
use crate::fault::{Fault, Shape};

/// Entries in one page of a list, as in Amazon SNS.
const PAGE_ENTRIES: usize = 100;

/// Executes a request.
pub(crate) async fn run(call: &Call, input: Input) -> Result<Value, Fault> {
    if !call.front.cluster.has_level(SELECTORS_LEVEL).await {
        let text = format!("SNS needs feature level {SELECTORS_LEVEL}, which the cluster lacks.");
        return Err(Fault::new(Shape::ServiceUnavailable, text).because(ErrorCode::NotAllowed));
    }
    dispatch(call, input).await.map_err(translated)
}

async fn dispatch(call: &Call, input: Input) -> Result<Value, Fault> {
    match input.action.clone().as_str() {
        "Publish" => publish::one(call, input.read()?).await,
        "PublishBatch" => publish::batch(call, input.read()?).await,
        "CreateTopic" => topics::create(call, input.read()?).await,
        "DeleteTopic" => topics::delete(call, input.read()?).await,
        "ListTopics" => topics::list(call, input.read()?).await,
        "GetTopicAttributes" => topics::attributes(call, input.read()?).await,
        "SetTopicAttributes" => topics::set(call, input.read()?).await,
        "TagResource" | "UntagResource" => topics::retag(call, input.read()?).await,
        "ListTagsForResource" => topics::tags(call, input.read()?).await,
        "Subscribe" => subscriptions::subscribe(call, input.read()?).await,
        "Unsubscribe" => subscriptions::unsubscribe(call, input.read()?).await,
        "ListSubscriptions" => subscriptions::list(call, input.read()?).await,
        "ListSubscriptionsByTopic" => subscriptions::of_topic(call, input.read()?).await,
        "GetSubscriptionAttributes" => subscriptions::attributes(call, input.read()?).await,
        "SetSubscriptionAttributes" => subscriptions::set(call, input.read()?).await,
        action => Err(Fault::unsupported(format!(
            "The action {action} is not supported: topics deliver only to queues, and permissions \
             are those of the cluster."
        ))),
    }
}

/// Gives a fault from the cluster, or from code that SQS shares, the shape that SNS has for it.
fn translated(fault: Fault) -> Fault {
    let shape = match fault.shape {
        Shape::UnsupportedOperation if fault.reason == ErrorCode::NoSuchTopic => {
            return not_found("Topic");
        }
        Shape::QueueDoesNotExist => return not_found("Topic or queue"),
        Shape::AccessDenied => Shape::Sns("AuthorizationError", 403),
        Shape::InternalFailure => Shape::Sns("InternalError", 500),
        Shape::InvalidParameterValue | Shape::InvalidMessageContents | Shape::MissingParameter => {
            Shape::Sns("InvalidParameter", 400)
        }
        Shape::BatchEntryIdsNotDistinct
        | Shape::EmptyBatchRequest
        | Shape::InvalidBatchEntryId
        | Shape::TooManyEntriesInBatchRequest
        | Shape::UnsupportedOperation => Shape::Sns(fault.shape.parts().0, 400),
        shape => shape,
    };
    Fault { shape, ..fault }
}

fn invalid(text: impl Display) -> Fault {
    Fault::new(
        Shape::InvalidParameterValue,
        format!("Invalid parameter: {text}"),
    )
}

fn not_found(what: &str) -> Fault {
    let text = format!("{what} does not exist");
    Fault::new(Shape::Sns("NotFound", 404), text).because(ErrorCode::NoSuchTopic)
}

fn unsupported_attribute(name: &str, value: &str) -> Fault {
    Fault::unsupported(format!("The attribute {name} is not supported as {value}."))
}

fn boolean(name: &str, value: &str) -> Result<bool, Fault> {
    let parsed = value.to_ascii_lowercase().parse();
    parsed.map_err(|_| {
        invalid(format!(
            "{name}: Invalid value [{value}]. Must be true or false."
        ))
    })
}

/// Lets a change that the cluster calls back fail with a fault.
#[derive(Default)]
struct FaultSlot(OnceLock<Fault>);

impl FaultSlot {
    fn keep(&self, fault: Fault) -> Refusal {
        let text = self.0.get_or_init(|| fault).message.clone();
        Refusal::new(ErrorCode::InvalidArgument, text)
    }

    fn or(&self, refusal: Refusal) -> Fault {
        self.0.get().cloned().unwrap_or_else(|| refusal.into())
    }
}
