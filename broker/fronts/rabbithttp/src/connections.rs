//! The connections of AMQP clients at all nodes. The name of each is its id in the cluster.

use std::net::SocketAddr;

use millrace_proto::v1;
use serde_json::{Value, json};

use crate::call::Call;
use crate::fault::HttpFault;
use crate::listing::{self, Selection};

/// Upper bound for the connections that one request collects.
const CONNECTIONS_MAX: usize = 50_000;
const REASON: &str = "Closed via the HTTP API";

pub(crate) async fn all(call: &Call<'_>) -> Result<Value, HttpFault> {
    let selection = Selection::new(call.target, collect(call).await?, |it| &it.id).await?;
    Ok(selection.reply(call.target, selection.items.iter().map(object)))
}

pub(crate) async fn one(call: &Call<'_>, id: &str) -> Result<Value, HttpFault> {
    let found = collect(call).await?.into_iter().find(|it| it.id == id);
    let found = found.ok_or_else(missing)?;
    Ok(listing::columns(call.target, object(&found)))
}

pub(crate) async fn close(
    call: &Call<'_>,
    id: &str,
    reason: Option<&str>,
) -> Result<(), HttpFault> {
    let reason = reason.unwrap_or(REASON);
    let closed = call.cluster.close_connection(&call.caller, id, reason);
    closed.await?.then_some(()).ok_or_else(missing)
}

/// The connections of a node that does not answer are missing, as in RabbitMQ.
async fn collect(call: &Call<'_>) -> Result<Vec<v1::Connection>, HttpFault> {
    let (mut all, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListConnectionsRequest {
            protocol: "amqp".to_owned(),
            page_token,
            ..v1::ListConnectionsRequest::default()
        };
        let page = call.cluster.connections(&call.caller, request).await?;
        all.extend(page.connections);
        if all.len() > CONNECTIONS_MAX {
            return Err(HttpFault::bad(format!(
                "there are more than {CONNECTIONS_MAX} connections: use `millrace connections`"
            )));
        }
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        page_token = page.next_page_token;
    }
}

fn object(connection: &v1::Connection) -> Value {
    let mut object = json!({
        "name": connection.id,
        "node": connection.node,
        "protocol": "AMQP 0-9-1",
        "ssl": connection.encrypted,
        "recv_oct": connection.received_bytes,
        "send_oct": connection.sent_bytes,
        "client_properties": {},
    });
    if let Ok(address) = connection.client_address.parse::<SocketAddr>() {
        object["peer_host"] = address.ip().to_string().into();
        object["peer_port"] = address.port().into();
    }
    if let Some(since) = connection.since {
        object["connected_at"] =
            (since.seconds * 1_000 + i64::from(since.nanos) / 1_000_000).into();
    }
    if !connection.user.is_empty() {
        object["user"] = connection.user.clone().into();
    }
    if !connection.client_name.is_empty() {
        object["client_properties"]["connection_name"] = connection.client_name.clone().into();
    }
    object
}

fn missing() -> HttpFault {
    HttpFault::not_found("the caller sees no connection with this name")
}
