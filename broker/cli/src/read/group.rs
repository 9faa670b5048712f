//! `millrace read --group`: prints the messages of the partitions that a consumer group gives to
//! this process, and commits each after it is written.

use std::sync::{Arc, Mutex, PoisonError};

use millrace_client::{Client, GroupOptions, HandlerError, StoredMessage};
use millrace_types::Address;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

use super::{Args, idle_after};
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{self, MessageFormat, Reader};
use crate::{json, stdout};

/// How far the output has come.
#[derive(Clone, Copy, Debug)]
struct OutputProgress {
    count: u64,
    /// When the last message was written; `None` while one is being written.
    at: Option<Instant>,
    is_closed: bool,
}

/// Writes messages, and tells how that went.
struct Printer {
    format: MessageFormat,
    printed: watch::Sender<OutputProgress>,
    failure: Mutex<Option<Failure>>,
}

/// Reads until the command is interrupted, or `--count` or `--wait` ends it.
pub(super) async fn run(
    args: &Args,
    group: &str,
    client: &Client,
    address: &Address,
) -> Result<(), Failure> {
    let (printed, mut seen) = watch::channel(OutputProgress {
        count: 0,
        at: Some(Instant::now()),
        is_closed: false,
    });
    let printer = Arc::new(Printer {
        format: args.format,
        printed,
        failure: Mutex::default(),
    });
    let handler = |message: Arc<StoredMessage>| {
        let printer = Arc::clone(&printer);
        // A full pipe must not keep the member from answering pings.
        async move { spawn_blocking(move || printer.print(&message)).await? }
    };
    let (mut interrupts, mut result) = (Interrupts::listen()?, Ok(()));
    let stop = async {
        tokio::select! {
            biased;
            () = interrupts.next() => {}
            () = stdout::closed() => {}
            ended = ended(args, address, &mut seen) => result = ended,
        }
    };
    let options = GroupOptions {
        from: args.from,
        instance: args.instance.clone(),
        give_up_after: Some(args.timeout),
        ..GroupOptions::default()
    };
    let read = client.read_group(address.to_string(), group, handler, options, stop);
    let read = read.await;
    read.map_err(|error| Failure::call(address, client.url(), &error))?;
    let mut failure = printer
        .failure
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    failure.take().map_or(result, Err)
}

async fn ended(
    args: &Args,
    address: &Address,
    seen: &mut watch::Receiver<OutputProgress>,
) -> Result<(), Failure> {
    loop {
        let printed = *seen.borrow_and_update();
        if printed.is_closed || args.count.is_some_and(|limit| printed.count >= limit) {
            return Ok(());
        }
        let idle = printed.at.zip(args.wait).map(|(at, wait)| at + wait);
        // Without the budget of the runtime, the change is seen before the next handler begins.
        let changed = tokio::task::unconstrained(seen.changed());
        tokio::select! {
            biased;
            _ = changed => {}
            () = sleep_until(idle.unwrap_or_else(Instant::now)), if idle.is_some() => {
                return idle_after(args, address, printed.count);
            }
        }
    }
}

impl Printer {
    fn print(&self, message: &StoredMessage) -> Result<(), HandlerError> {
        self.printed.send_modify(|it| it.at = None);
        let payload = &message.message.payload;
        match output::message(self.format, payload, || json::stored(message)) {
            Ok(Reader::Gone) => {}
            Ok(_) => {
                let at = Some(Instant::now());
                self.printed
                    .send_modify(|it| (it.count, it.at) = (it.count + 1, at));
                return Ok(());
            }
            Err(failure) => {
                *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(failure);
            }
        }
        self.printed.send_modify(|it| it.is_closed = true);
        Err("the message cannot be written".into())
    }
}
