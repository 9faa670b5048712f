//! Actions on queues.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_cluster::{PurgeOptions, QueueDeclaration, QueueSearch, SummaryKind};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{declare, properties};
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::{FIFO, QueueName, name_of};
use crate::number::{Number, within};

/// Upper bound for the queues on a page, and their number on a page without a limit.
const PAGE_MAX: u32 = 1000;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct GetUrl {
    queue_name: Option<String>,
    /// In Millrace, this is the namespace of the queue.
    #[serde(rename = "QueueOwnerAWSAccountId")]
    owner: Option<String>,
}

/// A request that names a queue only.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Named {
    pub(super) queue_url: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct GetAttributes {
    queue_url: Option<String>,
    attribute_names: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct SetAttributes {
    pub(super) queue_url: Option<String>,
    #[serde(default, deserialize_with = "super::attributes::read")]
    pub(super) attributes: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct List {
    queue_name_prefix: Option<String>,
    next_token: Option<String>,
    max_results: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Sources {
    queue_url: Option<String>,
    next_token: Option<String>,
    max_results: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Create {
    queue_name: Option<String>,
    #[serde(default, deserialize_with = "super::attributes::read")]
    pub(super) attributes: Option<BTreeMap<String, String>>,
    #[serde(rename = "tags", alias = "Tags")]
    pub(super) tags: Option<BTreeMap<String, String>>,
}

pub(super) async fn url(call: &Call, request: GetUrl) -> Result<Value, Fault> {
    let name = request
        .queue_name
        .ok_or_else(|| Fault::missing("QueueName"))?;
    let owner = request.owner.unwrap_or_default();
    let queue = call
        .find(&QueueName::new(&owner, &name, &call.namespace))
        .await?;
    Ok(json!({"QueueUrl": call.url(&queue)}))
}

pub(super) async fn list(call: &Call, request: List) -> Result<Value, Fault> {
    let prefix = request.queue_name_prefix.unwrap_or_default();
    // The name of a FIFO queue ends with `.fifo`, which its declared name lacks. So a prefix that
    // ends with a part of `.fifo` may also match without that part.
    let mut ends = (1..=FIFO.len()).rev().map(|length| &FIFO[..length]);
    let stem = ends.find_map(|end| prefix.strip_suffix(end));
    let page = Page {
        prefix: stem.unwrap_or(&prefix),
        token: request.next_token,
        max: request.max_results,
    };
    page.read(call, "QueueUrls", |queue| {
        name_of(queue).starts_with(&prefix)
    })
    .await
}

pub(super) async fn sources(call: &Call, request: Sources) -> Result<Value, Fault> {
    let target = call.queue(request.queue_url.as_deref()).await?.address;
    let page = Page {
        prefix: "",
        token: request.next_token,
        max: request.max_results,
    };
    let text = target.to_string();
    page.read(call, "queueUrls", |queue| {
        let declared = queue.spec.dead_letter.as_ref().map(|it| it.queue.as_str());
        match declared.filter(|declared| !declared.is_empty()) {
            Some(declared) => declared == text,
            None => queue.address.dead_letter().as_ref() == Some(&target),
        }
    })
    .await
}

/// A page of queue URLs.
struct Page<'a> {
    /// Beginning of the declared names.
    prefix: &'a str,
    token: Option<String>,
    max: Option<Number>,
}

impl Page<'_> {
    async fn read(
        self,
        call: &Call,
        name: &str,
        is_wanted: impl Fn(&QueueDeclaration) -> bool + Send + Sync,
    ) -> Result<Value, Fault> {
        let max = within("MaxResults", self.max, (1, PAGE_MAX))?;
        let after = self.token.map(|token| {
            let decoded = URL_SAFE_NO_PAD.decode(&token).ok();
            let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
            decoded.ok_or_else(|| Fault::value("NextToken", token, "It was not made here."))
        });
        let queues_max = max.unwrap_or(PAGE_MAX) as usize;
        let search = QueueSearch {
            namespace: call.namespace.clone(),
            prefix: self.prefix.to_owned(),
            after: after.transpose()?.unwrap_or_default(),
            queues_max: queues_max + 1,
        };
        let cluster = &call.front.cluster;
        let mut found = cluster
            .declarations(&call.caller, &search, &is_wanted)
            .await?;
        let is_last = found.len() <= queues_max;
        found.truncate(queues_max);
        let mut content = json!({});
        if !found.is_empty() {
            content[name] = found.iter().map(|queue| call.url(queue)).collect();
        }
        // As in SQS, a client that sets no limit gets one page.
        if let Some(last) = found.last().filter(|_| !is_last && max.is_some()) {
            content["NextToken"] = URL_SAFE_NO_PAD.encode(last.address.name()).into();
        }
        Ok(content)
    }
}

pub(super) async fn attributes(call: &Call, request: GetAttributes) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let names = request.attribute_names.unwrap_or_default();
    properties::check_names(&queue, &names)?;
    let is_wanted = |name: &str| names.iter().any(|it| it == "All" || it == name);
    let mut known = properties::declared(call, &queue);
    if names
        .iter()
        .any(|name| name == "All" || name.starts_with("Approximate"))
    {
        let described = call
            .front
            .cluster
            .describe_for_counts(&call.caller, &queue.address)
            .await?;
        if let Some(SummaryKind::Queue(facts)) = &described.summary.kind {
            known.extend(properties::counted(facts, described.condition.blocked));
        }
    }
    known.retain(|name, _| is_wanted(name));
    if known.is_empty() {
        return Ok(json!({}));
    }
    let known = known
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value.into()));
    Ok(json!({"Attributes": known.collect::<Map<_, _>>()}))
}

/// Creates a queue. If it exists with the same attributes, the answer is the same.
pub(super) async fn create(call: &Call, request: Create) -> Result<Value, Fault> {
    let name = request.queue_name.as_deref();
    let name = name.ok_or_else(|| Fault::missing("QueueName"))?;
    let mut queue = existing(call, name, &request).await;
    if has_failed(&queue, Shape::QueueDoesNotExist) {
        queue = declare::create(call, name, &request).await;
        if has_failed(&queue, Shape::QueueNameExists) {
            // Another client may have created the queue at the same time.
            let found = existing(call, name, &request).await;
            if !has_failed(&found, Shape::QueueDoesNotExist) {
                queue = found;
            }
        }
    }
    Ok(json!({"QueueUrl": call.url(&queue?)}))
}

fn has_failed<T>(result: &Result<T, Fault>, shape: Shape) -> bool {
    matches!(result, Err(fault) if fault.shape == shape)
}

/// The queue with the name and the attributes in a request.
///
/// # Errors
/// `QueueDoesNotExist`; `QueueNameExists` if it has other attributes.
async fn existing(call: &Call, name: &str, request: &Create) -> Result<QueueDeclaration, Fault> {
    let name = QueueName::new("", name, &call.namespace);
    let queue = call.find(&name).await?;
    let Some(wanted) = &request.attributes else {
        return Ok(queue);
    };
    match properties::difference(call, &queue, wanted)? {
        None => Ok(queue),
        Some(name) => {
            let text = format!(
                "A queue already exists with the same name and a different value for attribute \
                 {name}"
            );
            Err(Fault::new(Shape::QueueNameExists, text))
        }
    }
}

pub(super) async fn purge(call: &Call, request: Named) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let cluster = &call.front.cluster;
    // Until an upgrade is complete, a purge only removes the messages that nobody holds.
    let is_full = cluster.has_purge_options();
    let options = PurgeOptions {
        in_flight: is_full,
        dedup_ids: is_full,
        copies: false,
    };
    // A second purge would remove messages that were sent after the first.
    let caller = &call.caller.clone().at_most_once();
    cluster.purge(caller, &queue.address, options).await?;
    Ok(Value::Null)
}
