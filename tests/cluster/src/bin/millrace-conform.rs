//! The driver of the Rust client for the conformance suite. It reads commands from stdin and
//! reports events on stdout. The format is described in `proto/clients/conformance/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::stdin;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use millrace_client::{
    Applied, Client, ClientIdentity, ClientOptions, Commit, ConsumerOptions, Delivery, Error,
    Event, GroupOptions, Message, Position, Publisher, PublisherOptions, Settle, StoredMessage,
    SubscribeOptions, WorkOptions,
};
use millrace_cluster_tests::conformance::action::{Action, key, number, payload};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Duration of the action `Slow`.
const SLOW: Duration = Duration::from_secs(8);
/// Duration of the action `Linger`.
const LINGER: Duration = Duration::from_secs(1);
/// How long a request waits for its answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// A command from stdin.
#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "camelCase", deny_unknown_fields)]
enum Command {
    Publish(Messages),
    Send(Messages),
    Request(Messages),
    Work {
        address: String,
        concurrency: usize,
        #[serde(rename = "orderBy")]
        order_by: Option<String>,
    },
    Consume {
        address: String,
    },
    Read {
        address: String,
    },
    ReadGroup(Membership),
    Relay(Relay),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Relay {
    address: String,
    to: String,
    concurrency: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Membership {
    address: String,
    group: String,
    concurrency: usize,
    attempts_max: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Messages {
    address: String,
    numbers: Vec<u64>,
    bytes: usize,
}

impl Messages {
    fn all(&self) -> impl Iterator<Item = (u64, Message)> {
        self.numbers.iter().map(|number| {
            let message = Message {
                payload: payload(*number, self.bytes).into(),
                key: key(*number),
                ..Message::default()
            };
            (*number, message)
        })
    }
}

/// The messages that handlers of this process have released, or failed with in a group.
#[derive(Clone, Default)]
struct Released(Arc<Mutex<BTreeSet<u64>>>);

impl Released {
    /// Records a message. Returns whether it is a new one.
    fn is_new(&self, number: u64) -> bool {
        let mut released = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        released.insert(number)
    }
}

fn say(said: &Value) {
    println!("{said}");
}

/// Creates the client, with the files that the suite names.
fn client() -> Result<Client> {
    let mut options = ClientOptions::new(env::var("MILLRACE_SERVER").context("MILLRACE_SERVER")?);
    let file = |name: &str| env::var_os(name).map(PathBuf::from);
    let identity = file("MILLRACE_CLIENT_CERTIFICATE").zip(file("MILLRACE_CLIENT_KEY"));
    options.tls_identity = identity.map(|(certificate, key)| ClientIdentity { certificate, key });
    Ok(match file("MILLRACE_TLS_AUTHORITIES") {
        Some(authorities) => Client::connect_trusting(options, authorities)?,
        None => Client::connect(options)?,
    })
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = client()?;
    let mut asked_to_end = signal(SignalKind::terminate())?;
    let (stop, stopped) = watch::channel(false);
    let mut driver = CommandRunner {
        client,
        stopped,
        publishers: BTreeMap::new(),
        released: Released::default(),
        tasks: JoinSet::new(),
    };
    let mut commands = commands();
    loop {
        let line = tokio::select! {
            line = commands.recv() => line,
            _ = asked_to_end.recv() => None,
        };
        let Some(line) = line else { break };
        driver.begin(serde_json::from_str(&line).with_context(|| line.clone())?);
    }
    stop.send(true)?;
    while let Some(ended) = driver.tasks.join_next().await {
        ended?;
    }
    say(&json!({"event": "stopped"}));
    // The thread that reads stdin does not end by itself.
    std::process::exit(0)
}

/// Reads the lines of stdin.
fn commands() -> mpsc::UnboundedReceiver<String> {
    let (told, commands) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in stdin().lines().map_while(Result::ok) {
            if told.send(line).is_err() {
                return;
            }
        }
    });
    commands
}

/// Executes commands with the client.
struct CommandRunner {
    client: Client,
    stopped: watch::Receiver<bool>,
    publishers: BTreeMap<String, Publisher>,
    released: Released,
    tasks: JoinSet<()>,
}

impl CommandRunner {
    fn begin(&mut self, command: Command) {
        let (client, stopped) = (self.client.clone(), self.stopped.clone());
        match command {
            Command::Publish(messages) => self.publish(&messages),
            Command::Send(messages) => drop(self.tasks.spawn(send(client, messages))),
            Command::Request(messages) => self.request(&messages),
            Command::Work {
                address,
                concurrency,
                order_by,
            } => {
                let options = WorkOptions {
                    concurrency,
                    order_by_key: order_by.is_some(),
                    ..WorkOptions::default()
                };
                let released = self.released.clone();
                self.tasks
                    .spawn(work(client, address, options, released, stopped));
            }
            Command::Consume { address } => {
                let released = self.released.clone();
                self.tasks
                    .spawn(consume(client, address, released, stopped));
            }
            Command::Read { address } => drop(self.tasks.spawn(read(client, address, stopped))),
            Command::Relay(how) => drop(self.tasks.spawn(relay(client, how, stopped))),
            Command::ReadGroup(member) => {
                let released = self.released.clone();
                self.tasks
                    .spawn(read_group(client, member, released, stopped));
            }
        }
    }

    fn request(&mut self, messages: &Messages) {
        for (number, question) in messages.all() {
            let (client, address) = (self.client.clone(), messages.address.clone());
            self.tasks.spawn(request(client, address, number, question));
        }
    }

    fn publish(&mut self, messages: &Messages) {
        let address = messages.address.clone();
        let publisher = self
            .publishers
            .entry(address)
            .or_insert_with_key(|address| {
                let options = PublisherOptions::default();
                self.client.publisher(address.clone(), options)
            });
        for (number, message) in messages.all() {
            let publisher = publisher.clone();
            self.tasks.spawn(async move {
                let decided = publisher.publish(message).await;
                say(&match decided {
                    Ok(ack) => json!({"event": "stored", "number": number, "offset": ack.offset}),
                    Err(error) => refused(number, &error),
                });
            });
        }
    }
}

async fn request(client: Client, address: String, number: u64, question: Message) {
    let payload = question.payload.clone();
    let answered = client.request(&address, question, ANSWER_WITHIN).await;
    say(&match answered {
        Ok(answer) if answer.payload == payload => {
            json!({"event": "answered", "number": number})
        }
        Ok(_) => json!({"event": "failed", "address": address, "reason": "another answer came"}),
        Err(error) => refused(number, &error),
    });
}

fn refused(number: u64, error: &Error) -> Value {
    let applied = match error.applied {
        Applied::No => "no",
        Applied::Yes => "yes",
        Applied::Unknown => "unknown",
    };
    json!({"event": "refused", "number": number, "reason": error.reason, "applied": applied})
}

fn failed(address: &str, error: &Error) {
    say(&json!({"event": "failed", "address": address, "reason": error.to_string()}));
}

async fn send(client: Client, messages: Messages) {
    let publisher = client.publisher(messages.address.clone(), PublisherOptions::default());
    let mut pending = Vec::new();
    for (number, message) in messages.all() {
        match publisher.send(&message).await {
            Ok(outcome) => pending.push(outcome),
            Err(error) => return failed(&messages.address, &error),
        }
        say(&json!({"event": "sent", "number": number}));
    }
    for outcome in pending {
        if let Err(error) = outcome.await {
            return failed(&messages.address, &error);
        }
    }
    say(&json!({"event": "flushed", "address": messages.address}));
}

async fn work(
    client: Client,
    address: String,
    options: WorkOptions,
    released: Released,
    mut stopped: watch::Receiver<bool>,
) {
    let handler = |delivery: Arc<Delivery>| {
        let (client, address, released) = (client.clone(), address.clone(), released.clone());
        async move {
            if let Some(action) = handle(&address, &delivery, &released).await {
                assert_ne!(action, Action::Abort, "as its number says");
                fail_to_commit(action, client.commit().accept(&delivery)).await;
            }
            Ok(())
        }
    };
    let stop = async { stopped.wait_for(|stop| *stop).await.is_ok() };
    if let Err(error) = client.work(&address, handler, options, stop).await {
        failed(&address, &error);
    }
}

async fn consume(
    client: Client,
    address: String,
    released: Released,
    mut stopped: watch::Receiver<bool>,
) {
    let mut consumer = client.consumer(address.clone(), ConsumerOptions::default());
    loop {
        let delivery = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => break,
            delivery = consumer.next() => delivery,
        };
        match delivery {
            Some(Ok(delivery)) => _ = handle(&address, &delivery, &released).await,
            Some(Err(error)) => return failed(&address, &error),
            None => return,
        }
    }
    consumer.close().await;
}

/// Handles a message as the table in the README says, by the message's number. Returns the action
/// if the message is left to the worker to settle.
async fn handle(address: &str, delivery: &Delivery, released: &Released) -> Option<Action> {
    let (number, offset) = (number(&delivery.message.payload), delivery.offset);
    let mut handed = json!({
        "event": "handed", "address": address, "number": number, "offset": offset,
        "attempts": delivery.attempts,
    });
    let death = delivery.message.death.as_ref();
    if let Some(death) = death {
        handed["death"] = json!({"queue": death.queue, "offset": death.offset});
    }
    say(&handed);
    let action = number.filter(|_| death.is_none()).map(Action::of);
    let note = || "as its number says".to_owned();
    let mut settle = Settle::Accept;
    match action.unwrap_or(Action::Accept) {
        Action::Reject => settle = Settle::Reject { note: note() },
        Action::FailOnce | Action::Unsent | Action::Swallow | Action::Abort
            if delivery.attempts > 0 => {}
        Action::Unsent | Action::Swallow | Action::Abort => {
            say_settled(address, offset, "retry");
            return action;
        }
        Action::Fail | Action::FailOnce => {
            let (delay, note) = (None, note());
            settle = Settle::Retry { delay, note };
        }
        Action::Release if released.is_new(number.unwrap_or_default()) => {
            let delay = Duration::ZERO;
            settle = Settle::Release { delay };
        }
        Action::Slow => tokio::time::sleep(SLOW).await, // polls: this is the work
        Action::Block => std::thread::sleep(SLOW),      // polls: this is the work
        Action::Kill => std::process::abort(),
        Action::Linger => tokio::time::sleep(LINGER).await, // polls: this is the work
        Action::Release | Action::Accept => {}
    }
    let is_request = !delivery.message.reply_to.is_empty() && settle == Settle::Accept;
    if is_request && let Err(error) = delivery.reply(echo(delivery)).await {
        failed(address, &error);
    }
    let ending = match settle {
        Settle::Reject { .. } => "reject",
        Settle::Retry { .. } => "retry",
        Settle::Release { .. } => "release",
        _ => "accept",
    };
    say_settled(address, offset, ending);
    // As in `Client::work`, the next message does not wait for the broker's confirmation.
    let settling = delivery.settle(settle);
    let lost = json!({"event": "lost", "address": address, "offset": offset});
    tokio::spawn(async move {
        let settled = settling.await;
        if settled.is_err_and(|error| error.applied == Applied::No) {
            say(&lost);
        }
    });
    None
}

fn say_settled(address: &str, offset: u64, ending: &str) {
    say(&json!({"event": "settled", "address": address, "offset": offset, "ending": ending}));
}

/// Leaves a commit unsent, or ignores its refusal.
async fn fail_to_commit(action: Action, commit: &mut Commit<'_>) {
    if action == Action::Swallow {
        let refused = commit.publish("queue/default/missing", Message::default());
        drop(refused.send().await);
    }
}

/// The answer to a request: its own payload.
fn echo(delivery: &Delivery) -> Message {
    Message {
        payload: delivery.message.payload.clone(),
        ..Message::default()
    }
}

fn say_read(address: &str, event: &StoredMessage) {
    say(&json!({
        "event": "read", "address": address, "number": number(&event.message.payload),
        "partition": event.partition, "offset": event.offset,
    }));
}

async fn read_group(
    client: Client,
    member: Membership,
    released: Released,
    mut stopped: watch::Receiver<bool>,
) {
    let handler = |event: Arc<StoredMessage>| {
        let (address, released) = (member.address.clone(), released.clone());
        let client = client.clone();
        async move {
            match number(&event.message.payload).map(|it| (it, Action::of(it))) {
                Some((number, Action::FailOnce)) if released.is_new(number) => {
                    return Err("as its number says".into());
                }
                Some((number, action @ (Action::Unsent | Action::Swallow | Action::Abort)))
                    if released.is_new(number) =>
                {
                    assert_ne!(action, Action::Abort, "as its number says");
                    fail_to_commit(action, client.commit().advance(&event)).await;
                    return Ok(());
                }
                Some((_, Action::Linger)) => tokio::time::sleep(LINGER).await, // polls: the work
                _ => {}
            }
            say_read(&address, &event);
            Ok(())
        }
    };
    let options = GroupOptions {
        concurrency: member.concurrency,
        attempts_max: member.attempts_max,
        ..GroupOptions::default()
    };
    let stop = async { stopped.wait_for(|stop| *stop).await.is_ok() };
    let (address, group) = (member.address.clone(), member.group.clone());
    match client
        .read_group(address, group, handler, options, stop)
        .await
    {
        Ok(()) => {}
        Err(error) if error.reason == Error::HANDLER_FAILED => say(&json!({"event": "gaveUp"})),
        Err(error) => failed(&member.address, &error),
    }
}

/// Moves each message of a queue or topic with a commit.
async fn relay(client: Client, how: Relay, mut stopped: watch::Receiver<bool>) {
    let stop = async { stopped.wait_for(|stop| *stop).await.is_ok() };
    let concurrency = how.concurrency;
    let ended = if how.address.starts_with("topic/") {
        let handler = |event: Arc<StoredMessage>| {
            let (client, to) = (client.clone(), how.to.clone());
            async move {
                let action = pass(client.commit().advance(&event), to, &event.message).await?;
                match action {
                    Action::FailOnce => Err("as its number says".into()),
                    _ => Ok(()),
                }
            }
        };
        let options = GroupOptions {
            concurrency,
            ..GroupOptions::default()
        };
        client
            .read_group(
                how.address.clone(),
                "relays".to_owned(),
                handler,
                options,
                stop,
            )
            .await
    } else {
        let handler = |delivery: Arc<Delivery>| {
            let (client, to) = (client.clone(), how.to.clone());
            async move {
                pass(client.commit().accept(&delivery), to, &delivery.message).await?;
                Ok(())
            }
        };
        let options = WorkOptions {
            concurrency,
            ..WorkOptions::default()
        };
        client.work(&how.address, handler, options, stop).await
    };
    if let Err(error) = ended {
        failed(&how.address, &error);
    }
}

async fn pass(commit: &mut Commit<'_>, to: String, taken: &Message) -> Result<Action, Error> {
    commit.publish(to, taken.clone()).send().await?;
    let number = number(&taken.payload);
    let action = number.map_or(Action::Accept, Action::of);
    if action == Action::Linger {
        tokio::time::sleep(2 * LINGER).await; // polls: the work
        commit.send().await?;
    }
    say(&json!({"event": "committed", "number": number}));
    Ok(action)
}

async fn read(client: Client, address: String, mut stopped: watch::Receiver<bool>) {
    let options = SubscribeOptions {
        from: Position::Offset(0),
        ..SubscribeOptions::default()
    };
    let mut events = client.reader(address.clone()).subscribe(options);
    loop {
        let event = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            event = events.next() => event,
        };
        match event {
            Some(Ok(Event::Message(event))) => say_read(&address, &event),
            Some(Ok(_)) => {}
            Some(Err(error)) => return failed(&address, &error),
            None => return,
        }
    }
}
