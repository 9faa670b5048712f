//! Encodes answers for the Query protocol, from the answers for the JSON protocol.

use serde_json::{Value, json};

use super::Protocol;
use crate::login;
use crate::text::is_in_xml;

const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";
const OF_SNS: &str = "http://sns.amazonaws.com/doc/2010-03-31/";
/// Namespace of the Security Token Service.
const OF_LOGINS: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// Encodes the answer to an action.
pub(super) fn answer(action: &str, content: &Value, id: &str) -> String {
    let namespace = match action {
        login::ACTION | login::IDENTITY => OF_LOGINS,
        _ => NAMESPACE,
    };
    document(namespace, action, content, id)
}

/// Encodes the answer to an action of SNS.
pub(super) fn answer_sns(action: &str, content: &Value, id: &str) -> String {
    document(OF_SNS, action, &wrapped(content), id)
}

/// Puts the entries of lists into `member` and those of attributes into `entry`, as SNS does.
fn wrapped(content: &Value) -> Value {
    let Value::Object(fields) = content else {
        return content.clone();
    };
    let fields = fields.iter().map(|(name, value)| {
        let value = match value {
            Value::Array(_) => json!({"member": value}),
            Value::Object(pairs) => {
                let entries = pairs
                    .iter()
                    .map(|(key, it)| json!({"key": key, "value": it}));
                json!({"entry": Vec::from_iter(entries)})
            }
            _ => value.clone(),
        };
        (name.clone(), value)
    });
    Value::Object(fields.collect())
}

fn document(namespace: &str, action: &str, content: &Value, id: &str) -> String {
    let mut out = format!("<?xml version=\"1.0\"?><{action}Response xmlns=\"{namespace}\">");
    if !content.is_null() {
        element(&mut out, &format!("{action}Result"), content, action);
    }
    out.push_str("<ResponseMetadata>");
    element(&mut out, "RequestId", &id.into(), action);
    out.push_str("</ResponseMetadata>");
    out.push_str(&format!("</{action}Response>"));
    out
}

/// Encodes an error. `at` is `Sender` or `Receiver`.
pub(super) fn fault(protocol: Protocol, at: &str, code: &str, message: &str, id: &str) -> String {
    let namespace = if protocol == Protocol::Sns {
        OF_SNS
    } else {
        NAMESPACE
    };
    let mut out = format!("<?xml version=\"1.0\"?><ErrorResponse xmlns=\"{namespace}\"><Error>");
    for (name, text) in [("Type", at), ("Code", code), ("Message", message)] {
        element(&mut out, name, &text.into(), "");
    }
    out.push_str("<Detail/></Error>");
    element(&mut out, "RequestId", &id.into(), "");
    out.push_str("</ErrorResponse>");
    out
}

fn element(out: &mut String, name: &str, value: &Value, action: &str) {
    out.push('<');
    out.push_str(name);
    out.push('>');
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                member(out, field, value, action);
            }
        }
        Value::String(text) => escape(out, text),
        Value::Null => {}
        value => out.push_str(&value.to_string()),
    }
    out.push_str("</");
    out.push_str(name);
    out.push('>');
}

/// Writes one field. Each entry of a list is an element of its own, and so is each pair
/// of an object with attributes or tags.
fn member(out: &mut String, field: &str, value: &Value, action: &str) {
    let (pair, key) = match field {
        "Attributes" => ("Attribute", "Name"),
        "MessageAttributes" => ("MessageAttribute", "Name"),
        "Tags" => ("Tag", "Key"),
        _ => ("", ""),
    };
    match value {
        Value::Array(entries) => {
            let name = entry_name(field, action);
            for entry in entries {
                element(out, &name, entry, action);
            }
        }
        // In SQS no value of a pair is a list; `wrapped` makes such objects for SNS.
        Value::Object(pairs) if !pair.is_empty() && !pairs.values().any(Value::is_array) => {
            for (name, value) in pairs {
                out.push_str(&format!("<{pair}>"));
                element(out, key, &name.as_str().into(), action);
                element(out, "Value", value, action);
                out.push_str(&format!("</{pair}>"));
            }
        }
        value => element(out, field, value, action),
    }
}

fn entry_name(field: &str, action: &str) -> String {
    match field {
        "member" | "entry" => field.to_owned(),
        "Messages" => "Message".to_owned(),
        "QueueUrls" | "queueUrls" => "QueueUrl".to_owned(),
        "Failed" => "BatchResultErrorEntry".to_owned(),
        // This includes `Successful` in batches, and `Results` of ListMessageMoveTasks.
        _ => format!("{action}ResultEntry"),
    }
}

/// Writes text with XML escapes. A carriage return has to be escaped, too, because a parser would
/// read it as a line feed. Characters that XML cannot express are replaced: with one of them, no
/// client could read the answer.
fn escape(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\r' => out.push_str("&#xD;"),
            c if is_in_xml(c) => out.push(c),
            _ => out.push(char::REPLACEMENT_CHARACTER),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_attributes_are_elements() {
        let content = json!({"Messages": [{
            "Body": "<a>\r\u{1}",
            "Attributes": {"SentTimestamp": "1"},
            "MessageAttributes": {"n": {"DataType": "Number", "StringValue": "7"}},
        }]});
        let text = answer("ReceiveMessage", &content, "7");
        let expected = "<ReceiveMessageResult><Message><Body>&lt;a&gt;&#xD;\u{FFFD}</Body>\
            <Attribute><Name>SentTimestamp</Name><Value>1</Value></Attribute>\
            <MessageAttribute><Name>n</Name><Value><DataType>Number</DataType>\
            <StringValue>7</StringValue></Value></MessageAttribute></Message>\
            </ReceiveMessageResult><ResponseMetadata><RequestId>7</RequestId></ResponseMetadata>\
            </ReceiveMessageResponse>";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn an_action_without_content_has_no_result() {
        let text = answer("DeleteMessage", &Value::Null, "7");
        assert!(text.contains("2012-11-05/\"><ResponseMetadata>"), "{text}");
    }
}
