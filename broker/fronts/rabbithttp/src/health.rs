//! Health checks for monitors and load balancers: 200 with the status `ok`, or 503 with a reason.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use millrace_front::OpenPort;
use millrace_types::NodeId;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::call::Call;
use crate::fault::HttpFault;

/// Time in which the catalogue's leader has to answer.
const LEADER_WITHIN: Duration = Duration::from_secs(2);

/// `path` follows `/api/health/checks`.
pub(crate) async fn check(call: &Call<'_>, path: &[&str]) -> Result<Value, HttpFault> {
    let ports = &call.front.ports;
    match *path {
        ["alarms"] => alarms(call.cluster.disk_alarms().await),
        ["local-alarms"] => alarms(Vec::from_iter(call.cluster.own_disk_alarm())),
        ["virtual-hosts" | "is-in-service"]
        | ["metadata-store", "initialized"]
        | ["metadata-store", "initialized", "with-data"] => in_service(call).await,
        ["below-node-connection-limit"] => below_limit(call),
        ["ready-to-serve-clients"] => in_service(call).await.and_then(|_| below_limit(call)),
        ["node-is-quorum-critical" | "node-is-mirror-sync-critical"] => {
            let shards = call.cluster.critical_shards().await?;
            let reason = format!("{shards} shards have no majority without this node");
            passed(shards == 0, &reason, json!({}))
        }
        ["port-listener", port] => {
            let port: u16 = port.parse().map_err(|_| HttpFault::bad("Invalid port"))?;
            let ports = Vec::from_iter(ports.iter().map(|it| it.number));
            let details = json!({"missing": port, "ports": ports});
            passed(ports.contains(&port), "No active listener", details)?;
            Ok(json!({"status": "ok", "port": port}))
        }
        ["protocol-listener", names] => protocols(ports, &names.to_ascii_lowercase()),
        ["certificate-expiration", count, unit] => certificates(ports, count, unit),
        _ => Err(HttpFault::not_found("Millrace has no such health check")),
    }
}

/// Passes if this node is in service, and so does a check of `alarms`. No message is sent.
pub(crate) async fn aliveness(call: &Call<'_>, alarms: &str) -> Result<Value, HttpFault> {
    in_service(call).await?;
    check(call, &[alarms]).await
}

/// The flags of features that clients ask for before they use them.
pub(crate) fn feature_flags() -> Value {
    let names = [
        "implicit_default_bindings",
        "quorum_queue",
        "stream_filtering",
        "stream_queue",
    ];
    let flag = |name: &str| json!({"name": name, "state": "enabled", "stability": "required"});
    names.into_iter().map(flag).collect()
}

fn passed(is_healthy: bool, reason: &str, details: Value) -> Result<Value, HttpFault> {
    match is_healthy {
        true => Ok(json!({"status": "ok"})),
        false => Err(HttpFault::unhealthy(reason, details)),
    }
}

async fn in_service(call: &Call<'_>) -> Result<Value, HttpFault> {
    match timeout(LEADER_WITHIN, call.cluster.check_in_service()).await {
        Ok(Err(refusal)) => Err(HttpFault::unhealthy(&refusal.message, json!({}))),
        answer => passed(answer.is_ok(), "this node reaches no leader", json!({})),
    }
}

fn alarms(nodes: Vec<NodeId>) -> Result<Value, HttpFault> {
    let alarm = |node: &NodeId| json!({"node": node.to_string(), "resource": "disk"});
    let details = json!({"alarms": Value::from_iter(nodes.iter().map(alarm))});
    passed(nodes.is_empty(), "There are alarms in effect", details)
}

fn below_limit(call: &Call<'_>) -> Result<Value, HttpFault> {
    let open = call.cluster.own_connections("amqp");
    let mut all = call.front.ports.iter().map(|it| &it.settings);
    let is_full = all.any(|it| it.kind.is_for_amqp() && open >= it.connections_max as u64);
    passed(!is_full, "node connection limit is reached", json!({}))
}

/// One port serves a protocol with and without TLS, and MQTT's also serves WebSockets.
fn protocols(ports: &[OpenPort], names: &str) -> Result<Value, HttpFault> {
    let is_served = |name: &str| {
        let plain = name.trim_end_matches("/ssl").trim_end_matches("+tls");
        let (protocol, needs_tls) = match plain {
            "amqp091" | "amqp0-9-1" | "amqp10" | "amqp1.0" => ("amqp", false),
            "amqps" => ("amqp", true),
            "web-mqtt" | "http/web-mqtt" => ("mqtt", false),
            "mqtts" | "https/web-mqtt" => ("mqtt", true),
            "http" | "https" => ("rabbithttp", plain == "https"),
            other => (other, false),
        };
        let port = ports
            .iter()
            .find(|it| it.settings.kind.protocol == protocol);
        port.is_some_and(|it| (plain == name && !needs_tls) || it.tls.acceptor().is_some())
    };
    let missing = Vec::from_iter(names.split(',').filter(|it| !is_served(it)));
    let all = ports.iter().map(|it| it.settings.kind.protocol);
    let all = BTreeSet::from_iter(all.map(|it| it.trim_start_matches("rabbit")));
    passed(
        missing.is_empty(),
        "No active listener",
        json!({"missing": missing, "protocols": all}),
    )?;
    Ok(json!({"status": "ok", "protocols": all}))
}

fn certificates(ports: &[OpenPort], count: &str, unit: &str) -> Result<Value, HttpFault> {
    let units = [("days", 1), ("weeks", 7), ("months", 30), ("years", 365)];
    let (Ok(count), Some((_, days))) = (count.parse::<u16>(), units.iter().find(|it| it.0 == unit))
    else {
        return Err(HttpFault::bad(
            "want up to 65535 days, weeks, months or years",
        ));
    };
    let end = SystemTime::now() + Duration::from_secs(u64::from(count) * days * 86_400);
    let expiring = ports
        .iter()
        .filter(|it| it.tls.expires_at().is_some_and(|at| at < end));
    let expiring = Vec::from_iter(expiring.map(|it| json!({"port": it.number})));
    passed(
        expiring.is_empty(),
        "Certificates expiring",
        json!({"expired": expiring}),
    )
}
