//! `millrace redrive`: sends dead letters back to where they died, or to another queue. The broker
//! delivers each one exactly once, so the command can be interrupted at any time, and run again.
//!
//! A task of the broker chooses the letters (`task`). For a dry run, and in a cluster below feature
//! level 4, this module does that.

mod task;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use indicatif::ProgressBar;
use millrace_client::{Client, Death, Peeked, death::Reason};
use millrace_proto::v1::peeked_message::State;
use millrace_proto::v1::summary::Stats;
use millrace_types::Address;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::TableOrJson;
use crate::table::table;
use crate::target::{self, Target};
use crate::{call, tell};

/// Number of messages that are looked at together.
const PAGE_MESSAGES: u32 = 1000;
/// At a limited rate, one call sends the letters of a second divided by this number.
const STEPS_IN_SECOND: u64 = 10;
/// Time between two lines about the progress, if stderr is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// Options of `millrace redrive`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// The queue that gets the messages, queue/NAME or queue/NAMESPACE/NAME [default: each goes
    /// back to its source queue]
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    /// Send at most this many
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// Send at most this many in a second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Only show how many messages would go where
    #[arg(long)]
    dry_run: bool,
    /// Only dead letters from this queue
    #[arg(long, value_name = "QUEUE")]
    died_in: Option<String>,
    /// Only dead letters with this reason
    #[arg(long, value_enum)]
    reason: Option<Why>,
    /// Only messages with this subject
    #[arg(long, value_name = "TEXT")]
    subject: Option<String>,
    /// Only messages whose last consumer left a note that contains this text
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// Only messages with exactly this note; "" for those without one
    #[arg(
        long,
        value_name = "TEXT",
        conflicts_with = "note",
        allow_hyphen_values = true
    )]
    whole_note: Option<String>,
    /// Only messages below this offset, such as those that `dead-letters` has counted
    #[arg(long, value_name = "OFFSET")]
    before: Option<u64>,
    /// Start the task on the broker, print its id, and do not wait for its end
    #[arg(long, conflicts_with = "dry_run")]
    detach: bool,
    /// Send nothing, and list the running and last tasks of the queue, also those of SQS clients
    #[arg(long, conflicts_with_all = SENDING, conflicts_with = "cancel")]
    status: bool,
    /// Send nothing, and stop the task of the queue that has this id
    #[arg(long, value_name = "ID", conflicts_with_all = SENDING)]
    cancel: Option<String>,
    #[command(flatten)]
    format: TableOrJson,
}

/// The options that start a redrive.
const SENDING: [&str; 11] = [
    "to",
    "count",
    "rate",
    "dry_run",
    "died_in",
    "reason",
    "subject",
    "note",
    "whole_note",
    "before",
    "detach",
];

/// Why a message was dead-lettered.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Why {
    /// Its deliveries failed too often
    Failed,
    /// A consumer rejected it
    Rejected,
    /// Its time to live was over
    Expired,
    /// The queue was full, and newer messages needed its space
    Displaced,
}

/// What has been sent so far.
struct Progress {
    /// Number of letters in the queue at the start.
    total: u64,
    /// Number of letters that were sent, or that stay.
    done: u64,
    /// Number of letters, by target.
    sent: BTreeMap<String, u64>,
    /// Targets that took nothing, and why.
    failed: BTreeMap<String, String>,
    /// Shown only if stderr is a terminal.
    spinner: ProgressBar,
    next_line: Instant,
    /// Becomes true with the first Ctrl-C or SIGTERM.
    interrupted: watch::Receiver<bool>,
}

impl Args {
    /// Replaces short addresses in the options by full ones.
    fn complete(&mut self) -> Result<(), Failure> {
        for queue in [&mut self.to, &mut self.died_in].into_iter().flatten() {
            *queue = target::address(queue, self.target.namespace.as_deref())?.to_string();
        }
        Ok(())
    }

    /// Where a letter goes; `None` if it stays.
    fn route(&self, letter: &Peeked) -> Option<String> {
        let is_free = matches!(letter.state, State::Ready | State::Delayed | State::Blocked);
        let default = Death::default();
        let death = letter.message.death.as_ref();
        let known = death.unwrap_or(&default);
        let wanted = is_free
            && self.before.is_none_or(|before| letter.offset < before)
            && self
                .whole_note
                .as_ref()
                .is_none_or(|note| known.note == *note)
            && self
                .died_in
                .as_ref()
                .is_none_or(|queue| known.queue == *queue)
            && self
                .reason
                .is_none_or(|why| known.reason() == Reason::from(why))
            && self
                .subject
                .as_ref()
                .is_none_or(|text| letter.message.subject == *text)
            && self
                .note
                .as_ref()
                .is_none_or(|text| known.note.contains(text));
        let origin = death.map(|death| death.queue.clone());
        let to = self.to.clone().or(origin);
        to.filter(|_| wanted)
    }

    /// Sends letters to one queue, at the wanted rate.
    async fn send(
        &self,
        client: &Client,
        from: &Address,
        (to, offsets): (&str, &[u64]),
        progress: &mut Progress,
    ) {
        let step = self.rate.map_or(u64::from(PAGE_MESSAGES), |rate| {
            (rate / STEPS_IN_SECOND).clamp(1, PAGE_MESSAGES.into())
        });
        for some in offsets.chunks(usize::try_from(step).unwrap_or(1)) {
            if progress.is_interrupted() {
                return;
            }
            let start = Instant::now();
            let sent = match self.dry_run {
                true => Ok(some.len() as u64),
                false => client.send_on(&from.to_string(), to, some).await,
            };
            match sent {
                Ok(sent) => *progress.sent.entry(to.to_owned()).or_default() += sent,
                Err(error) => {
                    progress.failed.insert(to.to_owned(), error.message);
                    return;
                }
            }
            progress.advance(some.len());
            if let Some(rate) = self.rate.filter(|_| !self.dry_run) {
                let pause = Duration::from_micros(some.len() as u64 * 1_000_000 / rate);
                // An interruption ends the pause.
                timeout_at(start + pause, progress.interrupted.changed())
                    .await
                    .ok();
            }
        }
    }

    /// Sends the dead letters that match the filters, of those in the queue at the start. Letters
    /// that arrive later stay, also those that die again meanwhile.
    async fn send_all(
        &self,
        client: &Client,
        from: &Address,
        progress: &mut Progress,
    ) -> Result<(), millrace_client::Error> {
        let described = client.admin().describe(&from.to_string()).await?;
        let blocked = described.condition.unwrap_or_default().blocked;
        if let Some(Stats::Queue(stats)) = described.summary.and_then(|it| it.stats) {
            progress.total = stats.ready + stats.in_flight + stats.delayed + stats.dying + blocked;
        }
        let (mut unseen, mut left) = (progress.total, self.count.unwrap_or(u64::MAX));
        let mut page = Some(0);
        while let Some(first) = page.filter(|_| unseen > 0 && left > 0)
            && !progress.is_interrupted()
        {
            let (letters, next) = client.peek(&from.to_string(), first, PAGE_MESSAGES).await?;
            let mut routes: BTreeMap<String, Vec<u64>> = BTreeMap::new();
            let mut staying = 0;
            for letter in &letters {
                if unseen == 0 || left == 0 {
                    break;
                }
                unseen -= 1;
                match self
                    .route(letter)
                    .filter(|to| !progress.failed.contains_key(to))
                {
                    Some(to) => {
                        routes.entry(to).or_default().push(letter.offset);
                        left -= 1;
                    }
                    None => staying += 1,
                }
            }
            progress.advance(staying);
            for (to, offsets) in &routes {
                self.send(client, from, (to, offsets), progress).await;
            }
            page = next.filter(|&next| next > first && self.before.is_none_or(|it| next < it));
        }
        Ok(())
    }
}

/// Runs `millrace redrive`, and prints how many letters went where.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    args.target.queue()?;
    args.complete()?;
    let client = args.connection.client()?;
    let address = call::find(&client, &args.target, Duration::ZERO).await?;
    if args.status {
        return task::status(&client, &address, args.format).await;
    }
    if let Some(id) = &args.cancel {
        return args
            .format
            .result(&task::cancel(&client, &address, id).await?);
    }
    let failed = |error| Failure::call(&address, client.url(), &error);
    if args.detach {
        let started = client.start_redrive(args.request(&address)).await;
        let started = started.map_err(failed)?;
        return args.format.print(&task::as_json(&started), &started.id);
    }
    let (mut interrupts, (interrupt, interrupted)) = (Interrupts::listen()?, watch::channel(false));
    let mut progress = Progress::new(interrupted);
    let sending = async {
        if !args.dry_run {
            match client.start_redrive(args.request(&address)).await {
                Ok(started) => {
                    return task::follow(&client, &address, started, &mut progress).await;
                }
                Err(error) if error.metadata.contains_key("feature_level") => {}
                Err(error) => return Err(failed(error)),
            }
        }
        let sent = args.send_all(&client, &address, &mut progress);
        sent.await.map_err(failed)
    };
    // The first signal lets the present call finish, so that the table is exact.
    let second_signal = async {
        interrupts.next().await;
        interrupt.send_replace(true);
        interrupts.next().await;
    };
    let ended = tokio::select! {
        biased;
        () = second_signal => Ok(()),
        ended = sending => ended,
    };
    let reported = progress.report(&args);
    ended?;
    if progress.is_interrupted() {
        let summary = progress.summary();
        let text = format!("{address}: interrupted; {summary}; run the command again to go on");
        return Err(Failure::interrupted(text));
    }
    reported?;
    if progress.sent.is_empty() {
        if args.to.is_none() {
            check_own_dead_letters(&client, &address).await?;
        }
        tell::line(format_args!("{address}: {}", progress.summary()));
    }
    Ok(())
}

/// Fails if the user has named a queue where its dead-letter queue was probably meant.
async fn check_own_dead_letters(client: &Client, address: &Address) -> Result<(), Failure> {
    let Some(dead) = address.dead_letter() else {
        return Ok(());
    };
    let described = client.admin().describe(&address.to_string()).await;
    let Ok(described) = described else {
        return Ok(());
    };
    let target = described
        .effective_queue()
        .and_then(|it| it.dead_letter.clone());
    let shared = target.unwrap_or_default().queue;
    match described.summary.and_then(|it| it.stats) {
        Some(Stats::Queue(stats)) if stats.dead_lettered > 0 => Err(Failure::failed(format_args!(
            "nothing was sent: the dead letters of {address} ({}) are in {dead}; name that queue",
            stats.dead_lettered
        ))),
        _ if !shared.is_empty() => {
            tell::line(format_args!("the dead letters of {address} go to {shared}"));
            Ok(())
        }
        _ => Ok(()),
    }
}

impl Progress {
    fn new(interrupted: watch::Receiver<bool>) -> Self {
        Self {
            total: 0,
            done: 0,
            sent: BTreeMap::new(),
            failed: BTreeMap::new(),
            spinner: ProgressBar::new_spinner(),
            next_line: Instant::now() + LINE_EVERY,
            interrupted,
        }
    }

    fn is_interrupted(&self) -> bool {
        *self.interrupted.borrow()
    }

    /// Counts letters that were sent or that stay, and shows the progress on stderr.
    fn advance(&mut self, letters: usize) {
        self.done += letters as u64;
        if !self.spinner.is_hidden() {
            self.spinner.set_message(self.summary());
            self.spinner.tick();
        } else if self.next_line <= Instant::now() {
            self.next_line = Instant::now() + LINE_EVERY;
            tell::line(self.summary());
        }
    }

    fn summary(&self) -> String {
        let (done, total, chosen) = (self.done, self.total, self.sent.values().sum::<u64>());
        format!("looked at {done} of {total} messages, chose {chosen}")
    }

    fn report(&self, args: &Args) -> Result<(), Failure> {
        self.spinner.finish_and_clear();
        let row = |(to, sent): (&String, &u64)| vec![to.clone(), sent.to_string()];
        let rows: Vec<_> = self.sent.iter().map(row).collect();
        let json = json!({"sent": self.sent, "failed": self.failed, "dry_run": args.dry_run});
        args.format
            .print(&json, &table(&["QUEUE", "LETTERS"], &rows))?;
        for (to, why) in &self.failed {
            tell::line(format_args!("{to}: {why}"));
        }
        match self.failed.is_empty() {
            true => Ok(()),
            false => Err(Failure::refused()),
        }
    }
}

impl From<Why> for Reason {
    fn from(why: Why) -> Self {
        match why {
            Why::Failed => Self::MaxDeliveries,
            Why::Rejected => Self::Rejected,
            Why::Expired => Self::Expired,
            Why::Displaced => Self::Displaced,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use clap::Parser;
    use millrace_client::Message;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn args(options: &str) -> Args {
        let line = format!("redrive queue/orders/dead {options}");
        let mut args = Line::parse_from(line.split_whitespace()).args;
        args.complete().unwrap();
        args
    }

    fn letter(state: State, death: Option<Death>) -> Peeked {
        Peeked {
            message: Message {
                subject: "a.b".into(),
                death,
                ..Message::default()
            },
            offset: 3,
            state,
            attempts: 0,
            acquired: 0,
            enqueued_at: SystemTime::UNIX_EPOCH,
            note: String::new(),
        }
    }

    #[test]
    fn a_letter_goes_back_to_where_it_died_if_it_is_wanted() {
        let death = Death {
            queue: "queue/a/orders".into(),
            note: "no such customer".into(),
            reason: Reason::Rejected.into(),
            ..Death::default()
        };
        let dead = letter(State::Ready, Some(death.clone()));
        let back = Some("queue/a/orders".to_owned());
        for wanted in [
            "",
            "--died-in queue/a/orders",
            "--died-in queue/orders --namespace a",
            "--to queue/orders --namespace a",
            "--reason rejected",
            "--subject a.b",
            "--note customer",
            "--before 4",
        ] {
            assert_eq!(args(wanted).route(&dead), back, "{wanted}");
        }
        for other in [
            "--died-in queue/a/bills",
            "--reason failed",
            "--subject a",
            "--note timeout",
            "--whole-note customer",
            "--before 3",
        ] {
            assert_eq!(args(other).route(&dead), None, "{other}");
        }
        let elsewhere = args("--to queue/b/x").route(&dead);
        assert_eq!(elsewhere.as_deref(), Some("queue/b/x"));
        assert_eq!(args("").route(&letter(State::InFlight, Some(death))), None);
        assert_eq!(args("").route(&letter(State::Ready, None)), None);
    }
}
