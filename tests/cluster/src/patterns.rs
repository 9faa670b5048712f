//! Load with order by key, delays, priorities and redrive, which is recorded in a ledger. Runs with
//! processes and on Kubernetes share it.
//!
//! The dead letters of the queue `later` are sent back to it, and accepted then. To the ledger,
//! `later` is its own dead-letter queue: each message that died must be there exactly once more.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use millrace_client::{Client, Message};
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::ledger::{Copies, DeadLetters, Place};
use millrace_test_kit::wait::until;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::load::{self, Books, Source};
use crate::rounds::{self, DRAIN_LIMIT, ROUND_MESSAGES};

/// The queues `ordered` and `later`, without a namespace.
pub const TOPOLOGY: &str = include_str!("patterns.yaml");
/// `maxDeliveries` of both queues.
const DELIVERIES_MAX: u32 = 2;
/// Number of keys in `ordered`. It is odd, so that each key has messages that are settled in all
/// ways.
const KEYS: u64 = 31;
/// Upper bound of a delay: longer than most brokers live, and than an election.
const DELAY_MS_MAX: u64 = 1_500;
/// Upper bound of the dead letters that are sent back in one call.
const REDRIVE_MESSAGES_MAX: u32 = 50;
/// Pause after each such call.
const REDRIVE_PAUSE: Duration = Duration::from_millis(50);

/// The publishers, the consumers, and the task that sends dead letters back.
#[derive(Debug)]
pub struct Patterns {
    /// The queues, in the order in which a message can pass them.
    route: [Place; 5],
    budget: Arc<Semaphore>,
    publishers: JoinSet<Result<()>>,
    stop: watch::Sender<bool>,
    others: JoinSet<Result<()>>,
}

impl Patterns {
    /// Starts the tasks, for the queues in this namespace. Each task uses one of the clients.
    ///
    /// # Panics
    /// Without a client.
    #[must_use]
    pub fn start(clients: &[Client], namespace: &str, books: &Books) -> Self {
        let names = ["ordered", "ordered/dead", "later", "later/dead", "later"];
        let route = names.map(|name| format!("queue/{namespace}/{name}"));
        let [ordered, ordered_dead, later, later_dead, _] = &route;
        for (queue, to) in [(ordered, ordered_dead), (later, later)] {
            let (to, deliveries_max) = (to.clone(), DELIVERIES_MAX);
            let rule = DeadLetters { to, deliveries_max };
            books.open().expect_dead_letters(queue, rule);
        }
        books.open().expect_order(ordered);
        let mut clients = clients.iter().cycle();
        let mut client = || clients.next().expect("there is a client").clone();
        let (budget, (stop, stopped)) = (Arc::new(Semaphore::new(0)), watch::channel(false));
        let (mut publishers, mut others) = (JoinSet::new(), JoinSet::new());
        for (address, number) in [ordered, later].into_iter().zip(11..) {
            let source = Source {
                number,
                address: address.clone(),
                copies: Copies::One,
            };
            let (books, budget) = (books.clone(), Arc::clone(&budget));
            publishers.spawn(load::publish(client(), source, books, budget));
        }
        for queue in [ordered, ordered, ordered_dead, later, later] {
            let (books, stopped) = (books.clone(), stopped.clone());
            others.spawn(load::consume(client(), queue.clone(), books, stopped));
        }
        let (from, to) = (later_dead.clone(), later.clone());
        others.spawn(redrive(client(), (from, to), stopped));
        Self {
            route,
            budget,
            publishers,
            stop,
            others,
        }
    }

    /// Lets the publishers send the messages of one more round.
    pub fn begin_round(&self) {
        self.budget.add_permits(ROUND_MESSAGES);
    }

    /// Ends the publishers, waits until the queues are empty, and ends the other tasks.
    ///
    /// # Errors
    /// When a task has failed, or the queues are not empty in time.
    pub async fn finish(mut self, client: &Client) -> Result<()> {
        self.budget.close();
        rounds::finished(&mut self.publishers).await?;
        // A message that moves stays in its queue until the next one has it, so none is missed.
        for queue in &self.route {
            let look = async || Ok(is_empty(client, queue).await.then_some(()));
            until(&format!("{queue} to be empty"), DRAIN_LIMIT, look).await?;
        }
        self.stop.send(true)?;
        rounds::finished(&mut self.others).await
    }
}

/// Gives the n-th message of a publisher the key, delay or priority that its queue is tested with.
pub(crate) fn mark(address: &str, n: u64, message: &mut Message) {
    if address.ends_with("/ordered") {
        message.key = format!("ordered-{}", n % KEYS);
    } else if address.ends_with("/later") {
        let delay = Duration::from_millis(n * 37 % DELAY_MS_MAX);
        let due = (SystemTime::now() + delay).into();
        message.deliver_at = (!n.is_multiple_of(3)).then_some(due);
        message.priority = u32::try_from(n % 5).ok();
    }
}

/// Whether a queue is known to have no messages.
async fn is_empty(client: &Client, queue: &str) -> bool {
    let Ok(described) = client.admin().describe(queue).await else {
        return false;
    };
    let stats = described.summary.and_then(|summary| summary.stats);
    matches!(stats, Some(Stats::Queue(it)) if it.ready + it.in_flight + it.delayed + it.dying == 0)
}

/// Sends dead letters back until `stopped` changes. Letters that are on their way already are named
/// again, as after a lost answer.
async fn redrive(
    client: Client,
    (from, to): (Place, Place),
    stopped: watch::Receiver<bool>,
) -> Result<()> {
    while !*stopped.borrow() {
        // Calls fail while a broker is away. If they always fail, the queues are never empty.
        let peeked = client.peek(&from, 0, REDRIVE_MESSAGES_MAX).await;
        let letters = peeked.map(|(letters, _)| letters).unwrap_or_default();
        let offsets: Vec<u64> = letters.iter().map(|letter| letter.offset).collect();
        if !offsets.is_empty() {
            client.send_on(&from, &to, &offsets).await.ok();
        }
        tokio::time::sleep(REDRIVE_PAUSE).await; // polls: for dead letters
    }
    Ok(())
}
