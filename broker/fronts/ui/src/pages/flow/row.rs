//! Decides what the boxes and lines of the flow say about a queue, group or topic.

use std::cmp::Reverse;

use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::Address;

use crate::format::{count, counted, minute, rate};
use crate::layout::user_name;
use crate::links::{self, Href};
use crate::pages::parts::{Tone, group_lag, kind, protocol_name, queue_stats, rates, topic_stats};

/// The source of messages that are published straight to a queue. It sorts after all addresses.
const PUBLISHERS: &str = "~";

/// A box with two lines of text, which is a link.
pub(in crate::pages) struct Tile {
    pub(super) href: Href,
    pub(super) title: String,
    pub(super) line: String,
    /// Stands right of the title.
    pub(super) figure: String,
    pub(super) tone: Tone,
    /// The box stands for something that is not there, and has a dashed border.
    pub(super) is_absent: bool,
}

/// The state of a line.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stream {
    /// With so many messages in a second.
    Moving(f64),
    Still,
    /// The line should carry messages, and does not.
    Cut,
    Unknown,
}

/// A line into a queue or group.
pub(super) struct Input {
    pub(super) source: String,
    pub(super) label: String,
    pub(super) stream: Stream,
}

/// A queue or group with its neighbours.
pub(in crate::pages) struct FlowRow {
    /// The main source comes first.
    pub(super) inputs: Vec<Input>,
    pub(super) object: Tile,
    pub(super) output: Stream,
    /// The words on the line to the consumers.
    pub(super) done: String,
    pub(super) consumers: Tile,
    pub(super) dead: Option<(Stream, Tile)>,
    /// Messages in a second, in and out.
    traffic: f64,
}

impl Tile {
    fn new(href: Href, title: impl Into<String>, line: impl Into<String>) -> Self {
        Self {
            href,
            title: title.into(),
            line: line.into(),
            figure: String::new(),
            tone: Tone::Calm,
            is_absent: false,
        }
    }

    /// The box for the queues and groups that have no row.
    pub(in crate::pages) fn more(href: Href, number: u64, line: &str) -> Option<Self> {
        (number > 0).then(|| Self {
            is_absent: true,
            ..Self::new(href, format!("and {} more", count(number)), line)
        })
    }
}

impl Stream {
    fn of(rate: Option<f64>) -> Self {
        match rate {
            Some(rate) if rate > 0.0 => Self::Moving(rate),
            Some(_) => Self::Still,
            None => Self::Unknown,
        }
    }
}

impl FlowRow {
    pub(in crate::pages) fn of_queue(queue: &v1::Summary, scope: &str) -> Option<Self> {
        let address: Address = queue.address.parse().ok()?;
        let (activity, stats) = (queue.activity.as_ref(), queue_stats(queue));
        let title = titled(address.namespace(), address.name(), scope);
        let object = Tile::new(links::object(&address), title, "Queue");
        let failed = rates(activity).map_or(0.0, |it| it.failed);
        let backlog = stats.map(|it| match kind(activity) {
            Kind::Failing if failed > 0.0 => format!("{} a second fail", rate(failed)),
            _ if it.parked > 0 => format!("{} parked", count(it.parked)),
            _ if it.ready == 0 && it.delayed > 0 => format!("{} delayed", count(it.delayed)),
            _ => format!("{} waiting", count(it.ready)),
        });
        let consumers = links::tab(&address, "consumers");
        let consumers = consumer_tile(consumers, activity, stats.map(|it| it.consumers));
        let mut row = Self::new(object, backlog, activity, consumers);
        let received = rates(activity).map_or(0.0, |it| it.received);
        if row.inputs.is_empty() && received > 0.0 {
            row.inputs.push(Input {
                source: PUBLISHERS.to_owned(),
                label: String::new(),
                stream: Stream::Moving(received),
            });
        }
        let letters = stats.map_or(0, |it| it.dead_lettered);
        let recent = activity.map_or(0, |it| it.recent_dead_letters);
        row.dead = (letters > 0).then(|| {
            let (tone, line) = match recent {
                0 => (Tone::Calm, "none is new".to_owned()),
                recent => (Tone::Warning, format!("{} this hour", count(recent))),
            };
            let href = links::tab(&address, "dead");
            let tile = Tile::new(href, counted(letters, "message"), line);
            let stream = Stream::of(rates(activity).map(|it| it.dead));
            (stream, Tile { tone, ..tile })
        });
        if stats.is_none() {
            let mut tile = Tile::new(links::tab(&address, "dead"), "?", "not known");
            tile.is_absent = true;
            row.dead = Some((Stream::Unknown, tile));
        }
        Some(row)
    }

    pub(in crate::pages) fn of_group(group: &v1::GroupSummary, scope: &str) -> Self {
        let (activity, href) = (
            group.activity.as_ref(),
            links::group(&group.namespace, &group.name),
        );
        let title = titled(&group.namespace, &group.name, scope);
        let members = (kind(activity) != Kind::NoLeader).then_some(group.members);
        let consumers = consumer_tile(href.clone().at("members"), activity, members);
        let backlog = group_lag(group).map(|lag| format!("lag {}", count(lag)));
        let object = Tile::new(href, title, "Group");
        let mut row = Self::new(object, backlog, activity, consumers);
        for topic in &group.topics {
            row.add_source(&topic.address, "#");
        }
        row
    }

    fn new(
        mut object: Tile,
        backlog: Option<String>,
        activity: Option<&v1::Activity>,
        consumers: Tile,
    ) -> Self {
        let (kind, rates) = (kind(activity), rates(activity));
        if kind != Kind::Unspecified && Tone::of(kind) != Tone::Good {
            object.tone = Tone::of(kind);
            object.line = kind.words().to_owned();
        }
        let backlog = backlog.unwrap_or_else(|| "figures not known".to_owned());
        object.line = format!("{} · {backlog}", object.line);
        object.figure = per_second(rates.map(|it| it.received));
        let mut inflows: Vec<&v1::Inflow> = activity.iter().flat_map(|it| &it.inflows).collect();
        inflows.sort_by_key(|it| (Reverse(it.copied.checked_ilog10()), it.topic.clone()));
        let input = |inflow: &v1::Inflow| Input {
            source: inflow.topic.clone(),
            label: label(&inflow.patterns.join(" ")),
            stream: match inflow.stalled.is_empty() {
                true => Stream::of(inflow.rate),
                false => Stream::Cut,
            },
        };
        let done = rates.map(|it| it.done);
        Self {
            inputs: inflows.into_iter().map(input).collect(),
            object,
            output: match (kind, Stream::of(done)) {
                (Kind::NobodyConsumes | Kind::ConsumersStuck | Kind::Failing, Stream::Still) => {
                    Stream::Cut
                }
                (_, stream) => stream,
            },
            done: per_second(done),
            consumers,
            dead: None,
            traffic: rates.map_or(0.0, |it| it.received + it.done),
        }
    }

    /// Adds a binding that the activity does not have, as that of an idle queue.
    pub(in crate::pages) fn add_source(&mut self, topic: &str, pattern: &str) {
        if self.inputs.iter().all(|it| it.source != topic) {
            self.inputs.push(Input {
                source: topic.to_owned(),
                label: label(pattern),
                stream: Stream::Unknown,
            });
        }
    }

    /// Removes the lines from all other sources.
    pub(in crate::pages) fn keep_source(&mut self, topic: &str) {
        self.inputs.retain(|it| it.source == topic);
    }

    /// Keeps the worst rows, and then the busiest.
    pub(in crate::pages) fn keep_first(rows: &mut Vec<Self>, rows_max: usize) {
        rows.sort_by(|one, other| {
            let worse = other.object.tone.cmp(&one.object.tone);
            worse.then(other.traffic.total_cmp(&one.traffic))
        });
        rows.truncate(rows_max);
    }
}

/// The box of a topic or exchange, or of the clients that publish straight to queues.
pub(super) fn source_tile(source: &str, topics: &[v1::Summary], scope: &str) -> Tile {
    let Ok(address) = source.parse::<Address>() else {
        return Tile::new(
            Href::to("connections"),
            "Publishers",
            "straight to the queue",
        );
    };
    let topic = topics.iter().find(|it| it.address == source);
    let activity = topic.and_then(|it| it.activity.as_ref());
    let unroutable = rates(activity).map_or(0.0, |it| it.unroutable);
    let line = match topic.and_then(topic_stats) {
        _ if kind(activity) == Kind::NoLeader => Kind::NoLeader.words().to_owned(),
        _ if unroutable > 0.0 => format!("Exchange · {}/s unrouted", rate(unroutable)),
        None => "Topic or exchange".to_owned(),
        Some(stats) if stats.partitions == 0 => "Exchange".to_owned(),
        Some(_) if activity.is_none() => "Topic".to_owned(),
        Some(stats) => format!("Topic · {}", counted(stats.partitions.into(), "partition")),
    };
    let title = titled(address.namespace(), address.name(), scope);
    let figure = activity.map(|it| per_second(it.rates.map(|rates| rates.received)));
    Tile {
        figure: figure.unwrap_or_default(),
        tone: Tone::of(kind(activity)).or_calm(),
        ..Tile::new(links::object(&address), title, line)
    }
}

fn consumer_tile(href: Href, activity: Option<&v1::Activity>, sessions: Option<u32>) -> Tile {
    let all = activity.map_or(&[][..], |it| &it.consumers[..]);
    if let Some(most) = all.first() {
        let names = [user_name(&most.principal), most.name.as_str()];
        // Libraries for AMQP make up consumer tags such as `ctag1.f822…`, which say nothing.
        let is_telling = |name: &&str| !name.is_empty() && !name.contains("ctag");
        let name = names.into_iter().find(is_telling);
        let mut line = match protocol_name(&most.protocol) {
            "" => counted(most.count.into(), "client"),
            protocol => format!("{} × {protocol}", most.count),
        };
        let others: u64 = all[1..].iter().map(|it| u64::from(it.count)).sum();
        if others > 0 {
            line = format!("{line}, and {}", counted(others, "other"));
        } else if most.polling {
            line.push_str(", polling");
        }
        return Tile::new(href, name.unwrap_or("Consumers"), line);
    }
    let left = activity.and_then(|it| it.last_departure.as_ref()?.at);
    let (title, line) = match (sessions, left) {
        (None, _) => ("?", "not known".to_owned()),
        (Some(0), Some(at)) => ("Nobody", format!("since {}", minute(at.seconds))),
        (Some(0), None) => ("Nobody", "is connected".to_owned()),
        (Some(number), _) => return Tile::new(href, "Consumers", count(number.into())),
    };
    Tile {
        tone: match kind(activity) {
            Kind::NobodyConsumes => Tone::Bad,
            _ => Tone::Calm,
        },
        is_absent: true,
        ..Tile::new(href, title, line)
    }
}

fn titled(namespace: &str, name: &str, scope: &str) -> String {
    match namespace == scope {
        true => name.to_owned(),
        false => format!("{namespace}/{name}"),
    }
}

fn label(patterns: &str) -> String {
    match patterns {
        "" | "#" => "all".to_owned(),
        patterns => patterns.to_owned(),
    }
}

fn per_second(figure: Option<f64>) -> String {
    figure.map_or_else(|| "?".to_owned(), |it| format!("{}/s", rate(it)))
}
