//! Requests of the Query protocol: forms with names such as `MessageAttribute.1.Value.DataType`.
//! They are turned into the structure that the JSON protocol has.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::fault::{Fault, Shape};
use crate::names::decode;

/// Upper bound for the parts of a name. SNS has eight, in batches with attributes.
const PARTS_MAX: usize = 8;

/// Fields that belong to a signature of version 2, which is not checked, or to the protocol.
const IGNORED: [&str; 8] = [
    "AWSAccessKeyId",
    "Expires",
    "SecurityToken",
    "Signature",
    "SignatureMethod",
    "SignatureVersion",
    "Timestamp",
    "Version",
];

/// How a list is written in JSON.
#[derive(Clone, Copy)]
enum Layout {
    /// A list with another name.
    List(&'static str),
    /// An object with this name. In the form, each of its entries has a `Name` or `Key`, and a
    /// `Value`.
    Object(&'static str),
}

fn layout(name: &str) -> Option<Layout> {
    Some(match name {
        "AttributeName" => Layout::List("AttributeNames"),
        "MessageSystemAttributeName" => Layout::List("MessageSystemAttributeNames"),
        "MessageAttributeName" => Layout::List("MessageAttributeNames"),
        "TagKey" => Layout::List("TagKeys"),
        "SendMessageBatchRequestEntry"
        | "DeleteMessageBatchRequestEntry"
        | "ChangeMessageVisibilityBatchRequestEntry" => Layout::List("Entries"),
        "Attribute" => Layout::Object("Attributes"),
        "MessageAttribute" => Layout::Object("MessageAttributes"),
        "MessageSystemAttribute" => Layout::Object("MessageSystemAttributes"),
        "Tag" => Layout::Object("Tags"),
        _ => return None,
    })
}

/// The fields of a form, by the parts of their names.
#[derive(Default)]
struct Node {
    value: Option<String>,
    parts: BTreeMap<String, Node>,
}

/// Splits a form into its action and its parameters.
fn parse(body: &[u8]) -> Result<(String, Node), Fault> {
    let text = std::str::from_utf8(body).map_err(|error| {
        let text = format!("The form is no text: {error}");
        Fault::new(Shape::InvalidParameterValue, text)
    })?;
    let mut root = Node::default();
    for field in text.split('&').filter(|field| !field.is_empty()) {
        let (name, value) = field.split_once('=').unwrap_or((field, ""));
        let name = decode(&name.replace('+', " "));
        if name.split('.').count() > PARTS_MAX {
            let text = format!("The name {name} has too many parts.");
            return Err(Fault::new(Shape::InvalidParameterValue, text));
        }
        let mut node = &mut root;
        for part in name.split('.') {
            node = node.parts.entry(part.to_owned()).or_default();
        }
        node.value = Some(decode(&value.replace('+', " ")));
    }
    let action = root.parts.remove("Action").and_then(|node| node.value);
    let Some(action) = action else {
        return Err(Fault::new(
            Shape::InvalidAction,
            "The form names no Action.",
        ));
    };
    let is_parameter = |name: &str| !IGNORED.contains(&name) && !name.starts_with("X-Amz-");
    root.parts.retain(|name, _| is_parameter(name));
    Ok((action, root))
}

/// Reads a request to SNS, whose lists are `NAME.member.N` and whose maps are `NAME.entry.N`.
pub(super) fn read_sns(body: &[u8]) -> Result<(String, Map<String, Value>), Fault> {
    let (action, root) = parse(body)?;
    Ok((action, sns_object(root)?))
}

fn sns_object(node: Node) -> Result<Map<String, Value>, Fault> {
    let mut fields = Map::new();
    for (name, node) in node.parts {
        // SDKs write an empty list or map as a field without a value. Their names are plurals.
        if !(name.ends_with('s') && node.value.as_deref() == Some("")) {
            fields.insert(name, sns_value(node)?);
        }
    }
    Ok(fields)
}

fn sns_value(mut node: Node) -> Result<Value, Fault> {
    if let Some(value) = node.value.take() {
        return Ok(value.into());
    }
    if let Some(members) = node.parts.remove("member") {
        return numbered(members).into_iter().map(sns_value).collect();
    }
    let Some(entries) = node.parts.remove("entry") else {
        return sns_object(node).map(Value::Object);
    };
    let mut map = Map::new();
    for mut entry in numbered(entries) {
        let mut part = |names: [&str; 2]| names.iter().find_map(|it| entry.parts.remove(*it));
        let key = part(["key", "Name"]).and_then(|it| it.value);
        let (Some(key), Some(value)) = (key, part(["value", "Value"])) else {
            let text = "An entry of a map lacks its key or its value.";
            return Err(Fault::new(Shape::Sns("InvalidParameter", 400), text));
        };
        map.insert(key, sns_value(value)?);
    }
    Ok(map.into())
}

/// Reads a request to SQS. The queue may be named by the path.
pub(super) fn read(body: &[u8], path: &str) -> Result<(String, Map<String, Value>), Fault> {
    let (action, mut root) = parse(body)?;
    // SDKs write an empty list as a field without a value.
    let is_empty_list = |name: &str, node: &Node| {
        let is_batch = name == "Entries" || name.ends_with("BatchRequestEntry");
        is_batch && node.parts.is_empty()
    };
    root.parts.retain(|name, node| !is_empty_list(name, node));
    let mut parameters = object(root.parts);
    if path.len() > 1 && matches!(action.as_str(), "CreateQueue" | "ListQueues") {
        let text = format!("The action {action} is not valid for this endpoint.");
        return Err(Fault::new(Shape::InvalidAction, text));
    }
    if path.len() > 1 && action != "GetQueueUrl" && !parameters.contains_key("QueueUrl") {
        parameters.insert("QueueUrl".into(), path.into());
    }
    // Only these two actions have tags, and they write them differently.
    if action == "CreateQueue"
        && let Some(tags) = parameters.remove("Tags")
    {
        parameters.insert("tags".into(), tags);
    }
    Ok((action, parameters))
}

fn object(parts: BTreeMap<String, Node>) -> Map<String, Value> {
    let fields = parts.into_iter().map(|(name, node)| match layout(&name) {
        Some(Layout::List(json)) => (json.to_owned(), Value::Array(list(node))),
        Some(Layout::Object(json)) => {
            let entries = list(node).into_iter().filter_map(|entry| match entry {
                Value::Object(mut entry) => {
                    let name = entry.remove("Name").or_else(|| entry.remove("Key"));
                    let name = name?.as_str()?.to_owned();
                    Some((name, entry.remove("Value").unwrap_or_default()))
                }
                _ => None,
            });
            (json.to_owned(), Value::Object(entries.collect()))
        }
        None => (name, node.into_value()),
    });
    fields.collect()
}

fn list(node: Node) -> Vec<Value> {
    numbered(node).into_iter().map(Node::into_value).collect()
}

/// The entries of a list, in order of their numbers. A list of one may have no number.
fn numbered(node: Node) -> Vec<Node> {
    let is_numbered = node.parts.keys().all(|part| part.parse::<u32>().is_ok());
    if node.value.is_some() || !is_numbered {
        return vec![node];
    }
    let mut entries: Vec<(u32, Node)> = node
        .parts
        .into_iter()
        .filter_map(|(part, node)| Some((part.parse().ok()?, node)))
        .collect();
    entries.sort_by_key(|(number, _)| *number);
    entries.into_iter().map(|(_, node)| node).collect()
}

impl Node {
    fn into_value(self) -> Value {
        match self.value {
            Some(value) => value.into(),
            None => Value::Object(object(self.parts)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_form_says_the_same_as_json() {
        let form = "Action=SendMessageBatch&Version=2012-11-05&QueueUrl=http%3A%2F%2Fx%2Fa%2Fb\
            &SendMessageBatchRequestEntry.2.Id=two&SendMessageBatchRequestEntry.2.MessageBody=b\
            &SendMessageBatchRequestEntry.1.Id=one&SendMessageBatchRequestEntry.1.MessageBody=a+%2B\
            &SendMessageBatchRequestEntry.1.MessageAttribute.1.Name=n\
            &SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.DataType=Number\
            &SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.StringValue=7";
        let (action, parameters) = read(form.as_bytes(), "/").unwrap();
        assert_eq!(action, "SendMessageBatch");
        let attributes = json!({"n": {"DataType": "Number", "StringValue": "7"}});
        let expected = json!({
            "QueueUrl": "http://x/a/b",
            "Entries": [
                {"Id": "one", "MessageAttributes": attributes, "MessageBody": "a +"},
                {"Id": "two", "MessageBody": "b"},
            ],
        });
        assert_eq!(Value::Object(parameters), expected);
    }

    #[test]
    fn the_path_names_the_queue_if_nothing_else_does() {
        let form = b"Action=GetQueueAttributes&AttributeName.1=All&Attribute.1.Name=A";
        let (_, parameters) = read(form, "/shop/orders").unwrap();
        assert_eq!(parameters["QueueUrl"], "/shop/orders");
        assert_eq!(parameters["AttributeNames"], json!(["All"]));
        let (_, parameters) = read(b"Action=X&AttributeName=All", "/").unwrap();
        assert_eq!(parameters["AttributeNames"], json!(["All"]));
    }

    #[test]
    fn a_form_without_action_is_refused() {
        assert!(read(b"", "/").is_err());
        assert!(read(b"\xff", "/").is_err());
        assert!(read(b"Action=A&a.b.c.d.e.f.g.h.i=1", "/").is_err());
    }
}
