//! The connections of clients, of all protocols and at all brokers.

use futures::future::join;
use maud::{Html, html};
use millrace_proto::v1;

use super::Page;
use super::brokers::name_of;
use super::parts::{
    ROWS_MAX, aside, carried, field, known, nothing, or_dash, pager, protocol_name, table,
};
use crate::format::{age, bytes, count};
use crate::layout::user_name;
use crate::links::Href;
use crate::reply::Fault;
use crate::text::Plain;
use crate::visit::Visit;

const PROTOCOLS: [&str; 7] = ["grpc", "kafka", "amqp", "mqtt", "sqs", "rabbithttp", "ui"];

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let query = &visit.query;
    // Without identities, no connection belongs to a namespace.
    let mut namespace = visit.user.as_ref().map_or("", |_| query.text("ns"));
    let mut request = v1::ListConnectionsRequest {
        node: query.text("node").trim().to_owned(),
        protocol: query.text("protocol").to_owned(),
        user: query.text("user").trim().to_owned(),
        namespace: namespace.to_owned(),
        page_size: ROWS_MAX,
        page_token: query.text("after").to_owned(),
        client_address: query.text("client").trim().to_owned(),
    };
    let listed = visit.cluster.connections(&visit.caller, request.clone());
    let (listed, brokers) = join(listed, visit.cluster.visible_brokers(&visit.caller)).await;
    let (mut listed, brokers) = (listed?, brokers.unwrap_or_default().brokers);
    // The user of a consumer need not belong to the namespace of its queue.
    if listed.connections.is_empty() && !request.client_address.is_empty() {
        (namespace, request.namespace) = ("", String::new());
        listed = visit.cluster.connections(&visit.caller, request).await?;
    }
    let silent = listed.silent_nodes.iter();
    let silent: Vec<&str> = silent.map(|id| name_of(id, &brokers)).collect();
    let content = html! {
        header { div {
            h1 { "Connections" }
            @if !namespace.is_empty() {
                small { "Of the users in " (Plain(namespace)) }
                p { "Some users have no namespace: " a href="connections" { "see all" } "." }
            }
        } }
        @if !silent.is_empty() {
            section.why.warn {
                h2.is { "The list is not complete" }
                p { "These brokers do not answer: " (Plain(&silent.join(", "))) "." }
            }
        }
        section id="list" tabindex="0" {
            form.filter action="connections" {
                (carried(visit, &["ns"]))
                label { "Protocol" select name="protocol" {
                    option value="" { "Any" }
                    @for protocol in PROTOCOLS {
                        option value=(protocol) selected[query.text("protocol") == protocol] {
                            (protocol_name(protocol))
                        }
                    }
                } }
                (field(visit, "user", "User"))
                (field(visit, "client", "Address"))
                (field(visit, "node", "Id of the broker"))
                button { "Filter" }
                @if listed.filtered { (aside("Only those of your own user")) }
            }
            @if listed.connections.is_empty() { (nothing("No connection is to be seen.")) }
            @else { (listing(visit, &listed.connections, &brokers)) }
            (pager(visit, Href::to("connections"), &listed.next_page_token))
        }
    };
    Ok(Page::live("Connections", content))
}

fn listing(visit: &Visit<'_>, connections: &[v1::Connection], brokers: &[v1::BrokerState]) -> Html {
    let close = Href::to("close").with("ns", visit.query.text("ns"));
    let rows = html! {
        @for connection in connections {
            tr {
                td.wrap { (or_dash(&connection.client_name)) }
                td.l {
                    (Plain(protocol_name(&connection.protocol)))
                    @if connection.encrypted { " " small { "TLS" } }
                }
                td.l { (or_dash(user_name(&connection.user))) }
                td.l { (or_dash(&connection.client_address)) }
                td.l { (or_dash(name_of(&connection.node, brokers))) }
                td { (known(connection.since.map(age))) }
                td { (count(connection.requests)) }
                td { (bytes(connection.received_bytes)) }
                td { (bytes(connection.sent_bytes)) }
                @if visit.may_act {
                    td { a.button href=(close.clone().with("id", &connection.id)) { "Close…" } }
                }
            }
        }
    };
    let mut columns = vec![
        "Client",
        "<Protocol",
        "<User",
        "<Address",
        "<Broker",
        "Open for",
    ];
    columns.extend(["Requests", "Received", "Sent"]);
    columns.extend(visit.may_act.then_some("Action"));
    table(&columns, rows)
}
