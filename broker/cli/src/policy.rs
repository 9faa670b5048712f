//! `millrace policy`: lists, applies and deletes queue policies.

use std::path::Path;

use clap::ValueEnum;
use millrace_client::Client;
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_proto::v1;
use serde_json::{Map, Value, json};

use crate::connection::Connection;
use crate::describe::FieldTable;
use crate::exit::Failure;
use crate::list::ListFormat;
use crate::table::table;
use crate::{output, tell, terminal, topology};

/// What `millrace policy` does.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum PolicyVerb {
    /// List the policies with their settings
    List,
    /// Create or replace the QueuePolicies of a YAML file; - reads stdin
    Apply,
    /// Delete a policy; its queues get the settings that they would have without it
    Delete,
}

/// Options of `millrace policy`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    verb: PolicyVerb,
    /// The file for `apply`, or the name for `delete`
    #[arg(value_name = "FILE|NAME")]
    operand: Option<String>,
    /// Change nothing, and say for each policy by itself how many stored messages it would drop
    #[arg(long, requires = "operand")]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Namespace of the policies that name none [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// With `list`: all namespaces
    #[arg(short = 'A', long, conflicts_with = "operand")]
    all_namespaces: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
}

/// Runs `millrace policy`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let namespace = args.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    let (client, dry_run) = (args.connection.client()?, args.dry_run);
    match (args.verb, &args.operand) {
        (PolicyVerb::List, None) if args.all_namespaces => list(&client, "", args.output).await,
        (PolicyVerb::List, None) => list(&client, namespace, args.output).await,
        (PolicyVerb::Apply, Some(file)) => {
            for policy in read(file, namespace)? {
                let (id, policy) = (
                    format!("{}/{}", policy.namespace, policy.name),
                    Some(policy),
                );
                let outcome = client
                    .admin()
                    .put_policy(v1::PutPolicyRequest { policy, dry_run })
                    .await;
                let failed = |it| Failure::call(format!("cannot apply {id}"), client.url(), &it);
                report(&args, &id, "applied", &outcome.map_err(failed)?)?;
            }
            Ok(())
        }
        (PolicyVerb::Delete, Some(name)) => {
            let id = format!("{namespace}/{}", terminal::inline(name));
            let (namespace, name) = (namespace.to_owned(), name.clone());
            let request = v1::DeletePolicyRequest {
                namespace,
                name,
                dry_run,
            };
            let failed = |it| Failure::call(format!("cannot delete {id}"), client.url(), &it);
            match client
                .admin()
                .delete_policy(request)
                .await
                .map_err(failed)?
            {
                outcome if outcome.existed => report(&args, &id, "deleted", &outcome),
                _ => Err(Failure::not_found(format_args!("there is no policy {id}"))),
            }
        }
        _ => Err(Failure::usage(
            "`apply` needs a file, `delete` a name, and `list` neither",
        )),
    }
}

/// Adds to the description of a queue where its settings come from.
pub(crate) fn add_sources(fields: &mut FieldTable, governed: &v1::GovernedQueue) {
    let row = |it: &v1::SettingSource| vec![it.field.clone(), it.value.clone(), it.origin_text()];
    let rows: Vec<_> = governed.sources.iter().map(row).collect();
    fields.section("Policies", &table(&["SETTING", "VALUE", "FROM"], &rows));
}

pub(crate) fn sources_json(governed: &v1::GovernedQueue) -> Value {
    let entry = |it: &v1::SettingSource| {
        let (from, policy) = (it.kind().as_str_name().to_lowercase(), &it.policy);
        let policy = Some(policy).filter(|it| !it.is_empty());
        (
            it.field.clone(),
            json!({"value": it.value, "from": from, "policy": policy}),
        )
    };
    Value::Object(governed.sources.iter().map(entry).collect())
}

fn read(file: &str, namespace: &str) -> Result<Vec<v1::QueuePolicy>, Failure> {
    let text = topology::read(Path::new(file)).map_err(|error| Failure::local(file, &error))?;
    let report = millrace_crds::check(&text, namespace);
    if !report.is_accepted() {
        topology::print(file, &report)?;
        return Err(Failure::failed("nothing was applied"));
    }
    let policies = millrace_crds::compiled_policies(&report).map_err(Failure::failed)?;
    if policies.is_empty() {
        return Err(Failure::failed(format_args!("{file} has no QueuePolicy")));
    }
    if let others @ 1.. = report.objects.len() - policies.len() {
        tell::line(format_args!(
            "resources of other kinds are left out: {others}"
        ));
    }
    Ok(policies)
}

async fn list(client: &Client, namespace: &str, format: ListFormat) -> Result<(), Failure> {
    let failed = |error| Failure::call("cannot list policies", client.url(), &error);
    let all = client.admin().policies(namespace).await.map_err(failed)?;
    if format == ListFormat::Json {
        return output::text(&format!("{:#}", all.iter().map(as_json).collect::<Value>()));
    }
    if all.is_empty() {
        tell::line("there are no policies that you may see");
        return Ok(());
    }
    let row = |it: &v1::QueuePolicy| {
        vec![
            it.namespace.clone(),
            it.name.clone(),
            it.pattern.clone(),
            it.target_text().to_owned(),
            it.priority.to_string(),
            it.owner_text().to_owned(),
            it.setting_texts().join(", "),
        ]
    };
    let head = [
        "NAMESPACE",
        "NAME",
        "PATTERN",
        "FOR",
        "PRIORITY",
        "BY",
        "SETTINGS",
    ];
    output::text(&table(&head, &all.iter().map(row).collect::<Vec<_>>()))
}

fn as_json(policy: &v1::QueuePolicy) -> Value {
    let object = |fields: Vec<(&str, String)>| -> Map<String, Value> {
        fields
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    };
    json!({
        "namespace": policy.namespace,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply_to": format!("{:?}", policy.apply_to()),
        "amqp_types": Vec::from_iter(policy.amqp_types().map(|it| format!("{it:?}"))),
        "priority": policy.priority,
        "declared_by": policy.owner_text(),
        "defaults": policy.defaults.as_ref().map(|it| object(it.fields())),
        "ceilings": policy.ceilings.as_ref().map(|it| object(it.fields())),
        "alerts": policy.alerts.as_ref().map(|it| object(it.fields())),
    })
}

/// Prints the outcome for one policy; as JSON, on one line.
fn report(args: &Args, id: &str, done: &str, outcome: &v1::PolicyOutcome) -> Result<(), Failure> {
    let total = outcome.total.clone().unwrap_or_default();
    for what in &outcome.skipped {
        tell::line(format_args!("policy {id} {}", terminal::inline(what)));
    }
    if args.output == ListFormat::Json {
        let impact = |it: &v1::PolicyImpact| {
            json!({
                "messages": it.messages,
                "dropped": it.dropped,
                "dead_lettered": it.dead_lettered,
                "deleted_if_unused": it.deleted_if_unused,
            })
        };
        let mut all = json!({"policy": id, "existed": outcome.existed, "pending": outcome.pending});
        if !outcome.skipped.is_empty() {
            all["skipped"] = json!(outcome.skipped);
        }
        if args.dry_run {
            all["changed_queues"] = outcome.changed_queues.into();
            all["uncounted_queues"] = outcome.uncounted_queues.into();
            all["total"] = impact(&total);
            all["queues"] = outcome
                .queues
                .iter()
                .map(|it| (it.address.clone(), impact(it)))
                .collect();
        }
        return output::text(&all.to_string());
    }
    if !args.dry_run {
        let rest = if outcome.pending {
            ", and still on its way to some queues"
        } else {
            ""
        };
        return output::text(&format!("policy {id} is {done}{rest}"));
    }
    output::text(&format!("policy {id} is not {done} (dry run)"))?;
    forecast(outcome, &total)
}

fn forecast(outcome: &v1::PolicyOutcome, total: &v1::PolicyImpact) -> Result<(), Failure> {
    let changed = outcome.changed_queues;
    let row = |name: &str, it: &v1::PolicyImpact| -> Vec<String> {
        let counts = [
            it.messages,
            it.dropped,
            it.dead_lettered,
            it.deleted_if_unused,
        ];
        [name.to_owned()]
            .into_iter()
            .chain(counts.map(|it| it.to_string()))
            .collect()
    };
    let mut rows: Vec<_> = outcome
        .queues
        .iter()
        .map(|it| row(&it.address, it))
        .collect();
    rows.push(row(&format!("all {changed} that would change"), total));
    let head = [
        "QUEUE",
        "MESSAGES",
        "DROPPED",
        "DEAD-LETTERED",
        "DELETED IF UNUSED",
    ];
    output::text(&table(&head, &rows))?;
    match outcome.uncounted_queues {
        0 => Ok(()),
        count => Err(Failure::failed(format_args!(
            "{count} queues did not answer, and are not counted"
        ))),
    }
}
