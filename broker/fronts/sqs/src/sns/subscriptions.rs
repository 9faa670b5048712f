//! Makes, lists, changes and ends the subscriptions of queues.

use std::collections::BTreeMap;

use millrace_cluster::QueueDeclaration;
use millrace_proto::v1;
use millrace_types::{Address, BODY_FIELD_LEVEL, ErrorCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::arn::TopicArn;
use super::filter::FilterScope;
use super::subscription::{FILTER_SCOPE, REDRIVE_POLICY, Subscription};
use super::topics::{self, PageRequest};
use super::{FaultSlot, PAGE_ENTRIES, invalid, not_found};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::{QueueName, is_fifo};

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct Subscribe {
    topic_arn: String,
    protocol: String,
    endpoint: String,
    attributes: BTreeMap<String, String>,
    /// A subscription is confirmed at once, so its ARN is always returned.
    #[serde(rename = "ReturnSubscriptionArn")]
    _return_arn: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct NamedSubscription {
    subscription_arn: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct SetAttribute {
    subscription_arn: String,
    attribute_name: String,
    attribute_value: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct PageOfTopic {
    topic_arn: String,
    next_token: Option<String>,
}

pub(super) async fn subscribe(call: &Call, request: Subscribe) -> Result<Value, Fault> {
    if request.protocol != "sqs" {
        let text = format!(
            "The protocol {} is not supported: only sqs is.",
            request.protocol
        );
        return Err(Fault::unsupported(text));
    }
    let (topic, _) = topics::find(call, &request.topic_arn).await?;
    check_level(call, &request.attributes).await?;
    let with_attributes = |mut subscription: Subscription| {
        subscription.set(&request.attributes)?;
        Ok::<_, Fault>(subscription)
    };
    let new = with_attributes(Subscription::new(&request.endpoint))?;
    let queue = endpoint(call, &topic, &request.endpoint).await?.address;
    let edit = |present: Option<Subscription>| match present {
        None => Ok(Some(new.clone())),
        Some(it) if with_attributes(it.clone())?.delivers_like(&it) => Ok(Some(it)),
        Some(_) => Err(invalid(
            "Attributes Reason: Subscription already exists with different attributes",
        )),
    };
    change(call, &topic, &queue, &edit).await?;
    Ok(json!({"SubscriptionArn": topic.subscription(&queue)}))
}

/// An older broker would find no message with a filter on the body.
async fn check_level(call: &Call, attributes: &BTreeMap<String, String>) -> Result<(), Fault> {
    let scope = attributes.get(FILTER_SCOPE).map(String::as_str);
    let cluster = &call.front.cluster;
    if scope == Some(FilterScope::Body.name()) && !cluster.has_level(BODY_FIELD_LEVEL).await {
        let text = format!("The scope MessageBody needs feature level {BODY_FIELD_LEVEL}.");
        return Err(Fault::unsupported(text));
    }
    Ok(())
}

async fn endpoint(call: &Call, topic: &TopicArn, arn: &str) -> Result<QueueDeclaration, Fault> {
    let name = QueueName::of_arn("Endpoint", arn, &call.namespace);
    let name = name.map_err(|_| invalid("SQS endpoint ARN"))?;
    let wrong = |reason: &str| invalid(format!("Endpoint Reason: {reason}"));
    if name.namespace != topic.address.namespace() {
        return Err(wrong("The queue must be in the namespace of the topic"));
    }
    match call.find(&name).await {
        Err(fault) if fault.shape == Shape::QueueDoesNotExist => {
            Err(wrong(&format!("The queue {} does not exist", name.name)))
        }
        Ok(queue) if is_fifo(&queue) && !topic.is_fifo() => Err(wrong(
            "FIFO SQS Queues can not be subscribed to standard SNS topics",
        )),
        found => found,
    }
}

pub(super) async fn unsubscribe(call: &Call, request: NamedSubscription) -> Result<Value, Fault> {
    let (topic, queue) = TopicArn::of_subscription(call, &request.subscription_arn)?;
    change(call, &topic, &queue, &|_| Ok(None)).await?;
    Ok(Value::Null)
}

pub(super) async fn set(call: &Call, request: SetAttribute) -> Result<Value, Fault> {
    let (topic, queue) = TopicArn::of_subscription(call, &request.subscription_arn)?;
    let attributes = BTreeMap::from([(request.attribute_name, request.attribute_value)]);
    check_level(call, &attributes).await?;
    let edit = |present: Option<Subscription>| {
        let mut subscription = present.ok_or_else(|| not_found("Subscription"))?;
        subscription.set(&attributes)?;
        Ok(Some(subscription))
    };
    change(call, &topic, &queue, &edit).await?;
    Ok(Value::Null)
}

pub(super) async fn attributes(call: &Call, request: NamedSubscription) -> Result<Value, Fault> {
    let (topic, queue) = TopicArn::of_subscription(call, &request.subscription_arn)?;
    let present = change(call, &topic, &queue, &Ok).await?;
    let subscription = present.ok_or_else(|| not_found("Subscription"))?;
    let mut shown = entry(call, &topic, &queue, subscription.endpoint);
    shown["PendingConfirmation"] = false.into();
    shown["ConfirmationWasAuthenticated"] = true.into();
    shown["RawMessageDelivery"] = subscription.is_raw.into();
    if subscription.filter_policy.is_some() || subscription.scope == FilterScope::Body {
        shown[FILTER_SCOPE] = subscription.scope.name().into();
    }
    if let Some(policy) = subscription.filter_policy {
        shown["FilterPolicy"] = policy.into();
    }
    if let Some(policy) = subscription.redrive_policy {
        shown[REDRIVE_POLICY] = policy.into();
    }
    Ok(json!({"Attributes": shown}))
}

pub(super) async fn list(call: &Call, request: PageRequest) -> Result<Value, Fault> {
    page(call, topics::all(call).await?, request.next_token).await
}

pub(super) async fn of_topic(call: &Call, request: PageOfTopic) -> Result<Value, Fault> {
    let (topic, _) = topics::find(call, &request.topic_arn).await?;
    page(call, vec![topic], request.next_token).await
}

async fn page(call: &Call, topics: Vec<TopicArn>, token: Option<String>) -> Result<Value, Fault> {
    let token = token.filter(|it| !it.is_empty());
    let last = token.map(|it| TopicArn::of_subscription(call, &it));
    let last = last.transpose().map_err(|_| invalid("NextToken"))?;
    let mut entries = Vec::new();
    for topic in topics {
        let after = match &last {
            _ if entries.len() > PAGE_ENTRIES => break,
            Some((last, _)) if topic.address < last.address => continue,
            Some((last, queue)) if topic.address == last.address => queue.name(),
            _ => "",
        };
        let (cluster, left) = (&call.front.cluster, PAGE_ENTRIES + 1 - entries.len());
        let bound = cluster.bound_queues(&call.caller, &topic.address, after, left);
        for (queue, binding) in bound.await? {
            entries.push(entry(
                call,
                &topic,
                &queue,
                Subscription::of(&binding).endpoint,
            ));
        }
    }
    Ok(topics::first_page("Subscription", entries))
}

fn entry(call: &Call, topic: &TopicArn, queue: &Address, endpoint: Option<String>) -> Value {
    json!({
        "SubscriptionArn": topic.subscription(queue),
        "TopicArn": topic.text,
        "Owner": topic.account(),
        "Protocol": "sqs",
        "Endpoint": endpoint.unwrap_or_else(|| call.arn_of(queue)),
    })
}

type Edit<'a> = dyn Fn(Option<Subscription>) -> Result<Option<Subscription>, Fault> + Sync + 'a;

/// Changes a subscription in one step, and returns the result.
async fn change(
    call: &Call,
    topic: &TopicArn,
    queue: &Address,
    edit: &Edit<'_>,
) -> Result<Option<Subscription>, Fault> {
    let slot = FaultSlot::default();
    let change = |binding: Option<&v1::Binding>| {
        let present = binding.map(Subscription::of);
        match edit(present.clone()) {
            Err(fault) => Err(slot.keep(fault)),
            Ok(wanted) if wanted == present => Ok(binding.cloned()),
            Ok(_) if present.as_ref().is_some_and(|it| it.endpoint.is_none()) => {
                let text = format!("YAML or another protocol has bound {queue}: change it there.");
                Err(slot.keep(Fault::unsupported(text).because(ErrorCode::NotAllowed)))
            }
            Ok(wanted) => Ok(wanted.map(Subscription::into_binding)),
        }
    };
    let cluster = &call.front.cluster;
    let changed = cluster
        .rebind(&call.caller, &topic.address, queue, &change)
        .await;
    let binding = changed.map_err(|refusal| slot.or(refusal))?;
    Ok(binding.as_ref().map(Subscription::of))
}
