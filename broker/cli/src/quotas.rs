//! `millrace quotas`: shows what namespaces use of the cluster, and their quotas.

use millrace_proto::v1::{NamespaceQuotas, QuotaLevel};
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::ListFormat;
use crate::table::{bytes, table};
use crate::{output, tell};

/// Options of `millrace quotas`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show only this namespace
    #[arg(value_name = "NAMESPACE")]
    only: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Runs `millrace quotas`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let quotas = client
        .admin()
        .quotas(args.only.as_deref().unwrap_or(""))
        .await;
    let quotas =
        quotas.map_err(|error| Failure::call("cannot show quotas", client.url(), &error))?;
    if args.output == ListFormat::Json {
        let quotas: Vec<Value> = quotas.iter().map(as_json).collect();
        return output::text(&format!("{:#}", Value::Array(quotas)));
    }
    if quotas.is_empty() {
        tell::line(format_args!("there are no quotas"));
        return Ok(());
    }
    output::text(&rows(&quotas))
}

/// The quotas as a table, with `USED/LIMIT` in each column.
fn rows(quotas: &[NamespaceQuotas]) -> String {
    const HEAD: [&str; 4] = ["NAMESPACE", "BYTES", "MESSAGES/S", "CONNECTIONS"];
    let plain = |number: u64| number.to_string();
    let rows = quotas.iter().map(|quota| {
        vec![
            quota.namespace.clone(),
            cell(quota.bytes, bytes),
            cell(quota.messages_per_second, plain),
            cell(quota.connections, plain),
        ]
    });
    table(&HEAD, &rows.collect::<Vec<_>>())
}

fn cell(level: Option<QuotaLevel>, format: impl Fn(u64) -> String) -> String {
    let QuotaLevel { used, limit } = level.unwrap_or_default();
    let limit = limit.map_or_else(|| "-".to_owned(), &format);
    format!("{}/{limit}", format(used))
}

fn as_json(quota: &NamespaceQuotas) -> Value {
    let level = |level: Option<QuotaLevel>| {
        let QuotaLevel { used, limit } = level.unwrap_or_default();
        json!({ "used": used, "limit": limit })
    };
    json!({
        "namespace": quota.namespace,
        "bytes": level(quota.bytes),
        "messages_per_second": level(quota.messages_per_second),
        "connections": level(quota.connections),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_stands_behind_what_is_used() {
        let shop = NamespaceQuotas {
            namespace: "shop".to_owned(),
            bytes: Some(QuotaLevel {
                used: 3 << 29,
                limit: Some(50 << 30),
            }),
            messages_per_second: Some(QuotaLevel {
                used: 7,
                limit: None,
            }),
            connections: None,
        };
        let text = rows(&[shop]);
        let cells: Vec<&str> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(cells, ["shop", "1.5Gi/50Gi", "7/-", "0/-"]);
    }
}
