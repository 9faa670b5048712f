//! `millrace overview`: says whether all is well, and if not, why.

mod balance;
mod findings;
mod json;
mod tables;

use millrace_client::{Admin, Code};
use millrace_proto::v1::{BrokersResponse, OverviewRequest, OverviewResponse};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::list::ListFormat;
use crate::{output, tell, terminal};
use findings::Diagnosis;

/// Options of `millrace overview`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Only this namespace; without it, all that you may browse
    #[arg(short, long)]
    namespace: Option<String>,
    /// Rows in each table, the worst and then the busiest: 1 to 100
    #[arg(long, value_name = "N", default_value_t = 12)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    rows: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: ListFormat,
    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

/// Runs `millrace overview`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let client = args.connection.client()?;
    let (admin, request) = (
        client.admin(),
        OverviewRequest {
            namespace: args.namespace.clone().unwrap_or_default(),
            objects_max: args.rows,
        },
    );
    let (overview, brokers) = tokio::join!(admin.overview(request), brokers(&admin));
    let overview = overview.map_err(|error| Failure::call("no overview", client.url(), &error))?;
    if overview.filtered {
        tell::line("only what you may browse is shown and counted");
    }
    let brokers = brokers.unwrap_or_else(|why| {
        tell::line(format_args!("brokers are not shown: {why}"));
        None
    });
    let mut findings = Diagnosis::of(&overview);
    findings.namespace = args.namespace.unwrap_or_default();
    if args.json || args.output == ListFormat::Json {
        let value = json::overview(&overview, &findings, brokers.as_ref());
        return output::text(&format!("{value:#}"));
    }
    output::text(&tables::text(&overview, &findings, brokers.as_ref()))
}

/// The headline and the findings of an overview, as lines for a terminal.
#[must_use]
pub fn findings_text(overview: &OverviewResponse) -> String {
    Diagnosis::of(overview).text()
}

/// An overview without its brokers, as `overview -o json` prints it.
#[must_use]
pub fn as_json(overview: &OverviewResponse) -> serde_json::Value {
    json::overview(overview, &Diagnosis::of(overview), None)
}

/// `None` if the user may not see the brokers.
async fn brokers(admin: &Admin) -> Result<Option<BrokersResponse>, String> {
    match admin.brokers().await {
        Ok(brokers) => Ok(Some(brokers)),
        Err(error) if error.code == Code::PermissionDenied => Ok(None),
        Err(error) => Err(terminal::inline(&error.message).into_owned()),
    }
}
