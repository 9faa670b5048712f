//! `millrace consume`: takes messages from a queue. Each is settled when the program behind the
//! pipe has read it, or when a command has handled it.

mod exec;
mod pipe;

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millrace_client::{Consumer, ConsumerOptions, Delivery, Error, Settle};
use millrace_types::Address;
use tokio::time::Instant;

use crate::argument::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::MessageFormat;
use crate::target::Target;
use crate::{call, json, tell};

/// Number of errors that are printed. Further ones are only counted.
const ERRORS_TOLD_MAX: u64 = 10;
/// Upper bound for `--parallel`: each command is a process, with a message in its pipe.
const PARALLEL_MAX: u16 = 256;

/// Options of `millrace consume`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Run this shell command for each message, with the message on its stdin, and accept the
    /// message when the command succeeds; see below
    #[arg(long, value_name = "COMMAND", group = "outcome")]
    exec: Option<String>,
    /// Run up to this many commands at the same time
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        requires = "exec",
        value_parser = clap::value_parser!(u16).range(1..=i64::from(PARALLEL_MAX))
    )]
    parallel: u16,
    /// Send what the command prints as the reply, if the message is a request; see below
    #[arg(long, requires = "exec")]
    reply: bool,
    /// Take only messages that fulfil this condition, such as "region = 'eu' AND total > 100"
    #[arg(long, value_name = "CONDITION", value_parser = crate::argument::selector)]
    selector: Option<String>,
    /// Stop after this many messages; without it, go on until interrupted
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Accept each message once it is read: it is removed from the queue (the default)
    #[arg(long, group = "outcome")]
    ack: bool,
    /// Reject each message once it is read: it goes to the queue's dead-letter queue. Not for
    /// messages that are in a dead-letter queue
    #[arg(long, group = "outcome")]
    reject: bool,
    /// Count each message as failed once it is read: it comes back after the queue's backoff, or
    /// goes to the dead-letter queue after as many failures as the queue allows
    #[arg(long, group = "outcome")]
    retry: bool,
    /// The reason for --reject or --retry; kept with a dead letter
    #[arg(long, value_name = "TEXT", default_value = "", conflicts_with = "exec")]
    note: String,
    /// How each message is written
    #[arg(long, value_enum, default_value = "json")]
    format: MessageFormat,
    /// Stop when no message has arrived for this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How long a message stays with this consumer before others get it, if it is not acknowledged
    /// or extended; without it, as long as the queue says
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    lease: Option<Duration>,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
}

impl Args {
    /// The settlement for a message that was read from the pipe.
    fn outcome(&self) -> Settle {
        let note = self.note.clone();
        if self.reject {
            Settle::Reject { note }
        } else if self.retry {
            Settle::Retry { delay: None, note }
        } else {
            Settle::Accept
        }
    }

    /// Formats a message as `--format` says, without a line end.
    fn text(&self, delivery: &Delivery) -> Vec<u8> {
        match self.format {
            MessageFormat::Json => json::received(delivery).to_string().into_bytes(),
            MessageFormat::Raw => delivery.message.payload.to_vec(),
        }
    }
}

/// Text at the end of `millrace consume --help`.
pub(crate) const HELP: &str = "\
When a message counts as done:
  Without --exec, a message is accepted once the program behind the pipe has read it. When that
  program ends, messages that it has not read go back to the queue. Programs that read ahead, such
  as jq, head or python, can still lose what is in their buffers. Use --exec when no message may be
  lost.

  With --exec, the exit status of the command decides:
    0          the message is accepted
    65         the message is rejected: it goes to the dead-letter queue, or stays there
    126, 127   the command cannot be run: the message goes back to the queue, and consume stops
    others     the message has failed: it comes back after the queue's backoff
  The command finds the message on its stdin, as --format writes it, and more in its environment:
  MILLRACE_MESSAGE_KEY, _SUBJECT, _ID, _OFFSET, _ATTEMPTS and _LAST_ATTEMPT (1 or 0). `millrace` in
  the command talks to the same cluster.

  With --reply, what the command prints is the reply to the message, without the last line end. It
  is sent when the command has succeeded, and before the message is accepted. `millrace request` and
  the client libraries send messages that ask for a reply.

Examples:
  millrace consume queue/orders --format raw --exec ./handle-order
  millrace consume queue/rates --format raw --reply --exec ./look-up-rate
  Publish dead letters again (`millrace redrive` sends them back exactly once):
  millrace consume queue/default/orders/dead --wait 1s \\
      --exec 'millrace publish queue/orders --format json'
";

/// Runs `millrace consume`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.target.queue()?;
    let client = args.connection.client()?;
    let address = call::find(&client, &args.target, args.timeout).await?;
    let is_dead = matches!(address, Address::DeadLetter { .. });
    if is_dead && args.reject {
        return Err(Failure::usage(format_args!(
            "{address}: --reject would delete these dead letters; --ack deletes them, --retry \
             keeps them"
        )));
    }
    let options = ConsumerOptions {
        name: format!("millrace consume ({})", std::process::id()),
        // A command may take long: do not hold messages that another consumer could handle.
        in_flight_max: args.exec.as_ref().map_or(0, |_| args.parallel.into()),
        messages_max: args.count,
        give_up_after: Some(args.timeout),
        ..ConsumerOptions::default()
    };
    let selector = args.selector.as_deref().unwrap_or_default();
    let parsed = millrace_types::Expression::parse(selector);
    if let Some(why) = parsed.ok().and_then(|it| it.never_matches()) {
        tell::line(format_args!("warning: {why}"));
    }
    let mut session = Session {
        args: &args,
        is_dead,
        consumer: client.consumer_with_selector(address.to_string(), options, selector, args.lease),
        interrupts: Interrupts::listen()?,
        settling: FuturesUnordered::new(),
        tally: ConsumeTally::default(),
        stop: None,
        active_at: Instant::now(),
    };
    let ended = match &args.exec {
        Some(command) => exec::run(&mut session, command).await,
        None => pipe::run(&mut session).await,
    };
    let Session {
        consumer,
        tally,
        stop,
        ..
    } = session;
    consumer.close().await;
    tell::line(tally.summary());
    ended?;
    let count = args.count;
    match stop {
        Some(Stop::Failed(error)) => Err(Failure::call(address, client.url(), &error)),
        _ if tally.failed + tally.commands_failed > 0 => Err(Failure::refused()),
        Some(Stop::Idle) if count.is_some_and(|count| tally.received < count) => {
            let (received, count) = (tally.received, count.unwrap_or_default());
            Err(Failure::idle(format_args!(
                "{address}: no message arrived for {:?}, after {received} of {count}",
                args.wait.unwrap_or_default()
            )))
        }
        Some(Stop::Done | Stop::Idle) | None => Ok(()),
    }
}

/// Why the command takes no more messages.
#[derive(Debug)]
enum Stop {
    /// `--count` is reached, the command was interrupted, or the reader of stdout is gone.
    Done,
    /// No message arrived for the time of `--wait`.
    Idle,
    /// The consumer ended with an error.
    Failed(Error),
}

/// State of a running `millrace consume`, with or without `--exec`.
struct Session<'a> {
    args: &'a Args,
    /// Whether the queue is a dead-letter queue, where a rejection would delete the message.
    is_dead: bool,
    consumer: Consumer,
    interrupts: Interrupts,
    /// Settlements without an answer, each with the offset of its message.
    settling: FuturesUnordered<BoxFuture<'static, (u64, Result<(), Error>)>>,
    tally: ConsumeTally,
    stop: Option<Stop>,
    /// When the last message arrived or was handled. `--wait` counts from here.
    active_at: Instant,
}

impl Session<'_> {
    /// Settles a message. The answer is counted when it arrives.
    fn settle(&mut self, delivery: &Delivery, settle: Settle) {
        if matches!(settle, Settle::Release { .. }) {
            self.tally.returned += 1;
        }
        let (offset, settling) = (delivery.offset, delivery.settle(settle));
        let settled = async move { (offset, settling.await) };
        self.settling.push(Box::pin(settled));
    }

    /// Handles a result of the consumer. A message is counted and returned.
    fn arrived(&mut self, next: Option<Result<Delivery, Error>>) -> Option<Delivery> {
        match next {
            Some(Ok(delivery)) => {
                self.active_at = Instant::now();
                self.tally.received += 1;
                if self.args.count == Some(self.tally.received) {
                    self.stop = Some(Stop::Done);
                }
                return Some(delivery);
            }
            Some(Err(error)) => self.stop = Some(Stop::Failed(error)),
            None => self.stop = Some(Stop::Done),
        }
        None
    }

    /// After the first interrupt, messages in progress are completed. The second one ends the
    /// command at once.
    fn interrupted(&mut self) -> Result<(), Failure> {
        if self.stop.is_some() {
            return Err(Failure::interrupted(
                "interrupted before every message was settled",
            ));
        }
        self.stop = Some(Stop::Done);
        Ok(())
    }

    /// When `--wait` runs out, if no message arrives before.
    fn idle_at(&self) -> Option<Instant> {
        let wait = self.args.wait.filter(|_| self.stop.is_none());
        wait.map(|wait| self.active_at + wait)
    }
}

/// Sleeps until a time; without one, for ever.
async fn sleep_until_some(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Counts messages by their outcome, for the summary.
#[derive(Debug, Default)]
struct ConsumeTally {
    received: u64,
    settled: u64,
    /// Part of `settled`: messages that went back to the queue unread.
    returned: u64,
    failed: u64,
    commands_failed: u64,
}

impl ConsumeTally {
    fn settled(&mut self, (offset, settled): (u64, Result<(), Error>)) {
        match settled {
            Ok(()) => self.settled += 1,
            Err(error) => {
                self.failed += 1;
                if self.failed <= ERRORS_TOLD_MAX {
                    tell::line(format_args!("message {offset} is not settled: {error}"));
                }
            }
        }
    }

    fn command_failed(&mut self, offset: u64, reason: &str) {
        self.commands_failed += 1;
        if self.commands_failed <= ERRORS_TOLD_MAX {
            tell::line(format_args!(
                "message {offset}: the command failed: {reason}"
            ));
        }
    }

    fn summary(&self) -> String {
        let Self {
            received,
            settled,
            returned,
            failed,
            commands_failed,
        } = self;
        let mut text = format!("received {received}, settled {settled}, not settled {failed}");
        if *returned > 0 {
            text.push_str(&format!(", given back unread {returned}"));
        }
        if *commands_failed > 0 {
            text.push_str(&format!(", failed commands {commands_failed}"));
        }
        text
    }
}
