//! The frame around every page: head, navigation and top bar. It asks the cluster nothing.

use maud::{DOCTYPE, Html, html};
use millrace_cluster::Mode;
use millrace_proto::v1;

use crate::format::{count, moment};
use crate::links::Href;
use crate::reply::Reply;
use crate::text::{Plain, Short};
use crate::visit::Visit;

/// Namespaces in the menu. The others are typed, so that a page stays small.
const NAMESPACES_MAX: usize = 40;

const WAVES: &str = "M2 7q5-5 10 0t10 0M2 13q5-5 10 0t10 0M2 19q5-5 10 0t10 0";

/// The parts of a page around its content.
#[derive(Default)]
pub(crate) struct Frame<'a> {
    pub(crate) title: &'a str,
    /// The page in the navigation that this one belongs to; empty for none.
    pub(crate) section: &'static str,
    /// Empty: all namespaces.
    pub(crate) namespace: &'a str,
    /// The source of the numbers in the navigation and of the menu of namespaces.
    pub(crate) overview: Option<&'a v1::OverviewResponse>,
    /// The script fetches the page again and again.
    pub(crate) is_live: bool,
}

/// A page that does not refresh itself, such as a form. `content` brings its own `h1`.
pub(crate) fn page(visit: &Visit<'_>, title: &str, content: Html) -> Reply {
    let address = visit.query.address("address").ok();
    let namespace = address.as_ref().map(|it| it.namespace());
    let frame = Frame {
        title,
        namespace: namespace.unwrap_or_default(),
        ..Frame::default()
    };
    frame.around(visit, content)
}

/// A page without navigation, for a caller that is not logged in.
pub(crate) fn bare(title: &str, content: Html) -> Reply {
    Reply::html(html! {
        (DOCTYPE)
        html lang="en" { (head(title)) body.bare { main { (logo()) (content) } } }
    })
}

impl Frame<'_> {
    pub(crate) fn around(&self, visit: &Visit<'_>, content: Html) -> Reply {
        Reply::html(html! {
            (DOCTYPE)
            html lang="en" {
                (head(self.title))
                body data-live[self.is_live] {
                    a.skip href="#content" { "Skip to the content" }
                    (self.navigation(visit))
                    main {
                        (self.bar(visit))
                        p id="stale" class="why warn" role="status" hidden {}
                        div id="content" { (self.hold()) (content) }
                    }
                }
            }
        })
    }

    /// The banner of a restored cluster that is held.
    fn hold(&self) -> Html {
        let Some(all) = self.overview.filter(|it| it.held) else {
            return html! {};
        };
        let restored = all
            .backups
            .as_ref()
            .and_then(|it| it.restored_from.as_ref());
        html! {
            section id="held" class="why warn" {
                p {
                    b {
                        "This cluster was restored from a backup"
                        @if let Some(at) = restored.and_then(|it| it.moment) { " of " (moment(at)) }
                        ", and is held. "
                    }
                    "Nothing is delivered, expires or is removed by retention until an \
                     administrator runs " code { "millrace resume --all" } "."
                }
            }
        }
    }

    fn navigation(&self, visit: &Visit<'_>) -> Html {
        let all = self.overview;
        let totals = all.and_then(|it| it.totals.as_ref());
        let is_whole = |it: &&v1::OverviewResponse| it.brokers_serving == it.brokers;
        let connections = |it: &v1::OverviewResponse| -> u64 {
            it.connections.iter().map(|it| it.connections).sum()
        };
        let entry = |page: &'static str, label: &str, number: Option<u64>| {
            let current = (page == self.section).then_some("page");
            html! {
                a href=(Href::to(page).with("ns", self.namespace)) aria-current=[current] {
                    (label) @if let Some(number) = number { " " small { (count(number)) } }
                }
            }
        };
        html! {
            nav id="sections" aria-label="Sections" {
                (logo())
                (entry("overview", "Overview", None))
                small { "Messages" }
                (entry("queues", "Queues", all.map(|it| it.queue_count)))
                (entry("topics", "Topics, exchanges", all.map(|it| it.topic_count)))
                (entry("groups", "Groups", all.and_then(|it| it.group_count)))
                (entry("dead-letters", "Dead letters", totals.map(|it| it.dead_letters)))
                (entry("transactions", "Transactions", None))
                (entry("route", "Route test", None))
                (entry("policies", "Policies", None))
                small { "Cluster" }
                (entry("connections", "Connections", all.filter(is_whole).map(connections)))
                (entry("sessions", "MQTT sessions", None))
                @if !visit.hides_brokers {
                    (entry("brokers", "Brokers", all.map(|it| u64::from(it.brokers))))
                    (entry("links", "Links", None))
                }
                small { "Times are in UTC" }
            }
        }
    }

    fn bar(&self, visit: &Visit<'_>) -> Html {
        let find = "Find a queue, topic or group";
        html! {
            header.bar {
                (self.namespaces())
                form.grow action="find" role="search" aria-label="Objects" {
                    input type="hidden" name="ns" value=(self.namespace);
                    input id="find" type="search" name="q" aria-label=(find) placeholder=(find);
                }
                @if self.is_live {
                    button id="live" type="button" title="Stops or starts the refresh" hidden {
                        span.is.ok { "Live" }
                    }
                }
                @if let Some(user) = &visit.user {
                    a.button href="whoami" title="Who am I" { (Short(user_name(user), 32)) }
                } @else {
                    @if !visit.may_act { small { "Read-only" } }
                    @if visit.cluster.access().mode() == Mode::Audit {
                        a.button href="login" { "Log in" }
                    }
                }
            }
        }
    }

    fn namespaces(&self) -> Html {
        let page = match self.section {
            "" => "overview",
            section => section,
        };
        let known = self.overview.map_or(&[][..], |it| &it.namespaces[..]);
        html! {
            details id="namespaces" class="menu" {
                summary {
                    @if self.namespace.is_empty() { "All namespaces" }
                    @else { small { "Namespace " } (Short(self.namespace, 32)) }
                }
                div {
                    a href=(page) { "All namespaces" }
                    @for name in known.iter().take(NAMESPACES_MAX) {
                        a href=(Href::to(page).with("ns", name)) { (Plain(name)) }
                    }
                    @if known.is_empty() || known.len() > NAMESPACES_MAX {
                        form action=(page) {
                            input name="ns" aria-label="Namespace" placeholder="Another one";
                        }
                    }
                }
            }
        }
    }
}

/// A principal without the prefix that all ServiceAccounts have.
pub(crate) fn user_name(principal: &str) -> &str {
    (principal.strip_prefix("system:serviceaccount:")).unwrap_or(principal)
}

fn head(title: &str) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width";
            title { (Short(title, 80)) " · Millrace" }
            link rel="stylesheet" href="style.css";
            link rel="icon" href="icon.svg";
            script src="script.js" defer {}
        }
    }
}

fn logo() -> Html {
    html! {
        b.logo { svg width="24" height="26" aria-hidden="true" { path d=(WAVES) {} } "Millrace" }
    }
}
