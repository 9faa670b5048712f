//! Follows, lists and cancels the tasks by which a broker redrives a queue.

use std::time::Duration;

use millrace_client::{Client, Error, death::Reason};
use millrace_proto::v1::redrive::State;
use millrace_proto::v1::{Redrive, StartRedriveRequest};
use millrace_types::Address;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::{Args, Progress};
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::table::{age, table};
use crate::{call, tell};

/// Time between two questions about a task.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long the command waits for a broker that does not answer.
const PATIENCE: Duration = Duration::from_secs(30);

impl Args {
    pub(super) fn request(&self, from: &Address) -> StartRedriveRequest {
        StartRedriveRequest {
            address: from.to_string(),
            to: self.to.clone().unwrap_or_default(),
            messages_max: self.count,
            messages_per_second: self.rate.unwrap_or_default(),
            died_in: self.died_in.clone(),
            reason: self.reason.map(|why| Reason::from(why).into()),
            subject: self.subject.clone(),
            note: self.whole_note.clone().or_else(|| self.note.clone()),
            whole_note: self.whole_note.is_some(),
            before: self.before,
            exclusive: false,
        }
    }
}

/// Shows the progress of a task until it has ended. An interruption cancels the task.
pub(super) async fn follow(
    client: &Client,
    from: &Address,
    mut task: Redrive,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let id = task.id.clone();
    loop {
        progress.show(&task);
        match task.state() {
            State::Cancelled if !progress.is_interrupted() => {
                let text = format!("{from}: somebody else has cancelled the redrive");
                return Err(Failure::failed(text));
            }
            State::Completed | State::Cancelled => return Ok(()),
            State::Failed => {
                let failed = |error| Failure::call(from, client.url(), &Error::from(error));
                return task.error.map_or(Ok(()), |error| Err(failed(error)));
            }
            State::Running if progress.is_interrupted() => {
                call::repeat(client, from, PATIENCE, || client.cancel_redrive(&id)).await?;
            }
            State::Running | State::Cancelling | State::Unspecified => {
                // An interruption ends the pause.
                timeout(LOOK_EVERY, progress.interrupted.changed())
                    .await
                    .ok();
            }
        }
        task = look(client, from, &id).await?;
    }
}

/// The present state of a task.
async fn look(client: &Client, from: &Address, id: &str) -> Result<Redrive, Failure> {
    let (address, until) = (from.to_string(), Instant::now() + PATIENCE);
    loop {
        let ask = || client.redrives(&address, Some(id));
        let mut listed = call::repeat(client, from, PATIENCE, ask).await?;
        if let Some(task) = listed.redrives.pop() {
            return Ok(task);
        }
        if listed.silent_nodes.is_empty() || Instant::now() >= until {
            return Err(Failure::failed(format_args!(
                "{from}: the broker that ran the redrive has stopped or does not answer, and may \
                 have sent more messages; run the command again to go on"
            )));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Prints the tasks of a queue.
pub(super) async fn status(
    client: &Client,
    from: &Address,
    format: TableOrJson,
) -> Result<(), Failure> {
    let listed = client.redrives(&from.to_string(), None).await;
    let listed = listed.map_err(|error| Failure::call(from, client.url(), &error))?;
    for node in &listed.silent_nodes {
        tell::line(format_args!(
            "warning: node {node} does not answer; its tasks are missing"
        ));
    }
    if listed.redrives.is_empty() {
        tell::line(format_args!("no broker knows a redrive of {from}"));
        return format.result(&json!([]));
    }
    let rows: Vec<_> = listed.redrives.iter().map(row).collect();
    let head = ["ID", "STATE", "AGE", "EXAMINED", "SENT", "TO", "ERROR"];
    let all = listed.redrives.iter().map(as_json).collect();
    format.print(&all, &table(&head, &rows))
}

pub(super) fn as_json(task: &Redrive) -> Value {
    let to = task.request.as_ref().map(|request| &request.to);
    let skipped = task.targets.iter().filter_map(|it| it.error.as_ref());
    json!({
        "id": task.id,
        "state": format!("{:?}", task.state()),
        "started_at": task.started_at.map(|it| it.to_string()),
        "examined": task.examined,
        "total": task.total,
        "sent": sent(task),
        "to": to.filter(|to| !to.is_empty()),
        "error": task.error.iter().chain(skipped).next().map(|it| &it.message),
    })
}

fn row(task: &Redrive) -> Vec<String> {
    let to = task.request.as_ref().map(|request| request.to.as_str());
    let skipped = task.targets.iter().filter_map(|it| it.error.as_ref());
    let error = task.error.iter().chain(skipped).next();
    vec![
        task.id.clone(),
        format!("{:?}", task.state()),
        age(task.started_at),
        format!("{}/{}", task.examined, task.total),
        sent(task).to_string(),
        to.filter(|to| !to.is_empty())
            .unwrap_or("<origin>")
            .to_owned(),
        error.map_or("<none>", |error| &error.message).to_owned(),
    ]
}

fn sent(task: &Redrive) -> u64 {
    task.targets.iter().map(|target| target.sent).sum()
}

/// Stops a task of a queue.
pub(super) async fn cancel(client: &Client, from: &Address, id: &str) -> Result<Value, Failure> {
    let failed = |error| Failure::call(from, client.url(), &error);
    let listed = client.redrives(&from.to_string(), Some(id)).await;
    let listed = listed.map_err(failed)?;
    let cancelled = match listed.redrives.is_empty() && listed.silent_nodes.is_empty() {
        true => None,
        false => client.cancel_redrive(id).await.map_err(failed)?,
    };
    let Some(task) = cancelled else {
        let text = format!("no redrive of {from} with the id {id:?} is running; see --status");
        return Err(Failure::failed(text));
    };
    tell::line(format_args!(
        "{from}: the redrive stops; it has sent {} messages",
        sent(&task)
    ));
    Ok(as_json(&task))
}

impl Progress {
    fn show(&mut self, task: &Redrive) {
        (self.total, self.done) = (task.total, task.examined);
        for target in &task.targets {
            let address = target.address.clone();
            if let Some(error) = &target.error {
                self.failed.insert(address, error.message.clone());
            } else {
                self.sent.insert(address, target.sent);
            }
        }
        self.advance(0);
    }
}
