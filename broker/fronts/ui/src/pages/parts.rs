//! The pieces that pages are made of, and the words for what the protocol names.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::verdict::{Kind, Severity};
use millrace_types::Address;

use crate::format::count;
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::text::{Lines, Plain, Short};
use crate::visit::Visit;

/// Rows of a table on one page, so that the page stays under 100 KB.
pub(super) const ROWS_MAX: u32 = 50;

/// A name in a table is cut to so many characters.
pub(super) const NAME_CHARS_MAX: usize = 44;

/// The colour and shape of a state, the worst last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    #[default]
    Calm,
    Good,
    Neutral,
    Warning,
    Bad,
}

impl Tone {
    pub(super) const fn of(kind: Kind) -> Self {
        match kind.severity() {
            Severity::Good => Self::Good,
            Severity::Unspecified | Severity::Neutral => Self::Neutral,
            Severity::Warning => Self::Warning,
            Severity::Bad => Self::Bad,
        }
    }

    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Good => "ok",
            Self::Neutral => "dim",
            Self::Warning => "warn",
            Self::Bad => "bad",
        }
    }

    pub(super) fn is_alarming(self) -> bool {
        self >= Self::Warning
    }

    /// For pictures, in which only trouble has a colour of its own.
    pub(super) fn or_calm(self) -> Self {
        if self.is_alarming() { self } else { Self::Calm }
    }
}

/// One tab of a page.
pub(super) struct Tab {
    pub(super) id: &'static str,
    label: &'static str,
    number: Option<u64>,
}

impl Tab {
    pub(super) const fn new(id: &'static str, label: &'static str, number: Option<u64>) -> Self {
        Self { id, label, number }
    }
}

pub(super) fn kind(activity: Option<&v1::Activity>) -> Kind {
    let verdict = activity.and_then(|it| it.verdict.as_ref());
    verdict.map_or(Kind::Unspecified, v1::Verdict::kind)
}

pub(super) fn rates(activity: Option<&v1::Activity>) -> Option<v1::Rates> {
    activity?.rates
}

pub(super) fn queue_stats(summary: &v1::Summary) -> Option<v1::QueueStats> {
    match summary.stats.as_ref()? {
        Stats::Queue(stats) => Some(*stats),
        Stats::Topic(_) => None,
    }
}

/// True if the new dead letters of a queue are its messages: other queues have sent them.
pub(super) fn keeps_letters(queue: &v1::Summary) -> bool {
    let recent = (queue.activity.as_ref()).map_or(0, |it| it.recent_dead_letters);
    recent > 0 && queue_stats(queue).is_some_and(|it| it.dead_lettered == 0 && it.ready > 0)
}

/// The tab of a queue that has its dead letters.
pub(super) fn letters_tab(queue: &v1::Summary) -> &'static str {
    if keeps_letters(queue) {
        "messages"
    } else {
        "dead"
    }
}

pub(super) fn topic_stats(summary: &v1::Summary) -> Option<v1::TopicStats> {
    match summary.stats.as_ref()? {
        Stats::Topic(stats) => Some(*stats),
        Stats::Queue(_) => None,
    }
}

/// Consumers with a session, and pollers.
pub(super) fn consumer_count(summary: &v1::Summary) -> Option<u64> {
    let seen = summary.activity.iter().flat_map(|it| &it.consumers);
    let seen: u64 = seen.map(|it| u64::from(it.count)).sum();
    queue_stats(summary).map(|it| seen.max(u64::from(it.consumers)))
}

/// The lag in all topics; `None` if a part is not known, or the group has no cursor to show.
pub(super) fn group_lag(group: &v1::GroupSummary) -> Option<u64> {
    let is_known = kind(group.activity.as_ref()) != Kind::NoLeader;
    let lag: Option<u64> = group.topics.iter().map(|it| it.lag).sum();
    lag.filter(|_| is_known && !group.topics.is_empty())
}

pub(super) fn state(tone: Tone, words: &str) -> Html {
    html! { span class={ "is " (tone.class()) } { (words) } }
}

pub(super) fn verdict(activity: Option<&v1::Activity>) -> Html {
    let kind = kind(activity);
    state(Tone::of(kind), kind.words())
}

/// A figure, or a question mark if it is not known.
pub(super) fn known(figure: Option<String>) -> Html {
    html! {
        @if let Some(figure) = figure { (figure) } @else { abbr title="Not known" { "?" } }
    }
}

/// A user's text, or a dash if it is empty.
pub(super) fn or_dash(text: &str) -> Html {
    html! { @if text.is_empty() { small { "–" } } @else { (Short(text, NAME_CHARS_MAX)) } }
}

/// One entry of the strip of figures.
pub(super) fn figure(label: &str, value: Option<String>, unit: &str) -> Html {
    figure_above(label, value, unit, html! {})
}

pub(super) fn figure_above(label: &str, value: Option<String>, unit: &str, picture: Html) -> Html {
    let unit = if value.is_some() { unit } else { "not known" };
    html! { div { dt { (label) } dd { (known(value)) " " small { (unit) } (picture) } } }
}

/// A box with a title. The script recognises it by `id`; the keyboard can scroll it.
pub(super) fn card(id: &str, title: &str, aside: Html, body: Html) -> Html {
    html! { section id=(id) tabindex="0" { header { h2 { (title) } (aside) } (body) } }
}

/// A remark beside the title of a card.
pub(super) fn aside(text: &str) -> Html {
    html! { small { (Plain(text)) } }
}

/// A sentence in place of a table.
pub(super) fn nothing(text: &str) -> Html {
    html! { p.none { (Plain(text)) } }
}

/// A table. A column whose name begins with `<` is aligned left, as the first one is.
pub(super) fn table(columns: &[&str], rows: Html) -> Html {
    html! {
        table {
            thead { tr {
                @for column in columns {
                    th.l[column.starts_with('<')] { (column.trim_start_matches('<')) }
                }
            } }
            tbody { (rows) }
        }
    }
}

/// Lets the rest of a page stand when one part is forbidden or does not answer. A bad field
/// still fails the whole page.
pub(super) fn or_reason(part: Result<Html, Fault>) -> Result<Html, Fault> {
    match part {
        Err(fault) if fault.status != StatusCode::BAD_REQUEST => Ok(reason(&fault)),
        other => other,
    }
}

pub(super) fn reason(fault: &Fault) -> Html {
    html! { p.none { (fault.title()) ": " (Plain(&fault.text)) } }
}

/// The head of an object's page. `list` is the page above it.
pub(super) fn heading(list: Href, path: &str, name: &str, actions: Html) -> Html {
    html! {
        header { div { small { a href=(list) { (Plain(path)) } } h1 { (Plain(name)) } } (actions) }
    }
}

/// A link to an object. Its namespace is shown unless it is `scope`.
pub(super) fn link(href: &Href, namespace: &str, name: &str, scope: &str) -> Html {
    let is_cut = name.chars().count() > NAME_CHARS_MAX;
    let whole = is_cut.then_some(Plain(name));
    html! {
        a href=(href) title=[whole] {
            @if namespace != scope { small { (Short(namespace, 24)) "/" } }
            (Short(name, NAME_CHARS_MAX))
        }
    }
}

pub(super) fn address_link(address: &str, scope: &str) -> Html {
    match address.parse::<Address>() {
        Ok(it) => link(&links::object(&it), it.namespace(), it.name(), scope),
        Err(_) => or_dash(address),
    }
}

/// The address of a client, as a link to its connection. Kafka writes a slash before a host.
pub(super) fn client_link(address: &str, namespace: &str) -> Html {
    let href = Href::to("connections").with("ns", namespace);
    let href = href.with("client", address.trim_start_matches('/'));
    html! {
        @if address.is_empty() { (or_dash("")) }
        @else { a href=(href) title="Show the connection" { (or_dash(address)) } }
    }
}

/// The tab that the query names, or the first one.
pub(super) fn chosen_tab(visit: &Visit<'_>, tabs: &[Tab]) -> Result<&'static str, Fault> {
    let (wanted, mut ids) = (visit.query.text("tab"), tabs.iter().map(|it| it.id));
    let found = ids.find(|id| wanted.is_empty() || *id == wanted);
    found.ok_or_else(|| {
        let ids: Vec<&str> = tabs.iter().map(|it| it.id).collect();
        Fault::field("tab", format!("is none of {}", ids.join(", ")))
    })
}

pub(super) fn tab_bar(address: &Address, tabs: &[Tab], chosen: &str) -> Html {
    html! {
        div id="tabs" class="tabs" {
            @for tab in tabs {
                @let current = (tab.id == chosen).then_some("true");
                a href=(links::tab(address, tab.id)) aria-current=[current] {
                    (tab.label)
                    @if let Some(number) = tab.number { " " small { (count(number)) } }
                }
            }
        }
    }
}

/// Links to the first page and to the one after `next`, which is empty at the end.
pub(super) fn pager(visit: &Visit<'_>, page: Href, next: &str) -> Html {
    let here = page.keeping(&visit.query);
    let is_first = visit.query.text("after").is_empty();
    html! {
        @if !is_first || !next.is_empty() {
            div.pager {
                @if !is_first { a.button href=(here.clone().with("after", "")) { "First page" } }
                @if !next.is_empty() {
                    a.button href=(here.with("after", next)) { "Next page →" }
                }
            }
        }
    }
}

/// One page of a list that has come whole, from the row in `field` on, with links to the others.
pub(super) fn portion<'a, T>(
    visit: &Visit<'_>,
    page: Href,
    field: &str,
    all: &'a [T],
) -> Result<(&'a [T], Html), Fault> {
    let size = ROWS_MAX as usize;
    let start = visit.query.number::<usize>(field)?.unwrap_or(0);
    let start = start.min(all.len().saturating_sub(1));
    let end = all.len().min(start + size);
    let here = page.keeping(&visit.query);
    let from = |row: usize| here.clone().with(field, row);
    let links = html! {
        @if end - start < all.len() {
            div.pager {
                small { (start + 1) " to " (end) " of " (count(all.len() as u64)) }
                @if start > 0 { a.button href=(from(start.saturating_sub(size))) { "← Back" } }
                @if end < all.len() { a.button href=(from(end)) { "Next page →" } }
            }
        }
    };
    Ok((&all[start..end], links))
}

/// A text field of a filter, with the value that the query has.
pub(super) fn field(visit: &Visit<'_>, name: &str, label: &str) -> Html {
    html! { label { (label) input name=(name) value=(visit.query.text(name)); } }
}

/// Passes fields of the query on to the request that a form makes.
pub(super) fn carried(visit: &Visit<'_>, names: &[&str]) -> Html {
    html! {
        @for name in names {
            @if let Some(value) = visit.query.get(name) {
                input type="hidden" name=(name) value=(value);
            }
        }
    }
}

/// The declaration of a queue or topic, as a resource.
pub(super) fn settings(address: &Address, described: &v1::DescribeResponse) -> Html {
    let summary = described.summary.as_ref();
    let added = summary.map_or(&[][..], |it| &it.client_bindings[..]);
    let declared = described.declared.as_ref().and_then(|it| it.spec.as_ref());
    let yaml = declared.and_then(|it| millrace_front::resource_yaml(address, it, added).ok());
    let origin = match summary.map(v1::Summary::declared_by) {
        Some(v1::DeclaredBy::File) => "Declared by a topology file. Defaults are left out",
        Some(v1::DeclaredBy::Client) => "Declared by a client. Defaults are left out",
        _ => "Defaults are left out",
    };
    let body = match &yaml {
        Some(yaml) => html! { div.pad { pre { (Lines(super::payload::fitting(yaml))) } } },
        None => nothing("It has no declaration of its own."),
    };
    card("settings", "Settings", aside(origin), body)
}

pub(super) fn warnings(described: &v1::DescribeResponse) -> Html {
    let is_orphan = described.summary.as_ref().is_some_and(|it| it.orphaned);
    html! {
        @if let Some(role) = &described.link_role {
            section.why { h2.is { "Read-only" } p { "Role: " (Plain(&role.to_string())) "." } }
        }
        @if is_orphan {
            section.why.warn {
                h2.is { "Orphaned" }
                p { "Its resource is gone. Its messages are kept, frozen, until that returns." }
            }
        }
        @for warning in described.warnings.iter().take(3) {
            section.why.warn {
                h2.is { "Warning: " (Plain(&warning.reason)) } p { (Plain(&warning.message)) }
            }
        }
    }
}

pub(crate) fn protocol_name(protocol: &str) -> &str {
    match protocol {
        "grpc" => "gRPC",
        "kafka" => "Kafka",
        "amqp" => "AMQP",
        "mqtt" => "MQTT",
        "sqs" => "SQS",
        "rabbithttp" => "RabbitMQ HTTP",
        "ui" => "This page",
        other => other,
    }
}

pub(super) const fn death_words(reason: v1::death::Reason) -> &'static str {
    match reason {
        v1::death::Reason::Unspecified => "Unknown",
        v1::death::Reason::MaxDeliveries => "Failed too often",
        v1::death::Reason::Rejected => "Rejected",
        v1::death::Reason::Expired => "Expired",
        v1::death::Reason::Displaced => "Displaced",
    }
}

/// The subjects and headers that a binding takes.
pub(crate) fn condition(binding: &v1::Binding) -> Html {
    let is_any = matches!(
        binding.r#match(),
        v1::binding::Match::Any | v1::binding::Match::AnyButX
    );
    let joint = if is_any { " or " } else { " and " };
    html! {
        code { (or_dash(&binding.pattern)) }
        @for (index, header) in binding.headers.iter().take(4).enumerate() {
            small { @if index == 0 { " with " } @else { (joint) } }
            code {
                (Short(&header.name, 24))
                @if let Some(value) = &header.value { "=" (Short(value, 24)) }
                @if let Some(typed) = &header.typed {
                    "=" (Short(&super::payload::header_text(typed), 24))
                }
            }
        }
        @if binding.headers.len() > 4 { small { " and more" } }
        @if !binding.selector.is_empty() {
            small { " where " }
            code { (Short(&binding.selector, 80)) }
        }
    }
}
