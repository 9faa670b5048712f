//! `millrace bind` and `millrace unbind`: give a queue copies of a topic's messages, and end that.

use millrace_proto::v1::{BindRequest, Binding, HeaderMatch, QueueBinding, binding};
use millrace_types::Address;
use serde_json::json;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::{target, tell};

/// Options of `millrace bind` and `millrace unbind`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Queue that gets the copies: queue/NAME or queue/NAMESPACE/NAME. An exchange can also give
    /// them to a topic
    #[arg(value_name = "QUEUE")]
    queue: String,
    /// topic/NAME, or topic/NAMESPACE/NAME. A topic of another namespace than the queue's has to
    /// allow it
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Namespace of addresses that have none
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Copy only messages whose subject matches this pattern: * stands for one word, # for any
    /// number of words. For a direct exchange, the subject itself
    #[arg(long, value_name = "PATTERN", default_value = "#")]
    subject: String,
    /// Copy only messages with this header, such as region=eu, or region for any value; may be
    /// given several times
    #[arg(long, value_name = "NAME[=VALUE]", value_parser = condition)]
    header: Vec<HeaderMatch>,
    /// One of the headers is enough
    #[arg(long, requires = "header")]
    any: bool,
    /// Copy only messages that fulfil this condition, such as "region = 'eu' AND total > 100"
    #[arg(long, value_name = "CONDITION", value_parser = crate::argument::selector)]
    selector: Option<String>,
    #[command(flatten)]
    format: TableOrJson,
}

/// Options of `millrace bind` alone.
#[derive(Debug, clap::Args)]
pub(crate) struct BindArgs {
    #[command(flatten)]
    pub(crate) binding: Args,
    /// First message to copy: earliest, now, or a time: 2026-01-31T09:30:00Z, or 15m for 15 minutes
    /// ago. If the queue is bound to the topic already, anything but now means where the queue is
    #[arg(long, value_name = "START", default_value = "earliest", value_parser = start)]
    start: Start,
}

/// The first message that a new binding copies.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Start {
    start: binding::Start,
    at: Option<prost_types::Timestamp>,
}

/// What happens to the binding.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    /// The binding is made, unless it exists.
    Make(Start),
    /// The binding is removed if it exists.
    Remove,
}

fn condition(text: &str) -> Result<HeaderMatch, String> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (text, None),
    };
    if name.is_empty() {
        return Err("not of the form NAME or NAME=VALUE".to_owned());
    }
    let name = name.to_owned();
    let typed = None;
    Ok(HeaderMatch { name, value, typed })
}

fn start(text: &str) -> Result<Start, String> {
    let (start, at) = match text {
        "earliest" => (binding::Start::Earliest, None),
        "now" | "latest" => (binding::Start::Now, None),
        time => {
            let time = crate::argument::time(time);
            let time = time.map_err(|why| format!("not earliest or now, and {why}"))?;
            (binding::Start::At, Some(time.into()))
        }
    };
    Ok(Start { start, at })
}

/// Runs `millrace bind`.
pub(crate) async fn bind(args: BindArgs) -> Result<(), Failure> {
    change(args.binding, Change::Make(args.start)).await
}

/// Runs `millrace unbind`.
pub(crate) async fn unbind(args: Args) -> Result<(), Failure> {
    change(args, Change::Remove).await
}

async fn change(args: Args, change: Change) -> Result<(), Failure> {
    let namespace = args.namespace.as_deref();
    let queue = target::address(&args.queue, namespace)?;
    let topic = target::address(&args.topic, namespace)?;
    let takes_copies = matches!(queue, Address::Queue { .. } | Address::Topic { .. });
    if !takes_copies || !matches!(topic, Address::Topic { .. }) {
        let text = format_args!("{queue} and {topic} are not a queue and a topic");
        return Err(Failure::usage(text));
    }
    let client = args.connection.client()?;
    let joint = match args.any {
        true => binding::Match::Any,
        false => binding::Match::All,
    };
    let start = match change {
        Change::Make(start) => start,
        Change::Remove => Start::default(),
    };
    let binding = Binding {
        topic: topic.to_string(),
        pattern: args.subject,
        headers: args.header,
        r#match: joint.into(),
        start: start.start.into(),
        start_at: start.at,
        selector: args.selector.unwrap_or_default(),
    };
    let bindings = vec![QueueBinding {
        queue: queue.to_string(),
        binding: Some(binding),
    }];
    let request = match change {
        Change::Make(_) => BindRequest {
            bindings,
            removed: Vec::new(),
        },
        Change::Remove => BindRequest {
            bindings: Vec::new(),
            removed: bindings,
        },
    };
    let bound = client.admin().bind_with_warnings(request).await;
    let bound =
        bound.map_err(|error| Failure::call("cannot change the binding", client.url(), &error))?;
    match change {
        Change::Make(_) => tell::line(format_args!("{queue} gets copies of {topic}")),
        Change::Remove => tell::line(format_args!("the binding of {queue} to {topic} is gone")),
    }
    for replay in &bound.replays {
        let kept = replay
            .messages
            .map_or("all".to_owned(), |it| format!("the {it}"));
        tell::line(format_args!(
            "it starts with the earliest of {kept} messages that the topic keeps, also if it has \
             had them before; --start now leaves them out"
        ));
    }
    args.format.result(&json!({
        "queue": queue.to_string(),
        "topic": topic.to_string(),
        "bound": change != Change::Remove,
        "warnings": tell::warnings(&bound.warnings),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binding_starts_with_the_earliest_message_now_or_at_a_time() {
        let started = |text| start(text).map(|it| (it.start, it.at.map(|at| at.seconds)));
        assert_eq!(started("earliest"), Ok((binding::Start::Earliest, None)));
        assert_eq!(started("now"), Ok((binding::Start::Now, None)));
        let time = started("1970-01-01T00:01:00Z");
        assert_eq!(time, Ok((binding::Start::At, Some(60))));
        assert!(start("tomorrow").is_err());
    }
}
