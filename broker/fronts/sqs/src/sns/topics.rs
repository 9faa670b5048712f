//! Creates, lists, changes and deletes topics.

use std::collections::BTreeMap;

use millrace_cluster::{ExchangeDeclaration, ExchangeDeletion, ExchangeOwner, List};
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_types::{ErrorCode, NAME_BYTES_MAX};
use serde::Deserialize;
use serde_json::{Value, json};

use super::arn::TopicArn;
use super::settings::{BY_CONTENT, FIFO_TOPIC, Settings};
use super::{FaultSlot, PAGE_ENTRIES, invalid};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::FIFO;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct CreateTopic {
    name: String,
    attributes: BTreeMap<String, String>,
    tags: Vec<TopicTag>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct TopicTag {
    key: String,
    value: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct NamedTopic {
    #[serde(alias = "ResourceArn")]
    topic_arn: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct PageRequest {
    /// The ARN of the last entry of the page before.
    pub(super) next_token: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct SetTopicAttribute {
    topic_arn: String,
    attribute_name: String,
    attribute_value: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
pub(super) struct Retag {
    resource_arn: String,
    tags: Vec<TopicTag>,
    tag_keys: Vec<String>,
}

/// Looks up a topic.
pub(super) async fn find(call: &Call, arn: &str) -> Result<(TopicArn, Settings), Fault> {
    let topic = TopicArn::parse(call, arn)?;
    let declared = call
        .front
        .cluster
        .exchange(&call.caller, &topic.address)
        .await?;
    Ok((topic, settings(&declared)?))
}

fn settings(declared: &ExchangeDeclaration) -> Result<Settings, Fault> {
    let exchange = declared.exchange.as_ref();
    match exchange.filter(|it| it.r#type() == Type::Fanout && !it.delayed) {
        Some(exchange) => {
            let own = Settings::decode(&exchange.client_data).unwrap_or_default();
            Ok(match declared.owner {
                ExchangeOwner::Resource => own.with_largest_messages(),
                _ => own,
            })
        }
        None => Err(invalid(format!(
            "TopicArn Reason: {} is no plain fanout exchange",
            declared.address
        ))),
    }
}

pub(super) async fn create(call: &Call, request: CreateTopic) -> Result<Value, Fault> {
    let topic = TopicArn::named(call, &request.name);
    check_name(&request)?;
    let with_attributes = |mut settings: Settings| {
        let mut attributes = request.attributes.iter();
        attributes.try_for_each(|(name, value)| settings.set(&topic, name, value))?;
        Ok::<_, Fault>(settings)
    };
    let mut wanted = Settings::default();
    wanted.set(&topic, BY_CONTENT, "false")?;
    wanted.tags.extend(pairs(&request.tags));
    let wanted = with_attributes(wanted)?;
    let exchange = v1::Exchange {
        r#type: Type::Fanout.into(),
        client_data: wanted.encode()?,
        ..v1::Exchange::default()
    };
    let cluster = &call.front.cluster;
    let declared = cluster
        .declare_exchange(&call.caller, &topic.address, exchange)
        .await?;
    let present = settings(&declared)?;
    let asked = with_attributes(present.clone())?;
    // YAML has no other attribute, and none of these would make it store other messages.
    let is_same = match declared.owner {
        ExchangeOwner::Resource => asked.deduplicates_by_group() == present.deduplicates_by_group(),
        _ => asked.shown(&topic) == present.shown(&topic),
    };
    if !is_same {
        return Err(invalid(
            "Attributes Reason: Topic already exists with different attributes",
        ));
    }
    // Frameworks send their tags at each start, also for a topic from YAML, which has none.
    let lacks_tag = wanted
        .tags
        .iter()
        .any(|(key, value)| present.tags.get(key) != Some(value));
    if lacks_tag && declared.owner == ExchangeOwner::Client {
        return Err(invalid(
            "Tags Reason: Topic already exists with different tags",
        ));
    }
    Ok(json!({"TopicArn": topic.text}))
}

fn check_name(request: &CreateTopic) -> Result<(), Fault> {
    let (name, fifo) = (request.name.as_str(), request.attributes.get(FIFO_TOPIC));
    let stem = match fifo.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        true => name.strip_suffix(FIFO).unwrap_or_default(),
        false => name,
    };
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if !stem.is_empty() && name.len() <= NAME_BYTES_MAX && stem.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(invalid(format!(
        "Topic Name Reason: Want 1 to {NAME_BYTES_MAX} letters, digits, hyphens and underscores, \
         with the ending {FIFO} if and only if {FIFO_TOPIC} is true"
    )))
}

fn pairs(tags: &[TopicTag]) -> impl Iterator<Item = (String, String)> {
    tags.iter().map(|tag| (tag.key.clone(), tag.value.clone()))
}

pub(super) async fn delete(call: &Call, request: NamedTopic) -> Result<Value, Fault> {
    let (topic, _) = match find(call, &request.topic_arn).await {
        Err(fault) if fault.reason == ErrorCode::NoSuchTopic => return Ok(Value::Null),
        found => found?,
    };
    let cluster = &call.front.cluster;
    cluster
        .delete_exchange(&call.caller, &topic.address, ExchangeDeletion::Always)
        .await?;
    Ok(Value::Null)
}

/// The topics of the client's namespace that it may browse, in order of their names.
pub(super) async fn all(call: &Call) -> Result<Vec<TopicArn>, Fault> {
    let list = List {
        queues: false,
        topics: true,
        namespace: Some(call.namespace.clone()),
        after: None,
        objects_max: PAGE_ENTRIES,
    };
    let (cluster, mut topics) = (&call.front.cluster, Vec::new());
    for address in cluster.survey(&call.caller, list).await? {
        match cluster.exchange(&call.caller, &address).await {
            Ok(it) if settings(&it).is_ok() => topics.push(TopicArn::named(call, address.name())),
            Err(refusal) if refusal.code != ErrorCode::NoSuchTopic => return Err(refusal.into()),
            _ => {}
        }
    }
    Ok(topics)
}

pub(super) async fn list(call: &Call, page: PageRequest) -> Result<Value, Fault> {
    let mut topics = all(call).await?;
    if let Some(token) = page.next_token.filter(|it| !it.is_empty()) {
        let last = TopicArn::parse(call, &token).map_err(|_| invalid("NextToken"))?;
        topics.retain(|topic| topic.address > last.address);
    }
    let entries = topics.iter().take(PAGE_ENTRIES + 1);
    let entries = entries.map(|topic| json!({"TopicArn": topic.text}));
    Ok(first_page("Topic", entries.collect()))
}

/// Encodes a list of `Topic` or `Subscription`, with a token if it has more than one page.
pub(super) fn first_page(kind: &str, mut entries: Vec<Value>) -> Value {
    let mut page = json!({});
    if entries.len() > PAGE_ENTRIES {
        entries.truncate(PAGE_ENTRIES);
        page["NextToken"] = entries[PAGE_ENTRIES - 1][format!("{kind}Arn")].clone();
    }
    page[format!("{kind}s")] = entries.into();
    page
}

pub(super) async fn attributes(call: &Call, request: NamedTopic) -> Result<Value, Fault> {
    let (topic, settings) = find(call, &request.topic_arn).await?;
    let mut shown = json!(settings.shown(&topic));
    shown["TopicArn"] = topic.text.as_str().into();
    shown["Owner"] = topic.account().into();
    shown["SubscriptionsPending"] = "0".into();
    shown["SubscriptionsDeleted"] = "0".into();
    match call
        .front
        .cluster
        .exchange_bindings(&call.caller, &topic.address)
        .await
    {
        Ok(bindings) => shown["SubscriptionsConfirmed"] = bindings.count.into(),
        // A client that may only publish learns nothing about subscribers.
        Err(refusal) if refusal.code == ErrorCode::Forbidden => {}
        Err(refusal) => return Err(refusal.into()),
    }
    Ok(json!({"Attributes": shown}))
}

pub(super) async fn set(call: &Call, request: SetTopicAttribute) -> Result<Value, Fault> {
    let (topic, _) = find(call, &request.topic_arn).await?;
    let (name, value) = (&request.attribute_name, &request.attribute_value);
    change(call, &topic, &|it| it.set(&topic, name, value)).await?;
    Ok(Value::Null)
}

pub(super) async fn retag(call: &Call, request: Retag) -> Result<Value, Fault> {
    let (topic, _) = find(call, &request.resource_arn)
        .await
        .map_err(of_resource)?;
    let edit = |settings: &mut Settings| {
        settings
            .tags
            .retain(|key, _| !request.tag_keys.contains(key));
        settings.tags.extend(pairs(&request.tags));
        Ok(())
    };
    change(call, &topic, &edit).await?;
    Ok(json!({}))
}

pub(super) async fn tags(call: &Call, request: NamedTopic) -> Result<Value, Fault> {
    let (_, settings) = find(call, &request.topic_arn).await.map_err(of_resource)?;
    let tags = settings.tags.iter();
    let tags = tags.map(|(key, value)| json!({"Key": key, "Value": value}));
    Ok(json!({"Tags": Vec::from_iter(tags)}))
}

/// The actions for tags have their own error for a missing topic.
fn of_resource(fault: Fault) -> Fault {
    if fault.reason != ErrorCode::NoSuchTopic {
        return fault;
    }
    Fault::new(
        Shape::Sns("ResourceNotFound", 404),
        "Resource does not exist",
    )
    .because(fault.reason)
}

type SettingsEdit<'a> = dyn Fn(&mut Settings) -> Result<(), Fault> + Sync + 'a;

async fn change(call: &Call, topic: &TopicArn, edit: &SettingsEdit<'_>) -> Result<(), Fault> {
    let (address, slot) = (&topic.address, FaultSlot::default());
    let edited = |spec: &mut v1::TopicSpec| {
        let foreign = || Fault::unsupported(format!("Another protocol has declared {address}."));
        let exchange = spec.exchange.as_mut().ok_or_else(foreign)?;
        let mut settings = Settings::decode(&exchange.client_data).ok_or_else(foreign)?;
        edit(&mut settings)?;
        exchange.client_data = settings.encode()?;
        Ok::<_, Fault>(())
    };
    let change = |spec: &mut v1::TopicSpec| edited(spec).map_err(|fault| slot.keep(fault));
    let changed = call
        .front
        .cluster
        .change_topic(&call.caller, address, &change)
        .await;
    changed.map_err(|refusal| slot.or(refusal))
}
