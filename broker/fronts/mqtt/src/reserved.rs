//! Topics that mean something to a broker. A client that uses one which this broker lacks is told
//! so, instead of waiting in vain. All other topics that begin with `$` are ordinary ones.

use std::sync::{Arc, LazyLock};

use millrace_cluster::LiveMessage;
use millrace_proto::v1;
use millrace_types::{Qos, SubjectFilter, Wall};
use tokio::time::Instant;

use crate::fault::Fault;
use crate::packet::ReasonCode;

/// The subjects of the topics that the broker fills. Health checks read them.
const VERSION: &str = "$SYS.broker.version";
const UPTIME: &str = "$SYS.broker.uptime";

/// When the first listener began to serve.
pub(crate) static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The broker's own topics, which a new subscription gets like retained messages.
pub(crate) fn values(filter: &SubjectFilter, now: Wall) -> Vec<Arc<LiveMessage>> {
    let matching = [VERSION, UPTIME]
        .into_iter()
        .filter(|it| filter.matches(it));
    let value = |subject: &str| {
        let text = match subject {
            VERSION => concat!("millrace version ", env!("CARGO_PKG_VERSION")).to_owned(),
            _ => format!("{} seconds", STARTED.elapsed().as_secs()),
        };
        let message = v1::Message {
            subject: subject.to_owned(),
            payload: text.into(),
            ..v1::Message::default()
        };
        Arc::new(LiveMessage::new(&message, Qos::AtMostOnce, true, None, now))
    };
    matching.map(value).collect()
}

/// Refuses a filter for the statistics of Mosquitto or EMQX, and EMQX's exclusive subscriptions.
pub(crate) fn check_filter(filter: &SubjectFilter) -> Result<(), Fault> {
    let text = filter.to_mqtt();
    let is_served = text.starts_with("$SYS/broker/connection/")
        || text.ends_with("/state")
        || filter.matches(VERSION)
        || filter.matches(UPTIME);
    let is_of_broker = ["$SYS/broker/", "$SYS/+/"]
        .iter()
        .any(|it| text.starts_with(*it));
    let why = if text.starts_with("$exclusive/") {
        "there are no exclusive subscriptions; use $queue/NAME of a queue with a single consumer"
    } else if text.starts_with("$SYS/brokers/") || (is_of_broker && !is_served) {
        "$SYS/broker has only version, uptime and the states of bridges; use the metrics"
    } else {
        return Ok(());
    };
    Err(Fault::new(ReasonCode::TopicFilterInvalid, why))
}

/// Refuses the filter of a new shared subscription if it asks for what no group gets.
pub(crate) fn check_shared(filter: &SubjectFilter) -> Result<(), Fault> {
    let text = filter.to_mqtt();
    let why = if filter.matches(VERSION) || filter.matches(UPTIME) {
        "a shared subscription gets none of the values below $SYS; subscribe without $share"
    } else if text.starts_with("$share/") || text.starts_with("$queue/") {
        "a shared subscription cannot contain another one"
    } else {
        return check_filter(filter);
    };
    Err(Fault::new(ReasonCode::TopicFilterInvalid, why))
}

/// Why a publish to this topic is a mistake if nothing takes it; `None` for an ordinary topic.
pub(crate) fn misuse(topic: &str) -> Option<&'static str> {
    match topic.strip_prefix('$')?.split_once('/')?.0 {
        "share" | "queue" => Some("is a filter for subscribers; publish to a topic that it gets"),
        "delayed" => Some("begins with $delayed, which delays nothing here"),
        "CONTROL" => Some("begins with $CONTROL, which controls nothing here"),
        _ => None,
    }
}
