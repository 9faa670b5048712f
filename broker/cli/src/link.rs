//! `millrace link`: copies queues and topics from another cluster, and takes them over. All its
//! commands but `reclaim` call the control port of the receiving cluster.

mod discard;
mod login;
mod shown;

use std::time::Duration;

use millrace_client::{Control, Error};
use millrace_proto::v1::link_status::Stage;
use millrace_proto::v1::promote_link_request::Mode;
use millrace_proto::v1::{self, LinkStatus};
use serde_json::json;
use tokio::time::{Instant, sleep};

pub(crate) use self::login::SourceLogin;
use crate::argument::duration;
use crate::connection::ControlPort;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::tell;

/// Pause between two looks at a promotion.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time that `create` waits for a new link to list its objects.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// Options of `millrace link`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: LinkVerb,
}

#[derive(Debug, clap::Subcommand)]
enum LinkVerb {
    /// Begin to copy from another cluster or from Kafka, or change a link's address and patterns
    Create(CreateLinkArgs),
    /// List the links with what would be lost now, or show one with its queues and topics
    Show(ShowLinkArgs),
    /// Make the copies writable here. Unless --force is given, the source stops first; Kafka has to
    /// stand still
    Promote(PromoteArgs),
    /// Save and give up the local messages of objects that cannot follow their source, and copy
    /// these objects anew
    Discard(discard::Args),
    /// Bring back a copy that was set aside, because its source was deleted
    Restore(RestoreCopyArgs),
    /// Let a link go on that is paused, because this cluster was restored
    Resume(NamedLink),
    /// End the copying. Copies stay, and stay read-only unless the link was promoted
    Delete(NamedLink),
    /// At the source: serve again what a planned promotion has stopped. Only if the receiving
    /// cluster is lost; otherwise both would take messages
    Reclaim(ReclaimArgs),
}

#[derive(Debug, clap::Args)]
struct NamedLink {
    /// Name of the link
    name: String,
    #[command(flatten)]
    port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

#[derive(Debug, clap::Args)]
#[group(required = true)]
struct LinkPatterns {
    /// Topics and exchanges, such as 'shop/*'; * stands for any characters. May be repeated
    #[arg(long, value_name = "NAMESPACE/NAME")]
    topics: Vec<String>,
    /// Queues, in the same form. May be repeated
    #[arg(long, value_name = "NAMESPACE/NAME")]
    queues: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct CreateLinkArgs {
    /// The source's client port: https://HOST:PORT or http://HOST:PORT. For Kafka: kafka:// or
    /// kafka+tls:// with HOST:PORT and then ?sasl=plain, scram-sha-256 or scram-sha-512. Brokers
    /// log in with the files in their --link-credentials, which the options --source-* replace
    #[arg(long, value_name = "URL")]
    source: String,
    #[command(flatten)]
    login: Box<SourceLogin>,
    #[command(flatten)]
    patterns: LinkPatterns,
    /// Delete what the source deletes, but set copies with messages aside [default: true for a new
    /// link, otherwise unchanged]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    follow_deletions: Option<bool>,
    /// Let the source's policies govern the copies [default: true for a new link, otherwise
    /// unchanged]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    copy_policies: Option<bool>,
    /// How long a copy stays after it was set aside; 0s keeps it until you delete it [default: 0s
    /// for a new link, otherwise unchanged]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    keep_deleted: Option<Duration>,
    /// Check the source and list what would be copied; change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    link: NamedLink,
}

#[derive(Debug, clap::Args)]
struct ShowLinkArgs {
    /// Name of a link [default: list all]
    name: Option<String>,
    #[command(flatten)]
    port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

#[derive(Debug, clap::Args)]
struct PromoteArgs {
    /// Do not wait for the source, and lose what was not copied yet. The source is not stopped
    #[arg(long)]
    force: bool,
    /// End a planned promotion that has not finished; the source serves again
    #[arg(long, conflicts_with_all = ["force", "dry_run"])]
    cancel: bool,
    /// Of a link to Kafka, promote only these topics, such as 'shop/orders'. May be repeated
    #[arg(long, value_name = "NAMESPACE/NAME", conflicts_with = "cancel")]
    topics: Vec<String>,
    /// Say what would be lost; change nothing
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for the end; 0s does not wait. The promotion goes on afterwards, unless it
    /// has --topics
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    wait: Duration,
    #[command(flatten)]
    link: NamedLink,
}

#[derive(Debug, clap::Args)]
struct RestoreCopyArgs {
    /// An address that `link show` lists as set aside
    address: String,
    #[command(flatten)]
    port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

#[derive(Debug, clap::Args)]
struct ReclaimArgs {
    #[command(flatten)]
    patterns: LinkPatterns,
    #[command(flatten)]
    port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

impl Args {
    pub(crate) const fn port(&mut self) -> &mut ControlPort {
        match &mut self.verb {
            LinkVerb::Create(CreateLinkArgs { link, .. })
            | LinkVerb::Promote(PromoteArgs { link, .. })
            | LinkVerb::Discard(discard::Args { link, .. })
            | LinkVerb::Resume(link)
            | LinkVerb::Delete(link) => &mut link.port,
            LinkVerb::Show(args) => &mut args.port,
            LinkVerb::Reclaim(args) => &mut args.port,
            LinkVerb::Restore(args) => &mut args.port,
        }
    }
}

impl NamedLink {
    fn failed(&self, error: &Error) -> Failure {
        self.port.failed(&format!("link {}", self.name), error)
    }

    /// Finds the link by its own name, or by that of its ClusterLink.
    async fn status(&self, control: &Control) -> Result<LinkStatus, Failure> {
        let links = all(&self.port, control).await?;
        let name = self.name.as_str();
        let found = links.iter().find(|it| it.name() == name);
        let of_resource = format!("{}{name}", v1::LinkSpec::RESOURCE_PREFIX);
        let found = found.or_else(|| links.iter().find(|it| it.name() == of_resource));
        let unknown = || Failure::not_found(format!("this cluster has no link {name:?}"));
        found.cloned().ok_or_else(unknown)
    }
}

/// Runs `millrace link`.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    let control = &args.port().open()?;
    match args.verb {
        LinkVerb::Create(args) => create(args, control).await,
        LinkVerb::Show(ShowLinkArgs { name, port, format }) => match name {
            Some(name) => shown::one(
                &NamedLink { name, port, format }.status(control).await?,
                &format,
            ),
            None => shown::list(&all(&port, control).await?, &format),
        },
        LinkVerb::Promote(args) => promote(args, control).await,
        LinkVerb::Discard(args) => discard::run(args, control).await,
        LinkVerb::Restore(args) => restore(args, control).await,
        LinkVerb::Resume(link) => {
            let spec = link.status(control).await?.spec;
            let (dry_run, resume) = (false, true);
            let resumed = control.create_link(v1::CreateLinkRequest {
                spec,
                dry_run,
                resume,
                options: None,
            });
            let status = resumed.await.map_err(|it| link.failed(&it))?;
            link.format
                .print(&shown::as_json(&status), &shown::stage(&status))
        }
        LinkVerb::Delete(link) => {
            let status = link.status(control).await?;
            let name = status.name().to_owned();
            let deleted = control.delete_link(v1::DeleteLinkRequest { name }).await;
            deleted.map_err(|it| link.failed(&it))?;
            let text = match status.stage() {
                Stage::Promoted => "the link is deleted; its queues and topics stay",
                _ => "the link is deleted; its copies stay, read-only",
            };
            link.format
                .print(&json!({"deleted": [status.name()]}), text)
        }
        LinkVerb::Reclaim(ReclaimArgs {
            patterns,
            port,
            format,
        }) => {
            let LinkPatterns { topics, queues } = patterns;
            let reply = control.reclaim(v1::ReclaimRequest { topics, queues }).await;
            let reply = reply.map_err(|error| port.failed("cannot reclaim", &error))?;
            if reply.objects > 0 {
                tell::line("if the standby was promoted and runs, both clusters take messages now");
            }
            let text = format!("queues and topics that serve again: {}", reply.objects);
            format.print(&json!({"objects": reply.objects}), &text)
        }
    }
}

async fn all(port: &ControlPort, control: &Control) -> Result<Vec<LinkStatus>, Failure> {
    let reply = control.link_status(v1::LinkStatusRequest::default()).await;
    Ok(reply
        .map_err(|error| port.failed("no status of links", &error))?
        .links)
}

async fn create(args: CreateLinkArgs, control: &Control) -> Result<(), Failure> {
    let store = |files| {
        let name = args.link.name.clone();
        control.set_link_credentials(v1::LinkCredentials { name, files })
    };
    let files = args.login.files()?;
    let has_login = !files.is_empty();
    if has_login {
        if args.dry_run {
            let text = "--dry-run stores no credentials; `import kafka --print check` tries them";
            return Err(Failure::usage(text));
        }
        store(files).await.map_err(|it| args.link.failed(&it))?;
    }
    let request = v1::CreateLinkRequest {
        spec: Some(v1::LinkSpec {
            name: args.link.name.clone(),
            source: args.source,
            topics: args.patterns.topics,
            queues: args.patterns.queues,
        }),
        dry_run: args.dry_run,
        resume: false,
        options: Some(v1::LinkOptions {
            follow_deletions: args.follow_deletions,
            copy_policies: args.copy_policies,
            keep_deleted: args.keep_deleted.and_then(|it| it.try_into().ok()),
        }),
    };
    let status = control.create_link(request).await;
    if has_login && status.is_err() {
        // Without a link, the files would only disturb the next attempt.
        let links = all(&args.link.port, control).await;
        if links.is_ok_and(|links| links.iter().all(|it| it.name() != args.link.name)) {
            store(Default::default()).await.ok();
        }
    } else if has_login {
        tell::line("this broker has the credentials; repeat the command at each other broker");
    }
    let mut status = status.map_err(|it| args.link.failed(&it))?;
    if status.stage() == Stage::Promoted {
        let text = "copies nothing; delete it before you create it again";
        return Err(Failure::failed(format!(
            "{} and {text}",
            shown::stage(&status)
        )));
    }
    if args.dry_run {
        tell::line("dry run: nothing was changed");
        // Nothing has been measured.
        (status.lag, status.progress_lag) = (None, None);
    }
    let deadline = Instant::now() + LISTED_WITHIN;
    let is_blank = |it: &LinkStatus| it.object_count == 0 && it.problem.is_empty();
    while !args.dry_run && is_blank(&status) && Instant::now() < deadline {
        sleep(CHECK_INTERVAL).await;
        status = args.link.status(control).await.unwrap_or(status);
    }
    if status.is_kafka() && is_blank(&status) {
        tell::line("no topic matches yet, or the login may describe none");
    }
    shown::one(&status, &args.link.format)
}

async fn restore(args: RestoreCopyArgs, control: &Control) -> Result<(), Failure> {
    let address = args.address;
    let reply = control
        .restore_copy(v1::RestoreCopyRequest { address })
        .await;
    let reply = reply.map_err(|error| args.port.failed("cannot restore", &error))?;
    let text = format!("the copy is back as {}, without bindings", reply.address);
    args.format.print(&json!({"address": reply.address}), &text)
}

async fn promote(args: PromoteArgs, control: &Control) -> Result<(), Failure> {
    let mode = match (args.cancel, args.force) {
        (true, _) => Mode::Cancel,
        (_, true) => Mode::Forced,
        _ => Mode::Planned,
    };
    let before = args.link.status(control).await?;
    let request = v1::PromoteLinkRequest {
        name: before.name().to_owned(),
        mode: mode.into(),
        // For a promoted link, only a dry run checks that its objects are still served here.
        dry_run: args.dry_run || before.stage() == Stage::Promoted,
        topics: args.topics.clone(),
    };
    if !request.topics.is_empty() && !request.dry_run {
        return promote_topics(&args, request, control).await;
    }
    let status = control.promote_link(request).await;
    let mut status = status.map_err(|it| args.link.failed(&it))?;
    let format = args.link.format;
    if args.dry_run {
        tell::line("dry run: nothing was changed");
        return format.print(&shown::as_json(&status), &shown::forecast(&status, mode));
    }
    if args.force && before.stage() != Stage::Promoted && !format.is_json() {
        output::text(&shown::forecast(&before, mode))?;
    }
    let (started, mut told) = (Instant::now(), String::new());
    while status.stage() == Stage::Promoting && !args.wait.is_zero() {
        if started.elapsed() > args.wait {
            let text = "it goes on, and `link show` says what it waits for";
            return Err(Failure::idle(format!("{}; {text}", shown::stage(&status))));
        }
        if !status.problem.is_empty() && status.problem != told {
            told.clone_from(&status.problem);
            tell::line(crate::terminal::inline(&told));
        }
        sleep(CHECK_INTERVAL).await;
        // The promotion outlasts a change of leader, and so does the wait.
        match args.link.status(control).await {
            Ok(now) => status = now,
            Err(failure) => status.problem = failure.to_string(),
        }
    }
    let is_as_asked = (status.stage() == Stage::Promoted) != args.cancel;
    match is_as_asked || status.stage() == Stage::Promoting {
        true => format.print(&shown::as_json(&status), &shown::stage(&status)),
        false => Err(Failure::failed(match status.promotion_failure.as_str() {
            "" => shown::stage(&status),
            why => format!("{why}; {}", shown::stage(&status)),
        })),
    }
}

/// Repeats the call while Kafka is written to, or the copy lags.
async fn promote_topics(
    args: &PromoteArgs,
    request: v1::PromoteLinkRequest,
    control: &Control,
) -> Result<(), Failure> {
    let (started, mut told) = (Instant::now(), String::new());
    let status = loop {
        let error = match control.promote_link(request.clone()).await {
            Ok(status) => break status,
            Err(error) if error.reason == "IN_USE" => error,
            Err(error) => return Err(args.link.failed(&error)),
        };
        let why = crate::terminal::inline(&error.message).into_owned();
        if started.elapsed() >= args.wait {
            return Err(Failure::idle(why));
        }
        if why != told {
            tell::line(&why);
            told = why;
        }
        sleep(10 * CHECK_INTERVAL).await;
    };
    let text = format!("promoted: {}", args.topics.join(", "));
    args.link.format.print(&shown::as_json(&status), &text)
}
