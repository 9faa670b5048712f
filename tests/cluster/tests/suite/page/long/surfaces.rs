//! Reads verdicts wherever people see them: `list`, `describe`, the metrics and the page.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use millrace_client::{Client, Error};
use millrace_proto::v1::list_request::Kind as ObjectKind;
use millrace_proto::v1::verdict::Kind;
use millrace_proto::v1::{Activity, ListGroupsRequest};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program;
use serde_json::json;

use super::every;
use crate::page::browser::Browser;
use crate::page::site::{NODES, Site, WORKER};

const GOOD: [Kind; 2] = [Kind::KeepsUp, Kind::Idle];
/// Time for one look at all objects. A verdict that is seen later than that after its limit proves
/// nothing.
const ROUND_MAX: Duration = Duration::from_secs(15);

/// An object of the namespace `shop`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    Queue(&'static str),
    Group(&'static str),
}

/// The verdict that an object should have; `None` for any good one.
pub(super) type Wanted = (Subject, Option<Kind>);

/// The commands and the page ask the first broker, as a user with default rights.
pub(super) struct Surfaces<'a> {
    nodes: &'a Nodes,
    site: &'a Site,
    pub(super) browser: &'a mut Browser,
}

impl<'a> Surfaces<'a> {
    pub(super) const fn new(nodes: &'a Nodes, site: &'a Site, browser: &'a mut Browser) -> Self {
        Self {
            nodes,
            site,
            browser,
        }
    }

    /// Waits until each object has its verdict everywhere. Fails if a look that begins later than
    /// `limit` after `since` still finds another one.
    pub(super) async fn show(
        &mut self,
        wanted: &[Wanted],
        since: Instant,
        limit: Duration,
    ) -> Result<()> {
        let (mut pending, mut late) = (wanted.to_vec(), Vec::new());
        let mut pace = every(Duration::from_secs(3));
        while !pending.is_empty() {
            pace.tick().await;
            for one in std::mem::take(&mut pending) {
                let is_last_look = since.elapsed() > limit;
                match self.difference(one).await? {
                    None if since.elapsed() > limit + ROUND_MAX => {
                        late.push(format!("{one:?}: seen after {:.0?}", since.elapsed()));
                    }
                    None => println!("{one:?} shows everywhere after {:.0?}", since.elapsed()),
                    Some(difference) if is_last_look => late.push(format!("{one:?}: {difference}")),
                    Some(_) => pending.push(one),
                }
            }
        }
        ensure!(late.is_empty(), "after {limit:?}:\n{}", late.join("\n"));
        Ok(())
    }

    /// What the first place shows that does not have the verdict.
    async fn difference(&mut self, (subject, wanted): Wanted) -> Result<Option<String>> {
        let kinds = wanted.map_or(GOOD.to_vec(), |kind| vec![kind]);
        let names = |text: &str| {
            let is_named = |kind: &Kind| text.contains(kind.name()) || text.contains(kind.words());
            kinds.iter().any(is_named)
        };
        let (noun, name, list, describe) = match subject {
            Subject::Queue(name) => ("queue", name, "list", format!("describe queue/shop/{name}")),
            Subject::Group(name) => ("group", name, "groups", format!("groups describe {name}")),
        };
        let listed = self.command(list).await?;
        let is_row = |line: &&str| line.split([' ', '/']).any(|word| word == name);
        if !listed.lines().find(is_row).is_some_and(names) {
            return Ok(Some(format!("`{list}` prints\n{listed}")));
        }
        let described = self.command(&describe).await?;
        let mut lines = described.lines();
        let has_verdict = match wanted {
            // There is nothing to describe, and the command says why.
            Some(Kind::NoLeader) => described.contains("leader"),
            _ => lines.any(|line| line.starts_with("Verdict") && names(line)),
        };
        if !has_verdict {
            return Ok(Some(format!("`{describe}` prints\n{described}")));
        }
        if let Some(series) = self.other_series(noun, name, wanted).await? {
            return Ok(Some(format!("the metrics have {series:?}")));
        }
        let object = json!({"noun": noun, "name": name});
        let shown = self.browser.step("readVerdict", object).await?;
        let shown: Vec<String> = serde_json::from_value(shown)?;
        let is_everywhere = shown.iter().all(|text| names(text));
        Ok((!is_everywhere).then(|| format!("the pages show {shown:?}")))
    }

    async fn command(&self, line: &str) -> Result<String> {
        let mut command = program::command(line)?;
        command.args(["--namespace", "shop", "--server", &self.site.grpc_urls[0]]);
        command.arg("--token-file");
        command.arg(self.site.token_file(WORKER));
        let said = program::run(command, "").await?;
        Ok(format!("{}\n{}", said.lines.join("\n"), said.stderr))
    }

    /// The series about an object's verdict, unless they are right: exactly one running broker
    /// reports a verdict that is not good, and none reports a good one.
    async fn other_series(
        &self,
        noun: &str,
        name: &str,
        wanted: Option<Kind>,
    ) -> Result<Option<Vec<String>>> {
        let (metric, label) = (format!("millrace_{noun}_verdict{{"), format!("\"{name}\""));
        let mut series = Vec::new();
        for node in (0..NODES).filter(|node| self.nodes.broker(*node).is_ok()) {
            let text = self.nodes.metrics(node).await?;
            let about = |line: &&str| line.starts_with(&metric) && line.contains(&label);
            let is_set = |line: &&str| !line.ends_with(" 0") && !line.ends_with(" 0.0");
            series.extend(text.lines().filter(about).filter(is_set).map(str::to_owned));
        }
        let is_right = match (wanted, series.as_slice()) {
            (None, all) => all.is_empty(),
            (Some(kind), [one]) => one.contains(&format!("verdict=\"{}\"", kind.name())),
            _ => false,
        };
        Ok((!is_right).then_some(series))
    }
}

/// Lists all queues and groups four times a second, and fails at the first verdict that is neither
/// good nor unknown. A call may fail while its broker stops.
pub(super) async fn stay_good(manager: &Client) -> Result<()> {
    let is_passing = |error: &Error| error.is_retryable() || error.is_unreachable();
    let mut pace = every(Duration::from_millis(250));
    loop {
        pace.tick().await;
        let mut all: Vec<(String, Option<Activity>)> = Vec::new();
        match manager.admin().list(ObjectKind::Queue, "").await {
            Ok(queues) => all.extend(queues.into_iter().map(|it| (it.address, it.activity))),
            Err(error) => ensure!(is_passing(&error), "{error:?}"),
        }
        match manager.groups(ListGroupsRequest::default()).await {
            Ok(list) => all.extend(list.groups.into_iter().map(|it| (it.name, it.activity))),
            Err(error) => ensure!(is_passing(&error), "{error:?}"),
        }
        for (name, activity) in all {
            let verdict = activity.and_then(|it| it.verdict).unwrap_or_default();
            let is_calm = GOOD.contains(&verdict.kind()) || verdict.kind() == Kind::Unspecified;
            ensure!(is_calm, "{name} has {verdict:?}");
        }
    }
}
